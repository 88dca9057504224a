//! Parsing of the query of a listing, and the cursor format.

use super::conditions::{Conditions, comparable, invalid_at};
use super::parameters::LIST;
use super::query::{invalid_value, parse_limit, set_option};
use crate::protocol::problem::Problem;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use dunlin_api::Code;
use dunlin_core::replication::MAX_PAGE_KEYS;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::varint::{put_varint, take_bytes, take_varint};
use dunlin_model::base::{Direction, successor};
use dunlin_model::filter::{Filter, JsonText, Pointer};
use dunlin_service::kv::{ListDetail, ListRequest, RequestOptions};
use serde_json::Value;
use std::sync::Arc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The format of a cursor that has the last key of an ascending listing. Nodes of every cluster version read it.
const KEY_CURSOR: u8 = 1;

/// The format of a cursor that has `start` and `end`, each preceded by its length, and the bound of the next page.
const RANGE_CURSOR: u8 = 2;

/// The fields of the body of `POST /query`.
const JSON_FIELDS: [&str; 21] = [
    "where",
    "value",
    "value_b64",
    "prefix",
    "prefix_b64",
    "start",
    "start_b64",
    "end",
    "end_b64",
    "reverse",
    "delimiter",
    "delimiter_b64",
    "count",
    "order_by",
    "cursor",
    "limit",
    "values",
    "allow_skipped",
    "r",
    "sloppy",
    "timeout",
];

/// The fields without which a query selects more keys.
const SELECTORS: [&str; 5] = ["where", "value", "prefix", "start", "end"];

/// The parsed query of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ListQuery {
    pub(super) request: ListRequest,
    pub(super) limit: Option<usize>,
    pub(super) is_count: bool,
    pub(super) allows_skipped: bool,
    /// The place in the request of each condition of the filter.
    pub(super) field_paths: Vec<String>,
}

impl ListQuery {
    /// Parses a query string. Unknown, repeated and malformed parameters are errors.
    pub(super) fn parse(query: Option<&str>) -> Result<ListQuery, Problem> {
        let mut parsed = ListQuery::default();
        let mut cursor = Vec::new();
        LIST.visit_query(query, |name, bytes| parsed.set(name, bytes, &mut cursor))?;
        parsed.finish(&cursor)
    }

    /// Parses the body of `POST /query`. Its fields must not contradict the `options` of the query string.
    pub(super) fn from_json(body: &[u8], options: RequestOptions) -> Result<ListQuery, Problem> {
        let text: JsonText = std::str::from_utf8(body).map_err(malformed)?.parse().map_err(malformed)?;
        let mut fields = text.members().ok_or_else(|| malformed("expected a JSON object"))?;
        if let Some(name) = text.repeated_name() {
            return Err(invalid_at(&name, "is repeated"));
        }
        // A program whose variable is unset must not get all keys.
        let is_null = |value: &JsonText| value.as_str() == "null";
        let selects = |name: &str| SELECTORS.contains(&name.trim_end_matches("_b64"));
        if let Some((name, _)) = fields.iter().find(|(name, value)| selects(name) && is_null(value)) {
            return Err(invalid_at(name, "is null; to select keys without it, omit the field"));
        }
        fields.retain(|name, value| !is_null(value) || !JSON_FIELDS.contains(&name.as_str()));
        if let Some(name) =
            fields.keys().filter_map(|name| name.strip_suffix("_b64")).find(|name| fields.contains_key(*name))
        {
            return Err(invalid_at(name, format!("cannot be combined with {name}_b64")));
        }
        let mut parsed = ListQuery::default();
        let mut cursor = Vec::new();
        parsed.request.options = options;
        let conditions =
            fields.remove("where").map(|list| Conditions::parse("where", &list)).transpose()?.unwrap_or_default();
        if !conditions.parsed.is_empty() {
            parsed.request.filter = Some(Arc::new(Filter { value: None, conditions: conditions.parsed }));
            parsed.field_paths = conditions.field_paths;
        }
        for (name, value) in fields {
            let value = serde_json::from_str(value.as_str()).map_err(|error| malformed(format!("{name}: {error}")))?;
            let bytes = parameter_bytes(&name, value)?;
            parsed.set(name.trim_end_matches("_b64"), bytes, &mut cursor)?;
        }
        let merged = parsed.request.options;
        check_unchanged("r", options.r, merged.r)?;
        check_unchanged("sloppy", options.sloppiness, merged.sloppiness)?;
        check_unchanged("timeout", options.timeout_ms, merged.timeout_ms)?;
        parsed.finish(&cursor)
    }

    fn set(&mut self, name: &str, bytes: Vec<u8>, cursor: &mut Vec<u8>) -> Result<(), Problem> {
        let request = &mut self.request;
        match (name, std::str::from_utf8(&bytes).unwrap_or_default()) {
            ("prefix" | "start" | "end" | "delimiter", _) if bytes.len() > MAX_KEY_BYTES => {
                return Err(Problem::invalid_parameter(name, "exceeds the maximum key length", &["0..1024 bytes"]));
            }
            ("prefix", _) => request.prefix = bytes.into(),
            ("start", _) => request.start = bytes.into(),
            ("end", _) if bytes.is_empty() => {
                return Err(Problem::invalid_parameter(
                    name,
                    "is empty; for no upper bound, omit it",
                    &["1..1024 bytes"],
                ));
            }
            ("end", _) => request.end = bytes.into(),
            ("delimiter", _) => request.delimiter = bytes.into(),
            ("reverse", "true") => request.direction = Direction::Descending,
            ("reverse", "false") => request.direction = Direction::Ascending,
            ("count", text @ ("true" | "false")) => self.is_count = text == "true",
            ("allow_skipped", text) => self.allows_skipped = text == "true",
            ("order_by", text) => {
                request.order_by = Some(Pointer::try_from(text.to_owned()).map_err(|error| invalid_at(name, error))?);
            }
            ("cursor", _) => *cursor = bytes,
            ("limit", text) => self.limit = Some(parse_limit(text, MAX_PAGE_KEYS)?),
            ("value", _) => Arc::make_mut(request.filter.get_or_insert_default()).value = Some(comparable(bytes)?),
            ("values", "true") => request.detail = ListDetail::Values,
            ("values", "false") => request.detail = ListDetail::Summary,
            ("values" | "reverse" | "count", _) => return Err(invalid_value(name, &["true", "false"])),
            (_, text) => set_option(&mut request.options, name, text)?,
        }
        Ok(())
    }

    /// Checks the combination of the parameters, and applies the cursor. An empty one is ignored, so that a client's paging
    /// loop needs no special case for the first page.
    fn finish(mut self, cursor: &[u8]) -> Result<ListQuery, Problem> {
        let request = &mut self.request;
        if request.order_by.is_some() && !request.delimiter.is_empty() {
            return Err(invalid_at("delimiter", "cannot be combined with order_by"));
        }
        if self.is_count {
            request.detail = ListDetail::Summary;
        }
        if cursor.is_empty() {
            return Ok(self);
        }
        let invalid = |reason| Problem::invalid_parameter("cursor", reason, &["the `next` of the previous page"]);
        let [start, end, resume] = decode_cursor(cursor, request)
            .ok_or_else(|| invalid("is not valid for this prefix, direction, delimiter and order"))?;
        for (given, original) in [(&mut request.start, start), (&mut request.end, end)] {
            if !given.is_empty() && *given != original {
                return Err(invalid(
                    "cannot be combined with this start or end; omit them, because the cursor has them",
                ));
            }
            *given = original;
        }
        request.resume = resume;
        Ok(self)
    }
}

fn check_unchanged<T: Copy + PartialEq>(name: &str, in_url: Option<T>, merged: Option<T>) -> Result<(), Problem> {
    if in_url.is_some() && in_url != merged {
        return Err(invalid_at(name, "has different values in the URL and in the body; omit one of them"));
    }
    Ok(())
}

fn malformed(reason: impl std::fmt::Display) -> Problem {
    Problem::new(Code::RequestMalformed, format!("invalid query: {reason}")).allowed(JSON_FIELDS.as_slice())
}

/// Checks the name and type of a field of a query, and returns the bytes that the query string would have for it.
fn parameter_bytes(name: &str, value: Value) -> Result<Vec<u8>, Problem> {
    match (name, value) {
        (
            "prefix" | "start" | "end" | "delimiter" | "order_by" | "value" | "cursor" | "r" | "timeout",
            Value::String(text),
        ) => Ok(text.into_bytes()),
        ("prefix_b64" | "start_b64" | "end_b64" | "delimiter_b64" | "value_b64", Value::String(text)) => {
            STANDARD.decode(text).map_err(|error| invalid_at(name, format!("invalid base64: {error}")))
        }
        ("limit" | "r" | "timeout", Value::Number(number)) => Ok(number.to_string().into_bytes()),
        ("values" | "sloppy" | "reverse" | "count" | "allow_skipped", Value::Bool(flag)) => {
            Ok(flag.to_string().into_bytes())
        }
        ("limit", _) => Err(invalid_at(name, "must be a number")),
        ("values" | "sloppy" | "reverse" | "count" | "allow_skipped", _) => {
            Err(invalid_at(name, "must be true or false"))
        }
        _ if JSON_FIELDS.contains(&name) => Err(invalid_at(name, "must be a string")),
        _ => Err(Problem::new(
            Code::ParameterUnknown,
            format!("unknown field {name:?}; allowed: {}", JSON_FIELDS.join(", ")),
        )
        .with(|details| details.parameter = Some(name.into()))
        .allowed(JSON_FIELDS.as_slice())),
    }
}

/// Returns a cursor that resumes the listing of `request` at the bound `next`.
///
/// The cursor is base64url of the format byte, a checksum and the fields. It is not signed, because forging one is equivalent to
/// choosing the bounds. The checksum detects truncation, and the use in another kind of listing.
pub(super) fn encode_cursor(next: &[u8], request: &ListRequest) -> String {
    let has_bounds = !request.end.is_empty() || !request.start.is_empty();
    let (format, fields) = match next.strip_suffix(&[0]) {
        Some(last) if is_plain(request) && !has_bounds => (KEY_CURSOR, last.to_vec()),
        _ => {
            let mut fields = Vec::new();
            for bound in [&request.start, &request.end] {
                put_varint(&mut fields, bound.len() as u64);
                fields.extend_from_slice(bound);
            }
            fields.extend_from_slice(next);
            (RANGE_CURSOR, fields)
        }
    };
    URL_SAFE_NO_PAD.encode([&[format][..], &checksum(format, &fields, request), &fields].concat())
}

/// Returns `start`, `end` and the bound of the next page.
fn decode_cursor(text: &[u8], request: &ListRequest) -> Option<[Bytes; 3]> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (&format, rest) = bytes.split_first()?;
    let (expected, mut fields) = rest.split_first_chunk::<8>()?;
    if *expected != checksum(format, fields, request) {
        return None;
    }
    match format {
        KEY_CURSOR if is_plain(request) => Some([Bytes::new(), Bytes::new(), successor(fields)]),
        RANGE_CURSOR => Some([take_bound(&mut fields)?, take_bound(&mut fields)?, Bytes::copy_from_slice(fields)]),
        _ => None,
    }
}

fn take_bound(fields: &mut &[u8]) -> Option<Bytes> {
    let length = usize::try_from(take_varint(fields)?).ok().filter(|length| *length <= MAX_KEY_BYTES)?;
    take_bytes(fields, length).map(Bytes::copy_from_slice)
}

/// Returns whether the listing is in ascending key order, and has no folders.
fn is_plain(request: &ListRequest) -> bool {
    request.direction == Direction::Ascending && request.delimiter.is_empty() && request.order_by.is_none()
}

fn checksum(format: u8, fields: &[u8], request: &ListRequest) -> [u8; 8] {
    let mut seed = xxh3_64(&request.prefix);
    if format != KEY_CURSOR {
        seed = xxh3_64_with_seed(&[request.direction as u8], seed);
        seed = xxh3_64_with_seed(&request.delimiter, seed);
        if let Some(field) = &request.order_by {
            seed = xxh3_64_with_seed(field.as_str().as_bytes(), seed);
        }
    }
    xxh3_64_with_seed(fields, seed).to_le_bytes()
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
    fn null_or_empty_selector_does_not_select_all_keys() {
        let from_json = |body: &str| ListQuery::from_json(body.as_bytes(), RequestOptions::default());
        for name in ["where", "value", "value_b64", "prefix", "prefix_b64", "start", "end", "end_b64"] {
            assert!(from_json(&format!(r#"{{"{name}":null}}"#)).is_err(), "{name}");
        }
        assert!(from_json(r#"{"end":""}"#).is_err() && from_json(r#"{"end_b64":""}"#).is_err());
        assert!(ListQuery::parse(Some("end=")).is_err());
        assert_eq!(from_json(r#"{"cursor":null,"limit":null}"#).unwrap(), ListQuery::default());
    }

    #[test]
    fn cursor_keeps_its_bounds_and_is_refused_by_another_kind_of_listing() {
        let kinds = ["", r#""reverse":true,"#, r#""delimiter":"/","#, r#""order_by":"","#, r#""order_by":"/a","#];
        let parse = |kind: &str, bounds: &str, cursor: &str| {
            let body = format!(r#"{{{kind}{bounds}"cursor":"{cursor}"}}"#);
            ListQuery::from_json(body.as_bytes(), RequestOptions::default()).map(|query| query.request).ok()
        };
        for kind in kinds {
            for bounds in ["", r#""start":"a","#, r#""start":"a","end_b64":"/w==","#] {
                let first = parse(kind, bounds, "").unwrap();
                let cursor = encode_cursor(b"b\0", &first);
                let second = Some(ListRequest { resume: "b\0".into(), ..first });
                assert_eq!(parse(kind, bounds, &cursor), second);
                assert_eq!(parse(kind, "", &cursor), second);
                assert_eq!(parse(kind, r#""end":"c","#, &cursor), None);
                assert!(kinds.iter().all(|other| *other == kind || parse(other, bounds, &cursor).is_none()));
            }
        }
    }

    #[test]
    fn cursor_resumes_after_its_key_and_only_with_its_prefix() {
        let checksum = xxh3_64_with_seed(b"ab", xxh3_64(b"a")).to_le_bytes();
        let cursor = URL_SAFE_NO_PAD.encode([&[1][..], &checksum, b"ab"].concat());
        assert_eq!(encode_cursor(b"ab\0", &parse("prefix=a").unwrap().request), cursor);
        assert_eq!(&parse(&format!("prefix=a&cursor={cursor}")).unwrap().request.resume[..], b"ab\0");
        assert!(parse(&format!("prefix=b&cursor={cursor}")).is_err());
        assert!(parse(&format!("prefix=a&cursor={}", &cursor[1..])).is_err());
    }
}
