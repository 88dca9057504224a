//! The nodes of `configs/sharding.toml`, and shards of two, through the loss of a node.

use crate::support::dev_cluster::Cluster;
use crate::support::guide::run_examples;
use crate::support::process::wait_for;
use dunlin_client::{Method, Request};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

const SHARDING_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/configs/sharding.toml");
const SHARDS: [&str; 4] = ["north", "east", "south", "west"];

fn get_json(cluster: &Cluster, path: &str) -> Value {
    cluster.send(Request::raw(Method::GET, path).at(0)).json().unwrap()
}

#[test]
#[ignore = "slow tier"]
fn shards_keep_their_keys_through_the_loss_of_a_node() {
    let file = fs::read_to_string(SHARDING_FILE).unwrap();
    assert!(!file.contains("sloppy"));
    lose_a_node(&file, 3);
}

#[test]
#[ignore = "slow tier"]
fn sloppy_shards_of_two_stay_writable_through_the_loss_of_a_node() {
    let mut file = String::from("sloppy = true\n");
    for (index, name) in SHARDS.into_iter().enumerate() {
        let [first, second] = [0, 1].map(|at| format!("'127.0.0.1:{}'", 8080 + 2 * index + at));
        file += &format!("[[shard]]\nname = '{name}'\nidx = {index}\naddress = {first}\nreplicas = [{second}]\n");
    }
    lose_a_node(&file, 2);
}

fn lose_a_node(sharding: &str, replicas: usize) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("sharding.toml");
    fs::write(&file, sharding).unwrap();
    let cluster = Cluster::start_with(|dev| {
        dev.arg("--sharding").arg(&file).args(["--consistency", "eventual", "--data"]).arg(directory.path().join("c"));
    });
    assert_eq!(cluster.urls.len(), SHARDS.len() * replicas);
    run_examples(include_str!("../../../docs/guide/static-shards.md"), &cluster.urls[0]);
    let keys: Vec<String> = (0..40).map(|number| format!("key{number}")).collect();
    keys.iter().for_each(|key| cluster.put(key.as_bytes(), key.as_bytes()));
    let shard_of = |key: &str| {
        let placement = get_json(&cluster, &format!("/cluster/ring/{key}"));
        let shard = SHARDS.iter().position(|name| placement["shard"] == *name).unwrap();
        let nodes = (0..replicas).map(|at| placement["primaries"][at]["name"].as_str().unwrap().to_owned());
        let expected = (1..=replicas).map(|number| format!("node{}", replicas * shard + number));
        assert_eq!(BTreeSet::from_iter(nodes), BTreeSet::from_iter(expected));
        shard
    };
    assert_eq!(keys.iter().map(|key| shard_of(key)).max(), Some(3));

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
