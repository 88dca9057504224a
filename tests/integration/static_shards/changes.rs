//! `dunlin cluster apply --sharding` on a running cluster.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{dunlin, wait_for};
use dunlin_client::Request;
use std::fs;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Runs a command, repeating it while a busy machine makes it time out. Returns whether it succeeded, and its output.
fn run(node: &Node, command: &str) -> (bool, String) {
    wait_for(command, || {
        let output = dunlin().args(command.split(' ')).args(["--url", &node.url()]).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let is_transient = ["503 Service", "504 Gateway"].iter().any(|status| text.contains(status));
        (!is_transient).then_some((output.status.success(), text))
    })
}

#[track_caller]
fn expect(node: &Node, command: &str, succeeds: bool, message: &str) {
    let (succeeded, output) = run(node, command);
    assert!(succeeded == succeeds && output.contains(message), "{command}: {output}");
}

#[test]
fn keys_survive_new_shards_and_the_removal_of_a_shard_that_lost_a_node() {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let nodes = NAMES.map(|name| cluster.serve(name, &[]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let addresses = nodes.each_ref().map(|node| node.url().replace("http://", ""));
    let [a, _b, _c, d] = nodes;
    let apply = |addresses: &[String]| {
        let shard = |(pair, index): (&[String], u32)| {
            format!(
                "[[shard]]\nname = 's{index}'\nidx = {index}\naddress = '{}'\nreplicas = ['{}']\n",
                pair[0], pair[1]
            )
        };
        let path = cluster.path("shards.toml");
        fs::write(&path, addresses.chunks(2).zip(0..).map(shard).collect::<String>()).unwrap();
        format!("cluster apply --sharding {}", path.display())
    };
    expect(&a, "namespace set strong/ --consistency strong", true, "");
    let keys: Vec<String> = (0..10).flat_map(|number| [format!("key{number}"), format!("strong/{number}")]).collect();
    keys.iter().for_each(|key| assert_eq!(a.send(Request::put(key.as_bytes(), key.clone())).status, 201));

    let unknown = [addresses[0].clone(), "127.0.0.1:1".into()];
    expect(&a, &apply(&unknown), false, "shards.toml:5: no member has the HTTP address 127.0.0.1:1");
    expect(&a, &(apply(&addresses) + " --wait"), true, "is complete; nodes: a, b, c, d; replicas: 2");
    expect(&a, &apply(&addresses), true, "nothing to apply");
    expect(&a, "cluster leave d", false, "apply --sharding");

    // The other node of the shard is no majority of its voters.
    drop(d);
    expect(&a, &apply(&addresses[..2]), true, "");
    expect(&a, "cluster leave d --dead", true, "");
    expect(&a, "cluster apply --wait --timeout 120s", true, "is complete; nodes: a, b; replicas: 2");
    for key in &keys {
        assert_eq!(a.send(Request::get(key.as_bytes())).body, key.as_bytes());
    }
}
