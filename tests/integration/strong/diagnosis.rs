//! What an operator has to find out why a request was slow.

use super::fixture::*;
use crate::support::manual_cluster::{make_strong, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, with_header};
use serde_json::{Value, json};

#[test]
fn slow_request_is_logged_with_its_id_and_its_shortened_keys() {
    let (_cluster, node) = single_node(&["--log-slow-request", "1ms"]);
    expect(200, make_strong(&node, "s/"));
    let keys = (0..100).map(|number| format!("s/{number}/secretsecretsecret"));
    let puts = Vec::from_iter(keys.map(|key| json!({"op": "put", "key": key, "value": "private"})));
    let txn = with_header(post("/txn?timeout=30s", &json!({"then": puts})), "x-request-id", "from-proxy");
    for (request, given) in [(txn, Some("from-proxy")), (post("/batch", &json!({"ops": puts})), None)] {
        let id = wait_for("a slow request", || node.send(request.clone()).header("x-request-id").map(str::to_owned));
        assert!(given.is_none_or(|given| given == id));
        let line = node.wait_for_log(&id);
        assert!(["slow request", "s/0/", "s/7/"].iter().all(|part| line.contains(part)), "{line}");
        assert!(["s/8/", "secretsecret", "private"].iter().all(|part| !line.contains(part)), "{line}");
    }
}
