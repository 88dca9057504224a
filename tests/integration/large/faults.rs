//! Large values while replicas fail and partitions move.

use super::fixture::{MIB, Transfer, expect_bytes, get, metric, sample, wait_for_internal_objects};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::expect;
use dunlin_client::Request;

const NAMES: [&str; 3] = ["a", "b", "c"];
const FLAGS: [&str; 2] = ["--storage-chunk-grace", "0"];

#[test]
fn value_survives_killed_replicas_and_moves_to_a_new_node() {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let [a, b, c] = NAMES.map(|name| cluster.serve(name, &FLAGS));
    [&a, &b, &c].into_iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let value = sample(1, 3 * MIB);

    let mut upload = Transfer::begin(&a.url(), "PUT /kv/film", &format!("Content-Length: {}", value.len()));
    upload.send(&value[..=MIB]);
    wait_for("the first chunk", || (metric(|request| b.send(request), "dunlin_internal_objects") >= 2).then_some(()));
    drop(b);
    upload.send(&value[MIB + 1..]);
    assert_eq!(upload.status(), 201);

    let b = cluster.serve("b", &FLAGS);
    b.wait_ready().wait_for_members(&NAMES);
    let mut download = Transfer::begin(&b.url(), "GET /kv/film", "Accept: */*");
    assert_eq!(download.status(), 200);
    drop(a);
    assert!(download.body() == value);

    let a = cluster.serve("a", &FLAGS);
    let ticket = cluster.invite(&[]);
    let join = [&FLAGS[..], &["--node-name", "d", "--join", &ticket]].concat();
    let d = cluster.serve_in(&cluster.path("d"), free_port_pair(), &join);
    a.wait_ready().wait_for_members(&["a", "b", "c", "d"]);
    let change = ["cluster", "apply", "--add", "d", "--remove", "c", "--wait", "--timeout", "2m", "--url", &a.url()];
    let output = dunlin().args(change).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let stores = |node: &Node, count| wait_for_internal_objects(|request| node.send(request), count);
    stores(&d, 4);
    expect_bytes(200, &value, d.send(get("film")));
    expect(204, d.send(Request::delete(b"film")));
    [&a, &b, &d].into_iter().for_each(|node| stores(node, 0));
}
