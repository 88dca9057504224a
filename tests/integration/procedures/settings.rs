//! Settings that must agree between nodes, and the operations that depend on them.

use crate::support::commands::{fails, path, send, set_namespace, succeeds};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong};
use crate::support::process::wait_for;
use dunlin_client::{Method, Request};
use hyper::header::{ACCEPT, IF_MATCH};
use serde_json::json;
use std::fs;

fn two_nodes() -> Cluster {
    Cluster::init(&["a", "b"].map(|name| (name, free_port_pair())))
}

#[track_caller]
fn assert_refused(mut node: Node, remedy: &str) {
    assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(2), "{}", node.log());
    assert!(node.log().lines().last().unwrap().contains(remedy), "{}", node.log());
}

#[test]
fn node_without_a_key_gets_no_data_of_an_encrypted_cluster() {
    let cluster = two_nodes();
    let file = path(&cluster, "key");
    fs::write(&file, "0f".repeat(32)).unwrap();
    let key = ["--storage-encryption-key-file", &file];
    let a = cluster.serve("a", &key);
    assert_refused(cluster.serve("b", &[]), "set storage.encryption_key_file");
    let b = cluster.serve("b", &key);
    send(b.wait_ready(), Request::put(b"k", "confidential"));

    let join = ["--join", &cluster.invite(&["--name", "c"])];
    assert_refused(cluster.serve_in(&cluster.path("c"), free_port_pair(), &join), "set storage.encryption_key_file");
    cluster.serve_in(&cluster.path("c"), free_port_pair(), &[join, key].concat()).wait_ready();

    drop(b);
    let data = cluster.home().join("b/data");
    fs::remove_dir_all(&data).unwrap();
    for _ in 0..2 {
        assert_refused(cluster.serve("b", &["--storage-segment-bytes=1MiB"]), "set storage.encryption_key_file");
    }
    for entry in fs::read_dir(&data).unwrap().map(Result::unwrap).filter(|entry| entry.file_name() != "reserved-space")
    {
        assert!(!String::from_utf8_lossy(&fs::read(entry.path()).unwrap()).contains("confidential"), "{entry:?}");
    }

    let b = cluster.serve("b", &["--storage-allow-unencrypted=true"]);
    b.wait_ready();
    a.wait_for_log("storage.encryption_key_file differs between nodes: not set on b; set on a");
    // This is also the state while encryption is enabled one node at a time.
    drop(b);
    assert_eq!(cluster.serve("b", &[]).wait_ready().send(Request::get(b"k")).body, "confidential");
}

#[test]
fn other_secret_is_refused_unless_the_old_one_is_listed_too() {
    let cluster = two_nodes();
    let other = path(&cluster, "other");
    fs::write(&other, [7; 32]).unwrap();
    let a = cluster.serve("a", &[]);
    a.url();
    assert_refused(cluster.serve("b", &["--cluster-secret-file", &other]), "secret_file differs from that of a");
    let both = format!("{other},{}", path(&cluster, "cluster/b/secret"));
    let b = cluster.serve("b", &["--cluster-secret-file", &both]);
    a.wait_for_log("cluster.secret_file differs between nodes: secret 1 on a; secret 2 and secret 1 on b");
    send(a.wait_ready(), Request::put(b"k", "1"));
    for (reader, writer) in [(&a, b.wait_ready()), (&b, &a)] {
        let read = reader.send(Request::get(b"k"));
        send(writer, Request::put(b"k", "2").header(IF_MATCH, read.header("etag").unwrap()));
    }
}

#[test]
fn damaged_secret_does_not_stop_a_node_that_starts_later() {
    let cluster = two_nodes();
    let nodes = ["a", "b"].map(|name| cluster.serve(name, &[]));
    nodes[1].wait_ready();
    set_namespace(nodes[0].wait_ready(), "n", r#"{"r": "1"}"#);
    drop(nodes);
    fs::write(path(&cluster, "cluster/a/secret"), [7; 32]).unwrap();
    let a = cluster.serve("a", &[]);
    a.url();
    let b = cluster.serve("b", &[]);
    b.wait_for_log("cluster.secret_file differs between nodes");
    send(b.wait_ready(), Request::get(b"k").query("r", "1").header(ACCEPT, "application/vnd.dunlin.siblings+json"));
}

#[test]
fn differences_are_reported_and_unworkable_changes_are_refused() {
    let cluster = two_nodes();
    let a = cluster.serve("a", &[]);
    let b = cluster.serve("b", &["--storage-durability=os", "--defaults-w=2"]);
    let url = a.wait_ready().url();
    let differences = || a.get_json("/cluster")["setting_differences"].clone();
    wait_for("the settings of b", || (differences() != json!([])).then_some(()));
    let values = json!([{"value": "2", "nodes": ["b"]}, {"value": "quorum", "nodes": ["a"]}]);
    assert_eq!(differences()[0], json!({"setting": "defaults.w", "values": values}));
    assert!(succeeds(&["cluster", "status", "--url", &url]).contains("durability differs between nodes: fsync on a"));
    let metrics = a.send(Request::raw(Method::GET, "/metrics")).body;
    assert!(String::from_utf8_lossy(&metrics).contains("dunlin_setting_differences 2"));

    fails(&["namespace", "set", "s/", "--consistency", "strong", "--url", &url], "b uses os");
    set_namespace(&a, "n", r#"{"r": "2"}"#);
    succeeds(&["cluster", "replicas", "1", "--url", &url]);
    fails(&["cluster", "apply", "--url", &url], "has r = 2, node b has defaults.w = 2");
    succeeds(&["cluster", "abort", "--url", &url]);

    b.stop();
    let _b = cluster.serve("b", &[]);
    wait_for("the settings to agree", || (differences() == json!([])).then_some(()));
    assert_eq!(make_strong(&a, "s/").status, 200);
    let join = ["--join", &cluster.invite(&["--name", "c"]), "--storage-durability=os"];
    let _c = cluster.serve_in(&cluster.path("c"), free_port_pair(), &join);
    a.wait_for_log("os on c");
    fails(&["cluster", "apply", "--add", "c", "--url", &url], "c cannot vote");
}
