//! Changes that need a confirmation, and creations that must not overwrite.

use crate::support::commands::{fails, path, send, succeeds};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong, single_node};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::{expect, expect_problem, set_namespace, with_header};
use dunlin_client::{Method, Request};
use dunlin_model::policy::Namespace;
use serde_json::{Value, json};

fn patch(prefix: &str, settings: &Value) -> Request {
    Request::raw(Method::PATCH, format!("/admin/namespaces/{prefix}")).json(settings)
}

fn patch_all(changes: &Value) -> Request {
    Request::raw(Method::PATCH, "/admin/namespaces").json(changes)
}

fn delete(prefix: &str) -> Request {
    Request::raw(Method::DELETE, format!("/admin/namespaces/{prefix}"))
}

#[test]
fn no_route_loses_data_without_a_confirmation() {
    let (_cluster, node) = single_node(&[]);
    let harmless_without_data = [
        ("", json!({"ttl_ms": 9_000_000, "max_bytes": 1_000_000})),
        ("", json!({})),
        ("s/", json!({"consistency": "strong", "ttl_ms": 9_000_000})),
        ("s/h/", json!({"history_ms": 9_000_000})),
        ("s/h/", json!({"history_ms": 3_600_000})),
        ("s/kept/", json!({"ttl_ms": "none"})),
    ];
    for (prefix, settings) in harmless_without_data {
        expect(200, node.send(set_namespace(prefix, &settings)));
    }
    send(&node, Request::put(b"s/h/a", "1"));
    send(&node, Request::put(b"s/kept/a", "1"));
    let before = node.get_json("/admin/namespaces")["namespaces"].take();
    for (request, loss) in [
        (set_namespace("s/h/", &json!({})), "all recorded changes"),
        (patch("s/h/", &json!({"history_ms": null})), "all recorded changes"),
        (patch("s/h/", &json!({"history_ms": 60_000})), "shorter history"),
        (delete("s/h/"), "all recorded changes"),
        (patch_all(&json!({"namespaces": {}, "remove": ["s/h/"], "dry_run": true})), "all recorded changes"),
        (patch_all(&json!({"namespaces": {"s/": {"history_ms": 9_000_000}}, "remove": ["s/h/"]})), "all recorded"),
        (set_namespace("s/kept/", &json!({})), "inherit a shorter TTL"),
        (delete("s/kept/").query("force", "false"), "inherit a shorter TTL"),
        (patch("", &json!({"ttl_ms": 1_000})), "get this TTL"),
        (patch("", &json!({"max_bytes": 1_000})), "this quota"),
        (patch_all(&json!({"namespaces": {"": {"consistency": "strong"}}})), "become strong"),
    ] {
        let problem = expect_problem(409, "confirmation_required", node.send(request));
        assert!(problem["detail"].as_str().unwrap().contains(loss), "{problem}");
    }
    assert_eq!(node.get_json("/admin/namespaces")["namespaces"], before);
    expect(200, node.send(patch("s/h/", &json!({"history_ms": 7_200_000}))));
    expect(204, node.send(delete("s/h/").query("force", "true")));
    expect(200, node.send(patch("", &json!({"consistency": "strong"})).query("force", "true")));
}

#[test]
fn every_setting_of_the_empty_prefix_needs_a_confirmation_if_there_are_keys() {
    let (_cluster, node) = single_node(&[]);
    let settings = json!({
        "conflicts": "siblings", "blind_writes": "reject", "ttl_ms": 9_000_000, "r": "1", "w": "1", "sloppy": true,
        "compression": "zstd", "indexes": ["/a"], "max_bytes": 1_000_000, "history_ms": 9_000_000,
    });
    for name in Namespace::FIELDS {
        assert!(!settings[name].is_null(), "add a value for {name}");
        if name == "history_ms" {
            make_strong(&node, "");
        }
        let [set, unset] = [&settings[name], &Value::Null].map(|value| patch("", &json!({name: value})));
        expect(200, node.send(set.clone()));
        expect(200, node.send(unset.clone()));
        send(&node, Request::put(b"key", "1"));
        for change in [set, unset] {
            let problem = expect_problem(409, "confirmation_required", node.send(change.clone()));
            assert!(problem["detail"].as_str().unwrap().contains("all keys of the cluster"), "{problem}");
            expect(200, node.send(change.clone().query("force", "true")));
            expect(200, node.send(change));
        }
        expect(200, node.send(patch("", &json!({"conflicts": null, "blind_writes": "overwrite"}))));
        send(&node, Request::delete(b"key"));
    }
}

#[test]
fn siblings_are_discarded_only_after_a_confirmation() {
    let (_cluster, node) = single_node(&[]);
    send(&node, set_namespace("a/", &json!({"conflicts": "newest"})));
    send(&node, set_namespace("a/kept/", &json!({"conflicts": "siblings", "blind_writes": "sibling"})));
    for (key, value) in [("a/kept/x", "1"), ("a/kept/y/z", "1"), ("a/kept/y/z", "2")] {
        send(&node, Request::put(key.as_bytes(), value));
    }
    let newest = json!({"conflicts": "newest"});
    for request in [
        patch("a/kept/", &newest),
        patch("a/kept/y/", &newest),
        patch("a/kept/", &json!({"conflicts": null})),
        patch_all(&json!({"namespaces": {"a/kept/": newest}})),
        set_namespace("a/kept/", &json!({})),
        delete("a/kept/"),
    ] {
        let problem = expect_problem(409, "confirmation_required", node.send(request));
        assert!(problem["detail"].as_str().unwrap().contains("siblings"), "{problem}");
    }
    expect(409, node.send(Request::get(b"a/kept/y/z")));
    expect(200, node.send(patch("a/kept/x", &newest)));
    expect(200, node.send(patch("a/kept/", &newest).query("force", "true")));
    expect(200, node.send(patch("a/kept/", &json!({"conflicts": "siblings"}))));
}

#[test]
fn removing_the_last_user_says_that_authentication_stays_on() {
    let (_cluster, node) = single_node(&[]);
    let run = |words: &[&str]| {
        let output = dunlin().args(words).args(["--url", &node.url(), "--user", "ada:long enough"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    succeeds(&["user", "add", "ada", "--role", "admin", "--password", "long enough", "--url", &node.url()]);
    run(&["user", "add", "bob", "--role", "read", "--no-password"]);
    assert!(!run(&["user", "remove", "bob"]).contains("authentication"));
    assert!(run(&["user", "remove", "ada"]).contains("authentication stays on"));
    expect(401, node.send(Request::get(b"key")));
}

#[test]
fn commands_confirm_with_force() {
    let (cluster, node) = single_node(&[]);
    let url = node.url();
    let file = path(&cluster, "namespaces.toml");
    let backup = path(&cluster, "backup");
    send(&node, set_namespace("", &json!({"ttl_ms": 9_000_000})));
    succeeds(&["backup", "--to", &backup, "--url", &url]);
    send(&node, delete(""));
    send(&node, set_namespace("s/", &json!({"consistency": "strong"})));
    std::fs::write(&file, "[namespaces.\"s/h/\"]").unwrap();
    for words in [&["apply", &file][..], &["set", "s/h/", "--unset", "history"], &["remove", "s/h/"]] {
        send(&node, set_namespace("s/h/", &json!({"history_ms": 3_600_000})));
        send(&node, Request::put(b"s/h/a", "1"));
        let command = [&["namespace"], words, &["--url", &url]].concat();
        fails(&command, "all recorded changes in the history of \"s/h/\" would be lost");
        succeeds(&[&command[..], &["--force"]].concat());
        expect_problem(400, "no_history", node.send(Request::raw(Method::GET, "/changes?prefix=s/h/")));
    }
    fails(&["restore", &backup, "--url", &url], "--force");
    succeeds(&["restore", &backup, "--force", "--url", &url]);
    assert_eq!(node.get_json("/admin/namespaces")["namespaces"][0], json!({"prefix": "", "ttl_ms": 9_000_000}));
}

#[test]
fn one_of_several_conditional_creations_succeeds() {
    let cluster = Cluster::init(&["a", "b", "c"].map(|name| (name, free_port_pair())));
    let nodes = ["a", "b", "c"].map(|name| cluster.serve(name, &[]));
    for node in &nodes {
        node.wait_ready().wait_for_members(&["a", "b", "c"]);
    }
    make_strong(&nodes[0], "connected/");
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &nodes[0].url()]);
    let authorization = format!("Bearer {}", token.lines().next().unwrap());
    let namespace = json!({"consistency": "strong"});
    let user = json!({"password": "long enough", "grants": [{"role": "admin"}]});
    for request in [
        set_namespace("a/", &namespace),
        patch("b/", &json!({})),
        Request::raw(Method::PUT, "/admin/users/ada").json(&user),
    ] {
        let request = with_header(with_header(request, "if-none-match", "*"), "authorization", &authorization);
        let create = |node: &Node| {
            wait_for("a decision", || Some(node.send(request.clone()).status.as_u16()).filter(|status| *status != 503))
        };
        let mut statuses = std::thread::scope(|scope| {
            let senders = [0, 0, 1, 2].map(|number| &nodes[number]).map(|node| scope.spawn(|| create(node)));
            senders.map(|sender| sender.join().unwrap())
        });
        statuses.sort_unstable();
        assert!(matches!(statuses, [200 | 204, 412, 412, 412]), "{request:?}: {statuses:?}");
    }
}
