//! Namespaces with partition keys, both eventual and strong.

use super::fixture::*;
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, set_namespace, with_header};
use dunlin_client::{Method, Request, Response};
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn one_segment() -> Value {
    json!({"partition_segments": 1})
}

/// Returns the partitions in which the node has keys.
fn used_partitions(node: &Node) -> BTreeSet<u64> {
    let status = node.get_json("/cluster/partitions");
    let used = status["partitions"].as_array().unwrap().iter().filter(|partition| partition["keys"] != 0);
    used.map(|partition| partition["partition"].as_u64().unwrap()).collect()
}

#[test]
fn keys_of_a_group_share_a_partition_through_every_node() {
    let (cluster, nodes) = start(&["--node-shards", "2"]);
    let keys: Vec<String> = (0..9).map(|number| format!("chat/r/{number}")).collect();
    let old = expect(201, nodes[0].send(put(&keys[0], "old")));
    expect_problem(409, "namespace_not_empty", set(&nodes[1], "chat/", &one_segment()));
    expect(204, nodes[0].send(delete(&keys[0])));
    assert_eq!(expect(200, set(&nodes[1], "chat/", &one_segment())).json().unwrap()["partition_segments"], 1);
    for (key, node) in keys.iter().zip(nodes.iter().cycle()) {
        expect(201, node.send(put(key, key)));
    }
    expect(400, nodes[0].send(put(&keys[0], "x").context(old.context().unwrap())));
    let large = "x".repeat(1_100_000);
    expect(204, nodes[2].send(put(&keys[1], &large)));
    let partition = nodes[0].get_json("/cluster/ring/chat/r/any")["partition"].as_u64().unwrap();
    wait_for("all keys to be in one partition", || (used_partitions(&nodes[0]) == [partition].into()).then_some(()));
    check_refusals(&nodes[2]);
    check_strong_keys(&nodes);
    check_racing_write(&nodes);

    let [a, _b, _c] = nodes;
    drop(a);
    let a = cluster.serve("a", &[]);
    a.wait_ready().wait_for_members(&NAMES);
    assert_eq!(listed_keys(a.send(list("chat/"))), keys);
    assert_eq!(value(a.send(get(&keys[0]).query("r", "1"))), keys[0]);
    assert!(value(a.send(get(&keys[1]))) == large);
}

fn check_refusals(node: &Node) {
    expect(200, set(node, "chat/", &one_segment()));
    expect(200, set(node, "chat/", &json!({})));
    for segments in [json!(2), json!(null)] {
        expect_problem(
            409,
            "namespace_not_empty",
            set(node, "chat/", &json!({"partition_segments": segments, "ttl_ms": 1})),
        );
    }
    for (prefix, segments, reason) in [
        ("chat/inner/", json!(1), "nested"),
        ("ch", json!(1), "nested"),
        ("new/", json!(0), "1 to 16"),
        ("new/", json!(1000), "1 to 16"),
        ("new/", json!("1"), "1 to 16"),
    ] {
        let settings = json!({"partition_segments": segments, "consistency": "strong", "ttl_ms": 1});
        let problem = expect_problem(400, "parameter_invalid", set(node, prefix, &settings));
        assert!(problem["detail"].to_string().contains(reason), "{problem}");
    }
    expect(409, node.send(Request::raw(Method::DELETE, "/admin/namespaces/chat/")));
    assert_eq!(node.get_json("/admin/namespaces")["namespaces"], json!([{"prefix": "chat/", "partition_segments": 1}]));
}

fn check_strong_keys([a, b, c]: &[Node; 3]) {
    run(a, &["namespace", "set", "both/", "--partition-segments", "1", "--consistency", "strong"]).unwrap();
    expect(200, make_strong(b, "s/"));
    let begun = expect(201, a.send(post("/transactions", &json!({"ttl": "10m"})))).json().unwrap();
    let id = begun["id"].as_str().unwrap();
    expect(201, a.send(with_header(put("s/inner/g/early", "x"), "dunlin-transaction", id)));
    let revision = |response: Response| response.header("dunlin-revision").unwrap().parse::<u64>().unwrap();
    // Revisions count per partition, so only a key that changes its partition can get an old one again.
    let partition = |key: &str| a.get_json(&format!("/cluster/ring/{key}"))["partition"].as_u64().unwrap();
    let mut keys = (0..100).map(|number| format!("s/inner/h/{number}"));
    let moved = keys.find(|key| partition(key) != partition("s/inner/h")).unwrap();
    let old_revision = revision(expect(201, a.send(put(&moved, "x"))));
    expect(204, a.send(delete(&moved)));
    expect(200, set(b, "s/inner/", &one_segment()));
    assert!(revision(expect(201, c.send(put(&moved, "x")))) > old_revision);
    expect(409, a.send(post(&format!("/transactions/{id}/commit"), &json!(null))));
    for group in ["both/g/", "s/inner/g/"] {
        let keys = ["1", "2"].map(|name| format!("{group}{name}"));
        assert_eq!(expect(201, c.send(put(&keys[0], "x"))).header("dunlin-consistency"), Some("strong"));
        let transaction =
            json!({"if": [{"key": keys[0], "value": "x"}], "then": [{"op": "put", "key": keys[1], "value": "y"}]});
        expect(200, b.send(post("/txn", &transaction)));
        assert_eq!(listed_keys(a.send(list(group))), keys);
    }
}

/// The prefix is empty half of the time, so the first check of a switch often passes just before a write.
fn check_racing_write([a, b, _]: &[Node; 3]) {
    std::thread::scope(|scope| {
        let switch = scope.spawn(|| set(b, "race/", &one_segment()).status.as_u16());
        while !switch.is_finished() {
            if a.send(put("race/g/key", "x")).status.is_success() {
                // A frozen prefix refuses the delete, and must keep the value.
                wait_for("the delete", || {
                    assert_eq!(value(a.send(get("race/g/key"))), "x");
                    a.send(delete("race/g/key")).status.is_success().then_some(())
                });
            }
        }
        assert!(matches!(switch.join().unwrap(), 200 | 409));
    });
}

#[test]
fn restore_applies_partition_keys_for_another_number_of_partitions() {
    let (cluster, old) = single_node(&["--storage-durability", "os"]);
    expect(400, set(&old, "chat/", &json!({"partition_segments": 2, "consistency": "strong"})));
    expect(200, set(&old, "chat/", &one_segment()));
    let keys: Vec<String> = (0..5).map(|number| format!("chat/r/{number}")).collect();
    keys.iter().for_each(|key| _ = expect(201, old.send(put(key, "x"))));
    let file = cluster.path("backup");
    let file = file.to_str().unwrap();
    run(&old, &["backup", "--to", file, "--prefix", "chat/r/"]).unwrap();

    let larger = Cluster::init_partitions(&[("a", free_port_pair())], 32);
    let new = larger.serve("a", &[]);
    expect(200, new.wait_ready().send(set_namespace("chat/", &json!({"compression": "lz4"}))));
    expect(201, new.send(put("chat/other", "x")));
    assert!(run(&new, &["restore", file]).unwrap_err().contains("needs a prefix without keys"));
    expect(204, new.send(delete("chat/other")));
    run(&new, &["restore", file]).unwrap();
    assert_eq!(listed_keys(new.send(list("chat/r/"))), keys);
    let expected = json!([{"prefix": "chat/", "partition_segments": 1, "compression": "lz4"}]);
    assert_eq!(new.get_json("/admin/namespaces")["namespaces"], expected);

    let (_cluster, other) = single_node(&["--consistency", "strong"]);
    expect(200, set(&other, "chat/", &json!({"partition_segments": 2})));
    assert!(run(&other, &["restore", file, "--force"]).unwrap_err().contains("remove the namespace"));
    assert!(listed_keys(other.send(list(""))).is_empty());
}
