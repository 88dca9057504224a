//! Strong keys in backups and imports.

use super::fixture::*;
use crate::support::manual_cluster::{Node, make_strong, single_node};
use crate::support::process::dunlin;
use crate::support::requests::{expect, revision, set_namespace, with_header};
use serde_json::json;

/// Runs a command against `node`, asserts that it succeeds, and returns its standard error.
#[track_caller]
fn run(node: &Node, words: &[&str]) -> String {
    let output = dunlin().args(words).args(["--url", &node.url()]).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{stderr}");
    stderr
}

#[test]
fn restore_keeps_keys_strong_and_revisions_increasing() {
    let (cluster, old) = single_node(&[]);
    expect(200, make_strong(&old, "s/"));
    expect(200, old.send(set_namespace("e/", &json!({"w": "all", "conflicts": "siblings"}))));
    expect(201, old.send(put("s/key", "saved")));
    let absent = expect(404, old.send(get("e/key")));
    for value in ["older", "newer"] {
        assert!(old.send(put("e/key", value).context(absent.context().unwrap())).status.is_success());
    }
    expect(200, old.send(set_namespace("s/guarded/", &json!({"blind_writes": "reject"}))));
    expect(201, old.send(with_header(put("s/guarded/key", "x"), "if-none-match", "*")));
    let file = cluster.path("backup");
    let file = file.to_str().unwrap();
    run(&old, &["backup", "--to", file]);
    let last = revision(&expect(204, old.send(put("s/key", "after the backup"))));

    let (_cluster, new) = single_node(&[]);
    run(&new, &["restore", file]);
    let restored = new.send(get("s/key"));
    assert!(revision(&restored) > last);
    assert_eq!(value(restored), "saved");
    assert_eq!(value(new.send(get("s/guarded/key"))), "x");
    expect(409, new.send(get("e/key")));

    let (_cluster, all_strong) = single_node(&["--consistency", "strong"]);
    let report = run(&all_strong, &["restore", file]);
    assert!(report.contains("setting w is left out"), "{report}");
    let conflict = expect(409, all_strong.send(get("e/key"))).json().unwrap();
    assert_eq!(conflict["siblings"].as_array().map(Vec::len), Some(2));
    assert_eq!(value(all_strong.send(get("e/key").query("resolve", "newest"))), "newer");
}

#[test]
fn backup_during_transactions_is_from_one_instant() {
    const PAIRS: usize = 20;
    let (cluster, [a, b, c]) = start(&[]);
    expect(200, make_strong(&a, "s/"));
    expect(200, make_strong(&a, "t/"));
    // Each transaction replaces a key in each namespace, so a consistent state has the same numbers in both.
    let replace = |node: &Node, number: usize| {
        let ops = ["s/", "t/"].map(|prefix| {
            let [old, new] = [number, number + PAIRS].map(|number| format!("{prefix}{number}"));
            [json!({"op": "delete", "key": old}), json!({"op": "put", "key": new, "value": "x"})]
        });
        // Each quorum includes the node that serves the large value, which is slow on a busy machine.
        expect(200, node.send(post("/txn", &json!({"then": ops.concat()})).query("timeout", "30s")));
    };
    (0..PAIRS).for_each(|number| replace(&a, number));
    // Reading this value separates the two namespaces in time.
    let large = "x".repeat(3 << 19);
    expect(201, a.send(put("s/large", &large).query("timeout", "30s")));
    c.stop();
    let file = cluster.path("backup");
    let file = file.to_str().unwrap();
    let mut backup = dunlin().args(["backup", "--to", file, "--url", &a.url()]).spawn().unwrap();
    (PAIRS..).take_while(|_| backup.try_wait().unwrap().is_none()).for_each(|number| replace(&b, number));
    assert!(backup.wait().unwrap().success());

    let (_cluster, new) = single_node(&[]);
    run(&new, &["restore", file]);
    assert!(value(new.send(get("s/large"))) == large);
    expect(204, new.send(delete("s/large")));
    let [s, t] = ["s/", "t/"].map(|prefix| listed_keys(new.send(list(prefix))));
    assert_eq!((s.len(), s.concat().replace('s', "t")), (PAIRS, t.concat()));
}

#[test]
fn backup_keeps_the_order_of_single_writes() {
    let (cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "s/"));
    // The node also serves the large value, which is slow on a busy machine.
    let send = |request: dunlin_client::Request| node.send(request.query("timeout", "30s"));
    let write = |number: usize| {
        expect(201, send(put(&format!("s/data/{number}"), "x")));
        assert!(send(put("s/pointer", &number.to_string())).status.is_success());
    };
    write(0);
    // Reading this value separates the data from the pointer in time.
    expect(201, send(put("s/large", &"x".repeat(3 << 19))));
    let file = cluster.path("backup");
    let file = file.to_str().unwrap();
    let mut backup = dunlin().args(["backup", "--to", file, "--url", &node.url()]).spawn().unwrap();
    (1..).take_while(|_| backup.try_wait().unwrap().is_none()).for_each(write);
    assert!(backup.wait().unwrap().success());

    let (_cluster, new) = single_node(&[]);
    run(&new, &["restore", file]);
    expect(200, new.send(get(&format!("s/data/{}", value(new.send(get("s/pointer")))))));
}

#[test]
fn prefix_limits_backup_and_restore() {
    let (cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "s/"));
    expect(200, node.send(set_namespace("e/", &json!({"w": "all"}))));
    let keys = ["e/1", "s/a/1", "s/a/2", "s/b/1"];
    let write_all = |text| keys.iter().for_each(|key| assert!(node.send(put(key, text)).status.is_success()));
    let read_all = || keys.map(|key| value(node.send(get(key))));
    write_all("old");
    let [whole, part] = ["whole", "part"].map(|name| cluster.path(name).display().to_string());
    run(&node, &["backup", "--to", &whole]);
    run(&node, &["backup", "--to", &part, "--prefix", "s/a/"]);
    write_all("new");
    expect(200, node.send(set_namespace("e/", &json!({"w": "one"}))));
    expect(200, node.send(set_namespace("s/", &json!({"consistency": "strong", "ttl_ms": 9_000_000}))));
    let namespaces = node.get_json("/admin/namespaces");

    expect(204, node.send(delete("s/a/1")));
    let refused = dunlin().args(["restore", &whole, "--prefix", "s/a/", "--url", &node.url()]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("the prefix is not empty"), "{refused:?}");
    run(&node, &["restore", &whole, "--prefix", "s/a/1"]);
    assert_eq!(read_all(), ["new", "old", "new", "new"]);
    run(&node, &["restore", &whole, "--prefix", "s/a/", "--force"]);
    assert_eq!(read_all(), ["new", "old", "old", "new"]);
    assert_eq!(node.get_json("/admin/namespaces"), namespaces);

    let (_cluster, new) = single_node(&[]);
    expect(201, new.send(put("other", "kept")));
    run(&new, &["restore", &part]);
    assert_eq!(listed_keys(new.send(list(""))), ["other", "s/a/1", "s/a/2"]);
    assert!(revision(&new.send(get("s/a/1"))) > revision(&node.send(get("s/a/1"))));
}
