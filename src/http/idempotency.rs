//! The `Idempotency-Key` header (draft-ietf-httpapi-idempotency-key-header).

use crate::protocol::endpoint::query_values;
use crate::protocol::path::percent_decoded;
use crate::protocol::problem::Problem;
use crate::protocol::request_headers::RareHeaders;
use dunlin_api::header::{AUTOMATIC_KEY_PREFIX, CONTEXT, EXPORTED_METADATA, IDEMPOTENCY_KEY, META_PREFIX, STORED, TTL};
use dunlin_core::replication::IdempotencyKey;
use dunlin_model::filter::JsonText;
use dunlin_service::auth::Caller;
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use hyper::http::request::Parts;

/// Maximum length of an idempotency key in bytes, without quotes and escapes.
const MAX_KEY_BYTES: usize = 255;

/// Deeper JSON is compared byte by byte, because each level copies its contents.
const MAX_JSON_DEPTH: usize = 16;

/// Returns the idempotency key of a request, if it has the header.
#[inline]
pub(crate) fn key_of(caller: &Caller, head: &Parts, body: &[u8]) -> Result<Option<IdempotencyKey>, Problem> {
    head.headers.first(IDEMPOTENCY_KEY).map(|value| key_from(value, caller, head, body)).transpose()
}

/// Returns whether sending an accepted request twice has the effect of sending it once.
pub(crate) fn is_repeatable(head: &Parts) -> bool {
    let path = head.uri.path();
    let is_by_route = match path.split('/').nth(1).unwrap_or_default() {
        "locks" | "uploads" | "query" | "changes" => true,
        "transactions" => !path.ends_with("/begin") && !path.ends_with("/rollback"),
        "admin" => head.method != Method::POST,
        _ => false,
    };
    is_by_route || head.method.is_safe() || head.headers.has(IDEMPOTENCY_KEY)
}

fn key_from(value: &HeaderValue, caller: &Caller, head: &Parts, body: &[u8]) -> Result<IdempotencyKey, Problem> {
    let Some(key) = parse(value.as_bytes()) else {
        let allowed = ["1 to 255 visible ASCII characters, bare or as a quoted string"];
        return Err(Problem::invalid_parameter("Idempotency-Key", "is malformed", &allowed));
    };
    let mut headers: Vec<_> = head.headers.iter().filter(|(name, _)| affects_write(head, name)).collect();
    headers.sort_by(|(one, _), (other, _)| one.as_str().cmp(other.as_str()));
    // The bytes of a value count.
    let json = if has_value(head) { None } else { parse_json(body).map(|json| hash_json(&json)) };
    let body = json.as_ref().map_or(body, |hash| hash.as_slice());
    let ttl = query_values(head, "ttl").next().unwrap_or_default();
    let mut fields = vec![head.method.as_str().as_bytes(), ttl.as_bytes(), body];
    let prefix = query_values(head, "prefix").next().and_then(percent_decoded);
    fields.extend(prefix.as_deref());
    for (name, value) in headers {
        fields.extend([name.as_str().as_bytes(), value.as_bytes()]);
    }
    let is_automatic = key.starts_with(AUTOMATIC_KEY_PREFIX.as_bytes());
    let (owner, token) = caller.idempotency_owner();
    let mut fingerprint = hash(&fields);
    // Another token may be a renewal or another visitor, so its request is neither replayed nor executed. Two visitors
    // never generate the same automatic key.
    if let Some(token) = token.filter(|_| !is_automatic) {
        fingerprint = hash(&[&fingerprint, &token.to_le_bytes()]);
    }
    let path = percent_decoded(head.uri.path()).unwrap_or_default();
    let claim = (!is_automatic).then(|| hash(&[&fingerprint, &path]));
    Ok(IdempotencyKey { id: hash(&[owner.as_bytes(), key.as_slice()]), fingerprint, claim, is_automatic })
}

fn parse_json(text: &[u8]) -> Option<JsonText> {
    std::str::from_utf8(text).ok()?.parse().ok().filter(|json: &JsonText| json.depth() <= MAX_JSON_DEPTH)
}

/// Returns a hash that ignores whitespace, the choice of escapes and the order of members.
fn hash_json(json: &JsonText) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    if let Some(mut members) = json.members() {
        // The patch of an operation can be JSON within a string.
        if members.get("op").and_then(JsonText::string).is_some_and(|op| op == "patch")
            && let Some(value) = members.get_mut("value")
            && let Some(patch) = value.string().and_then(|text| parse_json(text.as_bytes()))
        {
            *value = patch;
        }
        hasher.update(b"{");
        for (name, value) in members {
            hasher.update(&hash(&[name.as_bytes(), &hash_json(&value)]));
        }
    } else if let Some(elements) = json.elements() {
        hasher.update(b"[");
        for element in elements {
            hasher.update(&hash_json(&element));
        }
    } else if let Some(text) = json.string() {
        hasher.update(b"\"").update(text.as_bytes());
    } else {
        hasher.update(json.as_str().as_bytes());
    }
    hasher.finalize().into()
}

/// Returns whether the body is stored as a value.
fn has_value(head: &Parts) -> bool {
    head.method == Method::PUT || head.uri.path() == "/kv"
}

fn affects_write(head: &Parts, name: &HeaderName) -> bool {
    if *name == CONTENT_TYPE {
        return has_value(head) || head.method == Method::PATCH;
    }
    [CONTEXT, EXPORTED_METADATA, IF_MATCH, IF_NONE_MATCH, TTL].contains(name)
        || name.as_str().starts_with(META_PREFIX)
        || (has_value(head) && STORED.contains(name))
}

fn hash(fields: &[&[u8]]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    for field in fields {
        hasher.update(&(field.len() as u64).to_le_bytes()).update(field);
    }
    hasher.finalize().into()
}

/// Parses a bare key, or a string as in RFC 8941, section 3.3.3. Only the latter can contain spaces.
fn parse(value: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    if let Some(quoted) = value.strip_prefix(b"\"") {
        let mut bytes = quoted.strip_suffix(b"\"")?.iter().copied();
        while let Some(byte) = bytes.next() {
            match byte {
                b'\\' => key.push(bytes.next().filter(|escaped| matches!(escaped, b'"' | b'\\'))?),
                b' '..=b'~' if byte != b'"' => key.push(byte),
                _ => return None,
            }
        }
    } else if value.iter().all(u8::is_ascii_graphic) {
        key.extend_from_slice(value);
    }
    (1..=MAX_KEY_BYTES).contains(&key.len()).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_cannot_apply_twice_are_repeatable() {
        for (line, expected) in [
            ("GET /kv/a", true),
            ("PUT /kv/locks/a", false),
            ("POST /kv", false),
            ("POST /txn", false),
            ("POST /locks/acquire", true),
            ("POST /uploads/1/complete", true),
            ("POST /transactions/1/commit", true),
            ("POST /transactions/1/rollback", false),
            ("PATCH /admin/namespaces/a", true),
            ("POST /admin/tokens", false),
        ] {
            let (method, path) = line.split_once(' ').unwrap();
            let (head, ()) = hyper::Request::builder().method(method).uri(path).body(()).unwrap().into_parts();
            assert_eq!(is_repeatable(&head), expected, "{line}");
        }
    }

    #[test]
    fn quoted_key_equals_the_bare_key_and_malformed_keys_are_refused() {
        assert_eq!(parse(br#""a\"b""#).unwrap(), parse(br#"a"b"#).unwrap());
        assert!(parse(&[b'a'; MAX_KEY_BYTES]).is_some());
        for malformed in ["", "\"", "\"\"", "\"a", "a b", "\"a\", \"b\"", "\u{e9}", &"a".repeat(MAX_KEY_BYTES + 1)] {
            assert_eq!(parse(malformed.as_bytes()), None, "{malformed}");
        }
    }
}
