//! Shorthands for the requests of these tests.

use dunlin::client::{Method, Request, Response};
use serde_json::Value;

/// The timeout is generous, so that a busy machine neither fails a request nor shortens a page.
pub(super) fn patient(request: Request) -> Request {
    request.query("timeout", "30s")
}

pub(super) fn post(path: &str, body: &Value) -> Request {
    patient(Request::raw(Method::POST, path).body(body.to_string()))
}

pub(super) fn put(key: &str, value: &Value) -> Request {
    patient(Request::put(key.as_bytes(), value.to_string()))
}

pub(super) fn set_namespace(prefix: &str, settings: &Value) -> Request {
    Request::raw(Method::PUT, format!("/admin/namespaces/{prefix}")).body(settings.to_string())
}

/// Asserts success, and returns the JSON body, or null.
#[track_caller]
pub(super) fn ok(response: &Response) -> Value {
    assert!(response.status.is_success(), "{} {}", response.status, String::from_utf8_lossy(&response.body));
    response.json().unwrap_or_default()
}

/// Returns the keys of a page.
#[track_caller]
pub(super) fn keys(page: &Value) -> Vec<String> {
    page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap().to_owned()).collect()
}
