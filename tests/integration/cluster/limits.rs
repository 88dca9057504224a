//! Limits that only real nodes reach: how many siblings a key may have, and how much one node holds for another.

use crate::support::join_cluster::{Cluster, Node, free_port_pair, wait_for};
use dunlin::base::limits::MAX_SIBLINGS;
use dunlin::client::{Method, Request, Response};
use std::collections::BTreeMap;

fn code(answer: &Response) -> (u16, String) {
    (answer.status.as_u16(), answer.code().unwrap_or_default())
}

/// Nodes of these names, all ready, each with these settings.
fn nodes<const COUNT: usize>(names: [&'static str; COUNT], settings: &[&str]) -> (Cluster, BTreeMap<String, Node>) {
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let nodes: BTreeMap<String, Node> =
        names.into_iter().map(|name| (name.to_owned(), cluster.serve(name, settings))).collect();
    nodes.values().for_each(|node| node.wait_ready().wait_for_members(&names));
    (cluster, nodes)
}

#[test]
fn a_key_takes_so_many_siblings_and_not_one_more() {
    let (_cluster, nodes) = nodes(["a"], &[]);
    let node = &nodes["a"];
    let nothing = node.send(Request::get(b"k")).context().unwrap().to_owned();
    let write_beside = |number: usize| node.send(Request::put(b"k", number.to_string()).context(&nothing));
    for number in 1..=MAX_SIBLINGS {
        assert!(write_beside(number).status.is_success(), "{number}");
    }
    let refused = write_beside(MAX_SIBLINGS + 1);
    assert_eq!((code(&refused), &refused.json().unwrap()["limit"]), ((409, "siblings".into()), &MAX_SIBLINGS.into()));
    let all = node.send(Request::get(b"k"));
    assert_eq!(all.json().unwrap()["siblings"].as_array().unwrap().len(), MAX_SIBLINGS);
    assert_eq!(node.send(Request::put(b"k", "settled").context(all.context().unwrap())).status, 204);
    assert_eq!(node.send(Request::get(b"k")).body, "settled");
}

/// Of a limit of one byte the first write that is held leaves nothing.
#[test]
fn a_node_at_its_limit_holds_no_more_for_another() {
    let (_cluster, mut nodes) = nodes(["a", "b", "c", "d"], &["--repair-hint-bytes", "1"]);
    let ring = nodes["a"].send(Request::raw(Method::GET, "/cluster/ring/k")).json().unwrap();
    let name = |list: &str, at: usize| ring[list][at]["name"].as_str().unwrap().to_owned();
    let (first, last, stand_in) = (name("primaries", 0), name("primaries", 2), name("fallbacks", 0));
    drop(nodes.remove(&last));
    let (first, stand_in) = (&nodes[&first], &nodes[&stand_in]);
    wait_for("it is seen to be down", || {
        first.members().iter().any(|(name, _, state)| *name == last && state == "down").then_some(())
    });

    let write_everywhere =
        |timeout: &str| first.send(Request::put(b"k", "v").query("w", "all").query("timeout", timeout));
    let held = write_everywhere("60s");
    assert_eq!((held.status.as_u16(), held.header("dunlin-hinted")), (201, Some("1")));
    assert_eq!(code(&write_everywhere("1s")), (504, "outcome_unknown".into()));
    wait_for("it says that it has refused", || {
        let metrics = stand_in.send(Request::raw(Method::GET, "/metrics")).body;
        String::from_utf8_lossy(&metrics).contains("dunlin_events_total{event=\"hint_refused\"} ").then_some(())
    });
    let held = wait_for("what it holds is shown", || {
        stand_in.send(Request::raw(Method::GET, "/cluster")).json().unwrap()["hints"][0]["count"].as_u64()
    });
    assert_eq!(held, 1);
}
