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
        expect(201, create(&absence()));
        expect(204, node.send(put(key, "x").query("ttl", "1ms")));
        let etag = absence();
        assert_eq!(expect_problem(412, "precondition_failed", create("\"unknown\""))["retryable"], false);
        let batch = json!({"ops": [{"op": "put", "key": key, "value": "y", "if_match": etag}]});
        assert_eq!(expect(200, node.send(post("/batch", &batch))).json().unwrap()["results"][0]["status"], 201);
        assert_eq!(value(node.send(get(key))), "y");
    }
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
