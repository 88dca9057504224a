//! A three-node cluster, and shorthands for the requests of these tests.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::{expect, keys, set_namespace};
use dunlin_client::{Method, Request, Response};
use serde_json::Value;

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three nodes with the flags `more`, and waits until they are ready and connected.
pub(super) fn start(more: &[&str]) -> (Cluster, [Node; 3]) {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let nodes = NAMES.map(|name| cluster.serve(name, more));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    (cluster, nodes)
}

/// Sets a namespace, retrying while the nodes are still connecting.
pub(super) fn set(node: &Node, prefix: &str, settings: &Value) -> Response {
    let send = || Some(node.send(set_namespace(prefix, settings))).filter(|response| response.status != 503);
    wait_for("all nodes to be connected", send)
}

/// Runs a command against `node`, and returns its error message if it fails.
pub(super) fn run(node: &Node, words: &[&str]) -> Result<(), String> {
    let output = dunlin().args(words).args(["--url", &node.url()]).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

pub(super) fn get(key: &str) -> Request {
    Request::get(key.as_bytes())
}

pub(super) fn put(key: &str, value: &str) -> Request {
    Request::put(key.as_bytes(), value.to_owned())
}

pub(super) fn delete(key: &str) -> Request {
    Request::delete(key.as_bytes())
}

pub(super) fn list(prefix: &str) -> Request {
    Request::raw(Method::GET, "/kv").query("prefix", prefix)
}

pub(super) fn post(path: &str, body: &Value) -> Request {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    Request::raw(Method::POST, path).body(body)
}

#[track_caller]
pub(super) fn value(response: Response) -> String {
    String::from_utf8(expect(200, response).body.to_vec()).unwrap()
}

#[track_caller]
pub(super) fn listed_keys(response: Response) -> Vec<String> {
    keys(&expect(200, response).json().unwrap())
}
