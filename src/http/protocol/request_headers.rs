//! Refuses the request headers that an endpoint would otherwise ignore, although they change the meaning of the request.
//!
//! An endpoint declares the headers that it honors as its parameters. [`rule`] decides about all others.

use super::endpoint::Endpoint;
use super::problem::Problem;
use dunlin_api::Code;
use dunlin_api::header::NO_CACHING;
use hyper::header::{HeaderMap, HeaderName, HeaderValue, IF_MATCH};
use hyper::http::request::Parts;

/// Lookups of headers that most requests lack. A request has few headers, so comparing a name with each of them is
/// several times cheaper than hashing it.
pub(crate) trait RareHeaders {
    /// Like [`HeaderMap::contains_key`].
    fn has(&self, name: HeaderName) -> bool;

    /// Like [`HeaderMap::get`].
    fn first(&self, name: HeaderName) -> Option<&HeaderValue>;
}

impl RareHeaders for HeaderMap {
    #[inline]
    fn has(&self, name: HeaderName) -> bool {
        self.keys().any(|present| *present == name)
    }

    #[inline]
    fn first(&self, name: HeaderName) -> Option<&HeaderValue> {
        self.get(self.keys().find(|present| **present == name)?)
    }
}

/// The treatment of a header that the endpoint does not declare.
enum Rule {
    /// The header has no effect on this request, or all endpoints honor it.
    Allow,
    /// Each element of the header's list must be one of these. Otherwise the request fails with the code.
    Only(&'static [&'static str], Code),
    /// The request fails with 400. The text is the remedy.
    Refuse(&'static str),
}

/// Fails if the request has a header that `endpoint` cannot honor.
pub(crate) fn check(endpoint: &Endpoint, head: &Parts) -> Result<(), Problem> {
    let has_repeats = head.headers.len() > head.headers.keys_len();
    for (name, value) in &head.headers {
        if has_repeats && is_singleton(name) && head.headers.get_all(name).iter().any(|other| other != value) {
            return Err(refusal(Code::ParameterInvalid, name, "is repeated with different values"));
        }
        match rule(name.as_str(), value, head) {
            Rule::Allow => {}
            _ if endpoint.declares_header(name) => {}
            Rule::Only(allowed, _) if has_only(value, allowed) => {}
            Rule::Only(allowed, code) => {
                let reason = format!("has a value that this request does not support; allowed: {}", allowed.join(", "));
                return Err(refusal(code, name, &reason).allowed(allowed));
            }
            Rule::Refuse(remedy) => {
                let reason = format!("is not supported in this request; {remedy}");
                let supported: Vec<&str> = endpoint.header_names().collect();
                return Err(refusal(Code::ParameterInvalid, name, &reason).allowed(supported));
            }
        }
    }
    Ok(())
}

/// Fails if a trailer field would have an effect as a header. It arrives after the request has been interpreted.
pub(super) fn check_trailer(name: &HeaderName) -> Result<(), Problem> {
    let prefixes = ["authorization", "cache-control", "content-", "dunlin-", "idempotency-key", "if-", "range"];
    if prefixes.iter().any(|prefix| name.as_str().starts_with(prefix)) {
        return Err(refusal(Code::ParameterInvalid, name, "cannot be a trailer field; send it as a header"));
    }
    Ok(())
}

fn rule(name: &str, value: &HeaderValue, head: &Parts) -> Rule {
    let is_read = head.method.is_safe();
    match name {
        "host" | "content-length" | "content-type" => Rule::Allow,
        "expect" => Rule::Only(&["100-continue"], Code::ExpectationFailed),
        // hyper removes a final `chunked`, and would leave other codings in the body.
        "transfer-encoding" if is_only_chunked(head) => Rule::Allow,
        "transfer-encoding" => Rule::Refuse("the only transfer coding is chunked"),
        "content-range" | "x-update-range" | "upload-offset" | "upload-complete" => {
            Rule::Refuse("a write replaces the whole value, so send all of it, or send it in parts to /uploads")
        }
        "x-http-method-override" | "x-http-method" | "x-method-override" if value != head.method.as_str() => {
            Rule::Refuse("send the request with that method")
        }
        // `If-Match` takes precedence (RFC 9110, section 13.2.2).
        "if-unmodified-since" if !head.headers.contains_key(IF_MATCH) => {
            Rule::Refuse("a date cannot distinguish two writes in one second, so use If-Match with the ETag of a key")
        }
        // A resource without an ETag matches no tag, so the condition is true.
        "if-none-match" if is_read && value != "*" => Rule::Allow,
        "if-match" | "if-none-match" | "if" => {
            Rule::Refuse("set If-Match or If-None-Match on the operation for one key")
        }
        "dunlin-cluster" => Rule::Allow,
        "dunlin-transaction" if is_transaction_in_path(value, head) => Rule::Allow,
        "dunlin-transaction" => Rule::Refuse("a transaction can use /kv, /query and /batch"),
        "dunlin-ttl" => Rule::Refuse("set ttl on the operation that writes the value"),
        _ if name.starts_with("dunlin") || name.starts_with("x-dunlin") => {
            Rule::Refuse("check its spelling, and that it applies to this method and path")
        }
        // A read has no content to describe, and a full, current response satisfies the remaining headers.
        _ if is_read => Rule::Allow,
        "range" | "if-range" | "if-modified-since" => Rule::Refuse("it applies only to reads"),
        "content-encoding" => Rule::Only(&["identity"], Code::EncodingUnsupported),
        "content-disposition" | "content-language" => {
            Rule::Refuse("to store it, send it with PUT /kv/<key>, or in the headers field of a put or an upload")
        }
        "cache-control" => Rule::Only(NO_CACHING, Code::ParameterInvalid),
        "expires" if value != "0" && value != "-1" => {
            Rule::Refuse("use ttl for the value, and Cache-Control for caches")
        }
        "idempotency-key" | "x-idempotency-key" => {
            Rule::Refuse("Idempotency-Key applies to writes in /kv, /batch and /txn, and to commits")
        }
        _ => Rule::Allow,
    }
}

/// Returns whether a header is not a list, so that only one of its values could be honored.
fn is_singleton(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "authorization"
            | "content-disposition"
            | "content-type"
            | "host"
            | "idempotency-key"
            | "if-range"
            | "if-unmodified-since"
            | "last-event-id"
            | "origin"
            | "range"
    )
}

fn is_only_chunked(head: &Parts) -> bool {
    let mut lines = head.headers.get_all("transfer-encoding").iter();
    lines.next().is_some_and(|line| line.as_bytes().eq_ignore_ascii_case(b"chunked")) && lines.next().is_none()
}

fn is_transaction_in_path(id: &HeaderValue, head: &Parts) -> bool {
    let Some(rest) = head.uri.path().strip_prefix("/transactions/") else { return false };
    rest.split('/').next().is_some_and(|in_path| id == in_path)
}

fn has_only(list: &HeaderValue, allowed: &[&str]) -> bool {
    let Ok(list) = list.to_str() else { return false };
    let mut elements = list.split(',').map(str::trim).filter(|element| !element.is_empty());
    elements.all(|element| allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(element)))
}

/// Returns a problem whose `parameter` is the header. `reason` completes a sentence that starts with its name.
pub(super) fn refusal(code: Code, name: &HeaderName, reason: &str) -> Problem {
    let name = name.as_str().split('-').map(capitalized).collect::<Vec<_>>().join("-");
    Problem::new(code, format!("{name} {reason}")).with(|details| details.parameter = Some(name))
}

fn capitalized(word: &str) -> String {
    if matches!(word, "http" | "id" | "md5" | "ttl") {
        return word.to_ascii_uppercase();
    }
    let (first, rest) = word.split_at_checked(1).unwrap_or_default();
    first.to_ascii_uppercase() + rest
}
