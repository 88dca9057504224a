//! Shorthands for the requests of these tests.

use crate::support::manual_cluster::Node;
use crate::support::process::wait_for;
use dunlin_client::{Request, Response};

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

/// Repeats a request while it is refused, because a busy machine can make nodes suspect each other.
fn until_available(node: &Node, request: impl Fn() -> Request) -> Response {
    wait_for("a quorum", || Some(node.send(request())).filter(|response| response.status != 503))
}

/// Asserts that a node exits with status 2, and that its log contains `text`.
#[track_caller]
pub(super) fn expect_refusal(mut node: Node, text: &str) {
    assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(2), "{}", node.log());
    assert!(node.log().contains(text), "{}", node.log());
}
