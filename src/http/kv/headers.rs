//! Parsing of the request headers of a key: context, conditions and value attributes.

use super::query;
use crate::protocol::problem::Problem;
use crate::protocol::request_headers::RareHeaders;
use dunlin_api::Code;
use dunlin_api::header::{CONTEXT, EXPORTED_METADATA, META_PREFIX, STORED, TRANSACTION, TTL};
use dunlin_core::replication::TransactionId;
use dunlin_model::base::WallTime;
use dunlin_model::filter::PatchFormat;
use dunlin_service::kv::{
    AttributeError, EntityTags, MAX_CONTENT_TYPE_BYTES, MAX_METADATA_BYTES, MAX_METADATA_FIELDS, Preconditions,
    RequestOptions, StoredHeaders, Ttl, ValueAttributes,
};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

/// Parses `Dunlin-Context`, `If-Match` and `If-None-Match`. The service verifies the tokens.
pub(crate) fn preconditions(headers: &HeaderMap) -> Result<Preconditions, Problem> {
    if !headers.has(CONTEXT) && !headers.has(IF_MATCH) && !headers.has(IF_NONE_MATCH) {
        return Ok(Preconditions::default());
    }
    let mut contexts = headers.get_all(CONTEXT).iter();
    let context = contexts.next().map(|value| text(value).into_owned());
    if contexts.next().is_some() {
        return Err(Problem::new(Code::TokenInvalid, "Dunlin-Context must not be repeated"));
    }
    let tags = |name: HeaderName| {
        let lines: Vec<_> = headers.get_all(&name).iter().map(text).collect();
        (!lines.is_empty()).then(|| entity_tags(name.as_str(), &lines.join(","))).transpose()
    };
    Ok(Preconditions { context, if_match: tags(IF_MATCH)?, if_none_match: tags(IF_NONE_MATCH)? })
}

/// Parses `If-Unmodified-Since`. It has no effect if it is not a date, or beside `If-Match` (RFC 9110, section 13.2.2).
pub(super) fn unmodified_since(headers: &HeaderMap) -> Option<WallTime> {
    let date = httpdate::parse_http_date(&text(headers.first(IF_UNMODIFIED_SINCE)?)).ok()?;
    if headers.contains_key(IF_MATCH) {
        return None;
    }
    Some(WallTime(date.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000))
}

/// Parses `*` or a comma-separated list of entity tags (RFC 9110, section 13.1). `name` is used in the error.
///
/// Unlike in the RFC, a weak tag also satisfies `If-Match`. Dunlin issues only strong tags, and one that a compressing
/// proxy has marked as weak still identifies the same state of the key.
pub(super) fn entity_tags(name: &str, list: &str) -> Result<EntityTags, Problem> {
    let mut is_quoted = false;
    let is_separator = |character: char| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    };
    let items: Vec<&str> = list.split(is_separator).map(str::trim).filter(|item| !item.is_empty()).collect();
    if items == ["*"] {
        return Ok(EntityTags::Any);
    }
    let tags = items.iter().map(|item| {
        let quoted = item.strip_prefix("W/").unwrap_or(item);
        Some(quoted.strip_prefix('"')?.strip_suffix('"')?.to_owned())
    });
    let tags = tags.collect::<Option<Vec<_>>>().filter(|tags| !tags.is_empty());
    tags.map(EntityTags::Listed)
        .ok_or_else(|| Problem::invalid_parameter(name, "is malformed", &["*", "\"<token>\", ..."]))
}

/// Parses the headers that describe a new value. `query_ttl` is the `ttl` parameter, which excludes `Dunlin-TTL`.
pub(super) fn attributes(headers: &HeaderMap, query_ttl: Option<Ttl>) -> Result<ValueAttributes, Problem> {
    let ttl = ttl(headers, query_ttl)?;
    let content_type = headers.first(CONTENT_TYPE).map(text);
    let mut metadata = BTreeMap::new();
    let mut stored = BTreeMap::new();
    for name in headers.keys() {
        if let Some(suffix) = name.as_str().strip_prefix(META_PREFIX) {
            metadata.insert(suffix.to_owned(), joined(headers, name));
        } else if STORED.contains(name) {
            stored.insert(name.as_str().to_owned(), joined(headers, name));
        }
    }
    let attributes = validate_attributes(headers, content_type.as_deref(), metadata, ttl)?
        .map_err(|error| invalid_attribute(error, "Content-Type", "Dunlin-Meta"))?;
    if stored.is_empty() {
        return Ok(attributes);
    }
    Ok(attributes.with_headers(StoredHeaders::new(stored)?))
}

/// Returns the time to live from the `ttl` parameter or from `Dunlin-TTL`.
pub(super) fn ttl(headers: &HeaderMap, query_ttl: Option<Ttl>) -> Result<Option<Ttl>, Problem> {
    if !headers.has(TTL) {
        return Ok(query_ttl);
    }
    let mut ttl = query_ttl;
    for value in headers.get_all(TTL) {
        if ttl.is_some() {
            let allowed = ["one ttl parameter or one Dunlin-TTL header"];
            return Err(Problem::invalid_parameter("Dunlin-TTL", "sets the time to live a second time", &allowed));
        }
        ttl = Some(query::ttl("Dunlin-TTL", text(value).trim())?);
    }
    Ok(ttl)
}

/// Returns the format of a patch with this content type, or fails with 415.
pub(super) fn patch_format(content_type: &str) -> Result<PatchFormat, Problem> {
    PatchFormat::of_content_type(content_type).ok_or_else(|| {
        let allowed = PatchFormat::ALL.map(PatchFormat::media_type);
        let detail = format!("the content type of a patch must be {}", allowed.join(" or "));
        Problem::new(Code::MediaTypeUnsupported, detail).allowed(allowed)
    })
}

/// Adds the transaction that `Dunlin-Transaction` names to `options`. An invalid id is an error, because the request
/// would otherwise take effect at once.
pub(super) fn in_transaction(options: RequestOptions, headers: &HeaderMap) -> Result<RequestOptions, Problem> {
    let Some(id) = headers.first(TRANSACTION) else { return Ok(options) };
    if headers.get_all(TRANSACTION).iter().count() > 1 {
        return Err(Problem::invalid_parameter("Dunlin-Transaction", "is repeated", &["once"]));
    }
    Ok(RequestOptions { transaction: Some(text(id).parse::<TransactionId>()?), ..options })
}

/// Validates the attributes of a new value, together with any [`EXPORTED_METADATA`]. Fails if that header is malformed.
pub(crate) fn validate_attributes(
    headers: &HeaderMap,
    content_type: Option<&str>,
    mut metadata: BTreeMap<String, String>,
    ttl: Option<Ttl>,
) -> Result<Result<ValueAttributes, AttributeError>, Problem> {
    if !headers.has(EXPORTED_METADATA) {
        return Ok(ValueAttributes::new(content_type, metadata, ttl));
    }
    let malformed =
        |_| Problem::invalid_parameter("Dunlin-Exported-Metadata", "is malformed", &["a JSON object of strings"]);
    let exported: BTreeMap<String, String> =
        serde_json::from_str(&joined(headers, &EXPORTED_METADATA)).map_err(malformed)?;
    metadata.extend(exported);
    Ok(ValueAttributes::of_exported(content_type, metadata, ttl))
}

/// Converts an attribute error, given the names that the request uses for the content type and the metadata.
pub(crate) fn invalid_attribute(error: AttributeError, content_type: &str, metadata: &str) -> Problem {
    let invalid = |name, allowed| Problem::invalid_parameter(name, &error.to_string(), allowed);
    match error {
        AttributeError::ContentType => invalid(content_type, &["text/plain", "..."]).limit(MAX_CONTENT_TYPE_BYTES),
        AttributeError::MetadataName => invalid(metadata, &["a-z, 0-9, -"]),
        AttributeError::MetadataValue => invalid(metadata, &["printable ASCII"]),
        AttributeError::TooManyFields => invalid(metadata, &["fields up to the limit"]).limit(MAX_METADATA_FIELDS),
        AttributeError::MetadataTooLarge => {
            invalid(metadata, &["names and values up to the limit"]).limit(MAX_METADATA_BYTES)
        }
    }
}

/// Joins the values of a repeated header with commas (RFC 9110, section 5.3).
fn joined(headers: &HeaderMap, name: &HeaderName) -> String {
    headers.get_all(name).iter().map(text).collect::<Vec<_>>().join(", ")
}

/// Invalid UTF-8 becomes U+FFFD, which the later validation rejects.
fn text(value: &HeaderValue) -> Cow<'_, str> {
    String::from_utf8_lossy(value.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn entity_tags_are_collected_from_all_header_lines() {
        let parsed =
            preconditions(&headers(&[("if-match", "\"a\" , W/\"b\""), ("if-match", "\"c\""), ("if-none-match", "*")]));
        let tags = ["a", "b", "c"].map(str::to_owned);
        let expected = Preconditions {
            context: None,
            if_match: Some(EntityTags::Listed(tags.into())),
            if_none_match: Some(EntityTags::Any),
        };
        assert_eq!(parsed, Ok(expected));
    }

    #[test]
    fn malformed_conditions_and_repeated_context_are_rejected() {
        let code = |pairs: &[_]| preconditions(&headers(pairs)).unwrap_err().code;
        for bad in ["", "x", "\"x", "*, *", "*, \"x\"", ","] {
            assert_eq!(code(&[("if-match", bad)]), Code::ParameterInvalid, "{bad}");
        }
        assert_eq!(code(&[("dunlin-context", "a"), ("dunlin-context", "a")]), Code::TokenInvalid);
    }

    #[test]
    fn repeated_metadata_header_is_joined() {
        let pairs = [("dunlin-meta-b", "1"), ("dunlin-meta-a", "2"), ("dunlin-meta-b", "3")];
        let expected = [("a", "2"), ("b", "1, 3")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(attributes(&headers(&pairs), None).ok(), ValueAttributes::new(None, expected.into(), None).ok());
        assert!(attributes(&headers(&[("dunlin-meta-", "4")]), None).is_err());
    }

    #[test]
    fn ttl_comes_from_either_the_header_or_the_query() {
        let parse = |pairs: &[_], ttl_ms: Option<u64>| {
            attributes(&headers(pairs), ttl_ms.map(Ttl::Millis)).map_err(|problem| problem.code)
        };
        let with_ttl = |ttl_ms| Ok(ValueAttributes::new(None, BTreeMap::new(), Some(Ttl::Millis(ttl_ms))).unwrap());
        assert_eq!(parse(&[("dunlin-ttl", "600")], None), with_ttl(600_000));
        assert_eq!(parse(&[], Some(5)), with_ttl(5));
        assert_eq!(parse(&[("dunlin-ttl", "1")], Some(5)), Err(Code::ParameterInvalid));
        assert_eq!(parse(&[("dunlin-ttl", "1"), ("dunlin-ttl", "1")], None), Err(Code::ParameterInvalid));
        assert_eq!(parse(&[("dunlin-ttl", "0")], None), Err(Code::ParameterInvalid));
    }
}
