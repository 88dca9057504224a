//! Conditions, increments and idempotency keys of eventual keys, on real nodes.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::requests::{expect, expect_problem, set_namespace};
use dunlin_client::{Method, Request};
use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use serde_json::{Value, json};

fn create(value: &'static str) -> Request {
    Request::put(b"name", value).header(IF_NONE_MATCH, "*")
}

fn alone(operation: &Value) -> Request {
    Request::raw(Method::POST, "/txn").json(&json!({"then": [operation]}))
}

fn check_writes_from_before_a_touch(node: &Node) {
    let read = || node.send(Request::get(b"session"));
    let touched = || {
        assert!(node.send(Request::put(b"session", "old")).status.is_success());
        let before = read();
        for _ in 0..2 {
            expect(200, node.send(alone(&json!({"op": "touch", "key": "session", "ttl": "1h"}))));
        }
        before
    };
    expect(204, node.send(Request::delete(b"session").context(touched().context().unwrap())));
    expect(404, read());
    expect(204, node.send(Request::delete(b"session").header(IF_MATCH, touched().header("etag").unwrap())));
    expect(404, read());
    expect(204, node.send(Request::put(b"session", "new").context(touched().context().unwrap())));
    assert_eq!(expect(200, read()).body, "new");

    // These contexts have never covered the touched value.
    touched();
    let none = node.send(Request::get(b"session").query("sibling", "none"));
    let other = Request::put(b"session", "other").context(none.context().unwrap()).header(IF_MATCH, "*");
    let other = expect(204, node.send(other));
    expect(204, node.send(Request::delete(b"session").context(other.context().unwrap())));
    assert_eq!(expect(200, read()).body, "old");
}

fn check_updates(node: &Node) {
    expect(201, node.send(create("ada")));
    expect(412, node.send(create("bob")));
    let increment = || alone(&json!({"op": "increment", "key": "visits", "by": 5})).idempotency_key("a");
    for _ in 0..2 {
        let results: Value = expect(200, node.send(increment())).json().unwrap();
        assert_eq!(results["results"][0]["value"], "5");
    }
    expect_problem(409, "not_incrementable", node.send(alone(&json!({"op": "increment", "key": "name"}))));
    expect(200, node.send(alone(&json!({"op": "touch", "key": "visits", "ttl": "1h"}))));
    let touched = expect(200, node.send(Request::get(b"visits")));
    assert_eq!(touched.body, "5");
    assert!(touched.headers.contains_key("dunlin-expires-at") && !touched.headers.contains_key("dunlin-revision"));

    check_writes_from_before_a_touch(node);

    let once = |value| Request::put(b"once", value).idempotency_key("b");
    expect(201, node.send(once("first")));
    expect(204, node.send(Request::put(b"once", "later")));
    expect(201, node.send(once("first")));
    expect_problem(422, "idempotency_key_reused", node.send(once("other")));
    assert_eq!(expect(200, node.send(Request::get(b"once"))).body, "later");
}

#[test]
fn one_node_needs_no_set_up_with_any_durability() {
    for durability in ["fsync", "os", "memory"] {
        let (_cluster, node) = single_node(&["--storage-durability", durability]);
        check_updates(node.wait_ready());
    }
}

#[test]
fn new_cluster_needs_no_node_that_has_never_started() {
    let cluster = Cluster::init(&["a", "b", "c"].map(|name| (name, free_port_pair())));
    let nodes = ["a", "b"].map(|name| cluster.serve(name, &["--storage-durability", "os"]));
    nodes.iter().for_each(|node| _ = node.wait_ready());
    check_updates(&nodes[0]);
}

#[test]
fn counter_takes_a_conditional_delete_but_no_automatic_idempotency_key() {
    let (_cluster, node) = single_node(&[]);
    expect(200, node.wait_ready().send(set_namespace("likes/", &json!({"type": "counter"}))));
    let increment = || alone(&json!({"op": "increment", "key": "likes/1"}));
    expect(400, node.send(increment().idempotency_key("auto:a")));
    expect(200, node.send(increment()));
    let delete = || Request::delete(b"likes/1").header(IF_MATCH, "*");
    expect(204, node.send(delete()));
    expect(412, node.send(delete()));
    expect(200, node.send(increment()));
    assert_eq!(expect(200, node.send(Request::get(b"likes/1"))).body, "1");
}
