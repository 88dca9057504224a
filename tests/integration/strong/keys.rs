//! Strong namespaces, and requests for single strong keys.

use super::fixture::*;
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, revision, set_namespace, with_header};
use dunlin_client::{Method, Request};
use serde_json::json;

#[test]
fn strong_namespace_is_created_and_served_through_every_node() {
    let (_cluster, nodes) = start(&["--node-shards", "2"]);
    create_namespace(&nodes);
    check_namespace_rules(&nodes[0]);
    check_conditions(&nodes);
    check_batch_listing_and_expiry(&nodes);
    check_traces(&nodes);
}

fn check_traces(nodes: &[Node; 3]) {
    let check = |node: &Node, request: Request, (kind, result): (&str, &str), at_least: usize| {
        let response = node.send(request.query("explain", ""));
        let trace: serde_json::Value = serde_json::from_str(response.header("dunlin-explain").unwrap()).unwrap();
        let calls = trace["replicas"].as_array().unwrap();
        assert!(calls.iter().all(|call| call["round"].is_u64() && NAMES.iter().any(|name| call["from"] == *name)));
        assert!(
            calls.iter().filter(|call| call["kind"] == kind && call["result"] == result).count() >= at_least,
            "{trace}"
        );
    };
    let (accepted, read) = (("accept", "stored"), ("state", "versions"));
    for node in nodes {
        check(node, put("s/traced", "x"), accepted, 2);
        check(node, get("s/traced"), read, 2);
        check(node, post("/txn", &json!({"then": [{"op": "delete", "key": "s/traced"}]})), accepted, 2);
    }
    let begun = expect(201, nodes[0].send(post("/transactions", &json!({"ttl": "10m"})))).json().unwrap();
    let id = begun["id"].as_str().unwrap();
    let inside = |request| with_header(request, "dunlin-transaction", id);
    check(&nodes[1], inside(get("s/traced")), read, 2);
    check(&nodes[1], inside(put("s/traced", "y")), ("forward", "done"), 1);
    check(&nodes[2], post(&format!("/transactions/{id}/commit"), &json!(null)), accepted, 2);
    check(&nodes[2], post(&format!("/transactions/{id}/validate"), &json!(null)), ("forward", "refused"), 1);
    assert_eq!(expect(200, nodes[0].send(get("s/traced"))).header("dunlin-explain"), None);
}

fn create_namespace([a, b, c]: &[Node; 3]) {
    expect(201, a.send(put("used/key", "x")));
    std::thread::scope(|scope| {
        for node in [a, b] {
            scope.spawn(move || {
                assert_eq!(expect(200, make_strong(node, "s/")).json().unwrap()["consistency"], "strong")
            });
        }
    });
    let written = expect(201, c.send(put("s/first", "x")));
    assert_eq!(written.header("dunlin-consistency"), Some("strong"));
    expect(200, make_strong(c, "s/"));
    assert_eq!(c.send(get("used/key")).header("dunlin-consistency"), None);
}

fn check_namespace_rules(node: &Node) {
    expect_problem(409, "namespace_not_empty", set(node, "s/", &json!({"consistency": "eventual"})));
    for (prefix, settings) in [
        ("s/inner/", json!({"consistency": "eventual"})),
        ("s/", json!({"w": "all"})),
        ("new/", json!({"consistency": "strong", "conflicts": "newest"})),
        ("new/", json!({"consistency": "strong", "ttl_ms": 0})),
    ] {
        expect_problem(400, "parameter_invalid", node.send(set_namespace(prefix, &settings)));
    }
    expect_problem(409, "namespace_not_empty", node.send(Request::raw(Method::DELETE, "/admin/namespaces/s/")));
    expect(200, node.send(set_namespace("s/inner/", &json!({"blind_writes": "reject"}))));
    expect_problem(428, "precondition_required", node.send(put("s/inner/key", "x")));
    let listed = node.get_json("/admin/namespaces");
    let inner = json!({"prefix": "s/inner/", "consistency": "strong", "blind_writes": "reject"});
    assert_eq!(listed["namespaces"], json!([{"prefix": "s/", "consistency": "strong"}, inner]));
}

fn check_conditions([a, b, c]: &[Node; 3]) {
    for (name, value) in [("r", "1"), ("w", "all"), ("sloppy", "false")] {
        expect_problem(400, "parameter_invalid", a.send(put("s/key", "x").query(name, value)));
    }
    let absent = expect(404, a.send(get("s/key")));
    let first = expect(201, b.send(put("s/key", "1").context(absent.context().unwrap())));
    assert_eq!(first.header("dunlin-condition"), Some("linearizable"));
    expect(412, c.send(put("s/key", "lost").context(absent.context().unwrap())));
    expect(412, c.send(with_header(put("s/key", "lost"), "if-none-match", "*")));
    let read = c.send(get("s/key"));
    assert_eq!(revision(&read), revision(&first));
    let second = expect(204, a.send(put("s/key", "2").context(read.context().unwrap())));
    // The explicit condition is true, but the context is outdated.
    expect(412, a.send(with_header(put("s/key", "lost").context(read.context().unwrap()), "if-match", "*")));
    assert_eq!(value(b.send(get("s/key"))), "2");
    let deleted = expect(204, b.send(delete("s/key")));
    let third = expect(201, c.send(put("s/key", "3").context(deleted.context().unwrap())));
    let revisions = [&first, &second, &deleted, &third].map(revision);
    assert!(revisions.is_sorted_by(|before, after| before < after), "{revisions:?}");
}

fn check_batch_listing_and_expiry([a, b, c]: &[Node; 3]) {
    let keys: Vec<String> = (0..20).map(|number| format!("s/list/{number:02}")).collect();
    let puts: Vec<_> = keys.iter().map(|key| json!({"op": "put", "key": key, "value": "x"})).collect();
    let results = expect(200, a.send(post("/batch", &json!({"ops": puts})))).json().unwrap();
    assert_eq!(listed_keys(b.send(list("s/list/"))), keys);
    let page = c.send(list("s/list/").query("limit", "1")).json().unwrap();
    assert!(page["next"].is_string() && page["items"][0]["revision"].is_u64());
    assert_eq!(page["items"][0]["revision"], results["results"][0]["revision"]);
    expect(201, a.send(put("s/brief", "x").query("ttl", "50ms")));
    wait_for("the value to expire", || (b.send(get("s/brief")).status == 404).then_some(()));
    expect(201, c.send(with_header(put("s/brief", "y"), "if-none-match", "*")));
}

#[test]
fn cluster_with_strong_consistency_serves_no_key_before_all_keys_are_strong() {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let serve = |name| cluster.serve(name, &["--consistency", "strong"]);
    let (a, _b) = (serve("a"), serve("b"));
    a.wait_for_members(&["a", "b"]);
    expect(503, a.send(Request::put(b"key", "early").query("timeout", "100ms")));
    expect(503, a.send(Request::raw(Method::GET, "/readyz")));
    let c = serve("c");
    let written = expect(201, c.wait_ready().send(put("key", "x")));
    assert_eq!(written.header("dunlin-consistency"), Some("strong"));
}
