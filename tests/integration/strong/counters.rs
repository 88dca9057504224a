//! Convergent counters, and their boundary with strong keys.

use super::fixture::*;
use crate::support::manual_cluster::{Node, make_strong, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, with_header};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};

fn counter_type() -> Value {
    json!({"type": "counter"})
}

fn increment(key: &str, by: i64) -> Request {
    post("/txn", &json!({"then": [{"op": "increment", "key": key, "by": by}]}))
}

fn batch(operation: &Value) -> Request {
    post("/batch", &json!({"ops": [operation]}))
}

#[track_caller]
fn result(node: &Node, request: Request) -> Value {
    expect(200, node.send(request)).json().unwrap()["results"][0].take()
}

#[test]
fn increments_through_all_nodes_add_up_to_one_value() {
    let (cluster, nodes) = start(&[]);
    let settings = json!({"type": "counter", "partition_segments": 1, "indexes": [""]});
    assert_eq!(expect(200, set(&nodes[0], "c/", &settings)).json().unwrap()["type"], "counter");
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| {
                for _ in 0..10 {
                    expect(200, node.send(increment("c/g/n", 1).query("w", "all")));
                }
            });
        }
    });
    check_reads(&nodes);

    // Neither side sees the writes of the other.
    let [a, b, c] = nodes;
    drop((b, c));
    wait_for("the peers to be down", || Some(a.send(get("c/g/n"))).filter(|read| read.status == 503));
    expect(200, a.send(increment("c/g/n", 2).query("w", "1")));
    drop(a);
    let [b, _c] = ["b", "c"].map(|name| cluster.serve(name, &[]));
    b.wait_ready();
    expect(204, wait_for("a quorum", || Some(b.send(delete("c/g/n"))).filter(|deleted| deleted.status != 503)));
    expect(404, b.send(get("c/g/n")));
    assert!(listed_keys(b.send(list("c/"))).is_empty());
    assert_eq!(result(&b, increment("c/g/n", 5))["value"], "5");
    let _a = cluster.serve("a", &[]);
    let read = || Some(b.send(get("c/g/n").query("r", "all"))).filter(|read| !read.status.is_server_error());
    assert_eq!(value(wait_for("all replicas", read)), "7");
}

fn check_reads([a, b, _]: &[Node; 3]) {
    let read = expect(200, a.send(get("c/g/n")));
    assert_eq!((&read.body[..], read.header("dunlin-type")), (&b"30"[..], Some("counter")));
    let envelope = a.send(with_header(get("c/g/n"), "accept", dunlin_api::SIBLINGS_JSON)).json().unwrap();
    assert_eq!((&envelope["siblings"][0]["value"], &envelope["siblings"][1]), (&json!("30"), &Value::Null));
    for prefix in ["c/", "c/g/"] {
        assert_eq!(a.send(list(prefix)).json().unwrap()["items"][0]["size"], 2);
        assert_eq!(a.send(list(prefix).query("values", "true")).json().unwrap()["items"][0]["value"], "30");
        assert_eq!(listed_keys(a.send(list(prefix).query("value", "30"))), ["c/g/n"]);
    }
    // The order needs the same index whether or not the prefix has only counters.
    assert_eq!(listed_keys(a.send(post("/query", &json!({"prefix": "c/", "order_by": ""})))), ["c/g/n"]);
    for (prefix, field) in [("c", ""), ("c", "#"), ("c/", "#")] {
        let ranking = post("/query", &json!({"prefix": prefix, "order_by": field}));
        let detail = expect(400, a.send(ranking)).problem().unwrap().detail;
        assert!(detail.contains(&format!("--index '{field}'")), "{detail}");
    }
    let if_changed = || with_header(get("c/g/n"), "if-none-match", read.header("etag").unwrap());
    expect(304, b.send(if_changed()));
    std::thread::scope(|scope| {
        let poll = scope.spawn(|| b.send(if_changed().query("wait", "30s")));
        let added = result(a, batch(&json!({"op": "increment", "key": "c/g/n"})).query("w", "all"));
        assert_eq!((&added["value"], &added["acks"]), (&json!("31"), &json!("3/3")));
        assert_eq!(value(poll.join().unwrap()), "31");
    });
    expect(412, a.send(with_header(delete("c/g/n"), "if-match", read.header("etag").unwrap())));
}

#[test]
fn refusals_name_the_remedy_and_change_nothing() {
    let (_cluster, node) = single_node(&[]);
    expect(201, node.send(put("plain/n", "1")));
    check_settings(&node);
    assert_eq!(expect(200, set(&node, "c/full/", &json!({"max_bytes": 1}))).json().unwrap()["type"], "counter");
    wait_for("the quota to be full", || Some(node.send(increment("c/full/n", 1))).filter(|added| added.status == 507));

    expect(200, node.send(increment("c/n", i64::MAX)));
    expect_problem(409, "not_incrementable", node.send(increment("c/n", 1)));
    for write in [put("c/n", "1"), Request::post(b"c/", "1"), post("/uploads", &json!({"key": "c/n"}))] {
        assert!(expect_problem(409, "wrong_type", node.send(write))["detail"].to_string().contains("increment"));
    }
    for write in [json!({"op": "put", "key": "c/n", "value": "1"}), json!({"op": "touch", "key": "c/n", "ttl": 1})] {
        assert_eq!(result(&node, batch(&write))["problem"]["code"], "wrong_type");
    }
    let huge = put("c/n", &i128::MAX.to_string());
    for reset in [put("c/n", "x"), huge, put("plain/n", "1"), with_header(put("c/n", "1"), "if-match", "*")] {
        expect_problem(400, "parameter_invalid", node.send(reset.query("reset", "true")));
    }
    let decrement = json!({"op": "increment", "key": "c/n", "by": -1});
    let guarded = json!({"if": [{"key": "s/n", "exists": true}], "then": [decrement]});
    expect_problem(400, "not_strong", node.send(post("/txn", &guarded)));
    let begun = expect(201, node.send(post("/transactions", &json!({"ttl": "10m"})))).json().unwrap();
    let buffered = with_header(batch(&decrement), "dunlin-transaction", begun["id"].as_str().unwrap());
    assert_eq!(result(&node, buffered)["problem"]["code"], "not_strong");
    expect_problem(400, "parameter_invalid", node.send(increment("s/n", 1).query("w", "1")));
    assert_eq!(value(node.send(get("c/n"))), i64::MAX.to_string());

    let token = |role| Request::raw(Method::POST, "/admin/tokens").json(&json!({"grants": [{"role": role}]}));
    let bearer = |request| format!("Bearer {}", node.send(request).json().unwrap()["token"].as_str().unwrap());
    let reader = bearer(with_header(token("read"), "authorization", &bearer(token("admin"))));
    expect(403, node.send(with_header(increment("c/n", -1), "authorization", &reader)));
}

fn check_settings(node: &Node) {
    expect_problem(409, "namespace_not_empty", set(node, "plain/", &counter_type()));
    expect(200, make_strong(node, "s/"));
    expect(200, set(node, "c/", &counter_type()));
    expect(200, set(node, "c/", &json!({})));
    for (prefix, settings, reason) in [
        ("c/inner/", json!({"type": null}), "change it there"),
        ("c/", json!({"conflicts": "newest"}), "no siblings"),
        ("c", json!({"consistency": "strong"}), "overlap"),
        ("s/inner/", counter_type(), "overlap"),
        ("new/", json!({"type": "counter", "consistency": "strong"}), "overlap"),
        ("new/", json!({"type": "counter", "partition_segments": 0}), "1 to 16"),
        ("new/", json!({"type": "set"}), "invalid"),
    ] {
        let problem = expect_problem(400, "parameter_invalid", set(node, prefix, &settings));
        assert!(problem["detail"].to_string().contains(reason), "{problem}");
    }
    let expected = json!([{"prefix": "c/", "type": "counter"}, {"prefix": "s/", "consistency": "strong"}]);
    assert_eq!(node.get_json("/admin/namespaces")["namespaces"], expected);
}

#[test]
fn repeated_restore_does_not_add_to_a_counter() {
    let (cluster, old) = single_node(&[]);
    expect(200, set(&old, "c/", &json!({"type": "counter", "partition_segments": 1, "ttl_ms": 3_600_000})));
    expect(200, old.send(increment("c/g/n", -7)));
    let file = cluster.path("backup");
    let file = file.to_str().unwrap();
    run(&old, &["backup", "--to", file]).unwrap();

    let (_other, new) = single_node(&[]);
    expect(201, new.send(put("c/plain", "x")));
    assert!(run(&new, &["restore", file, "--force"]).unwrap_err().contains("needs a prefix without keys"));
    expect(204, new.send(delete("c/plain")));
    for node in [&old, &new] {
        for more in [&["--prefix", "c/g/"][..], &[]] {
            run(node, &[&["restore", file, "--force"], more].concat()).unwrap();
            assert!(node.send(get("c/g/n")).header("dunlin-expires-at").is_some());
            assert_eq!(result(node, increment("c/g/n", 1))["value"], "-6");
        }
    }
}

#[test]
fn restore_completes_without_the_values_that_counters_cannot_hold() {
    let (cluster, node) = single_node(&[]);
    expect(200, set(&node, "c/", &json!({"conflicts": "newest"})));
    expect(201, node.send(put("c/number", "7")));
    expect(201, node.send(put("c/text", "x")));
    expect(201, node.send(put("c/long", &"x".repeat(2000))));
    expect(201, node.send(put("c/large", &"x".repeat(1_100_000))));
    let file = cluster.path("backup");
    let file = file.to_str().unwrap();
    run(&node, &["backup", "--to", file]).unwrap();

    let (_other, new) = single_node(&[]);
    expect(200, set(&new, "c/", &counter_type()));
    let report = run(&new, &["restore", file]).unwrap_err();
    assert!(report.contains("3 failed") && report.contains("Everything else was restored"), "{report}");
    assert_eq!(new.send(get("c/number")).body, "7");
    assert_eq!(new.get_json("/admin/restore")["restores"], json!([]));

    expect(200, set(&node, "s/", &json!({"consistency": "strong"})));
    expect(200, set(&new, "s/a/", &counter_type()));
    run(&node, &["backup", "--to", file, "--force"]).unwrap();
    assert!(run(&new, &["restore", file, "--force"]).unwrap_err().contains("nothing was written"));
}
