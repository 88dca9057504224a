//! Changes that concern several namespaces.

use crate::support::commands::{send, set_namespace, succeeds};
use crate::support::manual_cluster::single_node;
use crate::support::requests::{expect, expect_problem};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};

#[test]
fn one_request_checks_all_namespaces_before_it_changes_any() {
    let (_cluster, node) = single_node(&[]);
    let patch = |body: &Value| node.send(Request::raw(Method::PATCH, "/admin/namespaces").json(body));
    let stored = || node.get_json("/admin/namespaces")["namespaces"].take();
    send(&node, Request::put(b"z/key", "x"));
    let valid = json!({"c/": {"type": "counter"}, "s/": {"consistency": "strong"}, "s/a/": {"ttl_ms": 5000}});
    for (prefix, settings, status, code) in [
        ("z/", json!({"type": "counter"}), 409, "namespace_not_empty"),
        ("s/b/", json!({"type": "counter"}), 400, "parameter_invalid"),
        ("s/b/", json!({"w": "all"}), 400, "parameter_invalid"),
        ("t/", json!({"tll_ms": 5}), 400, "parameter_unknown"),
        ("t/*", json!({}), 400, "parameter_invalid"),
        ("%63/", json!({}), 400, "parameter_invalid"),
    ] {
        let mut namespaces = valid.clone();
        namespaces[prefix] = settings;
        for dry_run in [true, false] {
            expect_problem(status, code, patch(&json!({"namespaces": namespaces, "dry_run": dry_run})));
        }
    }
    expect(404, patch(&json!({"namespaces": valid, "must_exist": true})));
    let planned = expect(200, patch(&json!({"namespaces": valid, "dry_run": true}))).json().unwrap();
    assert_eq!(stored(), json!([]));
    assert_eq!(planned["namespaces"][2], json!({"prefix": "s/a/", "consistency": "strong", "ttl_ms": 5000}));
    assert_eq!(expect(200, patch(&json!({"namespaces": valid}))).json().unwrap(), planned);
    assert_eq!(stored(), planned["namespaces"]);
    expect(200, patch(&json!({"namespaces": {"s/a/": {"ttl_ms": null}}, "must_exist": true})));
    assert_eq!(stored()[2], json!({"prefix": "s/a/", "consistency": "strong"}));
}

#[test]
fn command_names_the_nested_namespaces_that_it_changes() {
    let (_cluster, node) = single_node(&[]);
    let namespace = |words: &[&str]| succeeds(&[&["namespace"], words, &["--url", &node.url()]].concat());
    set_namespace(&node, "app/users/", r#"{"indexes":["/name"]}"#);
    set_namespace(&node, "app/kept/", r#"{"ttl_ms":"none"}"#);
    for (words, change) in [
        (&["set", "app/", "--ttl", "1s"][..], r#"ttl_ms from "none" to 1000"#),
        (&["set", "app/", "--unset", "ttl"], r#"ttl_ms from 1000 to "none""#),
        (&["set", "app/", "--ttl", "2s"], r#"ttl_ms from "none" to 2000"#),
        (&["remove", "app/"], r#"ttl_ms from 2000 to "none""#),
    ] {
        let output = namespace(words);
        assert!(output.contains(&format!("nested namespace \"app/users/\": {change}")), "{output}");
        assert!(output.contains("keep their expiry") && !output.contains("app/kept/"), "{output}");
    }
    namespace(&["set", "app/", "--ttl", "1s"]);
    assert!(!namespace(&["set", "app/", "--ttl", "1s"]).contains("note:"));
    assert!(
        namespace(&["set", "app/kept/", "--unset", "ttl"])
            .contains("inherit ttl_ms = 1000 from the namespace \"app/\"")
    );
}
