//! What an operator has to find out why a request was slow.

use super::fixture::*;
use crate::support::manual_cluster::{make_strong, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, with_header};
use serde_json::{Value, json};

#[test]
fn slow_request_is_logged_with_its_id_and_its_shortened_keys() {
    let (_cluster, node) = single_node(&["--log-slow-request", "1ms"]);
    expect(200, make_strong(&node, "s/"));
    let keys = (0..100).map(|number| format!("s/{number}/secretsecretsecret"));
    let puts = Vec::from_iter(keys.map(|key| json!({"op": "put", "key": key, "value": "private"})));
    let txn = with_header(post("/txn?timeout=30s", &json!({"then": puts})), "x-request-id", "from-proxy");
    for (request, given) in [(txn, Some("from-proxy")), (post("/batch", &json!({"ops": puts})), None)] {
        let id = wait_for("a slow request", || node.send(request.clone()).header("x-request-id").map(str::to_owned));
        assert!(given.is_none_or(|given| given == id));
        let line = node.wait_for_log(&id);
        assert!(["slow request", "s/0/", "s/7/"].iter().all(|part| line.contains(part)), "{line}");
        assert!(["s/8/", "secretsecret", "private"].iter().all(|part| !line.contains(part)), "{line}");
    }
}

#[test]
fn listings_queries_batches_and_locks_explain_their_calls() {
    let (_cluster, [a, _b, _c]) = start(&[]);
    expect(200, make_strong(&a, "s/"));
    let lock = |action: &str, holder: &str| {
        post(&format!("/locks/{action}"), &json!({"key": "s/lock", "holder": holder, "ttl": "1h"}))
    };
    let puts = |prefix: &str| {
        let puts = Vec::from_iter((0..50).map(|n| json!({"op": "put", "key": format!("{prefix}{n}"), "value": "x"})));
        post("/batch", &json!({"ops": puts}))
    };
    for (request, status, kinds) in [
        (puts("e/"), 200, ["copy", "state", "hint"].as_slice()),
        (puts("s/"), 200, &["propose", "prepare", "accept"]),
        (list("empty/"), 200, &["list"]),
        (list("s/").query("values", "true"), 200, &["list", "state"]),
        (post("/query", &json!({"prefix": "e/", "value": "x"})), 200, &["list", "state"]),
        (lock("acquire", "a"), 200, &["propose"]),
        (lock("acquire", "b"), 409, &["propose", "state"]),
        (lock("renew", "a"), 200, &["propose"]),
        (post("/locks/release", &json!({"key": "s/lock", "holder": "a"})), 200, &["propose"]),
    ] {
        let response = expect(status, a.send(request.query("explain", "1").query("timeout", "30s")));
        let trace: Value = serde_json::from_str(response.header("dunlin-explain").unwrap()).unwrap();
        let calls = trace["replicas"].as_array().unwrap();
        assert!(trace["coordinator"] == "a" && calls.len() <= 24, "{trace}");
        assert!(calls.iter().any(|call| kinds.iter().any(|kind| call["kind"] == *kind)), "{trace}");
        assert!(calls.iter().all(|call| call["sent_us"].as_u64() <= trace["took_us"].as_u64()), "{trace}");
    }
    assert_eq!(listed_keys(a.send(list("s/").query("explain", "1"))), listed_keys(a.send(list("s/"))));
}
