//! The history of a namespace.

use super::fixture::*;
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, revision, set_namespace, with_header};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

fn changes(parameters: &[(&str, &str)]) -> Request {
    parameters.iter().fold(Request::raw(Method::GET, "/changes"), |request, (name, value)| request.query(name, value))
}

/// Returns the changes of one page, and its cursor.
#[track_caller]
fn page(node: &Node, parameters: &[(&str, &str)]) -> (Vec<Value>, String) {
    let page = expect(200, node.send(changes(parameters))).json().unwrap();
    (page["changes"].as_array().unwrap().clone(), page["next"].as_str().unwrap().to_owned())
}

/// Returns `KIND KEY PREVIOUS>VALUE` for each change.
fn summary(changes: &[Value]) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let line = |change: &Value| {
        let values = [&change["previous"]["value"], &change["value"]].map(text).join(">");
        format!("{} {} {values}", text(&change["kind"]), text(&change["key"]))
    };
    changes.iter().map(line).collect()
}

fn patch_namespace(prefix: &str, settings: &Value) -> Request {
    let mut request = set_namespace(prefix, settings);
    request.method = Method::PATCH;
    request
}

#[test]
fn every_committed_write_appears_once_at_any_node_and_after_a_lost_disk() {
    let (cluster, [a, b, c]) = start(&["--node-shards", "2"]);
    expect(200, set(&a, "s/", &json!({"consistency": "strong", "partition_segments": 1, "history_ms": 3_600_000})));
    let first = revision(&expect(201, a.send(put("s/1/a", "{}"))));
    expect(412, b.send(with_header(put("s/1/a", "refused"), "if-none-match", "*")));
    expect(200, b.send(Request::patch(b"s/1/a", r#"{"n":1}"#)));
    expect(204, c.send(delete("s/1/absent")));
    let then = json!([{"op": "put", "key": "s/2/b", "value": "b"}, {"op": "increment", "key": "s/1/n"}]);
    for _ in 0..2 {
        expect(200, c.send(post("/txn", &json!({"then": then})).idempotency_key("once")));
    }
    let begun = expect(201, a.send(post("/transactions", &json!({"ttl": "10m"})))).json().unwrap();
    let id = begun["id"].as_str().unwrap();
    expect(204, b.send(with_header(delete("s/1/a"), "dunlin-transaction", id)));
    assert!(b.send(post(&format!("/transactions/{id}/commit"), &json!(null))).status.is_success());
    let (found, _) = page(&b, &[("prefix", "s/1/")]);
    assert_eq!(
        summary(&found),
        ["put s/1/a >{}", r#"put s/1/a {}>{"n":1}"#, "put s/1/n >1", r#"delete s/1/a {"n":1}>"#]
    );
    assert_eq!((&found[0]["revision"], &found[1]["previous"]["revision"]), (&json!(first), &json!(first)));
    assert!(found.iter().all(|change| change["caller"] == "anonymous"), "{found:?}");
    let (other, _) = page(&c, &[("key", "s/2/b")]);
    assert_eq!(summary(&other), ["put s/2/b >b"]);
    assert!(other[0]["transaction"] == found[2]["transaction"] && found[2]["transaction"] != found[3]["transaction"]);

    let (all, _) = page(&a, &[("prefix", "s/")]);
    let (mut paged, mut cursor) = page(&a, &[("prefix", "s/"), ("limit", "2")]);
    a.stop();
    expect_problem(
        503,
        "too_few_replicas",
        wait_for("the node to be down", || {
            Some(b.send(patch_namespace("s/", &json!({"history_ms": 7_200_000}))))
                .filter(|response| response.status != 504)
        }),
    );
    std::fs::remove_dir_all(cluster.home().join("a").join("data")).unwrap();
    let a = cluster.serve("a", &[]);
    a.wait_ready();
    for node in [&a, &b, &c] {
        let (more, next) = page(node, &[("prefix", "s/"), ("limit", "2"), ("cursor", &cursor)]);
        paged.extend(more);
        cursor = next;
    }
    assert_eq!((paged.len(), &paged), (5, &all));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| page(&c, &[("prefix", "s/"), ("cursor", &cursor), ("wait", "25s")]).0);
        expect(201, a.send(put("s/3/late", "x").query("ttl", "1s")));
        assert_eq!(summary(&waiting.join().unwrap())[0], "put s/3/late >x");
    });
    let expired = wait_for("the expiry", || page(&b, &[("key", "s/3/late")]).0.get(1).cloned());
    assert_eq!(summary(&[expired]), ["expire s/3/late x>"]);
}

#[test]
fn cursor_that_would_miss_changes_is_gone() {
    let (_cluster, node) = single_node(&[]);
    expect_problem(400, "no_history", node.send(changes(&[("prefix", "s/")])));
    expect(200, set(&node, "s/", &json!({"consistency": "strong", "history_ms": 3_600_000})));
    expect_problem(400, "no_history", node.send(changes(&[("prefix", "s")])));
    expect(201, node.send(put("s/a", "1")));
    let (none, cursor) = page(&node, &[("prefix", "s/"), ("since", "now")]);
    let resume = changes(&[("prefix", "s/"), ("cursor", &cursor)]);
    assert!(none.is_empty());
    expect_problem(400, "parameter_invalid", node.send(changes(&[("prefix", "s/a"), ("cursor", &cursor)])));
    expect(204, node.send(put("s/a", "2")));
    let since = changes(&[("prefix", "s/"), ("since", "2020-01-01T00:00:00Z")]);
    expect_problem(410, "history_gone", node.send(since));
    let first = page(&node, &[("prefix", "s/")]).0.remove(0);
    let since = changes(&[("prefix", "s/"), ("since", first["time"].as_str().unwrap())]);
    assert_eq!(expect(200, node.send(since.clone())).json().unwrap()["changes"].as_array().unwrap().len(), 2);
    assert_eq!(summary(&page(&node, &[("prefix", "s/"), ("cursor", &cursor)]).0), ["put s/a 1>2"]);

    expect(200, node.send(patch_namespace("s/", &json!({"history_ms": 1_000})).query("force", "true")));
    let gone = wait_for("the retention", || Some(node.send(resume.clone())).filter(|response| response.status != 200));
    expect_problem(410, "history_gone", gone);
    expect_problem(410, "history_gone", node.send(since.clone()));
    let (none, cursor) = page(&node, &[("prefix", "s/")]);
    assert!(none.is_empty() && page(&node, &[("prefix", "s/"), ("cursor", &cursor), ("wait", "10ms")]).0.is_empty());
    expect(200, node.send(patch_namespace("s/", &json!({"history_ms": 3_600_000}))));
    expect(204, node.send(put("s/a", "3")));
    let last = page(&node, &[("prefix", "s/")]).0.pop().unwrap();
    let since_last = changes(&[("prefix", "s/"), ("since", last["time"].as_str().unwrap())]);
    expect(200, node.send(since_last.clone()));
    expect_problem(410, "history_gone", node.send(since));
    for history_ms in [json!(null), json!(3_600_000)] {
        expect(200, node.send(patch_namespace("s/", &json!({"history_ms": history_ms})).query("force", "true")));
        expect_problem(410, "history_gone", node.send(changes(&[("prefix", "s/"), ("cursor", &cursor)])));
    }
    expect_problem(410, "history_gone", node.send(since_last));
}

#[test]
fn history_marks_large_values_and_counts_toward_the_quota() {
    let (_cluster, node) = single_node(&[]);
    expect_problem(400, "parameter_invalid", set(&node, "s/", &json!({"history_ms": 3_600_000})));
    expect(200, set(&node, "s/", &json!({"consistency": "strong", "history_ms": 3_600_000})));
    for nested in [json!({"history_ms": 60_000}), json!({"max_bytes": 1_000})] {
        expect_problem(400, "parameter_invalid", set(&node, "s/inner/", &nested));
    }
    expect(201, node.send(put("s/large", &"x".repeat((1 << 20) + 1))));
    expect(204, node.send(delete("s/large")));
    let (found, _) = page(&node, &[("key", "s/large")]);
    for value in [&found[0], &found[1]["previous"]] {
        assert_eq!(
            (&value["truncated"], &value["size"], &value["value"]),
            (&json!(true), &json!((1 << 20) + 1), &json!(null))
        );
    }
    assert_eq!(found[0]["caller"], "anonymous");

    expect(200, node.send(patch_namespace("s/", &json!({"max_bytes": 100_000}))));
    // The values differ, because a change stores equal ones only once.
    let overwrite = |number: u8| node.send(put("s/same", &format!("{number:05000}")));
    let refused = (0..20).map(overwrite).find(|response| !response.status.is_success()).unwrap();
    expect_problem(507, "quota_exceeded", refused);
    expect(204, node.send(delete("s/same")));
}

#[test]
fn touches_fill_a_history_to_twice_its_quota_and_its_lock_remains() {
    let (_cluster, node) = single_node(&[]);
    expect(200, set(&node, "s/", &json!({"consistency": "strong", "history_ms": 3_600_000, "max_bytes": 100_000})));
    let lock = json!({"key": "s/lock", "holder": "a", "ttl": "1h"});
    expect(200, node.send(post("/locks/acquire", &lock)));
    // The values differ, because a change stores equal ones only once.
    let write = |number: u8| node.send(put("s/session", &format!("{number:05000}")));
    expect_problem(507, "quota_exceeded", (0..20).map(write).find(|response| !response.status.is_success()).unwrap());
    expect(200, node.send(post("/locks/renew", &lock)));
    let touch = || node.send(post("/txn", &json!({"then": [{"op": "touch", "key": "s/session", "ttl": "1h"}]})));
    expect(200, touch());
    expect_problem(507, "quota_exceeded", node.send(put("s/other", "x")));
    expect(200, node.send(post("/locks/renew", &lock)));
    expect_problem(
        507,
        "quota_exceeded",
        (0..40).map(|_| touch()).find(|response| !response.status.is_success()).unwrap(),
    );
    expect(200, node.send(post("/locks/renew", &lock)));
    expect(200, node.send(post("/locks/acquire", &lock)));
    expect(200, node.send(post("/locks/release", &json!({"key": "s/lock", "holder": "a"}))));
    assert_eq!(summary(&page(&node, &[("key", "s/lock")]).0), ["put s/lock >a", "delete s/lock a>"]);
}

#[test]
fn waiter_gets_the_lock_in_a_full_namespace() {
    let (_cluster, node) = single_node(&[]);
    for (prefix, history_ms) in [("plain/", json!(null)), ("recorded/", json!(3_600_000))] {
        let settings = json!({"consistency": "strong", "history_ms": history_ms, "max_bytes": 100_000});
        expect(200, set(&node, prefix, &settings));
        let call = |action: &str, key: &str, holder: &str, wait: Option<&str>| {
            let mut body = json!({"key": format!("{prefix}{key}"), "holder": holder});
            if let Some(wait) = wait {
                body["ttl"] = json!("1h");
                body["wait"] = json!(wait);
            }
            node.send(post(&format!("/locks/{action}"), &body))
        };
        expect(200, call("acquire", "lock", "a", Some("0s")));
        let write = |number| node.send(put(&format!("{prefix}{number}"), &"x".repeat(5_000)));
        expect_problem(507, "quota_exceeded", (0..40).map(write).find(|put| !put.status.is_success()).unwrap());
        expect_problem(507, "quota_exceeded", call("acquire", "new", "a", Some("0s")));
        expect_problem(409, "lock_held", call("acquire", "lock", "b", Some("0s")));
        let queue = format!("{prefix}lock#dunlin-queue");
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| call("acquire", "lock", "b", Some("50s")));
            wait_for("the waiter", || (node.send(get(&queue)).status == 200 || waiter.is_finished()).then_some(()));
            expect(200, call("release", "lock", "a", None));
            expect(200, waiter.join().unwrap());
        });
    }
    let (recorded, _) = page(&node, &[("prefix", "recorded/lock")]);
    assert_eq!(summary(&recorded), ["put recorded/lock >a", "delete recorded/lock a>", "put recorded/lock >b"]);
}

#[test]
fn touch_stores_its_value_once() {
    let (_cluster, node) = single_node(&[]);
    expect(200, set(&node, "s/", &json!({"consistency": "strong", "history_ms": 3_600_000})));
    let value = "x".repeat(50_000);
    expect(201, node.send(put("s/session", &value)));
    for _ in 0..10 {
        expect(200, node.send(post("/txn", &json!({"then": [{"op": "touch", "key": "s/session", "ttl": "1h"}]}))));
    }
    let (recorded, _) = page(&node, &[("key", "s/session")]);
    assert_eq!(summary(&recorded)[1..], vec![format!("put s/session {value}>{value}"); 10]);
    // The key, its put and the ten touches have one copy each.
    let used = wait_for("the usage", || {
        node.get_json("/admin/namespaces")["used_bytes"]["s/"].as_u64().filter(|used| *used >= 600_000)
    });
    assert!(used < 650_000, "{used}");
}

#[test]
fn scoped_token_reads_earlier_values_only_if_it_was_created_for_that() {
    let (_cluster, node) = single_node(&[]);
    expect(200, set(&node, "s/", &json!({"consistency": "strong", "history_ms": 3_600_000})));
    expect(201, node.send(put("s/doc", "draft")));
    expect(204, node.send(put("s/doc", "final")));
    for (mut body, of_key, of_prefix) in [
        (json!({"key": "s/doc"}), 403, 403),
        (json!({"prefix": "s/"}), 403, 403),
        (json!({"key": "s/doc", "history": true}), 200, 403),
        (json!({"prefix": "s/", "history": true}), 200, 200),
    ] {
        body["role"] = json!("read");
        body["ttl"] = json!("1h");
        let created = node.send(post("/auth/scoped-tokens", &body));
        let created = expect(201, created).json().unwrap();
        let token = created["token"].as_str().unwrap();
        assert_eq!(value(node.send(get("s/doc").query("access_token", token))), "final");
        expect(of_key, node.send(changes(&[("key", "s/doc"), ("access_token", token)])));
        expect(of_prefix, node.send(changes(&[("prefix", "s/doc"), ("access_token", token)])));
    }
}

#[test]
fn history_that_is_shortened_turned_off_or_removed_frees_its_space() {
    let history_bytes = |node: &Node| node.get_json("/cluster")["stored_bytes"]["history"].as_u64().unwrap();
    let value = "x".repeat(20_000);
    let nodes = [single_node(&[]), single_node(&["--memory"])];
    for (_, node) in &nodes {
        for prefix in ["kept/", "shortened/", "off/", "removed/"] {
            let settings = json!({"consistency": "strong", "history_ms": 3_600_000, "compression": "none"});
            expect(200, set(node, prefix, &settings));
            for number in 0..10 {
                expect(201, node.send(put(&format!("{prefix}{number}"), &value)));
                expect(204, node.send(delete(&format!("{prefix}{number}"))));
            }
        }
        wait_for("the status", || (history_bytes(node) > 1_500_000).then_some(()));
        for request in [
            patch_namespace("shortened/", &json!({"history_ms": 1_000})),
            patch_namespace("off/", &json!({"history_ms": null})),
            Request::raw(Method::DELETE, "/admin/namespaces/removed/"),
        ] {
            assert!(node.send(request.query("force", "true")).status.is_success());
        }
    }
    for (_, node) in &nodes {
        wait_for("the space", || (400_000..=510_000).contains(&history_bytes(node)).then_some(()));
        assert_eq!(page(node, &[("prefix", "kept/")]).0.len(), 20);
    }
}

#[test]
fn shards_have_each_change_once_and_keep_their_keys() {
    let (_cluster, node) = single_node(&[]);
    expect(200, set(&node, "s/", &json!({"consistency": "strong", "history_ms": 3_600_000})));
    for number in 0..40 {
        assert!(node.send(put(&format!("s/{}", number % 20), &number.to_string())).status.is_success());
    }
    let all = BTreeSet::from_iter(summary(&page(&node, &[("prefix", "s/")]).0));
    // The cluster has 8 partitions, so some of 11 shards are empty.
    for count in [1, 3, 11] {
        let mut found = Vec::new();
        let mut shards_of_keys = BTreeMap::new();
        for index in 0..count {
            let shard = format!("{index}/{count}");
            let (own, cursor) = page(&node, &[("prefix", "s/"), ("shard", &shard)]);
            assert!(count == 1 || own.len() < all.len());
            assert!(
                own.iter().all(|change| *shards_of_keys.entry(change["key"].to_string()).or_insert(index) == index)
            );
            assert!(
                page(&node, &[("prefix", "s/"), ("shard", &shard), ("cursor", &cursor), ("wait", "1ms")]).0.is_empty()
            );
            let other = changes(&[("prefix", "s/"), ("shard", "0/2"), ("cursor", &cursor)]);
            expect_problem(400, "parameter_invalid", node.send(other));
            found.extend(summary(&own));
        }
        found.sort();
        assert_eq!(found, Vec::from_iter(all.iter().cloned()));
    }
    for shard in ["", "1", "4/4", "0/0", "-1/4", "a/b", "0/4/1"] {
        expect_problem(400, "parameter_invalid", node.send(changes(&[("prefix", "s/"), ("shard", shard)])));
    }
    let lag = |limit| {
        expect(200, node.send(changes(&[("prefix", "s/"), ("limit", limit)]))).json().unwrap()["lag_ms"].as_u64()
    };
    assert!(lag("1") > Some(0));
    assert_eq!(lag("40"), Some(0));
}

#[test]
fn each_change_has_the_number_of_changes_that_its_transaction_has_in_the_history() {
    let (_cluster, node) = single_node(&[]);
    for prefix in ["s/", "t/"] {
        expect(
            200,
            set(&node, prefix, &json!({"consistency": "strong", "partition_segments": 1, "history_ms": 3_600_000})),
        );
    }
    expect(200, set(&node, "u/", &json!({"consistency": "strong"})));
    expect(201, node.send(put("s/single", "x")));
    let within_one_partition = ["s/1/a", "s/1/b", "s/1/a"].as_slice();
    for keys in [within_one_partition, &["s/1/a", "s/2/a", "s/3/a", "s/3/a", "t/1/a", "u/a"]] {
        let mut then = Vec::from_iter(keys.iter().map(|key| json!({"op": "put", "key": key, "value": "x"})));
        then.extend([json!({"op": "delete", "key": "s/1/absent"}), json!({"op": "get", "key": "s/1/b"})]);
        expect(200, node.send(post("/txn", &json!({"then": then})).idempotency_key(&keys.concat())));
    }
    let begun = expect(201, node.send(post("/transactions", &json!({"ttl": "10m"})))).json().unwrap();
    let id = begun["id"].as_str().unwrap();
    for key in ["s/1/a", "s/1/b", "s/2/a", "s/3/a", "s/4/absent"] {
        expect(204, node.send(with_header(delete(key), "dunlin-transaction", id)));
    }
    expect(200, node.send(post(&format!("/transactions/{id}/commit"), &json!(null))));
    for (prefix, expected) in [("s/", [1, 2, 2, 3, 3, 3, 4, 4, 4, 4].as_slice()), ("t/", &[1])] {
        let (found, _) = page(&node, &[("prefix", prefix)]);
        let mut counts = Vec::from_iter(found.iter().map(|change| change["transaction_changes"].as_u64().unwrap()));
        counts.sort_unstable();
        assert_eq!(counts, expected);
    }
}

#[test]
fn cursor_can_be_sent_in_a_body() {
    let (_cluster, node) = single_node(&[]);
    expect(200, set(&node, "s/", &json!({"consistency": "strong", "history_ms": 3_600_000})));
    expect(201, node.send(put("s/a", "1")));
    let read = |body: &Value| post("/changes?prefix=s/", body);
    let first = expect(200, node.send(read(&json!({"cursor": ""})))).json().unwrap();
    expect(204, node.send(put("s/a", "2")));
    let resume = read(&json!({"cursor": first["next"]}));
    let second = expect(200, node.send(resume.clone())).json().unwrap();
    assert_eq!(summary(second["changes"].as_array().unwrap()), ["put s/a 1>2"]);
    expect_problem(400, "parameter_invalid", node.send(resume.query("cursor", "other")));
    expect_problem(400, "request_malformed", node.send(read(&json!({"cursor": "", "limit": 1}))));
    expect_problem(400, "parameter_invalid", node.send(read(&json!({"cursor": "A".repeat(440_000)}))));
}

#[test]
#[ignore = "slow tier"]
fn cursor_of_the_most_partitions_continues() {
    let cluster = Cluster::init_partitions(&[("a", free_port_pair())], 32_768);
    let node = cluster.serve("a", &[]);
    node.wait_ready();
    let request = set_namespace("s/", &json!({"consistency": "strong", "history_ms": 3_600_000}));
    wait_for("the history", || node.send(request.clone()).status.is_success().then_some(()));
    let (_, cursor) = page(&node, &[("prefix", "s/"), ("timeout", "60s")]);
    expect(201, node.send(put("s/a", "1").query("timeout", "60s")));
    assert_eq!(summary(&page(&node, &[("prefix", "s/"), ("cursor", &cursor), ("timeout", "60s")]).0), ["put s/a >1"]);
}
