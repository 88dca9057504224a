//! The request of `POST /query`.
//!
//! The server uses only the schema of these types. It parses the body field by field, so that an error names its field.

use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

/// The parameters of a listing, and conditions on the values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Query {
    /// Conditions that must all hold for one value of the key.
    #[serde(rename = "where")]
    #[schema(max_items = 32)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conditions: Option<Vec<QueryCondition>>,
    /// The exact value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Replaces `value` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<String>,
    /// Only keys with this prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Replaces `prefix` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<String>,
    /// Inclusive lower bound of the keys, in both directions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// Replaces `start` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_b64: Option<String>,
    /// Exclusive upper bound of the keys, in both directions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// Replaces `end` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_b64: Option<String>,
    /// List in descending order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reverse: Option<bool>,
    /// Return the keys that have this after the prefix as folders in `prefixes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delimiter: Option<String>,
    /// Replaces `delimiter` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delimiter_b64: Option<String>,
    /// Return `count` instead of `items`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<bool>,
    /// A JSON Pointer to an indexed field that orders the keys. Keys without it are omitted. Excludes `delimiter`.
    #[schema(pattern = "^(#|(/([^~/]|~[01])*)*)$")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order_by: Option<String>,
    /// The `next` field of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Maximum number of items and folders.
    #[schema(minimum = 1, maximum = 1000)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// Include values and context tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values: Option<bool>,
    /// Count the values that cannot be examined in `skipped`, instead of failing with `values_skipped`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_skipped: Option<bool>,
    /// Read quorum: a number, `one`, `quorum`, `local_quorum` or `all`.
    #[schema(value_type = Option<NumberOrText>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r: Option<Value>,
    /// Whether fallback nodes may replace unreachable replicas in the quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sloppy: Option<bool>,
    /// A duration such as `2s`, or a number of milliseconds.
    #[schema(value_type = Option<NumberOrText>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Value>,
}

/// One or more comparisons of a value or of one of its fields. Values of different types never match.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct QueryCondition {
    /// A JSON Pointer such as `/city`. Without it, the whole value is compared as a string.
    #[schema(pattern = "^(#|(/([^~/]|~[01])*)*)$")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Equal to this JSON value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub eq: Option<Value>,
    /// Of the same type as this JSON value, but not equal to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ne: Option<Value>,
    /// Less than this number or string.
    #[schema(value_type = Option<NumberOrText>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lt: Option<Value>,
    /// At most this number or string.
    #[schema(value_type = Option<NumberOrText>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub le: Option<Value>,
    /// Greater than this number or string.
    #[schema(value_type = Option<NumberOrText>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gt: Option<Value>,
    /// At least this number or string.
    #[schema(value_type = Option<NumberOrText>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ge: Option<Value>,
    /// A prefix of a string.
    #[schema(value_type = Option<String>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starts_with: Option<Value>,
    /// A substring of a string, or an element of an array.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contains: Option<Value>,
    /// A regular expression that matches anywhere in a string.
    #[schema(value_type = Option<String>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub matches: Option<Value>,
    /// Whether the field is present.
    #[schema(value_type = Option<bool>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exists: Option<Value>,
}

struct NumberOrText;

impl ToSchema for NumberOrText {}

impl utoipa::PartialSchema for NumberOrText {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};
        ObjectBuilder::new().schema_type(SchemaType::from_iter([Type::Number, Type::String])).into()
    }
}
