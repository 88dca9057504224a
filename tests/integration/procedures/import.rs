//! An export imports into any namespace and over any existing values.

use super::commands::{contents, fails, path, send, set_namespace, succeeds, write_samples, write_siblings};
use crate::support::manual_cluster::single_node;
use dunlin_client::Request;
use serde_json::json;
use std::fs;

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
    fs::write(&file, succeeds(&["export", "--url", &from.url()])).unwrap();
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
    set_namespace(&node, "", r#"{"conflicts":"newest"}"#);
    let expected = json!([{"value_b64": "MQ==", "content_type": "application/octet-stream"}]);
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
