//! What a client without an SDK relies on.

use super::fixture::*;
use crate::support::manual_cluster::{make_strong, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, with_header};
use dunlin_client::Request;
use serde_json::json;

#[test]
fn etag_of_a_404_matches_while_the_key_has_no_value() {
    let (_cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "s/"));
    for key in ["s/a", "eventual"] {
        let absence = || {
            let read = wait_for("a 404", || Some(node.send(get(key))).filter(|read| read.status == 404));
            read.header("etag").unwrap().to_owned()
        };
        let create = |etag: &str| node.send(with_header(put(key, "x"), "if-match", etag));
        let etag = absence();
        expect(201, create(&etag));
        assert_ne!(expect(412, create(&etag)).header("etag"), Some(etag.as_str()));
        expect(204, node.send(delete(key)));
        let first = expect(201, create(&absence())).header("etag").unwrap().to_owned();
        let either = format!("{etag}, {first}");
        expect(204, create(&either));
        expect(412, create(&either));
        expect(204, node.send(delete(key)));
        expect(201, create(&either));
        expect(204, node.send(put(key, "x").query("ttl", "1ms")));
        let etag = absence();
        assert_eq!(expect_problem(412, "precondition_failed", create("\"unknown\""))["retryable"], false);
        let batch = json!({"ops": [{"op": "put", "key": key, "value": "y", "if_match": etag}]});
        assert_eq!(expect(200, node.send(post("/batch", &batch))).json().unwrap()["results"][0]["status"], 201);
        assert_eq!(value(node.send(get(key))), "y");
    }
}

#[test]
fn json_value_in_a_comparison_equals_its_other_encodings() {
    let (_cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "s/"));
    let compare = |given: &str| {
        node.send(post("/txn", &json!(null)).body(format!(r#"{{"if": [{{"value": {given}, "key": "s/a"}}]}}"#)))
    };
    for (stored, given, is_equal) in [
        (r#"{"b":"\u00e9","a":[1]}"#, r#"{"a": [1], "b": "é"}"#, true),
        (r#"{"a":1,"b":2}"#, r#"{"a": 1}"#, false),
        ("1.0", "1", true),
        ("12345678901234567890123", "12345678901234567890124", false),
        ("1.0", r#""1""#, false),
        ("text", "1", false),
    ] {
        assert!(node.send(put("s/a", stored)).status.is_success());
        assert_eq!(expect(200, compare(given)).json().unwrap()["succeeded"], is_equal, "{stored} and {given}");
    }
    expect_problem(400, "parameter_invalid", compare(&json!(["x".repeat(5_000)]).to_string()));
}

#[test]
fn json_values_need_no_quotes_and_keep_their_text() {
    let (_cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "s/"));
    for text in [r#"{"n": 1.10, "big": 123456789012345678901234567890}"#, "[1]", "-5", "true"] {
        let put = format!(r#"[{{"op": "put", "key": "s/a", "value": {text}}}]"#);
        let send = |path, body: String| expect(200, node.send(post(path, &json!(null)).body(body))).json().unwrap();
        send("/batch", format!(r#"{{"ops": {put}}}"#));
        assert_eq!(
            send("/txn", format!(r#"{{"if": [{{"key": "s/a", "value": {text}}}], "then": {put}}}"#))["succeeded"],
            true
        );
        let read = node.send(get("s/a"));
        assert_eq!(read.header("content-type"), Some("application/json"));
        assert_eq!(value(read), text);
    }
    let null = json!({"ops": [{"op": "put", "key": "s/a", "value": null}]});
    expect_problem(400, "request_malformed", node.send(post("/batch", &null)));
}

#[test]
fn repeated_post_returns_the_first_key_at_any_node() {
    let (_cluster, nodes) = start(&[]);
    expect(200, set(&nodes[0], "s/", &json!({"consistency": "strong", "partition_segments": 1})));
    for (prefix, id) in [("s/room/", "a"), ("eventual/", "b"), ("automatic/", "auto:c")] {
        let request =
            |prefix: &str, value| Request::post(prefix.as_bytes(), value).query("timeout", "30s").idempotency_key(id);
        let keys = std::thread::scope(|scope| {
            let posts = nodes.each_ref().map(|node| scope.spawn(|| expect(201, node.send(request(prefix, "{}")))));
            posts.map(|post| post.join().unwrap().json().unwrap()["key"].as_str().unwrap().to_owned())
        });
        assert_eq!(vec![listed_keys(nodes[0].send(list(prefix))); 3].concat(), keys);
        expect(204, nodes[1].send(delete(&keys[0])));
        assert_eq!(expect(201, nodes[2].send(request(prefix, "{}"))).json().unwrap()["key"], keys[0]);
        expect(404, nodes[0].send(get(&keys[0])));
        for other in [request(prefix, "{ }"), request("other/", "{}")] {
            expect_problem(422, "idempotency_key_reused", nodes[0].send(other));
        }
    }
}

#[test]
fn repeated_write_of_a_counter_applies_once_among_plain_increments() {
    let (_cluster, nodes) = start(&[]);
    expect(200, set(&nodes[0], "c/", &json!({"type": "counter"})));
    let operation = json!({"op": "increment", "key": "c/n"});
    let increment = || post("/txn?timeout=30s", &json!({"then": [operation]}));
    let sum = || value(nodes[1].send(get("c/n").query("r", "all")));
    let repeat = |request: Request, status| nodes.each_ref().map(|node| expect(status, node.send(request.clone())));
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| {
                for number in 0..10 {
                    expect(200, node.send(increment().idempotency_key(&number.to_string())));
                    expect(200, node.send(increment()));
                }
            });
        }
    });
    assert_eq!(sum(), "40");
    for response in repeat(post("/batch", &json!({"ops": [operation, operation]})).idempotency_key("batch"), 200) {
        assert_eq!(response.json().unwrap()["results"][1]["value"], "42");
    }
    for (write, id, expected) in
        [(put("c/n", "100").query("reset", "true"), "reset", "102"), (delete("c/n"), "delete", "2")]
    {
        expect(204, nodes[0].send(write.clone().idempotency_key(id)));
        expect(200, nodes[1].send(increment()));
        expect(200, nodes[2].send(increment().idempotency_key(&format!("after-{id}"))));
        repeat(write.idempotency_key(id), 204);
        assert_eq!(sum(), expected);
    }
}
