//! Stored headers and `ttl=keep` with every way to write and read a value.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong};
use crate::support::requests::{expect, expect_problem, set_namespace, with_header};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};

const LARGE_BYTES: usize = (1 << 20) + 1;

const HEADERS: [(&str, &str); 4] = [
    ("cache-control", "max-age=60"),
    ("content-disposition", "attachment; filename=\"a.json\""),
    ("content-encoding", "gzip"),
    ("content-language", "nb"),
];

fn put(key: &str, bytes: usize) -> Request {
    Request::put(key.as_bytes(), vec![b'1'; bytes])
}

fn post(path: &str, body: &Value) -> Request {
    Request::raw(Method::POST, path).json(body)
}

#[track_caller]
fn json_of(node: &Node, request: Request) -> Value {
    expect(200, node.send(request)).json().unwrap()
}

/// Begins an upload with one part, and returns the request that completes it.
fn upload(node: &Node, settings: &Value) -> Request {
    let begun = expect(201, node.send(post("/uploads", settings)));
    let path = begun.header("location").unwrap();
    expect(204, node.send(Request::raw(Method::PUT, format!("{path}/1")).body("1")));
    Request::raw(Method::POST, format!("{path}/complete"))
}

fn expiry(node: &Node, key: &str) -> Option<String> {
    expect(200, node.send(Request::head(key.as_bytes()))).header("dunlin-expires-at").map(str::to_owned)
}

fn hours_left(node: &Node, key: &str) -> Option<u64> {
    let left = humantime::parse_rfc3339(&expiry(node, key)?).unwrap().duration_since(std::time::SystemTime::now());
    Some((left.unwrap().as_secs() + 1800) / 3600)
}

fn keeping_put(key: &str) -> Value {
    json!({"op": "put", "key": key, "value": "2", "ttl": "keep"})
}

fn every_write_can_keep_the_expiry(nodes: &[Node; 2], key: &str) {
    let [node, other] = nodes;
    expect(201, node.send(put(key, 1).query("ttl", "keep")));
    assert_eq!(hours_left(node, key), Some(1), "an absent key gets the default");
    expect(204, node.send(put(key, 1).query("ttl", "none")));
    expect(204, node.send(put(key, 1).query("ttl", "keep")));
    assert_eq!(expiry(node, key), None);

    let first = expect(204, node.send(put(key, 1).query("ttl", "5h")));
    for (node, request) in [
        (node, put(key, 1).query("ttl", "keep").context(first.context().unwrap())),
        // One of the two nodes forwards a conditional write.
        (node, with_header(put(key, 1).query("ttl", "keep"), "if-match", "*")),
        (other, with_header(put(key, 1).query("ttl", "keep"), "if-match", "*")),
        (node, with_header(put(key, LARGE_BYTES), "dunlin-ttl", "keep")),
        (node, upload(node, &json!({"key": key, "ttl": "keep"}))),
        (node, upload(node, &json!({"key": key, "ttl": "9h"})).query("ttl", "keep")),
    ] {
        expect(204, node.send(request));
        assert_eq!(expiry(node, key).as_deref(), first.header("dunlin-expires-at"));
    }
    let batch = json_of(node, post("/batch", &json!({"ops": [keeping_put(key)]})));
    assert_eq!(batch["results"][0]["expires_at"].as_str(), first.header("dunlin-expires-at"));
}

fn transactions_keep_the_expiry_of_their_own_earlier_writes(node: &Node) {
    let delete = json!({"op": "delete"});
    let increment = json!({"op": "increment", "ttl": "4h"});
    let cases = [
        ("strong/unchanged", vec![], 5),
        ("strong/put", vec![json!({"op": "put", "value": "1", "ttl": "2h"})], 2),
        ("strong/touched", vec![json!({"op": "touch", "ttl": "3h"})], 3),
        ("strong/incremented", vec![increment.clone()], 5),
        ("strong/deleted", vec![delete.clone()], 1),
        ("strong/recreated", vec![delete, increment], 4),
    ];
    let mut operations = Vec::new();
    for (key, earlier, _) in cases.clone() {
        for mut operation in earlier {
            operation["key"] = key.into();
            operations.push(operation);
        }
        operations.push(keeping_put(key));
    }
    let check = |commit: Request| {
        expect(200, node.send(commit));
        for (key, _, hours) in &cases {
            assert_eq!(hours_left(node, key), Some(*hours), "{key}");
            assert_eq!(node.send(Request::get(key.as_bytes())).body, "2");
        }
    };
    let initial = cases.clone().map(|(key, ..)| json!({"op": "put", "key": key, "value": "1", "ttl": "5h"}));
    json_of(node, post("/txn", &json!({"then": initial})));
    check(post("/txn", &json!({"then": operations})));

    json_of(node, post("/txn", &json!({"then": initial})));
    let begun = expect(201, node.send(post("/transactions", &json!({"ttl": "1h"})))).json().unwrap();
    let id = begun["id"].as_str().unwrap();
    json_of(node, with_header(post("/batch", &json!({"ops": operations})), "dunlin-transaction", id));
    check(Request::raw(Method::POST, format!("/transactions/{id}/commit")));

    let touch = json!({"then": [{"op": "touch", "key": "strong/put", "ttl": "keep"}]});
    expect_problem(400, "parameter_invalid", node.send(post("/txn", &touch)));
}

fn every_write_stores_headers_and_every_read_returns_them(node: &Node, key: &str) {
    let object = Value::from_iter(HEADERS);
    let labelled = |request| HEADERS.iter().fold(request, |request, (name, value)| with_header(request, name, value));
    let get = || Request::get(key.as_bytes());
    let mut operations = vec![json!({"op": "put", "key": key, "value": "1", "headers": object})];
    if key.starts_with("strong/") {
        operations.extend([json!({"op": "increment", "key": key}), json!({"op": "touch", "key": key, "ttl": "1h"})]);
    }
    for write in [
        labelled(put(key, 2)),
        labelled(put(key, LARGE_BYTES)),
        upload(node, &json!({"key": key, "headers": object})),
        post("/batch", &json!({"ops": operations})),
    ] {
        expect(204, node.send(put(key, 1)));
        assert_eq!(node.send(get()).header("content-encoding"), None);
        assert!(node.send(write).status.is_success());
        for read in [Request::head(key.as_bytes()), with_header(get(), "range", "bytes=0-0")] {
            let response = node.send(read);
            assert_eq!(HEADERS.map(|(name, _)| (name, response.header(name).unwrap())), HEADERS);
        }
    }
    for (request, pointer) in [
        (with_header(get(), "accept", "application/vnd.dunlin.siblings+json"), "/siblings/0"),
        (Request::raw(Method::GET, "/kv?values=true").query("prefix", key), "/items/0"),
        (post("/batch", &json!({"ops": [{"op": "get", "key": key}]})), "/results/0"),
    ] {
        let body = json_of(node, request);
        let value = body.pointer(pointer).unwrap();
        assert_eq!((&value["headers"], value.get("metadata")), (&object, None));
    }
    assert_eq!(node.get_json(&format!("/compat/get?key={key}"))["content_encoding"], "gzip");
    assert_eq!(node.get_json("/compat/kv")[key]["content_encoding"], "gzip");
}

#[test]
fn expiry_and_headers_are_kept_on_all_routes() {
    const NAMES: [&str; 2] = ["a", "b"];
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let nodes = NAMES.map(|name| cluster.serve(name, &[]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let [node, _] = &nodes;
    expect(200, make_strong(node, "strong/"));
    for prefix in ["eventual/", "strong/"] {
        expect(200, node.send(set_namespace(prefix, &json!({"ttl_ms": 3_600_000}))));
        let key = format!("{prefix}key");
        every_write_can_keep_the_expiry(&nodes, &key);
        every_write_stores_headers_and_every_read_returns_them(node, &key);
    }
    transactions_keep_the_expiry_of_their_own_earlier_writes(node);
}
