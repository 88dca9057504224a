//! The writes of eventual keys that need a register, which a cluster from before version 5 may not have had.

use super::recorded::Running;
use super::writes::{Written, check_written, get, put, write};
use crate::support::requests::{expect, with_header};
use dunlin_client::Method;
use serde_json::json;

/// Updates the keys under `garbage/`, which cover the partitions, and new keys that contain `name`.
pub(super) fn check_updates(cluster: &Running, written: &mut Written, name: &str) {
    let mut updated = Written::new();
    for (key, node) in written.keys().filter(|key| key.starts_with("garbage/")).zip(cluster.nodes().cycle()) {
        let current = etag(cluster, node, key);
        expect(204, cluster.send(node, with_header(put(key, name), "if-match", &current)));
        expect(412, cluster.send(node, with_header(put(key, "outdated"), "if-match", &current)));
        updated.insert(key.clone(), Some(name.to_owned()));
    }
    assert!(!updated.is_empty());

    let deleted = format!("new/{name}/deleted");
    expect(201, cluster.send(0, with_header(put(&deleted, "1"), "if-none-match", "*")));
    let outdated = etag(cluster, 1, &deleted);
    expect(204, cluster.send(1, put(&deleted, "2")));
    let delete = |etag: &str| with_header(write(Method::DELETE, format!("/kv/{deleted}")), "if-match", etag);
    expect(412, cluster.send(2, delete(&outdated)));
    expect(204, cluster.send(2, delete(&etag(cluster, 2, &deleted))));
    updated.insert(deleted, None);

    let sum = format!("new/{name}/sum");
    let once = format!("new/{name}/once");
    let increment = || write(Method::POST, "/txn").json(&json!({"then": [{"op": "increment", "key": sum, "by": 2}]}));
    let idempotent = |request, key: &str| with_header(request, "idempotency-key", key);
    expect(200, cluster.send(0, increment()));
    for node in cluster.nodes() {
        expect(200, cluster.send(node, idempotent(increment(), &sum)));
        // A second execution would respond with 204.
        expect(201, cluster.send(node, idempotent(put(&once, "1"), &once)));
    }
    updated.insert(sum, Some("4".to_owned()));
    updated.insert(once, Some("1".to_owned()));
    check_written(cluster, &updated);
    written.extend(updated);
}

fn etag(cluster: &Running, node: usize, key: &str) -> String {
    expect(200, get(cluster, node, key)).header("etag").unwrap().to_owned()
}
