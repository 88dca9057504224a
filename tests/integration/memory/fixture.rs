//! Shorthands for the requests of these tests.

use crate::support::manual_cluster::Node;
use crate::support::process::wait_for;
use dunlin::client::{Method, Request, Response};
use serde_json::Value;

/// The timeout is generous, so that a busy machine does not fail a test.
pub(super) fn patient(request: Request) -> Request {
    request.query("timeout", "30s")
}

pub(super) fn get(node: &Node, key: &str) -> Response {
    until_available(node, || Request::get(key.as_bytes()))
}

/// Writes a value and asserts that the write succeeded.
#[track_caller]
pub(super) fn put(node: &Node, key: &str, value: &str) -> Response {
    let response = until_available(node, || Request::put(key.as_bytes(), value.to_owned()));
    assert!(response.status.is_success(), "{response:?}");
    response
}

/// Makes the keys under `strong/` strong.
#[track_caller]
pub(super) fn make_strong(node: &Node) {
    let request = || Request::raw(Method::PUT, "/admin/namespaces/strong/").body(r#"{"consistency": "strong"}"#);
    let response = wait_for("the nodes to connect", || Some(node.send(request())).filter(|found| found.status != 503));
    assert!(response.status.is_success(), "{response:?}");
}

/// Repeats a request while it is refused, because a busy machine can make nodes suspect each other.
fn until_available(node: &Node, request: impl Fn() -> Request) -> Response {
    wait_for("a quorum", || Some(node.send(patient(request()))).filter(|response| response.status != 503))
}

pub(super) fn revision(response: &Response) -> u64 {
    response.header("dunlin-revision").unwrap().parse().unwrap()
}

pub(super) fn status(node: &Node) -> Value {
    node.send(Request::raw(Method::GET, "/cluster")).json().unwrap()
}

/// Asserts that a node exits with status 2, and that its log contains `text`.
#[track_caller]
pub(super) fn expect_refusal(mut node: Node, text: &str) {
    assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(2), "{}", node.log());
    assert!(node.log().contains(text), "{}", node.log());
}
