//! What exports and backups carry besides keys, and when they may be written.

use crate::support::commands::{exported, fails, path, run, send, set_namespace, succeeds};
use crate::support::manual_cluster::single_node;
use crate::support::process::wait_for;
use dunlin_client::{Method, Request};
use serde_json::{Value, json};
use std::fs::{self, File};

#[test]
fn import_applies_the_namespaces_of_an_export_or_writes_nothing() {
    let (source, from) = single_node(&[]);
    let (url, file) = (from.url(), path(&source, "export"));
    set_namespace(&from, "app/", r#"{"ttl_ms":86400000,"indexes":["/a"]}"#);
    set_namespace(&from, "app/c%2A/", r#"{"type":"counter","partition_segments":1}"#);
    set_namespace(&from, "app/s/", r#"{"consistency":"strong"}"#);
    let expected = from.get_json("/admin/namespaces")["namespaces"].take();
    set_namespace(&from, "other/", r#"{"compression":"lz4"}"#);
    succeeds(&["increment", "app/c*/g/n", "--url", &url]);
    send(&from, Request::put(b"app/s/k", "strong"));
    let admin = succeeds(&["token", "create", "--role", "admin", "--url", &url]);
    let reader = succeeds(&["token", "create", "--role", "read:app/", "--token", admin.trim(), "--url", &url]);
    let export = exported(&["app/", "--token", reader.trim(), "--url", &url]);
    assert!(export.lines().all(|line| serde_json::from_str::<Value>(line).unwrap()["key"].is_string()), "{export}");
    fs::write(&file, export).unwrap();

    let (_target, node) = single_node(&[]);
    let url = node.url();
    let import = ["import", &file, "--url", &url];
    send(&node, Request::put(b"app/unrelated", "x"));
    fails(&import, "already has keys");
    send(&node, Request::delete(b"app/unrelated"));
    set_namespace(&node, "app/", r#"{"ttl_ms":5000}"#);
    fails(&import, "ttl_ms = 86400000 in the export, but 5000 in this cluster");
    set_namespace(&node, "app/", "{}");
    let admin = succeeds(&["token", "create", "--role", "admin", "--url", &url]);
    let writer = succeeds(&["token", "create", "--role", "write", "--token", admin.trim(), "--url", &url]);
    let as_writer = [&import[..], &["--token", writer.trim()]].concat();
    assert!(fails(&as_writer, "--ignore-namespaces").contains("0 keys written"));
    succeeds(&[&import[..], &["--token", admin.trim()]].concat());
    succeeds(&as_writer);
    succeeds(&["auth", "disable", "--token", admin.trim(), "--url", &url]);
    assert_eq!(node.get_json("/admin/namespaces")["namespaces"], expected);
    assert_eq!(succeeds(&["increment", "app/c*/g/n", "--url", &url]), "2\n");

    let (_plain, node) = single_node(&[]);
    succeeds(&["import", &file, "--ignore-namespaces", "--url", &node.url()]);
    assert_eq!(node.get_json("/admin/namespaces")["namespaces"], json!([]));
}

#[test]
fn filtered_export_keeps_the_namespaces_of_its_keys() {
    let (source, from) = single_node(&[]);
    let (url, file) = (from.url(), path(&source, "export"));
    set_namespace(&from, "views/", r#"{"type":"counter"}"#);
    let expected = from.get_json("/admin/namespaces")["namespaces"].take();
    set_namespace(&from, "other/", r#"{"compression":"lz4"}"#);
    for key in ["views/a", "views/b"] {
        succeeds(&["increment", key, "--url", &url]);
    }
    fs::write(&file, exported(&["--url", &url]).lines().last().unwrap()).unwrap();

    let (_target, node) = single_node(&[]);
    succeeds(&["import", &file, "--url", &node.url()]);
    assert_eq!(node.get_json("/admin/namespaces")["namespaces"], expected);
    assert_eq!(succeeds(&["increment", "views/b", "--url", &node.url()]), "2\n");
}

#[test]
fn data_of_an_encrypted_cluster_is_written_in_clear_only_on_request() {
    let keys = tempfile::tempdir().unwrap();
    let key = keys.path().join("key").display().to_string();
    fs::write(&key, "0f".repeat(32)).unwrap();
    let (cluster, node) = single_node(&["--storage-encryption-key-file", &key]);
    let (url, file) = (node.url(), path(&cluster, "backup"));
    send(&node, Request::put(b"key", "secret"));
    for command in
        [&["export"][..], &["backup", "--to", &file], &["backup", "--to", "-"], &["backup", "--follow", "--to", &file]]
    {
        let output = fails(&[command, &["--url", &url]].concat(), "--unencrypted");
        assert!(!output.contains(r#""secret""#) && !output.contains("DUNLINBK") && !fs::exists(&file).unwrap());
    }
    assert!(exported(&["--unencrypted", "--url", &url]).contains(r#""secret""#));
    succeeds(&["backup", "--to", &file, "--unencrypted", "--url", &url]);
    succeeds(&["backup", "--to", &file, "--force", "--encryption-key-file", &key, "--url", &url]);
}

#[test]
fn backup_to_a_pipe_does_not_count_as_the_last_backup() {
    let (_cluster, node) = single_node(&[]);
    assert_eq!(run(&["backup", "--to", "-", "--url", &node.url()]).0, Some(0));
    // The policies change before a response, so an earlier record would appear with this one.
    let record = json!({"kind": "file", "prefix": "a/"});
    send(&node, Request::raw(Method::POST, "/admin/backups").json(&record));
    let has_record = |records: &Vec<Value>| records.iter().any(|record| record["prefix"] == "a/");
    let records =
        wait_for("the record", || node.get_json("/cluster")["last_backups"].as_array().cloned().filter(has_record));
    assert_eq!(records.len(), 1);
}

#[test]
fn backup_removes_the_files_of_killed_backups_and_no_others() {
    let (cluster, node) = single_node(&[]);
    let names = [".partial-Ab3dE9", ".partial-InUse1", "download.partial"];
    let files = names.map(|name| File::create(cluster.path(name)).unwrap());
    rustix::fs::flock(&files[1], rustix::fs::FlockOperation::LockExclusive).unwrap();
    succeeds(&["backup", "--to", &path(&cluster, "backup"), "--url", &node.url()]);
    assert_eq!(names.map(|name| cluster.path(name).exists()), [false, true, true]);
}
