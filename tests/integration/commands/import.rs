//! Exports, JSON lines, CSV and directories import into any namespace and over any existing values.

use crate::support::commands::{
    contents, exported, fails, path, run, send, set_namespace, succeeds, write_samples, write_siblings,
};
use crate::support::guide::run_examples;
use crate::support::manual_cluster::{make_strong, single_node};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::with_header;
use dunlin_client::{Method, Request};
use serde_json::json;
use std::fs;
use std::io::Write;
use std::process::Stdio;

#[test]
fn import_is_independent_of_namespace_settings_and_existing_values() {
    let namespaces = [
        ("reject/", r#"{"blind_writes":"reject"}"#),
        ("sibling/", r#"{"blind_writes":"sibling"}"#),
        ("ttl/", r#"{"ttl_ms":600000}"#),
    ];
    let (source, from) = single_node(&[]);
    namespaces.iter().for_each(|(prefix, _)| write_samples(&from, prefix));
    write_siblings(&from, b"reject/most", 64, |number| number.to_string());
    let (file, expected) = (path(&source, "export"), contents(&["--url", &from.url()]));
    fs::write(&file, exported(&["--url", &from.url()])).unwrap();
    assert_eq!(expected.len(), 16);

    let (_target, into) = single_node(&[]);
    // The context of a read covers only the first MiB of these siblings.
    write_siblings(&into, b"sibling/siblings", 3, |number| number.to_string().repeat(600_000));
    write_siblings(&into, b"reject/plain", 64, |number| number.to_string());
    send(&into, Request::put(b"ttl/plain", "old").query("ttl", "1h"));
    namespaces.iter().for_each(|(prefix, settings)| set_namespace(&into, prefix, settings));
    for _ in 0..2 {
        assert_eq!(succeeds(&["import", &file, "--url", &into.url()]), "16 keys written, 0 expired, 0 failed\n");
        assert_eq!(contents(&["--url", &into.url()]), expected);
        assert_eq!(into.send(Request::get(b"ttl/siblings")).status, 409);
        assert_eq!(into.send(Request::get(b"ttl/described")).header("content-encoding"), Some("gzip"));
    }
}

#[test]
fn values_that_a_namespace_hides_do_not_become_a_conflict() {
    let (_cluster, node) = single_node(&[]);
    write_siblings(&node, b"key", 2, |number| number.to_string());
    set_namespace(&node, "?force=true", r#"{"conflicts":"newest"}"#);
    let expected = json!([{"value": "1", "content_type": "application/octet-stream"}]);
    assert_eq!(contents(&["--url", &node.url()])[r#"{"key":"key"}"#], expected);
}

#[test]
fn import_reports_each_line_that_it_cannot_write_and_writes_the_others() {
    let (cluster, node) = single_node(&["--limits-max-value-bytes", "1KiB"]);
    set_namespace(&node, "newest", r#"{"conflicts":"newest"}"#);
    let lines = [
        json!({"key": "twice", "siblings": [{"value_b64": "MA=="}]}),
        json!({"key": "twice", "siblings": [{"value_b64": "MQ=="}]}),
        json!({"key": "large", "siblings": [{"value_b64": "AAAA".repeat(1000)}]}),
        json!({"key": "old", "siblings": [{"value_b64": "", "expires_at": "2001-02-03T04:05:06Z"}]}),
        json!({"key": "header", "siblings": [{"value_b64": "", "metadata": {"a b": "c"}}]}),
        json!({"key": "newest", "siblings": [{"value_b64": "MQ=="}, {"value_b64": "MA=="}]}),
    ];
    let (file, text) = (path(&cluster, "export"), lines.map(|line| format!("{line}\n")).concat());
    fs::write(&file, [b"\xff\n", text.as_bytes()].concat()).unwrap();
    let output = fails(&["import", &file, "--url", &node.url()], "3 keys written, 1 expired, 3 failed");
    for problem in [
        "line 1: invalid JSON",
        "line 4: key \"large\": 413",
        "line 6: key \"header\": the content type or metadata",
        "line 7: key \"newest\": it has siblings",
    ] {
        assert!(output.contains(problem), "{problem}: {output}");
    }
    for key in ["twice", "newest"] {
        assert_eq!(node.send(Request::get(key.as_bytes())).body, "1", "{key}");
    }
}

#[test]
fn import_reproduces_a_conflict_between_equal_values() {
    let (cluster, node) = single_node(&[]);
    let siblings = ["MQ==", "MQ==", "MQ==", "MA=="].map(|value| json!({"value_b64": value}));
    let file = path(&cluster, "export");
    fs::write(&file, json!({"key": "k", "siblings": siblings}).to_string()).unwrap();
    succeeds(&["import", &file, "--url", &node.url()]);
    let conflict = node.send(Request::get(b"k"));
    assert_eq!(conflict.status, 409);
    assert_eq!(conflict.json().unwrap()["siblings"].as_array().unwrap().len(), 4);
}

#[test]
fn export_of_a_full_namespace_is_exempt_from_only_its_own_quota() {
    let (cluster, from) = single_node(&[]);
    (0..20).for_each(|number| send(&from, Request::put(format!("t/a/{number}").as_bytes(), "x".repeat(1000))));
    send(&from, Request::put(b"t/a/large", "x".repeat(3 << 19)));
    set_namespace(&from, "t/a/", r#"{"max_bytes":5000}"#);
    let file = path(&cluster, "export");
    fs::write(&file, exported(&["--url", &from.url()])).unwrap();

    let (_target, into) = single_node(&[]);
    let import = ["import", &file, "--url", &into.url()];
    set_namespace(&into, "t/", r#"{"max_bytes":6000}"#);
    fails(&import, "quota");
    set_namespace(&into, "t/", "{}");
    succeeds(&import);
    assert_eq!(contents(&["--url", &into.url()]), contents(&["--url", &from.url()]));

    let admin = succeeds(&["token", "create", "--role", "admin", "--url", &into.url()]);
    let writer = succeeds(&["token", "create", "--role", "write", "--token", admin.trim(), "--url", &into.url()]);
    succeeds(&[&import[..], &["--token", admin.trim()]].concat());
    let too_large = with_header(Request::put(b"t/a/more", "x".repeat(6000)), "prefer", "dunlin-restore");
    assert_eq!(into.send(with_header(too_large, "authorization", &format!("Bearer {}", writer.trim()))).status, 507);
}

#[test]
fn import_examples_print_what_the_guide_says() {
    let (_cluster, node) = single_node(&[]);
    assert_eq!(run_examples(include_str!("../../../docs/guide/import.md"), &node.url()), 7);
}

#[test]
fn last_line_of_a_key_replaces_its_values_in_any_namespace() {
    let (cluster, node) = single_node(&[]);
    assert!(make_strong(&node, "strong/").status.is_success());
    write_siblings(&node, b"sibling/k", 2, |number| number.to_string());
    set_namespace(&node, "sibling/", r#"{"blind_writes":"sibling"}"#);
    set_namespace(&node, "ttl/", r#"{"blind_writes":"reject","ttl_ms":129600000}"#);
    let mut lines = vec![
        json!({"key": "ttl/none", "value": 1, "ttl": "none", "metadata": {"a": "b"}}),
        json!({"key": "bad", "value": 1, "ttl": "soon"}),
        json!({"key": "ttl/own", "value": 1, "ttl": 216_000}),
    ];
    let keys = ["strong/k", "sibling/k", "ttl/k"];
    for key in keys {
        lines.extend((0..3).map(|value| json!({"key": key, "value": value})));
    }
    let file = path(&cluster, "lines");
    fs::write(&file, Vec::from_iter(lines.iter().map(ToString::to_string)).join("\n")).unwrap();
    for _ in 0..2 {
        let (status, output) = run(&["import", &file, "--allow-duplicates", "--url", &node.url()]);
        assert_eq!(status, Some(3), "{output}");
        for part in ["line 2: key \"bad\": 400", "11 keys written, 0 expired, 1 failed"] {
            assert!(output.contains(part), "{part}: {output}");
        }
        for key in keys {
            assert_eq!(node.send(Request::get(key.as_bytes())).body, "2", "{key}");
        }
    }
    let stored = contents(&["--url", &node.url()]);
    assert_eq!(stored[r#"{"key":"ttl/k"}"#][0]["expires_at"], 1);
    assert_eq!(stored[r#"{"key":"ttl/own"}"#][0]["expires_at"], 2);
    let unlimited = json!([{"value": "1", "content_type": "application/json", "metadata": {"a": "b"}}]);
    assert_eq!(stored[r#"{"key":"ttl/none"}"#], unlimited);
}

#[test]
fn repeated_key_fails_and_replaces_no_record() {
    let (cluster, node) = single_node(&[]);
    for (name, records, first_status) in
        [("a.csv", "id,name\n1,Ada\n1,Bo\n", 404), ("a.json", r#"[{"id":1,"name":"Ada"},{"id":"1"}]"#, 200)]
    {
        let file = path(&cluster, name);
        fs::write(&file, records).unwrap();
        let (status, output) = run(&["import", &file, "--key", "x/{id}", "--url", &node.url()]);
        assert!(status == Some(3) && output.contains("--allow-duplicates"), "{output}");
        assert_eq!(node.send(Request::get(b"x/1")).status, first_status);
    }
    assert_eq!(node.send(Request::get(b"x/1")).json().unwrap()["name"], "Ada");
}

#[test]
fn directory_import_uploads_large_files_and_stops_at_a_quota() {
    let (cluster, node) = single_node(&[]);
    let directory = path(&cluster, "files");
    // Two parts, whose boundary is not a multiple of the pattern.
    let film = b"1234567".repeat(1_200_000);
    fs::create_dir(&directory).unwrap();
    fs::write(format!("{directory}/a.mp4"), &film).unwrap();
    fs::write(format!("{directory}/empty"), "").unwrap();
    std::os::unix::fs::symlink(".", format!("{directory}/loop")).unwrap();
    send(&node, Request::put(b"a.mp4", "old"));
    let output = succeeds(&["import", &directory, "--url", &node.url()]);
    assert!(output.ends_with("2 keys written, 0 expired, 0 failed, 1 skipped\n"), "{output}");
    let stored = node.send(Request::get(b"a.mp4"));
    assert_eq!(stored.header("content-type"), Some("video/mp4"));
    assert!(stored.body == film);
    assert_eq!(node.send(Request::get(b"empty")).body, "");

    for with_secrets in ["cluster", "cluster/a", "cluster/a/data"] {
        let output = fails(&["import", &path(&cluster, with_secrets), "--url", &node.url()], "has the secrets");
        assert!(output.ends_with("\n0 keys written, 0 expired, 1 failed\n"), "{output}");
    }

    set_namespace(&node, "small/", r#"{"max_bytes":1000}"#);
    let output = fails(&["import", &directory, "--key", "small/{path}", "--url", &node.url()], "quota");
    assert!(output.contains(&format!("stopped at {directory}/a.mp4")), "{output}");
}

#[test]
fn listing_with_values_imports_like_an_export() {
    let (cluster, node) = single_node(&[]);
    let url = node.url();
    write_samples(&node, "a/");
    let (file, expected) = (path(&cluster, "listing"), contents(&["--url", &url]));
    fs::write(&file, succeeds(&["list", "--json", "--url", &url])).unwrap();
    fails(&["import", &file, "--url", &url], "lacks its value");
    fs::write(&file, succeeds(&["list", "--json", "--values", "--url", &url])).unwrap();
    assert_eq!(succeeds(&["delete", "--prefix", "a/", "--dry-run", "--url", &url]), "would delete 5 keys\n");
    fails(&["delete", "a/plain", "--dry-run", "--url", &url], "--dry-run");
    assert_eq!(succeeds(&["delete", "--prefix", "a/", "--yes", "--url", &url]), "deleted 5 keys\n");
    succeeds(&["import", &file, "--url", &url]);
    assert_eq!(contents(&["--url", &url]), expected);
}

#[test]
fn import_of_several_batches_spares_a_lock_and_resets_a_counter() {
    let (cluster, node) = single_node(&[]);
    assert!(make_strong(&node, "strong/").status.is_success());
    set_namespace(&node, "count/", r#"{"type":"counter"}"#);
    let lease = json!({"key": "strong/lock", "holder": "held", "ttl": "1h"});
    let lock = |action: &str| send(&node, Request::raw(Method::POST, format!("/locks/{action}")).json(&lease));
    lock("acquire");
    send(&node, Request::put(b"strong/k", "old"));
    let keys =
        (0..300).map(|number| format!("k{number}")).chain(["strong/lock", "strong/k", "count/k"].map(String::from));
    let file = path(&cluster, "array");
    fs::write(&file, json!(Vec::from_iter(keys.map(|key| json!({"key": key, "value": "7"})))).to_string()).unwrap();
    let output = fails(&["import", &file, "--url", &node.url()], "302 keys written, 0 expired, 1 failed");
    assert!(output.contains("key \"strong/lock\": it is a held lock"), "{output}");
    for (key, value) in [("k0", "7"), ("k299", "7"), ("strong/k", "7"), ("count/k", "7")] {
        assert_eq!(node.send(Request::get(key.as_bytes())).body, value, "{key}");
    }
    lock("renew");
}

#[test]
fn import_and_restore_send_no_request_for_a_single_key() {
    let (cluster, node) = single_node(&[]);
    assert!(make_strong(&node, "k/strong/").status.is_success());
    let (url, file, backup) = (node.url(), path(&cluster, "keys.csv"), path(&cluster, "backup"));
    for keys in ["a\nstrong/b\n", "a\nstrong/a\nstrong/b\n", "a\nstrong/a\nstrong/b\nstrong/c\n"] {
        fs::write(&file, format!("id\n{keys}")).unwrap();
        succeeds(&["import", &file, "--key", "k/{id}", "--url", &url]);
    }
    let expected = contents(&["--url", &url]);
    succeeds(&["backup", "--to", &backup, "--url", &url]);
    assert_eq!(succeeds(&["delete", "--prefix", "k/", "--yes", "--url", &url]), "deleted 4 keys\n");
    succeeds(&["restore", &backup, "--url", &url]);
    assert_eq!(contents(&["--url", &url]), expected);
    let metrics = String::from_utf8(node.send(Request::raw(Method::GET, "/metrics")).body.into()).unwrap();
    let has_requests = |operation| metrics.contains(&format!("dunlin_http_requests_total{{operation=\"{operation}\""));
    assert_eq!(["batch", "put", "delete"].map(has_requests), [true, false, false]);
}

#[test]
fn rows_are_written_while_standard_input_stays_open() {
    let (_cluster, node) = single_node(&[]);
    let arguments = ["import", "--key", "user/{id}", "--url", &node.url()];
    let mut import = dunlin().args(arguments).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    import.stdin.as_ref().unwrap().write_all(b"id\n1\n").unwrap();
    wait_for("the first row", || (node.send(Request::get(b"user/1")).status == 200).then_some(()));
    // A row above the limits ends the input, but the write of the row before it finishes.
    import.stdin.take().unwrap().write_all(format!("2\n{}", ",".repeat(1 << 16)).as_bytes()).unwrap();
    let output = import.wait_with_output().unwrap();
    let summary = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3));
    assert!(summary.starts_with("2 keys written, 0 expired, 1 failed; stopped before the end: line 4"), "{summary}");
}
