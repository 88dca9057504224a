//! With the default settings, a request sees every acknowledged write, or fails.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, keys, set_namespace};
use dunlin_client::{Method, Request};
use serde_json::json;

fn start<const COUNT: usize>(names: [&'static str; COUNT]) -> (Cluster, [Node; COUNT]) {
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let nodes = names.map(|name| cluster.serve(name, &[]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&names));
    (cluster, nodes)
}

fn list(prefix: &str) -> Request {
    Request::raw(Method::GET, "/kv").query("prefix", prefix)
}

fn wait_until_one_is_down(node: &Node) {
    wait_for("the node to be marked down", || node.members().iter().any(|(_, _, state)| state == "down").then_some(()));
}

#[test]
fn one_of_two_replicas_serves_reads_but_no_writes() {
    let (_cluster, [a, b]) = start(["a", "b"]);
    expect(201, b.send(Request::put(b"k", "v")));
    drop(b);
    assert_eq!(expect(200, a.send(Request::get(b"k"))).body, "v");
    wait_until_one_is_down(&a);
    assert_eq!(keys(&expect(200, a.send(list(""))).json().unwrap()), ["k"]);
    expect(503, a.send(Request::get(b"k").query("r", "quorum")));
    let problem = expect_problem(503, "too_few_replicas", a.send(Request::put(b"k", "w")));
    assert!(problem["detail"].as_str().unwrap().contains("sloppy=true"), "{problem}");
}

#[test]
fn listing_fails_rather_than_miss_a_write_of_a_nested_namespace() {
    let (_cluster, [a, _b, c]) = start(["a", "b", "c"]);
    expect(200, a.send(set_namespace("app/logs/", &json!({"w": "1", "r": "all"}))));
    expect(201, c.send(Request::put(b"app/logs/1", "v")));
    assert_eq!(keys(&expect(200, a.send(list("app/"))).json().unwrap()), ["app/logs/1"]);
    drop(c);
    wait_until_one_is_down(&a);
    expect(503, a.send(list("app/")));
    expect(200, a.send(list("app/").query("r", "quorum")));
    expect(200, a.send(list("app/users/")));
}
