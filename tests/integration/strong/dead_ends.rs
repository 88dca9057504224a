//! Second failures, after which a cluster must repair itself or be repairable with the commands that it recommends.

use super::fixture::*;
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::{expect, expect_problem};
use dunlin_client::Request;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

/// Runs `dunlin cluster` against a node, and returns its output as an error if it fails.
fn cluster_command(node: &Node, arguments: &str) -> Result<String, String> {
    let output = dunlin().arg("cluster").args(arguments.split(' ')).args(["--url", &node.url()]).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn start_named<const COUNT: usize>(names: [&str; COUNT], replicas: usize, flags: &[&str]) -> (Cluster, [Node; COUNT]) {
    let cluster =
        Cluster::init_with_replicas(&names.map(|name| format!("{name}=localhost:{}", free_port_pair())), 8, replicas);
    let nodes = names.map(|name| cluster.serve(name, flags));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&names));
    (cluster, nodes)
}

fn keys() -> impl Iterator<Item = String> {
    (0..16).flat_map(|number| [format!("s/{number}"), format!("e/{number}")])
}

/// Writes strong and eventual keys, and waits until all three replicas of each have stored them.
fn write_keys(nodes: &[Node]) {
    expect(200, make_strong(&nodes[0], "s/"));
    keys().for_each(|key| drop(expect(201, nodes[0].send(put(&key, &format!("value of {key}."))))));
    let stored = |node: &Node| -> u64 {
        let report = node.get_json("/cluster/partitions");
        report["partitions"].as_array().unwrap().iter().map(|partition| partition["keys"].as_u64().unwrap()).sum()
    };
    wait_for("all copies", || (nodes.iter().map(stored).sum::<u64>() == 3 * keys().count() as u64).then_some(()));
}

fn check_keys(node: &Node) {
    for key in keys() {
        let read = wait_for(&key, || Some(node.send(get(&key))).filter(|read| !read.status.is_server_error()));
        assert_eq!(value(read), format!("value of {key}."));
        wait_for("a write", || node.send(put(&format!("{key}/new"), "")).status.is_success().then_some(()));
    }
}

/// Changes one byte of every copy of `text` in the log of a stopped node.
fn corrupt(cluster: &Cluster, name: &str, text: &str) {
    let mut copies = 0;
    for entry in std::fs::read_dir(cluster.home().join(name).join("data")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        while let Some(at) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
            bytes[at] ^= 1;
            std::fs::write(&path, &bytes).unwrap();
            copies += 1;
        }
    }
    assert!(copies > 0);
}

#[test]
fn corrupt_values_on_two_nodes_cost_no_vote() {
    let (cluster, nodes) = start(&["--storage-segment-bytes", "1MiB"]);
    write_keys(&nodes);
    drop(nodes);
    corrupt(&cluster, "a", "value of e/3.");
    corrupt(&cluster, "b", "value of e/15.");
    let nodes = NAMES.map(|name| cluster.serve(name, &[]));
    check_keys(nodes[0].wait_ready());
}

#[test]
fn change_is_reverted_after_its_new_node_fails() {
    let (cluster, nodes) = start(&[]);
    write_keys(&nodes);
    assert!(cluster_command(&nodes[0], "revert").unwrap_err().contains("no change in progress"));
    let joiner = cluster.serve_in(&cluster.path("d"), free_port_pair(), &["--join", &cluster.invite(&["--name", "d"])]);
    nodes[0].wait_for_members(&["a", "b", "c", "d"]);
    cluster_command(&nodes[0], "pause").unwrap();
    wait_for("the pause", || (joiner.get_json("/admin/layout")["transfers"] == "paused").then_some(()));
    wait_for("the change", || cluster_command(&nodes[0], "apply --add d").ok());
    drop(joiner);
    wait_for("the revert", || cluster_command(&nodes[0], "revert").ok());
    let finished = cluster_command(&nodes[0], "apply --wait --timeout 100s").unwrap();
    assert!(finished.contains("nodes: a, b, c;"), "{finished}");
    check_keys(&nodes[1]);
}

#[test]
#[ignore = "slow tier"]
fn half_of_the_nodes_take_over_by_force_and_refuse_the_others() {
    let (cluster, nodes) = start_named(["a", "b", "c", "d"], 3, &[]);
    write_keys(&nodes);
    let [a, b, c, d] = nodes;
    drop((c, d));
    wait_for("the advice", || cluster_command(&a, "status").ok().filter(|status| status.contains("apply --force")));
    cluster_command(&a, "leave c --dead").unwrap();
    cluster_command(&a, "leave d --dead").unwrap();
    assert!(cluster_command(&a, "apply --wait").unwrap_err().contains("--force"));
    assert!(cluster_command(&a, "apply --force").unwrap_err().contains("--yes"));
    assert!(cluster_command(&a, "apply --force --yes --wait --timeout 100s").unwrap().contains("AT RISK"));
    for mut node in ["c", "d"].map(|name| cluster.serve(name, &[])) {
        assert_ne!(wait_for("a fenced node to exit", || node.exit_status()), Some(0));
        node.wait_for_log("declared dead");
    }
    check_keys(&b);
}

#[test]
fn wiped_replica_waits_for_the_last_copy_of_a_minority_write() {
    let (cluster, [a, b, others @ ..]) = start_named(["a", "b", "c", "d", "e"], 5, &[]);
    drop(others);
    let write = Request::put(b"key", "kept").query("w", "2").query("sloppy", "false");
    wait_for("the write", || a.send(write.clone()).status.is_success().then_some(()));
    drop((a, b));
    std::fs::remove_dir_all(cluster.home().join("b").join("data")).unwrap();
    let nodes = ["b", "c", "d", "e"].map(|name| cluster.serve(name, &[]));
    wait_for("all eight partitions from three sources", || {
        let status = nodes[0].send(Request::raw(dunlin_client::Method::GET, "/cluster")).json()?;
        (status["transfers"].as_array()?.iter().filter(|source| source["copies"].as_u64() >= Some(8)).count() == 3)
            .then_some(())
    });
    let read = || nodes[1].send(get("key").query("r", "4").query("sloppy", "false"));
    expect(503, read());
    let _a = cluster.serve("a", &[]);
    assert_eq!(value(wait_for("a quorum", || Some(read()).filter(|read| read.status != 503))), "kept");
}

#[test]
fn plans_and_bodies_that_cannot_fit_are_refused() {
    let (_cluster, nodes) = start_named(["a", "b"], 1, &["--memory", "--storage-max-memory-bytes", "16MiB"]);
    let mut upload = TcpStream::connect(nodes[0].url().trim_start_matches("http://")).unwrap();
    write!(
        upload,
        "PUT /kv/large HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99000000\r\nExpect: 100-continue\r\n\r\n"
    )
    .unwrap();
    assert!(BufReader::new(upload).lines().next().unwrap().unwrap().contains("507"));
    let filler = "x".repeat(1 << 19);
    let mut puts = (0..).map(|number| nodes[0].send(put(&number.to_string(), &filler)));
    expect_problem(507, "disk_full", puts.find(|response| !response.status.is_success()).unwrap());
    cluster_command(&nodes[0], "leave b").unwrap();
    let refusal = wait_for("the refusal", || cluster_command(&nodes[0], "plan").err());
    assert!(refusal.contains("a would receive about"), "{refusal}");
}
