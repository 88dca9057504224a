//! Request and response types.

use super::key_order::Access;
use bytes::Bytes;
use dunlin_api::{BatchOperation, GeneratedKey, ProblemDetails, Txn, bytes_of, header};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::filter::PatchFormat;
use hyper::header::{
    AsHeaderName, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH,
    TRANSFER_ENCODING,
};
use hyper::{Method, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Escapes everything except alphanumerics and `-_~`. Dots are escaped so that proxies do not normalize `..` in keys.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~');

/// An HTTP request that can be sent to any node.
#[derive(Debug, Clone)]
pub struct Request {
    /// The HTTP method.
    pub method: Method,
    /// The encoded path, including the query string.
    pub path: String,
    pub(super) headers: HeaderMap,
    /// The name of a header whose value was invalid. Such a request is never sent.
    pub(super) invalid_header: Option<HeaderName>,
    pub(super) body: Bytes,
    pub(super) node: Option<usize>,
    /// The key to route and order by, for single-key requests.
    pub(super) key: Option<Bytes>,
    /// Whether the request only increments that key.
    pub(super) is_increment: bool,
    /// The prefix to route by, for listings and generated keys.
    pub(super) prefix: Bytes,
    /// Whether the client has generated the idempotency key, and omits it if the cluster refuses the header.
    pub(super) has_automatic_key: bool,
    /// Whether the first failure is final if nothing was written, because the caller has a faster alternative.
    pub(super) fails_fast: bool,
    /// See [`Request::read_only`].
    pub(super) is_read_only: bool,
    /// Whether the next attempt can be an operation in a batch of concurrent calls.
    pub(super) is_combinable: bool,
}

/// An HTTP response with its whole body.
#[derive(Debug, Clone)]
pub struct Response {
    /// The status code.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: Bytes,
}

/// The body of a response does not have the format that the API specifies.
#[derive(Debug, thiserror::Error)]
pub enum InvalidResponse {
    /// The body is not the expected JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The named field is missing or has an invalid value.
    #[error("{0} is missing or invalid")]
    Field(&'static str),
}

/// Returns the `/kv/...` path of a key.
pub fn key_path(key: &[u8]) -> String {
    format!("/kv/{}", escaped(key))
}

/// Percent-encodes bytes for use as a path segment.
pub fn escaped(bytes: &[u8]) -> String {
    percent_encode(bytes, ESCAPED).to_string()
}

impl Request {
    /// Creates a request for any route. `path` must already be encoded and may include a query string.
    pub fn raw(method: Method, path: impl Into<String>) -> Request {
        Request {
            method,
            path: path.into(),
            headers: HeaderMap::new(),
            invalid_header: None,
            body: Bytes::new(),
            node: None,
            key: None,
            is_increment: false,
            prefix: Bytes::new(),
            has_automatic_key: false,
            fails_fast: false,
            is_read_only: false,
            is_combinable: false,
        }
    }

    /// Creates a request that reads a key.
    pub fn get(key: &[u8]) -> Request {
        Self::of_key(Method::GET, key)
    }

    /// Creates a request that reads a key's headers without its value.
    pub fn head(key: &[u8]) -> Request {
        Self::of_key(Method::HEAD, key)
    }

    /// Creates a request that writes a value.
    pub fn put(key: &[u8], value: impl Into<Bytes>) -> Request {
        Self::of_key(Method::PUT, key).body(value)
    }

    /// Creates a request that changes a JSON value. `patch` is JSON text: an object is a JSON Merge Patch (RFC 7396), and
    /// an array is a JSON Patch (RFC 6902).
    pub fn patch(key: &[u8], patch: impl Into<Bytes>) -> Request {
        let patch = patch.into();
        Self::of_key(Method::PATCH, key).header(CONTENT_TYPE, PatchFormat::infer(&patch).media_type()).body(patch)
    }

    /// Creates a request that writes a value under `prefix` and a UUIDv7. See [`Response::generated_key`].
    pub fn post(prefix: &[u8], value: impl Into<Bytes>) -> Request {
        Self::raw(Method::POST, "/kv").query_bytes("prefix", prefix).body(value).routed_by(prefix)
    }

    /// Creates a one-shot transaction with one write of `key`.
    pub(super) fn txn(operation: BatchOperation, key: &[u8], idempotency_key: Option<&str>) -> Request {
        let request = Self::raw(Method::POST, "/txn").for_operation(&operation, key);
        let request = request.json(&Txn { then: vec![operation], ..Txn::default() });
        match idempotency_key {
            Some(idempotency_key) => request.idempotency_key(idempotency_key),
            None => request,
        }
    }

    /// Declares that the body has only `operation`, which writes `key`.
    pub(super) fn for_operation(self, operation: &BatchOperation, key: &[u8]) -> Request {
        let is_increment = matches!(operation, BatchOperation::Increment { .. });
        Request { key: Some(Bytes::copy_from_slice(key)), is_increment, ..self }
    }

    pub(super) fn access(&self) -> Access {
        if self.is_read() {
            Access::Read
        } else if self.is_increment {
            Access::Increment
        } else {
            Access::Write
        }
    }

    pub(super) fn routed_by(self, prefix: &[u8]) -> Request {
        Request { prefix: Bytes::copy_from_slice(prefix), ..self }
    }

    pub(super) fn combinable(self) -> Request {
        Request { is_combinable: true, ..self }
    }

    pub(super) fn generates_key(&self) -> bool {
        self.method == Method::POST && self.path.split('?').next() == Some("/kv")
    }

    pub(super) fn patches_key(&self) -> bool {
        self.method == Method::PATCH && self.path.starts_with("/kv/")
    }

    fn of_key(method: Method, key: &[u8]) -> Request {
        Request { key: Some(Bytes::copy_from_slice(key)), ..Self::raw(method, key_path(key)) }
    }

    /// Creates a request that deletes a key.
    pub fn delete(key: &[u8]) -> Request {
        Self::of_key(Method::DELETE, key)
    }

    /// Sets the request body.
    pub fn body(mut self, body: impl Into<Bytes>) -> Request {
        self.body = body.into();
        self
    }

    /// Sets the body to the JSON form of a type from [`dunlin_api`].
    ///
    /// # Panics
    ///
    /// If `body` has no JSON form, such as a map whose keys are not strings.
    pub fn json(self, body: &impl Serialize) -> Request {
        self.body(serde_json::to_vec(body).expect("the body has a JSON form"))
    }

    /// Appends a query parameter and percent-encodes its value.
    pub fn query(self, name: &str, value: &str) -> Request {
        self.query_bytes(name, value.as_bytes())
    }

    /// Like [`Request::query`], for each name and value.
    pub fn queries<'a>(self, parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> Request {
        parameters.into_iter().fold(self, |request, (name, value)| request.query(name, value))
    }

    /// Like [`Request::query`], for a binary value.
    pub fn query_bytes(mut self, name: &str, value: &[u8]) -> Request {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        self.path.push(separator);
        self.path.push_str(&format!("{name}={}", percent_encode(value, ESCAPED)));
        self
    }

    /// Appends a header. If `value` is not a valid header value, sending fails with
    /// [`ClientError::Request`](super::ClientError::Request).
    pub fn header(mut self, name: HeaderName, value: &str) -> Request {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.append(name, value);
        } else {
            self.invalid_header = Some(name);
        }
        self
    }

    /// Sets the `Dunlin-Context` header to a token from an earlier response.
    pub fn context(self, token: &str) -> Request {
        self.header(header::CONTEXT, token)
    }

    /// Identifies a write with 1 to 255 visible ASCII characters. For ten minutes, the same request writes
    /// nothing and has the first outcome, so [`Cluster`](super::Cluster) repeats it after an unknown outcome.
    ///
    /// The request fails with the code `idempotency_key_reused` if it differs from the first one, and with
    /// `parameter_invalid` where the cluster cannot recognize a repeat.
    pub fn idempotency_key(self, key: &str) -> Request {
        self.header(header::IDEMPOTENCY_KEY, key)
    }

    pub(super) fn has_idempotency_key(&self) -> bool {
        self.headers.contains_key(header::IDEMPOTENCY_KEY)
    }

    pub(super) fn with_automatic_key(self) -> Request {
        let key = format!("{}{:032x}", header::AUTOMATIC_KEY_PREFIX, rand::random::<u128>());
        Request { has_automatic_key: true, ..self }.idempotency_key(&key)
    }

    /// Returns whether the request is a put, patch or delete that has no idempotency key, and could have one.
    pub(super) fn can_have_automatic_key(&self) -> bool {
        matches!(self.method, Method::PUT | Method::PATCH | Method::DELETE)
            && self.path.starts_with("/kv/")
            && self.body.len() <= MAX_INLINE_VALUE_BYTES
            && !self.has_idempotency_key()
            && !self.is_in_transaction()
    }

    /// Returns whether the effect of a write depends on the current value.
    pub(super) fn is_conditional(&self) -> bool {
        self.patches_key() || self.headers.contains_key(IF_MATCH) || self.headers.contains_key(IF_NONE_MATCH)
    }

    /// Returns whether the request is a long poll, or belongs to a lock.
    pub(super) fn is_of_waiter(&self) -> bool {
        self.path.starts_with("/locks/") || self.path.split(['?', '&']).any(|parameter| parameter.starts_with("wait="))
    }

    /// Returns whether the request is a one-shot transaction with a write in either branch.
    pub(super) fn is_writing_txn(&self) -> bool {
        if self.method != Method::POST || self.path.split('?').next() != Some("/txn") {
            return false;
        }
        let Ok(txn) = serde_json::from_slice::<Txn>(&self.body) else { return false };
        txn.then.iter().chain(&txn.otherwise).any(|operation| !matches!(operation, BatchOperation::Get { .. }))
    }

    /// Makes a write keep the expiry of the value that it replaces.
    pub fn keep_ttl(self) -> Request {
        self.query("ttl", "keep")
    }

    /// Returns whether the request is served by the node that began its transaction.
    pub(super) fn is_in_transaction(&self) -> bool {
        self.headers.contains_key(header::TRANSACTION) || self.path.starts_with("/transactions/")
    }

    /// Returns false if `response` would look like the value or the absence of the key, but cannot be that. A proxy may
    /// have changed the path, or removed the framing that reveals a truncated value.
    pub(super) fn can_have(&self, response: &Response) -> bool {
        if self.key.is_none() || !self.path.starts_with("/kv/") {
            return true;
        }
        if response.status == StatusCode::NOT_FOUND {
            return response.context().is_some() || self.is_in_transaction();
        }
        if !self.is_read() || !response.status.is_success() {
            return true;
        }
        let is_framed = [CONTENT_LENGTH, TRANSFER_ENCODING].iter().any(|name| response.headers.contains_key(name));
        response.context().is_some() && (is_framed || self.method == Method::HEAD)
    }

    /// Returns whether `r` or `w` is `local_quorum`.
    pub(super) fn has_local_quorum(&self) -> bool {
        self.path.split(['?', '&']).any(|parameter| matches!(parameter, "r=local_quorum" | "w=local_quorum"))
    }

    /// Pins the request to the node with this index (modulo the number of nodes) instead of using round-robin.
    pub fn at(mut self, node: usize) -> Request {
        self.node = Some(node);
        self
    }

    /// Returns whether the request is a GET, a HEAD or a query, which are always safe to repeat.
    pub fn is_read(&self) -> bool {
        self.is_read_only
            || matches!(self.method, Method::GET | Method::HEAD)
            || self.path.split('?').next() == Some(crate::query::QUERY_PATH)
    }

    /// Declares that the request changes no data, like a batch of reads, so that it may be repeated at another node.
    pub fn read_only(self) -> Request {
        Request { is_read_only: true, ..self }
    }
}

impl Response {
    /// Returns a header's value, or `None` if it is absent or not visible ASCII.
    pub fn header(&self, name: impl AsHeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the `Dunlin-Context` token.
    pub fn context(&self) -> Option<&str> {
        self.header(header::CONTEXT)
    }

    /// Returns the key in a 201 or 504 response to [`Request::post`].
    pub fn generated_key(&self) -> Result<Bytes, InvalidResponse> {
        let GeneratedKey { key, key_b64 } = self.parse()?;
        Ok(bytes_of(key.as_deref(), key_b64.as_deref()).ok_or(InvalidResponse::Field("key"))?.into())
    }

    /// Returns the headers that were stored with the value, such as `content-encoding`, keyed by lowercase name.
    pub fn stored_headers(&self) -> BTreeMap<String, String> {
        let mut stored = BTreeMap::new();
        for name in header::STORED {
            // A value without a stored `Cache-Control` is served with `no-cache`.
            if let Some(value) = self.header(&name).filter(|value| *value != "no-cache") {
                stored.insert(name.to_string(), value.to_owned());
            }
        }
        stored
    }

    /// Returns the body parsed as JSON, or `None` if it is not JSON.
    pub fn json(&self) -> Option<serde_json::Value> {
        serde_json::from_slice(&self.body).ok()
    }

    /// Parses the body as a type from [`dunlin_api`].
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, InvalidResponse> {
        Ok(serde_json::from_slice(&self.body)?)
    }

    /// Returns the body of an error response, or `None` if it has another format. Missing text fields are empty.
    pub fn problem(&self) -> Option<ProblemDetails> {
        self.parse().ok()
    }

    /// Returns whether this is the 503 of a node that closes a connection without reading the request, or of a shipped
    /// proxy that has found no node.
    pub(super) fn is_connection_refusal(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
            && self.problem().is_some_and(|problem| problem.type_uri.starts_with("urn:dunlin:problem:"))
    }

    pub(super) fn refuses_idempotency_key(&self) -> bool {
        matches!(self.status, StatusCode::BAD_REQUEST | StatusCode::INSUFFICIENT_STORAGE)
            && self.problem().is_some_and(|problem| problem.parameter.as_deref() == Some("Idempotency-Key"))
    }

    /// Returns the `code` field of an error response.
    pub fn code(&self) -> Option<String> {
        Some(self.problem()?.code.into_owned()).filter(|code| !code.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_may_have_an_unknown_code_and_unknown_fields() {
        let body = Bytes::from_static(br#"{"code": "new_code", "new_field": 1}"#);
        let response = Response { status: StatusCode::BAD_REQUEST, headers: HeaderMap::new(), body };
        assert_eq!(response.code().as_deref(), Some("new_code"));
    }

    #[test]
    fn key_is_percent_encoded() {
        assert_eq!(key_path(b"a/../b c+%\x00\xff"), "/kv/a%2F%2E%2E%2Fb%20c%2B%25%00%FF");
        assert_eq!(key_path(b"Az09-_~"), "/kv/Az09-_~");
    }

    #[test]
    fn query_parameters_are_joined_and_encoded() {
        assert_eq!(Request::get(b"k").query("r", "1").query("sibling", "a&b").path, "/kv/k?r=1&sibling=a%26b");
    }
}
