//! Queries on three nodes, of which one is down or stale.

use super::fixture::*;
use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::wait_for;
use crate::support::requests::{keys, set_namespace};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};

const NAMES: [&str; 3] = ["a", "b", "c"];
const KEYS: usize = 300;

/// Small segments get index files soon. Without hints and anti-entropy, a restarted node stays stale.
const FLAGS: &[&str] =
    &["--storage-segment-bytes", "1MiB", "--repair-hint-bytes", "0", "--repair-anti-entropy-interval", "1h"];

/// Writes all keys. A key's field `/group` is its number plus `shift`, modulo 50.
fn write_all(node: &Node, shift: usize, w: &str) {
    let operation = |number: usize| {
        let value = json!({"group": (number + shift) % 50, "padding": "x".repeat(5_000)});
        json!({"op": "put", "key": format!("k/{number:03}"), "value": value.to_string()})
    };
    let response =
        ok(&node.send(post("/batch", &json!({"ops": (0..KEYS).map(operation).collect::<Value>()})).query("w", w)));
    assert!(response["results"].as_array().unwrap().iter().all(|result| result["status"].as_u64() < Some(300)));
}

/// Checks that a scan and each kind of index lookup find exactly the keys of group 7, in pages of four.
fn check(node: &Node, shift: usize) {
    let expected: Vec<String> =
        (0..KEYS).filter(|number| (number + shift) % 50 == 7).map(|number| format!("k/{number:03}")).collect();
    let range = json!([{"field": "/group", "ge": 7, "lt": 8}]);
    for (mut query, plan) in [
        (json!({"prefix": "k/", "where": [{"field": "/group", "eq": 7.0}]}), "index"),
        (json!({"prefix": "k/", "where": range}), "index"),
        (json!({"prefix": "k/", "where": range, "order_by": "/group"}), "index"),
        (json!({"prefix": "k", "where": range}), "scan"),
    ] {
        query["limit"] = json!(4);
        let (mut found, mut cursor) = (Vec::new(), json!(""));
        while !cursor.is_null() {
            query["cursor"] = cursor;
            let page = ok(&node.send(post("/query", &query)));
            assert_eq!(page["plan"], plan);
            found.extend(keys(&page));
            cursor = page["next"].clone();
        }
        assert_eq!(found, expected, "{plan}");
    }
}

/// Checks that the peers can decode the deepest operand that a node accepts.
fn check_operand_depth(node: &Node) {
    let query = |depth| {
        let operand = (0..depth).fold(json!(1), |inner, _| json!([inner]));
        post("/query", &json!({"where": [{"field": "/group", "eq": operand}], "r": "all"}))
    };
    ok(&node.send(query(16)));
    assert_eq!(node.send(query(17)).json().unwrap()["parameter"], "where[0].eq");
}

fn has_index_files(node: &Node) -> bool {
    let metrics = String::from_utf8(node.send(Request::raw(Method::GET, "/metrics")).body.to_vec()).unwrap();
    metrics.contains("dunlin_index_files_missing 0\n") && !metrics.contains("dunlin_index_bytes 0\n")
}

#[test]
fn results_are_current_while_a_replica_is_down_or_stale() {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let nodes = NAMES.map(|name| cluster.serve(name, FLAGS));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let [a, b, c] = nodes;
    write_all(&a, 0, "all");
    check_operand_depth(&a);
    ok(&a.send(set_namespace("k/", &json!({"indexes": ["/group"]}))));
    check(&a, 0);
    wait_for("the index files", || [&a, &b, &c].into_iter().all(has_index_files).then_some(()));
    check(&c, 0);
    c.stop();
    write_all(&a, 1, "quorum");
    check(&b, 1);
    let c = cluster.serve("c", FLAGS);
    c.wait_ready().wait_for_members(&NAMES);
    check(&c, 1);
}
