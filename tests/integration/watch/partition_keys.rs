//! Watches, backups and locks while two of five nodes are down.

use super::fixture::{Stream, succeed};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::dunlin;
use crate::support::requests::set_namespace;
use dunlin_client::{Method, Request, escaped};
use serde_json::json;

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Returns how many replicas of `key` are on the last two nodes.
fn lost_replicas(node: &Node, key: &str) -> usize {
    let placement = node.get_json(&format!("/cluster/ring/{}", escaped(key.as_bytes())));
    placement["primaries"].as_array().unwrap().iter().filter(|node| node["name"] == "d" || node["name"] == "e").count()
}

#[test]
#[ignore = "slow tier"]
fn partition_key_stays_usable_while_a_get_of_its_keys_works() {
    let files = Cluster::init_partitions(&NAMES.map(|name| (name, free_port_pair())), 32);
    let [a, b, c, d, e] = NAMES.map(|name| files.serve(name, &[]));
    [&a, &b, &c, &d, &e].iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let send = |request| succeed(|request| a.send(request), &request);
    send(set_namespace("e/", &json!({"partition_segments": 1, "sloppy": true})));
    send(set_namespace("s/", &json!({"partition_segments": 1, "consistency": "strong"})));
    let names = |prefix: &'static str| (0..1_000).map(move |number| format!("{prefix}{number}"));
    let without_majority = names("e/").find(|name| lost_replicas(&a, name) == 2).unwrap();
    let has_no_queue = |name: &str| lost_replicas(&a, &format!("{name}#dunlin-queue")) == 2;
    let with_majority = names("s/").find(|name| lost_replicas(&a, name) < 2 && has_no_queue(name)).unwrap();
    let watches = [&with_majority, &without_majority].map(|name| {
        let mut stream = Stream::open(&a.url(), &format!("prefix={name}/"), &[]);
        let cursor = stream.until("synced", "").id;
        (name, stream, cursor)
    });

    drop((d, e));
    for (name, mut continued, cursor) in watches {
        let key = format!("{name}/key");
        send(Request::put(key.as_bytes(), "1"));
        continued.until("put", &key);
        Stream::open(&b.url(), &format!("prefix={name}/"), &[format!("Last-Event-ID: {cursor}")]).until("put", &key);
        Stream::open(&c.url(), &format!("prefix={name}/&initial=true"), &[]).until("put", &key);
    }
    let run = |arguments: &[&str]| {
        let output = dunlin().env("DUNLIN_URL", a.url()).args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run(&["backup", "--prefix", &format!("{with_majority}/"), "--to", files.path("backup").to_str().unwrap()]);
    let lock = json!({"key": with_majority, "holder": "another", "ttl": "3s"});
    send(Request::raw(Method::POST, "/locks/acquire").json(&lock));
    run(&["lock", &with_majority, "--", "true"]);
}
