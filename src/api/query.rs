//! The request of `POST /query`.
//!
//! These types only provide the schema. The handler parses the body field by field, so that an error names its field.

use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

/// The parameters of a listing, and conditions on the values.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Query {
    /// Conditions that must all hold for one value of the key.
    #[serde(rename = "where")]
    #[schema(max_items = 32)]
    conditions: Option<Vec<QueryCondition>>,
    /// The exact value.
    value: Option<String>,
    value_b64: Option<String>,
    /// Only keys with this prefix.
    prefix: Option<String>,
    prefix_b64: Option<String>,
    /// Inclusive lower bound of the keys. Cannot be combined with `cursor`.
    start: Option<String>,
    start_b64: Option<String>,
    /// The `next` field of the previous page.
    cursor: Option<String>,
    /// Maximum number of items.
    #[schema(minimum = 1, maximum = 1000)]
    limit: Option<u32>,
    /// Include values and context tokens.
    values: Option<bool>,
    /// Read quorum: a number, `one`, `quorum` or `all`.
    r: Option<NumberOrText>,
    /// Whether fallback nodes may replace unreachable replicas in the quorum.
    sloppy: Option<bool>,
    /// A duration such as `2s`, or a number of milliseconds.
    timeout: Option<NumberOrText>,
}

/// One or more comparisons of a value or of one of its fields. Values of different types never match.
#[derive(Debug, Serialize, ToSchema)]
struct QueryCondition {
    /// A JSON Pointer such as `/city`. Without it, the whole value is compared as a string.
    #[schema(pattern = "^(/([^~/]|~[01])*)*$")]
    field: Option<String>,
    /// Equal to this JSON value.
    eq: Option<Value>,
    /// Of the same type as this JSON value, but not equal to it.
    ne: Option<Value>,
    lt: Option<NumberOrText>,
    le: Option<NumberOrText>,
    gt: Option<NumberOrText>,
    ge: Option<NumberOrText>,
    starts_with: Option<String>,
    /// A substring of a string, or an element of an array.
    contains: Option<Value>,
    /// A regular expression that matches anywhere in a string.
    matches: Option<String>,
    /// Whether the field is present.
    exists: Option<bool>,
}

#[derive(Debug, Serialize)]
struct NumberOrText;

impl ToSchema for NumberOrText {}

impl utoipa::PartialSchema for NumberOrText {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};
        ObjectBuilder::new().schema_type(SchemaType::from_iter([Type::Number, Type::String])).into()
    }
}
