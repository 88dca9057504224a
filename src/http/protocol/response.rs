//! Response constructors.

use axum::body::Body;
pub(crate) use axum::response::Response;
use dunlin_service::kv::DEFAULT_CONTENT_TYPE;
use hyper::StatusCode;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use serde::Serialize;

/// The `Retry-After` value in seconds. One second is the shortest delay that the header can express.
pub(crate) const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// Room for the headers of a GET of a strong key with a TTL. It avoids growing the map, and most hash collisions.
const TYPICAL_HEADERS: usize = 16;

/// Returns a response without a body.
pub(crate) fn empty(status: StatusCode) -> Response {
    new(status, Body::empty())
}

/// Returns a response with a body. A content type that is not a valid header value is replaced by the default type.
pub(crate) fn with_body(status: StatusCode, content_type: &str, body: impl Into<Body>) -> Response {
    let mut response = new(status, body.into());
    response.headers_mut().insert(CONTENT_TYPE, content_type_value(content_type));
    response
}

/// Returns the value of `Content-Type`, which is the default type if `content_type` is not a valid header value.
pub(crate) fn content_type_value(content_type: &str) -> HeaderValue {
    let custom = if content_type == DEFAULT_CONTENT_TYPE { None } else { HeaderValue::from_str(content_type).ok() };
    custom.unwrap_or(const { HeaderValue::from_static(DEFAULT_CONTENT_TYPE) })
}

/// Returns an `application/json` response.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    with_body(status, "application/json", to_json(value))
}

/// Like [`json`] with status 200, for about `expected_bytes`. A buffer that grows by doubling would need up to three times
/// as much memory.
pub(crate) fn large_json(value: &impl Serialize, expected_bytes: usize) -> Response {
    let mut body = Vec::with_capacity(expected_bytes);
    // This cannot fail, as in `to_json`.
    let _ = serde_json::to_writer(&mut body, value);
    with_body(StatusCode::OK, "application/json", body)
}

/// Serializes one of the API's JSON types. This cannot fail, because all their map keys are strings.
pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_else(|_| b"null".to_vec())
}

/// Sets a header, unless `value` is not a valid header value.
pub(crate) fn set(response: &mut Response, name: HeaderName, value: impl TryInto<HeaderValue>) {
    if let Ok(value) = value.try_into() {
        response.headers_mut().insert(name, value);
    }
}

/// Prevents browsers from sniffing the type of stored data or running it as a script of this origin.
pub(crate) fn set_untrusted(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
    headers.insert(CONTENT_SECURITY_POLICY, const { HeaderValue::from_static("sandbox; default-src 'none'") });
}

/// Relaxes [`set_untrusted`] for sound and video. A browser's player requests the URL again, which fails from the opaque
/// origin of a full sandbox. An SVG image may use its own styles. Scripts remain forbidden.
pub(crate) fn allow_media(response: &mut Response, content_type: &str) {
    const POLICY: &str = "sandbox allow-same-origin; default-src 'none'; media-src 'self'";
    const SVG_POLICY: &str = "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:";
    if is_media(content_type) {
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, const { HeaderValue::from_static(POLICY) });
    } else if content_type.starts_with("image/svg+xml") {
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, const { HeaderValue::from_static(SVG_POLICY) });
    }
}

fn is_media(content_type: &str) -> bool {
    // Compared from the end, because most other types also start with `application/`.
    let starts_with = |start: &&str| {
        let pairs = content_type.bytes().zip(start.bytes());
        pairs.len() == start.len() && pairs.rev().all(|(own, expected)| own.to_ascii_lowercase() == expected)
    };
    if !["audio/", "video/", "application/ogg"].iter().any(starts_with) {
        return false;
    }
    let essence = content_type.split(';').next().unwrap_or_default();
    // Browsers use the last type of a list, and can render any type with `+xml` as a document.
    content_type.matches('/').count() == 1 && !essence.contains('+')
}

/// Makes caches revalidate a negotiated response. Otherwise they may infer a lifetime from `Last-Modified`.
pub(crate) fn set_revalidate(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(VARY, const { HeaderValue::from_static("accept") });
    headers.insert(CACHE_CONTROL, const { HeaderValue::from_static("no-cache") });
}

fn new(status: StatusCode, body: Body) -> Response {
    with_headers(status, HeaderMap::with_capacity(TYPICAL_HEADERS), body)
}

#[inline]
pub(crate) fn with_headers(status: StatusCode, headers: HeaderMap, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}
