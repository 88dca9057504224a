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
    assert!(report.contains("setting w is left out") && report.contains("only the newest"), "{report}");
    assert_eq!(value(all_strong.send(get("e/key"))), "newer");
}
