//! Listings within one partition key, beside transactions and with nodes down.

use super::fixture::*;
use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{runtime, wait_for};
use crate::support::requests::{expect, set_namespace};
use dunlin_client::{Method, Request, RequestError, RetryPolicy};
use serde_json::{Value, json};
use std::time::Duration;

const ACCOUNTS: usize = 6;

/// Sends a request that contends with transactions. On a slow machine it can time out, and is then sent again.
#[track_caller]
fn send_contended(node: &Node, request: &Request) -> Value {
    let send = || Some(node.send(request.clone())).filter(|response| !matches!(response.status.as_u16(), 503 | 504));
    expect(200, wait_for("a contended request to finish", send)).json().unwrap()
}

/// Each transaction moves 1 between two accounts, and renames the writer's guard. That of the first writer stays within
/// the partition key. The sum and the number of keys stay the same if a transaction is applied twice, or late.
fn transfer(node: &Node, writer: usize, round: usize) {
    let account = |number: usize| format!("bank/b/{}", (writer + round + number) % ACCOUNTS);
    let guard = |round: usize| format!("bank/b/{}/{writer}", round % 2 * 9);
    let mut operations = vec![
        json!({"op": "increment", "key": account(0), "by": -1}),
        json!({"op": "increment", "key": account(3), "by": 1}),
        json!({"op": "delete", "key": guard(round)}),
        json!({"op": "put", "key": guard(round + 1), "value": "0"}),
    ];
    if writer > 0 {
        operations.push(json!({"op": "increment", "key": format!("bank/a{round}/{writer}")}));
    }
    send_contended(node, &post("/txn", &json!({"then": operations})));
}

fn check_snapshots(node: &Node) {
    let ordered = post("/query", &json!({"prefix": "bank/b/", "order_by": "", "values": true}));
    for request in [list("bank/b/").query("values", "true"), ordered] {
        let page = send_contended(node, &request);
        let items = page["items"].as_array().unwrap();
        let sum: i64 = items.iter().map(|item| item["value"].as_str().unwrap().parse::<i64>().unwrap()).sum();
        // A very slow machine may end the page early.
        assert!(!page["next"].is_null() || (items.len(), sum) == (ACCOUNTS + 3, 0), "{page}");
    }
    let counted = send_contended(node, &list("bank/b/").query("count", "true"));
    assert!(!counted["next"].is_null() || counted["count"] == ACCOUNTS + 3, "{counted}");
}

fn primaries(node: &Node, key: &str) -> Vec<Value> {
    let placement = node.get_json(&format!("/cluster/ring/{key}"));
    placement["primaries"].as_array().unwrap().iter().map(|primary| primary["name"].clone()).collect()
}

#[test]
fn page_within_a_partition_key_is_a_snapshot_and_needs_only_its_replicas() {
    let names = ["a", "b", "c", "d"];
    let cluster = Cluster::init_partitions(&names.map(|name| (name, free_port_pair())), 16);
    let flags = ["--node-shards", "2"];
    let mut nodes = Vec::from(names.map(|name| (name, cluster.serve(name, &flags))));
    nodes.iter().for_each(|(_, node)| node.wait_ready().wait_for_members(&names));
    let first = &nodes[0].1;
    for (prefix, consistency) in [("bank/", "strong"), ("chat/", "eventual")] {
        let settings = json!({"partition_segments": 1, "consistency": consistency, "indexes": [""]});
        let set = || Some(first.send(set_namespace(prefix, &settings))).filter(|response| response.status != 503);
        expect(200, wait_for("all nodes to be connected", set));
    }
    (0..3).for_each(|writer| transfer(first, writer, 0));
    std::thread::scope(|scope| {
        let nodes = &nodes;
        let write = move |writer: usize| (1..20).for_each(|round| transfer(&nodes[writer].1, writer, round));
        let writers = [0, 1, 2].map(|writer| scope.spawn(move || write(writer)));
        while writers.iter().any(|writer| !writer.is_finished()) {
            nodes.iter().for_each(|(_, node)| check_snapshots(node));
        }
    });
    assert_eq!(listed_keys(first.send(list("bank/a"))).len(), 40);

    // Two owners of the accounts remain, of which only one is a primary of the room.
    let remaining = &primaries(first, "bank/b/0")[1..];
    let mut rooms = (0..).map(|number| format!("chat/{number}/"));
    let room = rooms.find(|room| !primaries(first, &format!("{room}1")).contains(&remaining[0])).unwrap();
    let messages = [1, 2].map(|number| format!("{room}{number}"));
    expect(201, first.send(put(&messages[0], "before").query("w", "all").query("sloppy", "false")));
    nodes.retain(|(name, _)| remaining.contains(&json!(name)));
    for (_, node) in &nodes {
        let is_refused = || node.send(Request::raw(Method::GET, "/kv")).status == 503;
        wait_for("the failures to be detected", || is_refused().then_some(()));
    }
    expect(503, nodes[0].1.send(put(&messages[1], "after")));
    expect(201, nodes[0].1.send(put(&messages[1], "after").query("sloppy", "true")));
    for (_, node) in &nodes {
        assert_eq!(listed_keys(node.send(list("bank/b/"))).len(), ACCOUNTS + 3);
        assert_eq!(listed_keys(node.send(list(&room).query("sloppy", "true"))), messages);
        expect(503, node.send(list(&room)));
    }
    // One primary cannot show that it has all keys of the room.
    let policy = RetryPolicy { retry_for: Duration::ZERO, ..RetryPolicy::default() };
    let deleted = runtime().block_on(async {
        let client = dunlin_client::Cluster::connect([nodes[0].1.url()]).await.unwrap();
        client.with_retry_policy(policy).delete_prefix(room.as_bytes()).await
    });
    assert!(matches!(deleted, Err(RequestError::Unavailable(_))), "{deleted:?}");
}
