//! Cross-origin resource sharing (Fetch Standard, section 3.3) for the pages in `node.allowed_origins`.
//!
//! `Access-Control-Allow-Credentials` is never sent. A page sets `Authorization` itself, and cannot read responses with
//! a password that the browser has stored for the node.

use crate::peer::Peer;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use axum::response::IntoResponse;
use dunlin_api::Code;
use dunlin_host::settings::AllowedOrigin;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue, ORIGIN, VARY,
};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};

/// How long a browser may reuse the response to a preflight request. The origin of each write is still checked.
const PREFLIGHT_MAX_AGE_SECONDS: u32 = 3600;

/// The extension of a request from an allowed origin, with its `Origin` header.
#[derive(Debug, Clone)]
pub(super) struct Allowed(HeaderValue);

/// Adds [`Allowed`] to a request from one of the `allowed` origins.
pub(crate) fn mark_request(allowed: &[AllowedOrigin], head: &mut Parts, peer: &Peer) {
    let origin = allowed.iter().find_map(|entry| {
        head.headers.get(ORIGIN).filter(|origin| match entry {
            AllowedOrigin::Exact(exact) => *origin == exact,
            AllowedOrigin::Any => !may_use_browser_credentials(head, peer),
        })
    });
    if let Some(origin) = origin.cloned() {
        head.extensions.insert(Allowed(origin));
    }
}

/// Returns whether the browser, and not the page, may have supplied the credentials. `*` does not cover such a request,
/// because every website could then act as the browser's user.
fn may_use_browser_credentials(head: &Parts, peer: &Peer) -> bool {
    let starts_with = |name, prefix: &[u8]| {
        let start = head.headers.get::<HeaderName>(name).and_then(|value| value.as_bytes().get(..prefix.len()));
        start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
    };
    if !head.headers.contains_key(AUTHORIZATION) {
        return peer.certificate.is_some() && head.method != Method::OPTIONS;
    }
    // Every other write needs a preflight request, which fails if the browser is to add a stored password.
    head.method == Method::POST
        && !starts_with(CONTENT_TYPE, b"application/json")
        && !starts_with(AUTHORIZATION, b"bearer ")
}

/// Returns the response to a preflight request, or `None` for another request. Every method and header is allowed on
/// every path, so that the page can read the error of an invalid request.
pub(crate) fn preflight(head: &Parts) -> Option<Response> {
    if head.method != Method::OPTIONS {
        return None;
    }
    let method = head.headers.get(ACCESS_CONTROL_REQUEST_METHOD)?;
    if head.extensions.get::<Allowed>().is_none() {
        let detail = "cross-origin requests are not allowed: add the origin to the node.allowed_origins setting";
        return Some(Problem::new(Code::Forbidden, detail).into_response());
    }
    let mut response = response::empty(StatusCode::NO_CONTENT);
    response::set(&mut response, ACCESS_CONTROL_ALLOW_METHODS, method);
    response::set(&mut response, ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_SECONDS);
    if let Some(headers) = head.headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        response::set(&mut response, ACCESS_CONTROL_ALLOW_HEADERS, headers);
    }
    Some(response)
}

/// Lets an allowed page read the response and all its headers.
pub(crate) fn set_headers(allowed: &[AllowedOrigin], head: &Parts, response: &mut Response) {
    if allowed.is_empty() {
        return;
    }
    if let Some(Allowed(origin)) = head.extensions.get() {
        // After a 304, only the wildcard covers the headers of the cached response. Browsers ignore it if a proxy allows
        // credentials, so the names are listed too.
        let names: Vec<&str> = response.headers().keys().map(HeaderName::as_str).chain(["*"]).collect();
        let names = names.join(", ");
        response::set(response, ACCESS_CONTROL_EXPOSE_HEADERS, names);
        response::set(response, ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
    // A cache must not give a page the response to a request with another origin, or without one.
    match response.headers().get(VARY).map(|others| [others.as_bytes(), b", Origin"].concat()) {
        // Some caches recognize the wildcard only on its own.
        Some(names) if names.starts_with(b"*") => {}
        Some(names) => response::set(response, VARY, names),
        None => response::set(response, VARY, const { HeaderValue::from_static("Origin") }),
    }
}
