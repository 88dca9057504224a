//! A three-node cluster, and shorthands for the requests of these tests.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use dunlin::client::{Method, Request, Response};
use hyper::header::HeaderName;
use serde_json::{Value, json};

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three nodes with the flags `more`, and waits until they are ready and connected.
pub(super) fn start(more: &[&str]) -> (Cluster, [Node; 3]) {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let nodes = NAMES.map(|name| cluster.serve(name, more));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    (cluster, nodes)
}

/// Makes `prefix` strong, retrying while the nodes are still connecting.
pub(super) fn make_strong(node: &Node, prefix: &str) -> Response {
    crate::support::process::wait_for("the nodes to be connected", || {
        Some(node.send(set_namespace(prefix, &json!({"consistency": "strong"}))))
            .filter(|response| response.status != 503)
    })
}

pub(super) fn set_namespace(prefix: &str, settings: &Value) -> Request {
    Request::raw(Method::PUT, format!("/admin/namespaces/{prefix}")).body(settings.to_string())
}

/// The timeout is generous, so that a busy machine does not fail a test.
fn patient(request: Request) -> Request {
    request.query("timeout", "30s")
}

pub(super) fn get(key: &str) -> Request {
    patient(Request::get(key.as_bytes()))
}

pub(super) fn put(key: &str, value: &str) -> Request {
    patient(Request::put(key.as_bytes(), value.to_owned()))
}

pub(super) fn delete(key: &str) -> Request {
    patient(Request::delete(key.as_bytes()))
}

pub(super) fn list(prefix: &str) -> Request {
    patient(Request::raw(Method::GET, "/kv").query("prefix", prefix))
}

pub(super) fn post(path: &str, body: &Value) -> Request {
    patient(Request::raw(Method::POST, path).body(if body.is_null() { String::new() } else { body.to_string() }))
}

pub(super) fn with_header(request: Request, name: &'static str, value: &str) -> Request {
    request.header(HeaderName::from_static(name), value)
}

/// Asserts the status, and returns the response.
#[track_caller]
pub(super) fn expect(status: u16, response: Response) -> Response {
    assert_eq!(response.status, status, "{}", String::from_utf8_lossy(&response.body));
    response
}

/// Asserts the status and the error code, and returns the detail.
#[track_caller]
pub(super) fn expect_problem(status: u16, code: &str, response: Response) -> String {
    let problem = expect(status, response).json().unwrap();
    assert_eq!(problem["code"], code, "{problem}");
    problem["detail"].as_str().unwrap().to_owned()
}

#[track_caller]
pub(super) fn value(response: Response) -> String {
    String::from_utf8(expect(200, response).body.to_vec()).unwrap()
}

#[track_caller]
pub(super) fn revision(response: &Response) -> u64 {
    response.header("dunlin-revision").unwrap().parse().unwrap()
}

#[track_caller]
pub(super) fn listed_keys(response: Response) -> Vec<String> {
    let page = expect(200, response).json().unwrap();
    page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap().to_owned()).collect()
}
