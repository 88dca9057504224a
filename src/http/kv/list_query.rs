//! Parsing of the query of a listing, and the cursor format.

use super::parameters::LIST;
use super::query::{digits, invalid_value, set_option};
use crate::protocol::conditions::{Conditions, invalid_at};
use crate::protocol::problem::Problem;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use dunlin_api::Code;
use dunlin_core::replication::MAX_PAGE_KEYS;
use dunlin_model::base::Key;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::filter::{Filter, JsonText};
use dunlin_runtime::service::{ListDetail, ListRequest, RequestOptions, successor};
use serde_json::Value;
use std::sync::Arc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const CURSOR_FORMAT: u8 = 1;

/// The fields of the body of `POST /query`.
const JSON_FIELDS: [&str; 13] = [
    "where",
    "value",
    "value_b64",
    "prefix",
    "prefix_b64",
    "start",
    "start_b64",
    "cursor",
    "limit",
    "values",
    "r",
    "sloppy",
    "timeout",
];

/// The parsed query of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ListQuery {
    pub(super) request: ListRequest,
    pub(super) limit: Option<usize>,
    /// The place in the request of each condition of the filter.
    pub(super) field_paths: Vec<String>,
}

impl ListQuery {
    /// Parses a query string. Unknown, repeated and malformed parameters are errors.
    pub(super) fn parse(query: Option<&str>) -> Result<ListQuery, Problem> {
        let mut parsed = ListQuery::default();
        let mut cursor = Vec::new();
        LIST.visit_query(query, |name, bytes| parsed.set(name, bytes, &mut cursor))?;
        parsed.resume(&cursor)
    }

    /// Parses the body of `POST /query`. Its fields override the `options` of the query string.
    pub(super) fn from_json(body: &[u8], options: RequestOptions) -> Result<ListQuery, Problem> {
        let text: JsonText = std::str::from_utf8(body).map_err(malformed)?.parse().map_err(malformed)?;
        let mut fields = text.members().ok_or_else(|| malformed("expected a JSON object"))?;
        fields.retain(|name, value| value.as_str() != "null" || !JSON_FIELDS.contains(&name.as_str()));
        if let Some(name) =
            fields.keys().filter_map(|name| name.strip_suffix("_b64")).find(|name| fields.contains_key(*name))
        {
            return Err(invalid_at(name, format!("cannot be combined with {name}_b64")));
        }
        let mut parsed = ListQuery::default();
        let mut cursor = Vec::new();
        parsed.request.options = options;
        let conditions = fields.remove("where").as_ref().map(Conditions::parse).transpose()?.unwrap_or_default();
        if !conditions.parsed.is_empty() {
            parsed.request.filter = Some(Arc::new(Filter { value: None, conditions: conditions.parsed }));
            parsed.field_paths = conditions.field_paths;
        }
        for (name, value) in fields {
            let value = serde_json::from_str(value.as_str()).map_err(|error| malformed(format!("{name}: {error}")))?;
            let bytes = parameter_bytes(&name, value)?;
            parsed.set(name.trim_end_matches("_b64"), bytes, &mut cursor)?;
        }
        parsed.resume(&cursor)
    }

    fn set(&mut self, name: &str, bytes: Vec<u8>, cursor: &mut Vec<u8>) -> Result<(), Problem> {
        let request = &mut self.request;
        match (name, std::str::from_utf8(&bytes).unwrap_or_default()) {
            ("prefix" | "start", _) if bytes.len() > MAX_KEY_BYTES => {
                return Err(Problem::invalid_parameter(name, "exceeds the maximum key length", &["0..1024 bytes"]));
            }
            ("prefix", _) => request.prefix = bytes.into(),
            ("start", _) => request.start = bytes.into(),
            ("cursor", _) => *cursor = bytes,
            ("limit", text) => self.limit = Some(parse_limit(text)?),
            ("value", _) => Arc::make_mut(request.filter.get_or_insert_default()).value = Some(bytes.into()),
            ("values", "true") => request.detail = ListDetail::Values,
            ("values", "false") => request.detail = ListDetail::Summary,
            ("values", _) => return Err(invalid_value(name, &["true", "false"])),
            (_, text) => set_option(&mut request.options, name, text)?,
        }
        Ok(())
    }

    /// Applies the cursor. An empty one is ignored, so that a client's paging loop needs no special case for the first page.
    fn resume(mut self, cursor: &[u8]) -> Result<ListQuery, Problem> {
        if cursor.is_empty() {
            return Ok(self);
        }
        if !self.request.start.is_empty() {
            return Err(Problem::invalid_parameter("cursor", "cannot be combined with start", &["start", "cursor"]));
        }
        let last = decode_cursor(cursor, &self.request.prefix).ok_or_else(|| {
            Problem::invalid_parameter("cursor", "is not valid for this prefix", &["the `next` of the previous page"])
        })?;
        self.request.start = successor(&last);
        Ok(self)
    }
}

fn malformed(reason: impl std::fmt::Display) -> Problem {
    Problem::new(Code::RequestMalformed, format!("invalid query: {reason}")).allowed(JSON_FIELDS.as_slice())
}

/// Checks the name and type of a field of a query, and returns the bytes that the query string would have for it.
fn parameter_bytes(name: &str, value: Value) -> Result<Vec<u8>, Problem> {
    match (name, value) {
        ("prefix" | "start" | "value" | "cursor" | "r" | "timeout", Value::String(text)) => Ok(text.into_bytes()),
        ("prefix_b64" | "start_b64" | "value_b64", Value::String(text)) => {
            STANDARD.decode(text).map_err(|error| invalid_at(name, format!("invalid base64: {error}")))
        }
        ("limit" | "r" | "timeout", Value::Number(number)) => Ok(number.to_string().into_bytes()),
        ("values" | "sloppy", Value::Bool(flag)) => Ok(flag.to_string().into_bytes()),
        ("limit", _) => Err(invalid_at(name, "must be a number")),
        ("values" | "sloppy", _) => Err(invalid_at(name, "must be true or false")),
        _ if JSON_FIELDS.contains(&name) => Err(invalid_at(name, "must be a string")),
        _ => Err(Problem::new(
            Code::ParameterUnknown,
            format!("unknown field {name:?}; allowed: {}", JSON_FIELDS.join(", ")),
        )
        .with(|details| details.parameter = Some(name.into()))
        .allowed(JSON_FIELDS.as_slice())),
    }
}

/// Returns a cursor that resumes a listing of `prefix` after the key `last`.
///
/// The cursor is base64url of the format byte, a checksum and the key. It is not signed, because forging one is equivalent to
/// choosing `start`. The checksum detects truncation and a changed prefix.
pub(super) fn encode_cursor(last: &Key, prefix: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode([&[CURSOR_FORMAT][..], &checksum(last.as_bytes(), prefix), last.as_bytes()].concat())
}

fn decode_cursor(text: &[u8], prefix: &[u8]) -> Option<Key> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (format, rest) = bytes.split_first()?;
    let (expected, last) = rest.split_first_chunk::<8>()?;
    let is_valid = *format == CURSOR_FORMAT && *expected == checksum(last, prefix);
    if is_valid { Key::new(last).ok() } else { None }
}

fn checksum(last: &[u8], prefix: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(last, xxh3_64(prefix)).to_le_bytes()
}

fn parse_limit(text: &str) -> Result<usize, Problem> {
    let limit =
        digits(text).and_then(|limit| usize::try_from(limit).ok()).filter(|limit| (1..=MAX_PAGE_KEYS).contains(limit));
    limit.ok_or_else(|| invalid_value("limit", &[&format!("1..{MAX_PAGE_KEYS}")]).limit(MAX_PAGE_KEYS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::replication::Quorum;

    fn parse(query: &str) -> Result<ListQuery, Problem> {
        ListQuery::parse(Some(query))
    }

    #[test]
    fn every_parameter_is_parsed() {
        let ListQuery { request, limit, .. } =
            parse("prefix=a%2Fb%ff&start=+x%2B&limit=1000&values=true&r=one&timeout=1s").unwrap();
        assert_eq!((&request.prefix[..], &request.start[..]), (&b"a/b\xff"[..], &b" x+"[..]));
        assert_eq!(
            (limit, request.detail, request.options.r),
            (Some(1000), ListDetail::Values, Some(Quorum::Count(1)))
        );
        assert_eq!(parse("").unwrap(), parse("prefix=&start=&cursor=").unwrap());
    }

    #[test]
    fn unknown_repeated_or_out_of_range_parameter_is_rejected() {
        let long = format!("prefix={}", "a".repeat(MAX_KEY_BYTES + 1));
        let limits = ["limit=0", "limit=1001", "limit=%2B5", "limit=", "timeout=0", long.as_str()];
        let cursors = ["start=a&cursor=b", "cursor=%ff", "cursor=AAAA"];
        for query in [&limits[..], &cursors, &["w=1", "values=yes", "prefix=%f", "prefix=a&prefix=a"]].concat() {
            assert!(parse(query).is_err(), "{query}");
        }
    }

    #[test]
    fn cursor_resumes_after_its_key_and_only_with_its_prefix() {
        let cursor = encode_cursor(&Key::new("ab").unwrap(), b"a");
        assert_eq!(&parse(&format!("prefix=a&cursor={cursor}")).unwrap().request.start[..], b"ab\0");
        assert!(parse(&format!("prefix=b&cursor={cursor}")).is_err());
        assert!(parse(&format!("prefix=a&cursor={}", &cursor[1..])).is_err());
    }
}
