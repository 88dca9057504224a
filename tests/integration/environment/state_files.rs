//! Nodes whose state files were damaged while they were stopped.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::{expect, set_namespace};
use dunlin_client::Request;
use dunlin_host::data_dir::state_files::table::{self, FileSpec};
use dunlin_store::{FileName, is_store_file};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

const NAMES: [&str; 3] = ["a", "b", "c"];
const ROLLBACK_WARNING: &str = "the data directory lacks data that this node once had";

fn data(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.home().join(name).join("data")
}

/// Starts three nodes, and writes a key to all of them.
fn three_nodes() -> (Cluster, [Node; 3]) {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let nodes = NAMES.map(|name| cluster.serve(name, &[]));
    let put = Request::put(b"key", "value").query("w", "all");
    expect(201, wait_for("all nodes", || Some(nodes[0].send(put.clone())).filter(|response| response.status != 503)));
    (cluster, nodes)
}

#[track_caller]
fn assert_unharmed(node: &Node) {
    let read = Request::get(b"key").query("sloppy", "false");
    let response = wait_for("a quorum", || Some(node.send(read.clone())).filter(|response| response.status != 503));
    assert_eq!(expect(200, response).body, "value");
    assert!(!node.wait_ready().log().contains(ROLLBACK_WARNING), "{}", node.log());
}

#[track_caller]
fn assert_refused(cluster: &Cluster, message: &str) {
    let mut node = cluster.serve("a", &[]);
    assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(2));
    assert!(node.log().contains(message), "{}", node.log());
}

/// Asserts that `dunlin inspect --verify` reports `damage`, or finds none.
#[track_caller]
fn assert_inspected(data: &Path, damage: Option<&str>) {
    let output = dunlin().args(["inspect", "--verify"]).arg(data).output().unwrap();
    assert_eq!(output.status.code(), Some(damage.is_some().into()), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains(damage.unwrap_or_default()), "{output:?}");
}

#[track_caller]
fn edit(path: &Path, from: &str, to: &str) {
    let text = fs::read_to_string(path).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(path, text.replacen(from, to, 1)).unwrap();
}

/// Runs `check` while the files that `is_lost` selects are absent from the directory.
fn without_files(data: &Path, is_lost: impl Fn(&str) -> bool, check: impl FnOnce()) {
    let aside = tempfile::tempdir().unwrap();
    let mut names = Vec::from_iter(fs::read_dir(data).unwrap().map(|entry| entry.unwrap().file_name()));
    names.retain(|name| is_lost(name.to_str().unwrap()));
    names.iter().for_each(|name| fs::rename(data.join(name), aside.path().join(name)).unwrap());
    check();
    names.iter().for_each(|name| fs::rename(aside.path().join(name), data.join(name)).unwrap());
}

#[test]
fn edited_layout_is_repaired_or_stops_only_its_own_node() {
    let (cluster, [a, b, c]) = three_nodes();
    let data = data(&cluster, "a");
    a.stop();
    for (from, to) in [("\"version\":1", "\"version\":3"), ("\"capacity\":1", "\"capacity\":3")] {
        edit(&data.join("layout.json"), from, to);
        assert_inspected(&data, Some("layout.json is corrupt"));
        let a = cluster.serve("a", &[]);
        [&a, &b, &c].into_iter().for_each(assert_unharmed);
        a.stop();
        assert_inspected(&data, None);
    }
    for name in table::LAYOUT.copies() {
        edit(&data.join(name), "\"version\":1", "\"version\":3");
    }
    assert_inspected(&data, Some("the node refuses to start"));
    assert_refused(&cluster, "layout.json.copy is corrupt. Restore a backup");
    fs::remove_dir_all(&data).unwrap();
    edit(&cluster.home().join("a/layout.json"), "\"version\":1", "\"version\":9");
    assert_refused(&cluster, "the file is corrupt or was edited");
    edit(&cluster.home().join("a/layout.json"), "layout_hash", "other");
    assert_refused(&cluster, "only layout version 1 may lack a hash");
    [&b, &c].into_iter().for_each(assert_unharmed);
}

#[test]
fn damaged_record_of_runs_makes_no_peer_distrust_its_disk() {
    let (cluster, nodes) = three_nodes();
    let runs = data(&cluster, "a").join("runs.json");
    let peer = u64::from_str_radix(&nodes[1].id_of("b"), 16).unwrap().to_string();
    let boot_id = wait_for("a to record the run of b", || {
        serde_json::from_slice::<Value>(&fs::read(&runs).unwrap()).unwrap()["history"]["peers"][&peer]["boot_id"]
            .as_u64()
    });
    drop(nodes);
    edit(&runs, &boot_id.to_string(), &(boot_id ^ 1).to_string());
    assert_inspected(&data(&cluster, "a"), Some("runs.json is corrupt"));
    let [a, b] = ["a", "b"].map(|name| cluster.serve(name, &[]));
    [&a, &b].into_iter().for_each(assert_unharmed);

    drop(a);
    for name in table::RUNS.copies() {
        fs::copy(data(&cluster, "c").join(&name), data(&cluster, "a").join(name)).unwrap();
    }
    assert_inspected(&data(&cluster, "a"), Some("belongs to another node"));
    let [a, c] = ["a", "c"].map(|name| cluster.serve(name, &[]));
    a.wait_for_log(ROLLBACK_WARNING);
    a.wait_ready();
    [&b, &c].into_iter().for_each(assert_unharmed);
}

#[test]
fn single_node_does_not_start_without_its_layouts_or_its_store() {
    let (cluster, node) = single_node(&[]);
    expect(200, node.send(set_namespace("orders/", &json!({"partition_segments": 1}))));
    expect(201, node.send(Request::put(b"key", "value")));
    node.stop();
    let data = data(&cluster, "a");
    let check = |is_lost: fn(&str) -> bool, damage, refusal| {
        without_files(&data, is_lost, || {
            assert_inspected(&data, Some(damage));
            assert_refused(&cluster, refusal);
        });
    };
    check(
        |name| name.starts_with("layouts") || name.starts_with("layout-"),
        "layouts.json is missing",
        "Restore a backup",
    );
    check(|name| table::find(name).is_some_and(FileSpec::is_state_file), "node is missing", "Restore a backup");
    check(|name| is_store_file(&FileName(name.into())), "manifest is missing", "has no data");
    without_files(
        &data,
        |name| !is_store_file(&FileName(name.into())),
        || assert_refused(&cluster, "Restore a backup"),
    );
    assert_unharmed(&cluster.serve("a", &[]));
}

#[test]
fn node_backup_and_restore_notice_a_missing_file() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let [data, backup, target] = ["founder", "backup", "target"].map(|name| cluster.path(name));
    cluster
        .found_in(&data, free_port_pair(), &["--cluster-partitions", "2", "--storage-segment-bytes", "1MiB"])
        .wait_ready();
    let run = |command, from: &Path, to: &Path| dunlin().arg(command).arg(from).arg("--to").arg(to).output().unwrap();
    assert!(run("backup", &data, &backup).status.success());
    assert_inspected(&backup, None);
    for lost in ["node", "policies.json", "joined.toml", "key.pem", "secret"] {
        for (command, from) in [("backup", &data), ("restore", &backup)] {
            without_files(
                from,
                |name| name.starts_with(lost),
                || {
                    let output = run(command, from, &target);
                    let is_named = String::from_utf8_lossy(&output.stderr).contains(&format!("{lost} is missing"));
                    assert!(output.status.code() == Some(1) && is_named, "{output:?}");
                },
            );
        }
    }
}
