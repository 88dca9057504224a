//! The eight nodes of `configs/sharding.toml`, through a change of the shards and the loss of a node.

use crate::support::dev_cluster::Cluster;
use crate::support::guide::run_examples;
use crate::support::process::{dunlin, wait_for};
use dunlin::client::{Method, Request};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::path::Path;

const SHARDING_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/configs/sharding.toml");

fn get_json(cluster: &Cluster, path: &str) -> Value {
    cluster.send(Request::raw(Method::GET, path).at(0)).json().unwrap()
}

/// Runs `dunlin cluster` and returns whether it succeeded, and its output.
fn administer(cluster: &Cluster, arguments: &[&str]) -> (bool, String) {
    let output = dunlin().arg("cluster").args(arguments).args(["--url", &cluster.urls[0]]).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Writes the shipped file with the cluster's addresses, and with only its first `shards` shards.
fn write_file(cluster: &Cluster, path: &Path, shards: usize) {
    let shipped = fs::read_to_string(SHARDING_FILE).unwrap();
    let mut text = shipped.split("[[shard]]").take(1 + shards).collect::<Vec<_>>().join("[[shard]]");
    for (url, port) in cluster.urls.iter().zip(8080..) {
        text = text.replace(&format!("\"127.0.0.1:{port}\""), &format!("\"{}\"", url.trim_start_matches("http://")));
    }
    fs::write(path, text).unwrap();
}

#[test]
fn shards_keep_their_keys_through_a_change_and_the_loss_of_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(|dev| {
        dev.args(["--sharding", SHARDING_FILE, "--consistency", "eventual", "--data"]).arg(directory.path().join("c"));
        dev.env("DUNLIN_DEFAULTS_TIMEOUT", "30s").env("DUNLIN_NODE_SHARDS", "1");
    });
    assert_eq!(cluster.urls.len(), 8);
    run_examples(include_str!("../../../docs/guide/static-shards.md"), &cluster.urls[0]);
    let keys: Vec<String> = (0..40).map(|number| format!("key{number}")).collect();
    keys.iter().for_each(|key| cluster.put(key.as_bytes(), key.as_bytes()));
    let shard_of = |key: &str| {
        let placement = get_json(&cluster, &format!("/cluster/ring/{key}"));
        let shard = ["north", "east", "south", "west"].iter().position(|name| placement["shard"] == *name).unwrap();
        let mut nodes: Vec<&str> = (0..2).map(|at| placement["primaries"][at]["name"].as_str().unwrap()).collect();
        nodes.sort_unstable();
        assert_eq!(nodes, [format!("node{}", 2 * shard + 1), format!("node{}", 2 * shard + 2)]);
        shard
    };
    assert_eq!(keys.iter().map(|key| shard_of(key)).max(), Some(3));

    let (succeeded, output) = administer(&cluster, &["leave", "node8"]);
    assert!(!succeeded && output.contains("apply --sharding"), "{output}");
    let (succeeded, output) = administer(&cluster, &["apply", "--sharding", SHARDING_FILE]);
    assert!(!succeeded && output.contains("sharding.toml:9: no member has the HTTP address"), "{output}");
    let file = directory.path().join("three.toml");
    write_file(&cluster, &file, 3);
    for expected in ["layout 2 is complete", "nothing to apply"] {
        let (succeeded, output) = administer(&cluster, &["apply", "--wait", "--sharding", file.to_str().unwrap()]);
        assert!(succeeded && output.contains(expected), "{output}");
    }
    assert_eq!(keys.iter().map(|key| shard_of(key)).max(), Some(2));

    let pid = fs::read_to_string(directory.path().join("c/node3/pid")).unwrap();
    kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    wait_for("node3 to be reported as down", || {
        let status = get_json(&cluster, "/cluster");
        status["members"].as_array().unwrap().iter().any(|member| member["state"] == "down").then_some(())
    });
    for key in &keys {
        assert_eq!(cluster.send(Request::get(key.as_bytes()).at(0)).body, key.as_bytes());
        assert_eq!(cluster.send(Request::put(key.as_bytes(), "new").at(0)).status, 204);
        assert_eq!(cluster.send(Request::get(key.as_bytes()).at(0)).body, "new");
    }
    assert_eq!(get_json(&cluster, "/kv?prefix=key")["items"].as_array().unwrap().len(), keys.len());
}
