//! Shorthands for the requests of these tests.

use dunlin_client::{Method, Request, Response};
use serde_json::Value;

pub(super) fn post(path: &str, body: &Value) -> Request {
    Request::raw(Method::POST, path).body(body.to_string())
}

pub(super) fn put(key: &str, value: &Value) -> Request {
    Request::put(key.as_bytes(), value.to_string())
}

/// Asserts success, and returns the JSON body, or null.
#[track_caller]
pub(super) fn ok(response: &Response) -> Value {
    assert!(response.status.is_success(), "{} {}", response.status, String::from_utf8_lossy(&response.body));
    response.json().unwrap_or_default()
}
