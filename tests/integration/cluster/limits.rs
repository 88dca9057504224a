//! The sibling limit, the hint storage limit and the size of the record cache on real nodes.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::wait_for;
use crate::support::requests::status_and_code;
use dunlin_client::{Method, Request};
use dunlin_model::base::limits::MAX_SIBLINGS;
use std::collections::BTreeMap;

/// Starts the named nodes with the given flags and waits until they are ready.
fn nodes<const COUNT: usize>(names: [&'static str; COUNT], settings: &[&str]) -> (Cluster, BTreeMap<String, Node>) {
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let nodes: BTreeMap<String, Node> =
        names.into_iter().map(|name| (name.to_owned(), cluster.serve(name, settings))).collect();
    nodes.values().for_each(|node| node.wait_ready().wait_for_members(&names));
    (cluster, nodes)
}

#[test]
fn write_beyond_the_sibling_limit_is_rejected() {
    let (_cluster, nodes) = nodes(["a"], &[]);
    let node = &nodes["a"];
    let nothing = node.send(Request::get(b"k")).context().unwrap().to_owned();
    let write_sibling = |number: usize| node.send(Request::put(b"k", number.to_string()).context(&nothing));
    for number in 1..=MAX_SIBLINGS {
        assert!(write_sibling(number).status.is_success(), "{number}");
    }
    let refused = write_sibling(MAX_SIBLINGS + 1);
    assert_eq!(
        (status_and_code(&refused), &refused.json().unwrap()["limit"]),
        ((409, "siblings".into()), &MAX_SIBLINGS.into())
    );
    let all = node.send(Request::get(b"k"));
    assert_eq!(all.json().unwrap()["siblings"].as_array().unwrap().len(), MAX_SIBLINGS);
    assert_eq!(node.send(Request::put(b"k", "settled").context(all.context().unwrap())).status, 204);
    assert_eq!(node.send(Request::get(b"k")).body, "settled");
}

#[test]
fn overwritten_values_leave_the_record_cache() {
    const VALUE_BYTES: usize = 10_000;
    let (_cluster, nodes) = nodes(["a"], &[]);
    let node = &nodes["a"];
    for letter in 'a'..='e' {
        let value = letter.to_string().repeat(VALUE_BYTES);
        assert!(node.send(Request::put(b"k", value.clone())).status.is_success());
        assert_eq!(node.send(Request::get(b"k")).body, value);
    }
    let metrics = String::from_utf8(node.send(Request::raw(Method::GET, "/metrics")).body.to_vec()).unwrap();
    let cached = metrics.lines().find_map(|line| line.strip_prefix("dunlin_cache_bytes ")).unwrap();
    assert!((VALUE_BYTES..2 * VALUE_BYTES).contains(&cached.parse().unwrap()), "{cached}");
}

/// With a limit of one byte, the first hint uses up the whole budget.
#[test]
fn fallback_rejects_hints_beyond_its_limit() {
    let (_cluster, mut nodes) = nodes(["a", "b", "c", "d"], &["--repair-hint-bytes", "1"]);
    let ring = nodes["a"].get_json("/cluster/ring/k");
    let name = |list: &str, at: usize| ring[list][at]["name"].as_str().unwrap().to_owned();
    let (first, last, fallback) = (name("primaries", 0), name("primaries", 2), name("fallbacks", 0));
    drop(nodes.remove(&last));
    let (first, fallback) = (&nodes[&first], &nodes[&fallback]);
    wait_for("the primary to be marked down", || {
        first.members().iter().any(|(name, _, state)| *name == last && state == "down").then_some(())
    });

    let write_everywhere = |timeout: &str| {
        first.send(Request::put(b"k", "v").query("w", "all").query("sloppy", "true").query("timeout", timeout))
    };
    let hinted = write_everywhere("60s");
    assert_eq!((hinted.status.as_u16(), hinted.header("dunlin-hinted")), (201, Some("1")));
    assert_eq!(status_and_code(&write_everywhere("1s")), (504, "outcome_unknown".into()));
    wait_for("the rejected hint to appear in the metrics", || {
        let metrics = fallback.send(Request::raw(Method::GET, "/metrics")).body;
        String::from_utf8_lossy(&metrics).contains("dunlin_events_total{event=\"hint_refused\"} ").then_some(())
    });
    let hinted =
        wait_for("the hint to appear in /cluster", || fallback.get_json("/cluster")["hints"][0]["count"].as_u64());
    assert_eq!(hinted, 1);
}
