//! The usage and the quotas of namespaces.

use super::fixture::{MIB, get, post, put};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong, single_node};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::{expect, expect_problem, set_namespace, with_header};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};

fn run(node: &Node, arguments: &[&str]) -> String {
    let output = dunlin().args(arguments).args(["--url", &node.url()]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Waits for a usage of `bytes`, plus at most 1% for keys and attributes.
#[track_caller]
fn wait_for_usage(node: &Node, prefix: &str, bytes: usize) -> u64 {
    let used = || node.get_json("/admin/namespaces")["used_bytes"][prefix].as_u64();
    wait_for("the usage", || used().filter(|used| (bytes..=bytes + bytes / 100).contains(&(*used as usize))))
}

/// Returns the node's metric for `q/`, unless its first scan is still running.
fn local_usage(node: &Node) -> Option<u64> {
    let text = String::from_utf8(node.send(Request::raw(Method::GET, "/metrics")).body.to_vec()).unwrap();
    text.lines().find_map(|line| line.strip_prefix("dunlin_namespace_used_bytes{namespace=\"q/\"} "))?.parse().ok()
}

#[track_caller]
fn expect_refused(node: &Node, request: Request) {
    let problem = expect_problem(507, "quota_exceeded", node.send(request));
    assert!(problem["detail"].as_str().unwrap().contains("\"q/\""), "{problem}");
}

fn begin(node: &Node, path: &str, settings: &Value) -> String {
    expect(201, node.send(post(path, settings))).json().unwrap()["id"].as_str().unwrap().to_owned()
}

#[test]
fn full_namespace_refuses_every_write_that_grows_the_data() {
    let (_cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "q/"));
    expect(200, node.send(set_namespace("q/inner/", &json!({"max_bytes": 100 * MIB}))));
    expect(201, node.send(put("q/inner/large", vec![0; 2 * MIB])));
    expect(201, node.send(put("q/lock", "owner")));
    let upload = begin(&node, "/uploads", &json!({"key": "q/upload"}));
    let part = |number, bytes| Request::raw(Method::PUT, format!("/uploads/{upload}/{number}")).body(vec![0; bytes]);
    expect(204, node.send(part(1, MIB)));
    let transaction = begin(&node, "/transactions", &json!({"ttl": "60s"}));
    expect(201, node.send(with_header(put("q/buffered", "x"), "dunlin-transaction", &transaction)));
    let commit = post(&format!("/transactions/{transaction}/commit"), &Value::Null);
    wait_for_usage(&node, "q/inner/", 2 * MIB);
    let used = wait_for_usage(&node, "q/", 3 * MIB);
    run(&node, &["namespace", "set", "q/", "--max-bytes", "3MiB"]);
    assert!(run(&node, &["namespace", "list"]).contains(&used.to_string()));
    wait_for("the metric", || (local_usage(&node) == Some(used)).then_some(()));

    let write = json!({"op": "put", "key": "q/a", "value": "x"});
    for request in [
        put("q/a", ""),
        put("q/inner/a", "x"),
        put("q/a", vec![0; MIB + 1]),
        post("/uploads", &json!({"key": "q/a"})),
        part(2, 1),
        post("/txn", &json!({"then": [write]})),
        post("/txn", &json!({"then": [{"op": "increment", "key": "q/a"}]})),
        commit.clone(),
        Request::raw(Method::PUT, "/compat/set?key=q/a&value=x"),
        post("/compat/add_value", &json!({"key": "q/a", "value": "x", "finish_value": false})),
    ] {
        expect_refused(&node, request);
    }
    let batch = expect(200, node.send(post("/batch", &json!({"ops": [write]}))));
    assert_eq!(batch.json().unwrap()["results"][0]["status"], 507);
    // An increment can race with a commit, so it must not add bytes that were never charged.
    let in_transaction = |request: Request| node.send(with_header(request, "dunlin-transaction", &transaction));
    let batch = expect(200, in_transaction(post("/batch", &json!({"ops": [{"op": "increment", "key": "q/a"}]}))));
    assert_eq!(batch.json().unwrap()["results"][0]["status"], 507);
    expect(200, node.send(get("q/lock")));
    expect(200, node.send(post("/txn", &json!({"then": [{"op": "touch", "key": "q/lock", "ttl": "1h"}]}))));
    expect(201, node.send(put("other", "x")));
    expect(204, node.send(Request::delete(b"q/inner/large")));
    wait_for_usage(&node, "q/", MIB);
    (0..2).for_each(|_| drop(expect(200, node.send(commit.clone()))));
    expect(200, node.send(set_namespace("", &json!({"max_bytes": MIB})).query("force", "true")));
    expect_problem(507, "quota_exceeded", node.send(post("/kv", &Value::Null)));
}

#[test]
fn parallel_writers_stop_near_the_quota_and_usage_survives_failures() {
    const VALUE: usize = 16 << 10;
    let names = ["a", "b", "c", "d"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let nodes = names.map(|name| cluster.serve(name, &[]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&names));
    expect(200, nodes[0].send(set_namespace("q/", &json!({"max_bytes": MIB, "w": "all"}))));
    nodes.iter().for_each(|node| _ = wait_for_usage(node, "q/", 0));
    let fill = |writer: usize| {
        let write = |number| nodes[writer % 4].send(put(&format!("q/{writer}-{number}"), vec![0; VALUE]));
        (0..100)
            .map(write)
            .take_while(|response| response.status != 507)
            .inspect(|response| assert_eq!(response.status, 201))
            .count()
    };
    let written: usize = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..16).map(|writer| scope.spawn(move || fill(writer))).collect();
        writers.into_iter().map(|writer| writer.join().unwrap() * VALUE).sum()
    });
    assert!((MIB..=MIB + MIB / 4 + 4 * VALUE).contains(&written), "{written}");
    let used = wait_for_usage(&nodes[0], "q/", written);
    wait_for("the sum of the metrics", || {
        (nodes.iter().map(local_usage).sum::<Option<u64>>() == Some(used)).then_some(())
    });
    nodes.into_iter().for_each(Node::stop);
    for node in &["a", "b", "c"].map(|name| cluster.serve(name, &[])) {
        wait_for_usage(node.wait_ready(), "q/", written);
        expect_refused(node, put("q/a", "x"));
    }
}

#[test]
fn overwritten_and_expired_values_do_not_count_in_memory() {
    let (_cluster, node) = single_node(&["--storage-durability", "memory"]);
    expect(200, node.send(set_namespace("q/", &json!({"max_bytes": 100_000}))));
    (0..30).for_each(|_| assert!(node.send(put("q/a", vec![0; 60_000])).status.is_success()));
    expect_refused(&node, put("q/b", vec![0; 100_001]));
    expect(201, node.send(put("q/b", vec![0; 60_000]).query("ttl", "1s")));
    wait_for_usage(&node, "q/", 60_000);
    expect(201, node.send(put("q/c", vec![0; 60_000])));
    expect_refused(&node, put("q/d", "x"));
}

#[test]
fn usage_is_exact_across_cached_ranges() {
    let (_cluster, node) = single_node(&[]);
    let write = |number| json!({"op": "put", "key": format!("q/{number:04}"), "value": "x", "content_type": "a/b"});
    let expect_usage = |all: u64, inner: u64| {
        let expected = json!({"q/": 10 * all, "q/49": 10 * inner});
        wait_for("the usage", || (node.get_json("/admin/namespaces")["used_bytes"] == expected).then_some(()));
    };
    for operations in Vec::from_iter((0..5100).map(write)).chunks(500) {
        expect(200, node.send(post("/batch", &json!({"ops": operations}))));
    }
    ["q/", "q/49"].iter().for_each(|prefix| drop(expect(200, node.send(set_namespace(prefix, &json!({}))))));
    expect_usage(5100, 100);
    for (key, all, inner) in [("q/4096", 5099, 100), ("q/4095", 5098, 100), ("q/4900", 5097, 99)] {
        expect(204, node.send(Request::delete(key.as_bytes())));
        expect_usage(all, inner);
    }
}

#[test]
fn namespace_over_its_quota_is_restored_completely() {
    let [(cluster, source), (_cluster, target)] = [(); 2].map(|()| single_node(&[]));
    expect(201, source.send(put("q/small", vec![0; MIB])));
    expect(201, source.send(put("q/large", vec![0; 2 * MIB])));
    run(&source, &["namespace", "set", "q/", "--max-bytes", "1000"]);
    let file = cluster.path("backup");
    run(&source, &["backup", "--to", file.to_str().unwrap()]);
    run(&target, &["restore", file.to_str().unwrap()]);
    wait_for_usage(&target, "q/", 3 * MIB);
    expect_refused(&target, put("q/a", "x"));
}

#[test]
fn commit_conflicts_only_if_a_value_has_grown_since_it_was_charged() {
    let (_cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "q/"));
    run(&node, &["namespace", "set", "q/", "--max-bytes", "1000"]);
    for (change, status, read_status) in [("grow", 409, 404), ("rollback", 409, 404), ("none", 200, 200)] {
        let transaction = begin(&node, "/transactions", &json!({"ttl": "60s"}));
        let write = |key: &str, bytes: usize| {
            node.send(with_header(put(key, vec![0; bytes]), "dunlin-transaction", &transaction))
        };
        let step = |name: &str| post(&format!("/transactions/{transaction}/{name}"), &Value::Null);
        expect(201, write("q/a", 700));
        expect(200, node.send(step("begin")));
        expect(204, write("q/a", 600));
        expect(201, write("q/b", 600));
        expect_refused(&node, step("commit"));
        expect(204, write("q/b", 300));
        match change {
            "grow" => _ = expect(204, write("q/a", 601)),
            "rollback" => _ = expect(200, node.send(step("rollback"))),
            _ => {}
        }
        expect(status, node.send(step("commit")));
        expect(read_status, node.send(get("q/a")));
    }
}

#[test]
fn outcome_of_an_upload_does_not_fill_a_quota() {
    let (_cluster, node) = single_node(&[]);
    let upload = begin(&node, "/uploads", &json!({"key": "q/a"}));
    expect(204, node.send(Request::raw(Method::PUT, format!("/uploads/{upload}/1")).body(vec![0; 1])));
    expect(201, node.send(post(&format!("/uploads/{upload}/complete"), &Value::Null)));
    expect(204, node.send(Request::delete(b"q/a")));
    run(&node, &["namespace", "set", "q/", "--max-bytes", "1000"]);
    wait_for_usage(&node, "q/", 0);
    expect(201, node.send(put("q/a", "x")));
}

#[test]
fn deleted_counters_do_not_count_while_a_node_is_down() {
    let names = ["a", "b", "c"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let [a, _b, c] = names.map(|name| cluster.serve(name, &[]));
    a.wait_ready().wait_for_members(&names);
    expect(200, a.send(set_namespace("q/", &json!({"type": "counter", "max_bytes": 500}))));
    c.stop();
    for number in 0..30 {
        let key = format!("q/{number}");
        expect(200, a.send(post("/txn", &json!({"then": [{"op": "increment", "key": key}]}))));
        expect(204, a.send(Request::delete(key.as_bytes())));
    }
    wait_for_usage(&a, "q/", 0);
}

#[test]
fn full_namespace_accepts_a_smaller_value_and_discards_an_idle_upload() {
    let (_cluster, node) = single_node(&[]);
    let uploads = ["other", "q/a"].map(|key| begin(&node, "/uploads", &json!({"key": key})));
    expect(204, node.send(Request::raw(Method::PUT, format!("/uploads/{}/1", uploads[1])).body(vec![0; MIB])));
    expect(201, node.send(put("q/b", vec![0; 20_000])));
    run(&node, &["namespace", "set", "q/", "--max-bytes", "15000"]);
    expect_refused(&node, put("q/b", vec![0; 20_001]));
    expect(204, node.send(put("q/b", vec![0; 10_000])));
    wait_for_usage(&node, "q/", 10_000);
    assert_eq!(uploads.map(|id| node.send(Request::raw(Method::GET, format!("/uploads/{id}"))).status), [200, 404]);
}

#[test]
fn full_namespace_accepts_writes_that_do_not_grow_the_data() {
    let (_cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "q/s/"));
    expect(200, node.send(set_namespace("q/c/", &json!({"type": "counter"}))));
    let increment = |key: &str| post("/txn", &json!({"then": [{"op": "increment", "key": key, "by": 9}]}));
    let patch = |key: &str, number: u32| Request::patch(key.as_bytes(), json!({"n": number}).to_string());
    let keys = [("q/doc", "q/c/n"), ("q/s/doc", "q/s/n")];
    for (document, counter) in keys {
        expect(201, node.send(put(document, r#"{"n":1}"#)));
        expect(200, node.send(increment(counter)));
    }
    let write = |key: &str, value: &str| json!({"op": "put", "key": key, "value": value});
    expect(200, node.send(post("/txn", &json!({"then": [write("q/s/a", "x")]}))));
    run(&node, &["namespace", "set", "q/", "--max-bytes", "50"]);

    for (document, counter) in keys {
        expect_refused(&node, patch(document, 10));
        expect_refused(&node, with_header(patch(document, 10), "idempotency-key", document));
        expect(200, node.send(patch(document, 2)));
        expect(200, node.send(increment(counter)));
        expect_refused(&node, increment(&format!("{counter}2")));
    }
    let swap =
        json!({"if": [{"key": "q/s/a", "value": "x"}], "then": [write("q/s/a", "y")], "else": [write("q/s/a", "yy")]});
    expect(200, node.send(post("/txn", &swap)));
    expect_refused(&node, post("/txn", &swap));
    let untaken = post("/txn", &json!({"if": swap["if"], "then": [write("q/s/new", "x")]}));
    assert_eq!(expect(200, node.send(untaken)).json().unwrap()["succeeded"], false);
    // A concurrent PUT could reuse the same space, so a move would let the data grow without a bound.
    expect_refused(&node, post("/txn", &json!({"then": [{"op": "delete", "key": "q/s/a"}, write("q/s/b", "y")]})));

    let transaction = begin(&node, "/transactions", &json!({"ttl": "60s"}));
    let within = |request: Request| with_header(request, "dunlin-transaction", &transaction);
    expect_refused(&node, within(put("q/s/doc", r#"{"n":10}"#)));
    expect(204, node.send(within(put("q/s/doc", r#"{"n":3}"#))));
    expect(200, node.send(within(patch("q/s/doc", 4))));
    expect(200, node.send(within(post("/batch", &json!({"ops": [{"op": "increment", "key": "q/s/n", "by": 100}]})))));
    expect(200, node.send(post(&format!("/transactions/{transaction}/commit"), &Value::Null)));
    assert_eq!(node.get_json("/kv/q/s/doc"), json!({"n": 4}));
    assert_eq!(node.get_json("/kv/q/s/n"), 118);
}

#[test]
fn replacing_a_large_value_needs_room_only_for_its_growth() {
    let (_cluster, node) = single_node(&[]);
    expect(201, node.send(put("q/a", vec![0; 3 * MIB])));
    run(&node, &["namespace", "set", "q/", "--max-bytes", "4MiB"]);
    expect(204, node.send(put("q/a", vec![1; 3 * MIB + 1])));
    run(&node, &["namespace", "set", "q/", "--max-bytes", "2MiB"]);
    expect_refused(&node, put("q/a", vec![2; 3 * MIB + 2]));
    let written = expect(204, node.send(put("q/a", vec![3; 2 * MIB])));

    let upload = begin(&node, "/uploads", &json!({"key": "q/a"}));
    expect_refused(&node, post("/uploads", &json!({"key": "q/a"})));
    for (number, status) in [(1, 204), (2, 204), (3, 507)] {
        expect(status, node.send(Request::raw(Method::PUT, format!("/uploads/{upload}/{number}")).body(vec![4; MIB])));
    }
    let complete = post(&format!("/uploads/{upload}/complete"), &Value::Null);
    expect_refused(&node, complete.clone().context(written.context().unwrap()));
    expect(204, node.send(complete));
    assert!(expect(200, node.send(get("q/a"))).body == vec![4; 2 * MIB]);
    wait_for_usage(&node, "q/", 2 * MIB);
}
