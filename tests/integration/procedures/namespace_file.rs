//! `dunlin namespace export`, `dunlin namespace apply` and `dunlin dev --namespaces`.

use crate::support::commands::{fails, path, send, set_namespace, succeeds};
use crate::support::dev_cluster;
use crate::support::manual_cluster::{Node, single_node};
use crate::support::requests::expect;
use dunlin_client::{Method, Request};
use serde_json::json;

const SHOP: &str = r#"[namespaces."orders/"]
consistency = "strong"
indexes = ["/state"]
max_bytes = "10GiB"

[namespaces."orders/drafts/"]
consistency = "strong"
ttl = "30m"

[namespaces."views/"]
type = "counter"
w = "1"
"#;

/// Saves `text` as `file`, and returns the arguments that apply it.
fn apply<'a>(file: &'a str, url: &'a str, text: &str, options: &[&'a str]) -> Vec<&'a str> {
    std::fs::write(file, text).unwrap();
    [&["namespace", "apply", file, "--url", url], options].concat()
}

fn export(node: &Node) -> String {
    succeeds(&["namespace", "export", "--url", &node.url()])
}

#[test]
fn apply_makes_the_cluster_match_the_file() {
    let (cluster, node) = single_node(&[]);
    let file = path(&cluster, "namespaces.toml");
    let url = node.url();
    let with = |text: &str, options: &[&'static str]| apply(&file, &url, text, options);
    send(&node, Request::put(b"orders/1", "kept"));
    assert!(succeeds(&with(SHOP, &["--dry-run"])).contains("3 to create"));
    assert_eq!(export(&node), "[namespaces]\n");
    assert!(succeeds(&with(SHOP, &[])).contains("+ \"views/\"\n    + type = \"counter\"\n"));
    assert_eq!(export(&node), SHOP);
    assert_eq!(node.send(Request::get(b"orders/1")).header("dunlin-consistency"), Some("strong"));
    let list = succeeds(&["namespace", "list", "--url", &url]);
    assert!(list.contains("  consistency=strong ttl=30m\n") && !list.contains("sloppy"), "{list}");
    let reworded = SHOP.replace("consistency = \"strong\"\nttl = \"30m\"", "ttl = '1800s'").replace("\"1\"", "1");
    assert_eq!(succeeds(&with(&reworded, &["--prune"])), "no changes\n");

    set_namespace(&node, "extra/", r#"{"partition_segments": 1}"#);
    let changed = SHOP.replace("30m", "2h").replace("w = \"1\"\n", "");
    let output = succeeds(&with(&changed, &[]));
    for part in ["~ ttl = \"30m\" -> \"2h\"", "- w = \"1\"", "--prune removes them"] {
        assert!(output.contains(part), "{output}");
    }
    let before = export(&node);
    fails(&with("", &["--prune"]), "the file is empty");
    for options in [&["--prune"][..], &["--prune", "--dry-run"]] {
        fails(&with("[namespaces.new]", options), "\"orders/1\" exists");
    }
    assert_eq!(export(&node), before);
    assert!(succeeds(&with(&changed, &["--prune"])).contains("- \"extra/\""));
    assert_eq!(export(&node), changed);

    // The inner namespace has only inherited its consistency so far.
    send(&node, Request::delete(b"orders/1"));
    let inner = "[namespaces.\"orders/drafts/\"]\nconsistency = \"strong\"\nttl = \"2h\"\n";
    succeeds(&with(inner, &["--prune"]));
    assert_eq!(export(&node), inner);
    succeeds(&with("[namespaces]", &["--prune"]));
    assert_eq!(export(&node), "[namespaces]\n");
}

#[test]
fn many_schemas_share_their_layout_changes() {
    let (cluster, node) = single_node(&[]);
    let version = || node.get_json("/cluster")["layout_version"].as_u64().unwrap();
    let settings = ["consistency = \"strong\"", "type = \"counter\"", "partition_segments = 1", "indexes = [\"/a\"]"];
    let tables = (0..100).map(|number| format!("[namespaces.\"{number:02}/\"]\n{}\n", settings[number % 4]));
    let text = Vec::from_iter(tables).join("\n");
    let before = version();
    succeeds(&apply(&path(&cluster, "many.toml"), &node.url(), &text, &[]));
    // Each of two groups has a freeze and a change. Actor GC can add a version.
    assert!((4..=5).contains(&(version() - before)), "{}", version() - before);
    assert_eq!(export(&node), text);
    assert_eq!(node.send(Request::put(b"96/k", "v")).header("dunlin-consistency"), Some("strong"));
}

#[test]
fn dev_cluster_starts_with_the_namespaces_of_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("namespaces.toml");
    std::fs::write(&file, format!("\u{feff}{}", SHOP.replace('\n', "\r\n"))).unwrap();
    let cluster = dev_cluster::Cluster::start_with_strong_namespace(3, |dev| _ = dev.arg("--namespaces").arg(&file));
    let listed = expect(200, cluster.send(Request::raw(Method::GET, "/admin/namespaces"))).json().unwrap();
    let prefixes = Vec::from_iter(listed["namespaces"].as_array().unwrap().iter().map(|own| &own["prefix"]));
    assert_eq!(json!(prefixes), json!(["orders/", "orders/drafts/", "strong/", "views/"]));
    std::fs::write(&file, "[namespaces.a]\nttl = 5").unwrap();
    fails(&["dev", "--http-port", "0", "--namespaces", file.to_str().unwrap()], "namespaces.toml:2: ttl");
}
