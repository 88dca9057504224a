//! Actor GC on real nodes.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::wait_for;
use dunlin_client::Request;
use dunlin_host::data_dir::disk::RealDisk;
use dunlin_model::base::Key;
use dunlin_model::causal::{Actor, Dot, DotSet};
use dunlin_model::ring::{PartitionId, Partitioning};
use dunlin_store::{Body, OpenOptions, Record, open};
use std::path::Path;
use std::sync::Arc;

/// Number of dead actors. Automatic GC starts when a clock has 16 more entries than there are nodes.
const DEAD_ACTORS: u64 = 20;

/// Minimum size of one clock entry in a context token. Actor ids are mostly random, so they do not compress.
const ENTRY_BYTES: usize = 8;

/// Adds one dot of each dead actor to the clock of `partition` in the store of a stopped node.
fn add_dead_actors(data: &Path, partition: PartitionId) {
    let options = OpenOptions::new(Actor::from_random(0, 1), 1 << 20);
    let mut store = open(Arc::new(RealDisk::open(data).unwrap()), options).unwrap();
    for number in 1..=DEAD_ACTORS {
        let actor = Actor::from_random(0, number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let dots = DotSet::from(Dot { actor, counter: 1 });
        store.log.append(&[Record { partition, body: Body::Join { dots } }]).unwrap();
    }
}

/// Reads `key` and returns the length of its context token.
fn token_length(node: &Node, key: &str) -> usize {
    let response = node.send(Request::get(key.as_bytes()));
    assert_eq!((response.status.as_u16(), &response.body[..]), (200, key.as_bytes()));
    response.header("dunlin-context").unwrap().len()
}

#[test]
#[ignore = "slow tier"]
fn actor_gc_shrinks_clocks_without_losing_data() {
    let cluster = Cluster::init(&["a", "b", "c"].map(|name| (name, free_port_pair())));
    let serve = |name| cluster.serve(name, &[]);
    let nodes = ["a", "b", "c"].map(serve);
    for node in &nodes {
        node.wait_ready();
    }
    nodes.into_iter().for_each(Node::stop);
    let key = "worn";
    let partition = Partitioning::new(8).unwrap().of(&Key::new(key).unwrap());
    add_dead_actors(&cluster.home().join("a").join("data"), partition);

    // Actor GC cannot start while c is down, so the dead actors spread to both clocks.
    let nodes = ["a", "b"].map(serve);
    for node in &nodes {
        node.wait_ready();
    }
    let keys: Vec<String> = (0..50).map(|number| number.to_string()).chain([key.to_owned()]).collect();
    for key in &keys {
        assert!(nodes[0].send(Request::put(key.as_bytes(), key.as_bytes().to_vec())).status.is_success());
    }
    let sizes_before = wait_for("both clocks to contain all dead actors", || {
        let bytes = nodes.each_ref().map(|node| token_length(node, key));
        bytes.iter().all(|bytes| *bytes > DEAD_ACTORS as usize * ENTRY_BYTES).then_some(bytes)
    });

    let returned = serve("c");
    returned.wait_ready();
    wait_for("both clocks to drop the dead actors", || {
        let bytes = nodes.each_ref().map(|node| token_length(node, key));
        bytes.iter().zip(sizes_before).all(|(bytes, sizes_before)| *bytes < sizes_before / 2).then_some(())
    });
    for key in &keys {
        nodes.iter().for_each(|node| assert!(token_length(node, key) > 0));
        assert!(nodes[1].send(Request::put(key.as_bytes(), b"later".to_vec())).status.is_success());
        assert_eq!(&nodes[0].send(Request::get(key.as_bytes())).body[..], b"later");
    }
}
