//! Rolling and full restarts, mixed modes, and the contents of the disk.

use super::fixture::{expect_refusal, get, put};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong};
use crate::support::requests::{expect, revision};
use dunlin_client::{Method, Request};
use hyper::header::HOST;
use std::fs;
use std::path::Path;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Occurs in every key and value.
const SECRET: &str = "confidential";

/// Short anti-entropy rounds shorten the bootstraps.
const MEMORY: &[&str] = &["--memory", "--repair-anti-entropy-interval", "100ms", "--log-level", "debug"];

fn keys() -> impl Iterator<Item = String> {
    (0..16).flat_map(|number| ["", "strong/"].map(|prefix| format!("{prefix}{SECRET}{number}")))
}

fn assert_absent_from(path: &Path) {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().for_each(|entry| assert_absent_from(&entry.unwrap().path()));
    }
    // A running node may rename a temporary file at any time.
    let contents = fs::read(path).unwrap_or_default();
    assert!(!String::from_utf8_lossy(&contents).contains(SECRET), "{}", path.display());
}

#[test]
fn rolling_restart_keeps_all_keys_and_full_restart_loses_them() {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let mut nodes: Vec<Node> = NAMES[..2].iter().map(|name| cluster.serve(name, MEMORY)).collect();
    nodes[0].wait_ready();
    expect_refusal(cluster.serve("c", &[]), "keeps its data in memory and this node on disk");
    nodes.push(cluster.serve("c", MEMORY));
    expect(200, make_strong(nodes[2].wait_ready(), "strong/"));
    keys().for_each(|key| _ = put(&nodes[0], &key, &key));

    for name in NAMES {
        drop(nodes.remove(0));
        nodes.push(cluster.serve(name, MEMORY));
        assert_eq!(nodes[2].wait_ready().get_json("/cluster")["missing_votes"], 0);
    }
    keys().for_each(|key| assert_eq!(get(&nodes[0], &key).body, key));
    let strong = format!("strong/{SECRET}0");
    let before = revision(&put(&nodes[1], &strong, SECRET));

    let denied = Request::raw(Method::GET, format!("/kv/{SECRET}")).header(HOST, "rebound.example");
    assert_eq!(nodes[0].send(denied).status, 403);
    nodes[0].wait_for_log("/kv/...");
    assert!(nodes.iter().all(|node| !node.log().contains(SECRET) && !node.log().contains("rolled back")));
    assert_absent_from(&cluster.home());

    nodes.clear();
    expect_refusal(cluster.serve("a", &[]), "belongs to a node in in-memory mode");
    nodes.extend(NAMES[..2].iter().map(|name| cluster.serve(name, MEMORY)));
    nodes[0].wait_for_members(&NAMES[..2]);
    assert_eq!(nodes[0].get_json("/cluster")["ready"], false, "the third node might still have data");
    nodes.push(cluster.serve("c", MEMORY));
    nodes.iter().for_each(|node| assert_eq!(node.wait_ready().get_json("/cluster")["missing_votes"], 0));
    keys().for_each(|key| assert_eq!(get(&nodes[0], &key).status, 404));
    assert!(revision(&put(&nodes[2], &strong, "new")) > before);
}

#[test]
fn created_cluster_remembers_its_mode_and_passes_it_on() {
    let (home, port) = (Cluster::init(&[("a", free_port_pair())]), free_port_pair());
    let directory = home.path("founder");
    let founder = home.found_in(&directory, port, &["--memory", "--cluster-partitions", "8"]);
    expect(200, make_strong(founder.wait_ready(), "strong/"));
    let before = revision(&put(&founder, "strong/a", "1"));
    drop(founder);

    let founder = home.serve_in(&directory, port, &[]);
    assert_eq!(get(founder.wait_ready(), "strong/a").status, 404);
    assert!(revision(&put(&founder, "strong/a", "2")) > before);
    let mut invite = crate::support::process::dunlin();
    let ticket = invite.args(["cluster", "invite", "--url", &founder.url()]).output().unwrap();
    let ticket = String::from_utf8(ticket.stdout).unwrap();
    let joined = home.serve_in(&home.path("joined"), free_port_pair(), &["--join", ticket.trim()]);
    assert_eq!(joined.wait_ready().get_json("/cluster")["memory"]["limit_bytes"], 1 << 30);

    let durable = home.serve("a", &[]);
    put(durable.wait_ready(), "kept", "1");
    drop(durable);
    expect_refusal(home.serve("a", MEMORY), "has data on disk");
    assert_eq!(get(home.serve("a", &[]).wait_ready(), "kept").body, "1");
}
