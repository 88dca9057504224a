//! The locks of the HTTP API.

use super::fixture::*;
use crate::support::manual_cluster::Node;
use crate::support::process::wait_for;
use crate::support::requests::{expect, with_header};
use dunlin_client::Response;
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn call(node: &Node, action: &str, holder: &str, mut body: Value) -> Response {
    body["key"] = json!("lock");
    body["holder"] = json!(holder);
    node.send(post(&format!("/locks/{action}"), &body))
}

fn revision(response: Response) -> u64 {
    expect(200, response).json().unwrap()["revision"].as_u64().unwrap()
}

fn release(node: &Node, holder: &str) -> bool {
    expect(200, call(node, "release", holder, json!({}))).json().unwrap()["released"] == true
}

fn waiters(node: &Node) -> usize {
    node.send(get("lock#dunlin-queue")).json().and_then(|queue| Some(queue.as_array()?.len())).unwrap_or(0)
}

#[test]
fn lock_has_one_holder_and_serves_waiters_in_order_at_any_node() {
    let (_cluster, nodes) = start(&["--consistency", "strong"]);
    check_one_holder(&nodes);
    check_order(&nodes);
    check_crowd(&nodes);
    check_holder_that_writes_the_key(&nodes[0]);
    check_lock_is_not_data(&nodes[0]);
    check_data_at_the_key_of_the_queue(&nodes[0]);
    check_refusals(&nodes[0]);
}

fn check_lock_is_not_data(node: &Node) {
    let held = revision(call(node, "acquire", "7", json!({"ttl": "1h"})));
    let txn = |operations: Value| post("/txn", &json!({"then": operations}));
    let other = json!({"op": "put", "key": "other", "value": "x"});
    let mut requests = vec![get("lock"), put("lock", "data")];
    for operation in [
        json!({"op": "put", "key": "lock", "value": "data"}),
        json!({"op": "increment", "key": "lock"}),
        json!({"op": "touch", "key": "lock", "ttl": "2h"}),
    ] {
        requests.extend([txn(json!([operation])), txn(json!([other, operation]))]);
    }
    for request in requests {
        assert_eq!(expect(422, node.send(request)).code().unwrap(), "key_is_lock");
    }
    expect(404, node.send(get("other")));
    let exclusive = expect(201, node.send(post("/transactions", &json!({"exclusive": "lock"})))).json().unwrap();
    let id = exclusive["id"].as_str().unwrap();
    expect(204, node.send(with_header(put("lock", "data"), "dunlin-transaction", id)));
    assert_eq!(node.send(post(&format!("/transactions/{id}/commit"), &Value::Null)).code().unwrap(), "key_is_lock");
    let read = expect(200, node.send(txn(json!([{"op": "get", "key": "lock"}])))).json().unwrap();
    assert_eq!(read["results"][0]["problem"]["code"], "key_is_lock");
    assert_eq!(revision(call(node, "renew", "7", json!({"ttl": "1h"}))), held);
    assert!(release(node, "7"));

    let forged = json!({"op": "put", "key": "lock", "value": "7", "content_type": dunlin_api::LOCK_TYPE});
    expect(400, node.send(txn(json!([forged]))));
    expect(400, node.send(put("lock", "7").header(hyper::header::CONTENT_TYPE, dunlin_api::LOCK_TYPE)));
}

fn check_one_holder([a, b, c]: &[Node; 3]) {
    let first = revision(call(a, "acquire", "ada", json!({"ttl": "1h"})));
    assert_eq!(revision(call(b, "acquire", "ada", json!({"ttl": "1h"}))), first, "a repeat");
    assert_eq!(revision(call(c, "renew", "ada", json!({"ttl": "1h"}))), first);
    assert_eq!(call(c, "renew", "ada", json!({})).code().unwrap(), "request_malformed");
    for wait in [json!(0), json!("50ms")] {
        assert_eq!(call(b, "acquire", "bob", json!({"wait": wait})).code().unwrap(), "lock_held");
    }
    assert_eq!(call(b, "renew", "bob", json!({"ttl": "1h"})).code().unwrap(), "lock_lost");
    assert_eq!([release(b, "bob"), release(c, "ada"), release(a, "ada")], [false, true, false]);
    assert_eq!(call(a, "renew", "ada", json!({"ttl": "1h"})).code().unwrap(), "lock_lost");
    let short = expect(200, call(b, "acquire", "bob", json!({"ttl": "1ms"}))).json().unwrap();
    assert!(short["revision"].as_u64().unwrap() > first && short["ttl_ms"] == 3400, "{short}");
    release(b, "bob");
    assert!(listed_keys(a.send(list("lock"))).is_empty());
}

fn check_order(nodes: &[Node; 3]) {
    revision(call(&nodes[0], "acquire", "first", json!({"ttl": "1h"})));
    let revisions: Vec<u64> = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for number in 1..=4 {
            threads.push(scope.spawn(move || {
                let (holder, body) = (number.to_string(), json!({"ttl": "1h", "wait": "300ms", "keep_place": true}));
                let responses = nodes.iter().cycle().map(|node| call(node, "acquire", &holder, body.clone()));
                let granted = revision(responses.take(200).find(|response| response.status != 409).unwrap());
                assert!(release(&nodes[0], &holder));
                granted
            }));
            wait_for("the waiter to join", || (waiters(&nodes[0]) == number).then_some(()));
        }
        revision(call(&nodes[1], "acquire", "first", json!({"ttl": "1h"})));
        assert!(release(&nodes[2], "first"));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert!(revisions.is_sorted_by(|earlier, later| earlier < later), "{revisions:?}");
    assert!(listed_keys(nodes[0].send(list("lock"))).is_empty());
}

/// The waiters arrive together, and most are too far behind to poll.
fn check_crowd(nodes: &[Node; 3]) {
    const WAITERS: usize = 48;
    let join = |number: usize| {
        let (node, holder) = (&nodes[number % 3], format!("waiter-{number}"));
        let body = json!({"ttl": "1h", "wait": "5s", "keep_place": true});
        let responses = std::iter::repeat_with(|| call(node, "acquire", &holder, body.clone()));
        let granted = revision(responses.take(20).find(|response| response.status != 409).unwrap());
        assert!(release(node, &holder));
        granted
    };
    revision(call(&nodes[0], "acquire", "first", json!({"ttl": "1h"})));
    let revisions: BTreeSet<u64> = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..WAITERS).map(|number| scope.spawn(move || join(number))));
        wait_for("all waiters to join", || (waiters(&nodes[0]) == WAITERS).then_some(()));
        assert!(release(&nodes[0], "first"));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(revisions.len(), WAITERS);
    assert!(listed_keys(nodes[0].send(list("lock"))).is_empty());
}

/// A program that creates the key itself and a holder exclude each other.
fn check_holder_that_writes_the_key(node: &Node) {
    let create = json!({
        "if": [{"key": "lock", "revision": 0}],
        "then": [{"op": "put", "key": "lock", "value": "old", "ttl": "1h"}],
    });
    let take = || node.send(post("/txn", &create)).json().unwrap()["succeeded"] == true;
    assert!(take());
    assert_eq!(expect(409, call(node, "acquire", "new", json!({"wait": "10m"}))).code().unwrap(), "wrong_type");
    expect(204, node.send(delete("lock")));
    revision(call(node, "acquire", "new", json!({"ttl": "1h"})));
    assert!(!take());
    assert!(release(node, "new"));
}

fn check_data_at_the_key_of_the_queue(node: &Node) {
    let held = revision(call(node, "acquire", "ada", json!({"ttl": "1h"})));
    let assert_refused = |holder| {
        assert_eq!(expect(409, call(node, "acquire", holder, json!({"wait": "10m"}))).code().unwrap(), "wrong_type");
    };
    expect(201, node.send(put("lock#dunlin-queue", "[]")));
    assert_refused("bob");
    assert_eq!(revision(call(node, "renew", "ada", json!({"ttl": "1h"}))), held);
    assert!(release(node, "ada"));
    assert_refused("ada");
    assert_eq!(node.send(get("lock#dunlin-queue")).body, "[]");
    expect(204, node.send(delete("lock#dunlin-queue")));
}

fn check_refusals(node: &Node) {
    for body in [json!({"ttl": "none"}), json!({"ttl": null}), json!({"wait": "11m"}), json!({"key_b64": "YQ=="})] {
        expect(400, call(node, "acquire", "ada", body));
    }
    expect(400, call(node, "acquire", "", json!({})));
    expect(201, node.send(put("lock", "data")));
    assert_eq!(expect(409, call(node, "acquire", "data", json!({}))).json().unwrap()["retryable"], false);
    assert_eq!(call(node, "renew", "data", json!({"ttl": "1h"})).code().unwrap(), "lock_lost");
    assert!(!release(node, "data"));
    assert_eq!(expect(200, node.send(get("lock"))).header("dunlin-expires-at"), None);
}
