//! Listings of key ranges, and queries that find keys by their values.

use super::request::{InvalidResponse, Request, Response};
use super::request_error::RequestError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dunlin_api::{self as api, Count, Item, Page};
use dunlin_model::filter::{JsonText, OperandError, Operator, Pointer, PointerError};
use hyper::Method;
use serde_json::json;
use std::str::FromStr;

/// The path of the route. A query is a read although its method is POST.
pub(super) const QUERY_PATH: &str = "/query";

/// The maximum `limit` of a request.
const MAX_PAGE_KEYS: usize = 1000;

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
/// let newest = cluster.find(&Query::default().prefix(b"chat/lobby/").reverse().limit(20)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Query {
    prefix: Vec<u8>,
    start: Vec<u8>,
    end: Vec<u8>,
    delimiter: Vec<u8>,
    cursor: Option<String>,
    value: Option<Vec<u8>>,
    conditions: Vec<Condition>,
    order_by: Option<String>,
    is_reverse: bool,
    is_count: bool,
    has_values: bool,
    allows_skipped: bool,
    limit: Option<usize>,
    page_size: Option<usize>,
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
    /// The whole value would be ordered as text against a number, so that 10 would be less than 5.
    #[error("the comparison is ambiguous: write '#>5' to compare numbers, or '>\"5\"' to compare text")]
    AmbiguousNumber,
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
    /// The key, or the prefix of a folder.
    pub key: Bytes,
    /// With [`Query::delimiter`]: whether this stands for all keys that start with `key`.
    pub is_folder: bool,
    /// With [`Query::with_values`]: the value, or the siblings of a conflict, newest first.
    pub values: Vec<Bytes>,
    /// With [`Query::with_values`]: the context token for replacing the values.
    pub context: Option<String>,
}

/// A key or a folder, with all that the API reports about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The key, or the prefix of a folder.
    pub key: Vec<u8>,
    /// `None` for a folder.
    pub item: Option<Item>,
}

/// One page of the result of a query. It can be empty without being the last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryPage<T = Found> {
    /// The keys and folders in the order of the query. Empty with [`Query::count_only`].
    pub items: Vec<T>,
    /// The number of keys and folders of this page.
    pub count: usize,
    /// The query for the next page, or `None` at the end of the range or at the [limit](Query::limit).
    pub next: Option<Query>,
    /// The position after this page for [`Query::resume`], or `None` at the end of the range.
    pub cursor: Option<String>,
    /// `index` or `scan`.
    pub plan: String,
    /// The number of keys that may be missing because their values are above 1 MiB, compressed or invalid JSON.
    pub skipped: usize,
}

/// Describes a [`QueryPage::skipped`] above 0.
pub fn skipped_warning(skipped: usize) -> String {
    format!(
        "the result may be incomplete: the query skipped at least {skipped} of the values, because they are above 1 MiB, \
         compressed or invalid JSON; store the fields to query in a small, valid JSON value"
    )
}

impl Query {
    /// Selects only keys with this prefix.
    pub fn prefix(self, prefix: &[u8]) -> Query {
        Query { prefix: prefix.to_vec(), ..self }
    }

    /// Selects only this key and higher ones, in both directions.
    pub fn start(self, key: &[u8]) -> Query {
        Query { start: key.to_vec(), ..self }
    }

    /// Selects only keys below this one, in both directions. An empty key is no bound.
    pub fn end(self, key: &[u8]) -> Query {
        Query { end: key.to_vec(), ..self }
    }

    /// Selects only keys with exactly this value.
    pub fn value(self, value: &[u8]) -> Query {
        Query { value: Some(value.to_vec()), ..self }
    }

    /// Adds a condition. All conditions must hold.
    pub fn condition(mut self, condition: Condition) -> Query {
        self.conditions.push(condition);
        self
    }

    /// Sorts by the indexed field with this JSON Pointer, and omits keys without it.
    pub fn order_by(self, pointer: &str) -> Query {
        Query { order_by: Some(pointer.to_owned()), ..self }
    }

    /// Sorts in descending order.
    pub fn reverse(self) -> Query {
        Query { is_reverse: true, ..self }
    }

    /// Returns one folder for all keys that are equal up to the first `delimiter` after the prefix.
    pub fn delimiter(self, delimiter: &[u8]) -> Query {
        Query { delimiter: delimiter.to_vec(), ..self }
    }

    /// Sets the maximum number of keys and folders of all pages together.
    pub fn limit(self, keys: usize) -> Query {
        Query { limit: Some(keys), ..self }
    }

    /// Returns values and context tokens with the keys.
    pub fn with_values(self) -> Query {
        Query { has_values: true, ..self }
    }

    /// Accepts a result that lacks the values that cannot be examined, instead of failing with `values_skipped`.
    pub fn allow_skipped(self) -> Query {
        Query { allows_skipped: true, ..self }
    }

    /// Returns whether the query has [`Query::allow_skipped`].
    pub fn allows_skipped(&self) -> bool {
        self.allows_skipped
    }

    /// Makes each page return only its [`QueryPage::count`]. The node then chooses the page size.
    pub fn count_only(self) -> Query {
        Query { is_count: true, has_values: false, ..self }
    }

    /// Sets the maximum number of keys per page, from 1 to 1,000. The default is 100, or up to the limit.
    pub fn page_size(self, keys: usize) -> Query {
        Query { page_size: Some(keys), ..self }
    }

    /// Continues at the cursor of a page of the same query. An empty cursor stands for the first page.
    pub fn resume(self, cursor: &str) -> Query {
        if cursor.is_empty() {
            return self;
        }
        Query { cursor: Some(cursor.into()), ..self }
    }

    /// Returns the request for the first page.
    pub fn request(&self) -> Request {
        // A cursor and bounds together could exceed a proxy's limit for URLs.
        let fits_url = self.cursor.is_none() || (self.start.is_empty() && self.end.is_empty());
        if fits_url && self.value.is_none() && self.conditions.is_empty() && self.order_by.is_none() {
            return self.listing_request().routed_by(&self.prefix);
        }
        let base64 = |bytes: &[u8]| if bytes.is_empty() { None } else { Some(STANDARD.encode(bytes)) };
        let fields = json!(api::Query {
            prefix_b64: base64(&self.prefix),
            start_b64: base64(&self.start),
            end_b64: base64(&self.end),
            delimiter_b64: base64(&self.delimiter),
            cursor: self.cursor.clone(),
            value_b64: self.value.as_ref().map(|value| STANDARD.encode(value)),
            order_by: self.order_by.clone(),
            reverse: self.is_reverse.then_some(true),
            count: self.is_count.then_some(true),
            values: self.has_values.then_some(true),
            allow_skipped: self.allows_skipped.then_some(true),
            limit: self.page_limit().map(|keys| u32::try_from(keys).unwrap_or(u32::MAX)),
            ..api::Query::default()
        });
        // The body is assembled as text, because `serde_json` would round large numbers in operands.
        let mut body = format!(r#"{{"where":{}"#, Condition::list_to_json(&self.conditions));
        body.extend(fields.as_object().into_iter().flatten().map(|(name, value)| format!(r#","{name}":{value}"#)));
        Request::raw(Method::POST, QUERY_PATH).body(body + "}").routed_by(&self.prefix)
    }

    fn listing_request(&self) -> Request {
        let mut request = Request::raw(Method::GET, "/kv").query_bytes("prefix", &self.prefix);
        for (name, bytes) in [("start", &self.start), ("end", &self.end), ("delimiter", &self.delimiter)] {
            if !bytes.is_empty() {
                request = request.query_bytes(name, bytes);
            }
        }
        for (name, is_set) in [("reverse", self.is_reverse), ("count", self.is_count), ("values", self.has_values)] {
            if is_set {
                request = request.query(name, "true");
            }
        }
        if let Some(cursor) = &self.cursor {
            request = request.query("cursor", cursor);
        }
        if let Some(limit) = self.page_limit() {
            request = request.query("limit", &limit.to_string());
        }
        request
    }

    fn page_limit(&self) -> Option<usize> {
        match self.limit {
            // The API has no limit of 0. `parse` discards the one key.
            Some(limit) => Some(limit.max(1).min(self.page_size.unwrap_or(MAX_PAGE_KEYS))),
            None if self.is_count => None,
            None => self.page_size,
        }
    }

    /// Parses the response to [`Query::request`].
    pub fn parse(&self, response: &Response) -> Result<QueryPage<Listed>, InvalidResponse> {
        let mut page = if self.is_count {
            let Count { count, next, plan, skipped } = response.parse()?;
            Page { count: Some(count), next, plan, skipped, ..Page::default() }
        } else {
            response.parse()?
        };
        let plan = page.plan.as_deref().unwrap_or("scan").to_owned();
        if self.limit == Some(0) {
            return Ok(QueryPage {
                items: Vec::new(),
                count: 0,
                next: None,
                cursor: self.cursor.clone(),
                plan,
                skipped: 0,
            });
        }
        let items = self.take_items(&mut page)?;
        let count = page.count.map_or(items.len(), |count| count as usize);
        let limit = self.limit.map(|limit| limit.saturating_sub(count));
        let next = match &page.next {
            // The cursor contains the bounds.
            Some(cursor) if limit != Some(0) => {
                Some(Query { limit, start: Vec::new(), end: Vec::new(), ..self.clone() }.resume(cursor))
            }
            _ => None,
        };
        Ok(QueryPage { items, count, next, cursor: page.next, plan, skipped: page.skipped.unwrap_or(0) })
    }

    /// Merges the keys and the folders of a page.
    fn take_items(&self, page: &mut Page) -> Result<Vec<Listed>, InvalidResponse> {
        let mut items = Vec::new();
        for item in page.items.drain(..) {
            items.push(Listed { key: item.key_bytes().ok_or(InvalidResponse::Field("key"))?, item: Some(item) });
        }
        if self.delimiter.is_empty() {
            return Ok(items);
        }
        for prefix in page.prefixes.take().unwrap_or_default() {
            items.push(Listed { key: prefix.into_bytes(), item: None });
        }
        for prefix in page.prefixes_b64.take().unwrap_or_default() {
            let key = STANDARD.decode(prefix).map_err(|_| InvalidResponse::Field("prefixes_b64"))?;
            items.push(Listed { key, item: None });
        }
        items.sort_by(|a, b| a.key.cmp(&b.key));
        if self.is_reverse {
            items.reverse();
        }
        Ok(items)
    }

    /// Like [`Query::parse`], with decoded values.
    pub(super) fn page(&self, response: &Response) -> Result<QueryPage, RequestError> {
        let QueryPage { items, count, next, cursor, plan, skipped } = self.parse(response)?;
        Ok(QueryPage { items: items.into_iter().map(Found::from).collect(), count, next, cursor, plan, skipped })
    }

    /// Joins all pages up to the limit, which `send` requests. Logs a warning if they have skipped values.
    pub async fn all<F: Future<Output = Result<Response, RequestError>>>(
        &self,
        send: impl Fn(Request) -> F,
    ) -> Result<QueryPage, RequestError> {
        let mut all = self.page(&send(self.request()).await?)?;
        while let Some(query) = all.next {
            let page = query.page(&send(query.request()).await?)?;
            all.items.extend(page.items);
            all = QueryPage {
                items: all.items,
                count: all.count + page.count,
                skipped: all.skipped + page.skipped,
                ..page
            };
        }
        if all.skipped > 0 {
            tracing::warn!("{}", skipped_warning(all.skipped));
        }
        Ok(all)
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

    /// Returns the text of a `where`.
    pub(super) fn list_to_json(conditions: &[Condition]) -> String {
        format!("[{}]", Vec::from_iter(conditions.iter().map(Condition::to_json)).join(","))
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
        let is_ordering = matches!(operator, Operator::Lt | Operator::Le | Operator::Gt | Operator::Ge);
        if field.is_none() && is_ordering && operand.parse::<serde_json::Number>().is_ok() {
            return Err(ConditionError::AmbiguousNumber);
        }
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

impl From<Listed> for Found {
    fn from(Listed { key, item }: Listed) -> Found {
        let Some(item) = item else {
            return Found { key: key.into(), is_folder: true, values: Vec::new(), context: None };
        };
        let values = match item.value_bytes() {
            Some(value) => vec![value.into()],
            None => item.versions.iter().flatten().filter_map(api::Sibling::value_bytes).map(Bytes::from).collect(),
        };
        Found { key: key.into(), is_folder: false, values, context: item.context }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::{HeaderMap, StatusCode};

    /// Runs a query on a node that knows only these pairs of a query string and its response.
    async fn run(query: Query, pages: &[(&str, &'static str)]) -> QueryPage {
        let send = |request: Request| async move {
            let page = pages.iter().find(|(query, _)| request.path == format!("/kv?prefix={query}"));
            let body = page.expect(&request.path).1.into();
            Ok(Response { status: StatusCode::OK, headers: HeaderMap::new(), body })
        };
        query.all(send).await.unwrap()
    }

    #[tokio::test]
    async fn short_and_empty_pages_are_followed_up_to_the_limit() {
        let pages = [
            ("&start=a&delimiter=-&limit=3", r#"{"items": [], "prefixes": ["a-"], "next": "1"}"#),
            ("&delimiter=-&cursor=1&limit=2", r#"{"items": [], "next": "2"}"#),
            ("&delimiter=-&cursor=2&limit=2", r#"{"items":[],"prefixes":["c-"],"prefixes_b64":["Yv8t"],"next":"3"}"#),
        ];
        let all = run(Query::default().start(b"a").delimiter(b"-").limit(3), &pages).await;
        assert_eq!(Vec::from_iter(all.items.iter().map(|found| &found.key[..])), [&b"a-"[..], b"b\xff-", b"c-"]);
    }

    #[test]
    fn ordering_of_the_whole_value_needs_an_explicit_type() {
        assert_eq!(">5".parse::<Condition>(), Err(ConditionError::AmbiguousNumber));
        for text in ["#>5", ">\"5\"", ">2024-01-01", "=5"] {
            assert!(text.parse::<Condition>().is_ok(), "{text}");
        }
    }

    #[tokio::test]
    async fn counts_of_all_pages_are_added() {
        let pages = [("&count=true", r#"{"count": 5000, "next": "1"}"#), ("&count=true&cursor=1", r#"{"count": 7}"#)];
        assert_eq!(run(Query::default().with_values().count_only(), &pages).await.count, 5007);
    }
}
