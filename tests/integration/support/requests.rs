//! Shorthands for building requests and checking responses.

use dunlin_client::{Method, Request, Response};
use hyper::header::HeaderName;
use serde_json::Value;

pub(crate) fn with_header(request: Request, name: &'static str, value: &str) -> Request {
    request.header(HeaderName::from_static(name), value)
}

pub(crate) fn set_namespace(prefix: &str, settings: &Value) -> Request {
    Request::raw(Method::PUT, format!("/admin/namespaces/{prefix}")).body(settings.to_string())
}

/// Asserts the status, and returns the response. A failure prints only the start of the body.
#[track_caller]
pub(crate) fn expect(status: u16, response: Response) -> Response {
    let start = &response.body[..response.body.len().min(500)];
    assert_eq!(response.status, status, "{}", String::from_utf8_lossy(start));
    response
}

/// Asserts the status and the error code, and returns the problem.
#[track_caller]
pub(crate) fn expect_problem(status: u16, code: &str, response: Response) -> Value {
    let problem = expect(status, response).json().unwrap();
    assert_eq!(problem["code"], code, "{problem}");
    problem
}

/// Returns the status and the error code, which is empty after a success.
pub(crate) fn status_and_code(response: &Response) -> (u16, String) {
    (response.status.as_u16(), response.code().unwrap_or_default())
}

#[track_caller]
pub(crate) fn revision(response: &Response) -> u64 {
    response.header("dunlin-revision").unwrap().parse().unwrap()
}

/// Returns the keys of a page of a listing or a query.
#[track_caller]
pub(crate) fn keys(page: &Value) -> Vec<String> {
    page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap().to_owned()).collect()
}
