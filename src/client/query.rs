//! Queries that find keys by their values.

use super::request::{InvalidResponse, Request, Response};
use super::request_error::RequestError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dunlin_api::{self as api, Item, Page};
use dunlin_model::filter::{JsonText, OperandError, Operator, Pointer, PointerError};
use hyper::Method;
use serde_json::json;
use std::str::FromStr;

/// The path of the route. A query is a read although its method is POST.
pub(super) const QUERY_PATH: &str = "/query";

/// The short forms of the operators in the text of a [`Condition`]. A symbol precedes those that it starts with.
const SYMBOLS: [(&str, Operator); 10] = [
    ("==", Operator::Eq),
    ("=~", Operator::Matches),
    ("=", Operator::Eq),
    ("!=", Operator::Ne),
    ("<=", Operator::Le),
    ("<", Operator::Lt),
    (">=", Operator::Ge),
    (">", Operator::Gt),
    ("^=", Operator::StartsWith),
    ("*=", Operator::Contains),
];

/// Selects keys by their values. Without a value or a condition, it selects all keys in its range.
///
/// ```no_run
/// # async fn example(cluster: dunlin_client::Cluster) -> Result<(), Box<dyn std::error::Error>> {
/// use dunlin_client::{Condition, Operator, Query};
///
/// let query = Query::default()
///     .prefix(b"user/")
///     .condition(Condition::on_field("/city", Operator::Eq, "Oslo"))
///     .condition("/age>=18".parse()?)
///     .with_values();
/// for found in cluster.find(&query).await? {
///     println!("{:?} = {:?}", found.key, found.values);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Query {
    fields: api::Query,
    conditions: Vec<Condition>,
}

/// A comparison of a value, or of one of its JSON fields. Values of different types never match.
///
/// The text form is a JSON Pointer, an operator and an operand: `/age>=18`, `/city = Oslo`, `/tags contains red` or
/// `/email exists`. Without a pointer, the whole value is compared as a string. An operator is its name between spaces,
/// or one of `= != < <= > >=`, `^=` (starts with), `*=` (contains) and `=~` (matches). An operand that is not valid JSON
/// is a string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    field: Option<String>,
    operator: Operator,
    operand: JsonText,
}

/// The text is not a [`Condition`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConditionError {
    /// The text has no operator.
    #[error("expected an operator, as in '/age>=18', '/tags contains red' or '/email exists'")]
    NoOperator,
    /// The text before the operator is not a JSON Pointer.
    #[error(transparent)]
    Pointer(#[from] PointerError),
    /// The operator needs an operand of another type.
    #[error(transparent)]
    Operand(#[from] OperandError),
}

/// A key that matches a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The key.
    pub key: Bytes,
    /// With [`Query::with_values`]: the value, or the siblings of a conflict, newest first.
    pub values: Vec<Bytes>,
    /// With [`Query::with_values`]: the context token for replacing the values.
    pub context: Option<String>,
}

/// One page of the result of a query. It can be empty without being the last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryPage {
    /// The matches in key order.
    pub items: Vec<Found>,
    /// The query for the next page, or `None` after the last one.
    pub next: Option<Query>,
    /// `index` or `scan`.
    pub plan: String,
}

impl Query {
    /// Selects only keys with this prefix.
    pub fn prefix(self, prefix: &[u8]) -> Query {
        Query { fields: api::Query { prefix_b64: Some(STANDARD.encode(prefix)), ..self.fields }, ..self }
    }

    /// Selects only this key and higher ones.
    pub fn start(self, key: &[u8]) -> Query {
        Query { fields: api::Query { start_b64: Some(STANDARD.encode(key)), ..self.fields }, ..self }
    }

    /// Selects only keys with exactly this value.
    pub fn value(self, value: &[u8]) -> Query {
        Query { fields: api::Query { value_b64: Some(STANDARD.encode(value)), ..self.fields }, ..self }
    }

    /// Adds a condition. All conditions must hold.
    pub fn condition(mut self, condition: Condition) -> Query {
        self.conditions.push(condition);
        self
    }

    /// Returns values and context tokens with the keys.
    pub fn with_values(self) -> Query {
        Query { fields: api::Query { values: Some(true), ..self.fields }, ..self }
    }

    /// Sets the maximum number of keys per page, from 1 to 1,000. The default is 100.
    pub fn page_size(self, keys: usize) -> Query {
        Query { fields: api::Query { limit: Some(u32::try_from(keys).unwrap_or(u32::MAX)), ..self.fields }, ..self }
    }

    /// Continues at the `next` cursor of a page.
    pub fn resume(self, cursor: &str) -> Query {
        Query { fields: api::Query { start_b64: None, cursor: Some(cursor.into()), ..self.fields }, ..self }
    }

    /// Returns the request for the first page.
    pub fn request(&self) -> Request {
        // The body is assembled as text, because `serde_json` would round large numbers in operands.
        let conditions: Vec<String> = self.conditions.iter().map(Condition::to_json).collect();
        let mut body = format!(r#"{{"where":[{}]"#, conditions.join(","));
        let fields = json!(self.fields);
        body.extend(fields.as_object().into_iter().flatten().map(|(name, value)| format!(r#","{name}":{value}"#)));
        Request::raw(Method::POST, QUERY_PATH).body(body + "}")
    }

    /// Parses the response to [`Query::request`].
    pub(super) fn page(&self, response: &Response) -> Result<QueryPage, RequestError> {
        let Page { items, next, plan, .. } = response.parse()?;
        Ok(QueryPage {
            items: items.into_iter().map(Found::parse).collect::<Option<_>>().ok_or(InvalidResponse::Field("key"))?,
            next: next.map(|cursor| self.clone().resume(&cursor)),
            plan: plan.ok_or(InvalidResponse::Field("plan"))?.into_owned(),
        })
    }

    /// Collects all pages, which `send` requests.
    pub(super) async fn all<F: Future<Output = Result<Response, RequestError>>>(
        &self,
        send: impl Fn(Request) -> F,
    ) -> Result<Vec<Found>, RequestError> {
        let mut found = Vec::new();
        let mut next = Some(self.clone());
        while let Some(query) = next {
            let page = query.page(&send(query.request()).await?)?;
            found.extend(page.items);
            next = page.next;
        }
        Ok(found)
    }
}

impl Condition {
    /// Compares the field with this JSON Pointer, such as `/city`. For a number beyond 64 bits, parse a [`JsonText`].
    pub fn on_field(pointer: &str, operator: Operator, operand: impl Into<JsonText>) -> Condition {
        Condition { field: Some(pointer.to_owned()), operator, operand: operand.into() }
    }

    /// Compares the whole value as a string.
    pub fn on_text(operator: Operator, operand: &str) -> Condition {
        Condition { field: None, operator, operand: operand.into() }
    }

    fn to_json(&self) -> String {
        let field = self.field.as_ref().map(|field| format!(r#""field":{},"#, json!(field))).unwrap_or_default();
        format!(r#"{{{field}"{}":{}}}"#, self.operator.name(), self.operand)
    }
}

impl FromStr for Condition {
    type Err = ConditionError;

    fn from_str(text: &str) -> Result<Condition, ConditionError> {
        let (field, operator, operand) = split_at_operator(text).ok_or(ConditionError::NoOperator)?;
        let field = field.trim();
        let operand = operand.trim();
        let field = if field.is_empty() { None } else { Some(Pointer::try_from(field.to_owned())?) };
        let is_text = operator != Operator::Exists
            && (field.is_none() || matches!(operator, Operator::StartsWith | Operator::Matches));
        let operand = match operand.parse::<JsonText>() {
            Ok(json) if json.string().is_some() || !is_text => json,
            _ if operator == Operator::Exists && operand.is_empty() => true.into(),
            _ => operand.into(),
        };
        operator.check(&operand)?;
        Ok(Condition { field: field.map(String::from), operator, operand })
    }
}

/// Returns the first operator in `text`, with the text before and after it.
fn split_at_operator(text: &str) -> Option<(&str, Operator, &str)> {
    text.char_indices().find_map(|(offset, _)| {
        let (before, rest) = text.split_at(offset);
        let by_symbol = SYMBOLS.into_iter().find_map(|(symbol, operator)| Some((operator, rest.strip_prefix(symbol)?)));
        let by_name = || {
            let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
            let operator = Operator::ALL.into_iter().find(|operator| operator.name() == word)?;
            (before.is_empty() || before.ends_with(' ')).then_some((operator, after))
        };
        by_symbol.or_else(by_name).map(|(operator, after)| (before, operator, after))
    })
}

impl Found {
    fn parse(item: Item) -> Option<Found> {
        let values = match item.value_bytes() {
            Some(value) => vec![value.into()],
            None => item.versions.iter().flatten().filter_map(api::Sibling::value_bytes).map(Bytes::from).collect(),
        };
        Some(Found { key: item.key_bytes()?.into(), values, context: item.context })
    }
}
