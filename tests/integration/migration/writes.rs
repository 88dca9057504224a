//! Writes on top of the recorded data.

use super::expected::{Answer, Expected};
use super::recorded::Running;
use crate::support::process::wait_for;
use crate::support::requests::{expect, revision, with_header};
use dunlin_client::{Method, Request, Response};
use serde_json::json;
use std::collections::BTreeMap;

/// The value of each written key, which is percent-encoded. `None` stands for a deleted key.
pub(super) type Written = BTreeMap<String, Option<String>>;

/// A write that times out cannot be repeated, so it gets the longest timeout.
pub(super) fn write(method: Method, path: impl Into<String>) -> Request {
    Request::raw(method, path).query("timeout", "60s")
}

pub(super) fn put(key: &str, value: &str) -> Request {
    write(Method::PUT, format!("/kv/{key}")).body(value.to_owned())
}

/// Checks that each namespace treats a new key as the recording binary did, although the rules of inheritance differ.
pub(super) fn check_namespaces_apply(cluster: &Running, expected: &Expected, name: &str) {
    for probe in &expected.probes {
        let mut attempts = 0..;
        let mut send = || cluster.send(0, put(&format!("{}{name}{}", probe.prefix, attempts.next().unwrap()), "probe"));
        // A quota is in force only after its first measurement.
        let response = wait_for("the quota", || Some(send()).filter(|one| probe.status != 507 || one.status != 201));
        let found = (response.status.as_u16(), response.header("dunlin-expires-at").is_some());
        assert_eq!(found, (probe.status, probe.expires), "a write under {}", probe.prefix);
    }
}

pub(super) fn write_on_top(cluster: &Running, answers: &[Answer]) -> Written {
    let mut written = Written::new();
    for (answer, node) in answers.iter().zip(cluster.nodes().cycle()) {
        let key = &answer.key;
        let value = if answer.siblings.len() > 1 {
            resolve_siblings(cluster, node, answer)
        } else if key.starts_with("strong/") && (key.ends_with("/overwritten") || key.ends_with("/account/0")) {
            replace_revision(cluster, node, answer)
        } else if key.starts_with("counted/") && key.ends_with("/sum") {
            increment(cluster, node, answer)
        } else if key.ends_with("/deleted") && !key.starts_with("counted/") {
            expect(201, cluster.send(node, with_header(put(key, "again"), "if-none-match", "*")));
            Some("again".to_owned())
        } else if key.ends_with("/binary") {
            expect(204, cluster.send(node, write(Method::DELETE, answer.path())));
            None
        } else if key.starts_with("garbage/") {
            // These keys cover the partitions, so a node that reused a recorded dot would lose one of these writes.
            expect(204, cluster.send(node, put(key, "replaced")));
            Some("replaced".to_owned())
        } else {
            continue;
        };
        written.insert(key.clone(), value);
    }
    for node in cluster.nodes() {
        let key = format!("new/{node}");
        expect(201, cluster.send(node, put(&key, "new")));
        written.insert(key, Some("new".to_owned()));
    }
    check_written(cluster, &written);
    written
}

/// Writes with the context that the recording binary has returned.
fn resolve_siblings(cluster: &Running, node: usize, answer: &Answer) -> Option<String> {
    expect(204, cluster.send(node, put(&answer.key, "resolved").context(&answer.context)));
    Some("resolved".to_owned())
}

/// Writes a strong key on the condition of its recorded revision, which is then outdated, like the recorded context.
fn replace_revision(cluster: &Running, node: usize, answer: &Answer) -> Option<String> {
    let key = &answer.key;
    let recorded = answer.revision().unwrap();
    let body =
        json!({"if": [{"key": key, "revision": recorded}], "then": [{"op": "put", "key": key, "value": "next"}]});
    for has_succeeded in [true, false] {
        let outcome = expect(200, cluster.send(node, write(Method::POST, "/txn").json(&body))).json().unwrap();
        assert_eq!(outcome["succeeded"], has_succeeded, "{key}");
    }
    assert!(revision(&get(cluster, node, key)) > recorded, "{key}");
    expect(412, cluster.send(node, put(key, "outdated").context(&answer.context)));
    Some("next".to_owned())
}

fn increment(cluster: &Running, node: usize, answer: &Answer) -> Option<String> {
    let body = json!({"then": [{"op": "increment", "key": answer.key, "by": 1}]});
    expect(200, cluster.send(node, write(Method::POST, "/txn").json(&body)));
    let recorded: i64 = answer.siblings[0]["value"].as_str().unwrap().parse().unwrap();
    Some((recorded + 1).to_string())
}

/// Checks that each key has exactly its written value, without a sibling.
pub(super) fn check_written(cluster: &Running, written: &Written) {
    for (key, value) in written {
        for node in cluster.nodes() {
            let response = get(cluster, node, key);
            assert_eq!(response.status, if value.is_some() { 200 } else { 404 }, "{key}");
            assert_eq!(response.header("dunlin-siblings"), None, "{key}");
            if let Some(value) = value {
                assert_eq!(response.body, value, "{key}");
            }
        }
    }
}

pub(super) fn get(cluster: &Running, node: usize, key: &str) -> Response {
    cluster.send(node, Request::raw(Method::GET, format!("/kv/{key}")))
}
