//! Dead actors sealed by real nodes: clocks forget them, and nothing else.

use crate::support::join_cluster::{Cluster, Node, free_port_pair, wait_for};
use dunlin::base::Key;
use dunlin::causal::{Actor, Dot, DotSet};
use dunlin::client::Request;
use dunlin::ring::{PartitionId, Partitioning};
use dunlin::runtime::storage::disk::RealDisk;
use dunlin::store::{Body, CodecOptions, Durability, InitialState, OpenOptions, Record, open};
use std::path::Path;
use std::sync::Arc;

/// Entries enough in a clock that nodes seal by themselves: sixteen more than there are nodes.
const DEAD: u64 = 20;

/// Bytes of a clock's entry in a token, at least: most of an actor's bits are random.
const ENTRY_BYTES: usize = 8;

/// A machine that loses its power again and again while its node does not wait for the disk: each opening draws an actor, which
/// writes once.
fn wear(data: &Path, partition: PartitionId) {
    for boot in 1..=DEAD {
        let options = OpenOptions {
            fresh_actor: Actor::from_random(0, boot.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            segment_bytes: 1 << 20,
            durability: Durability::Os,
            boot,
            initial_state: InitialState::Filling,
            codec: CodecOptions::default(),
        };
        let mut store = open(Arc::new(RealDisk::open(data).unwrap()), options).unwrap();
        let dots = DotSet::from(Dot { actor: store.recovered.actor, counter: 1 });
        store.log.append(&[Record { partition, body: Body::Void { dots, allocated: 1 } }]).unwrap();
    }
}

/// Bytes of the token that a reader of the key gets.
fn token_of(node: &Node, key: &str) -> usize {
    let answer = node.send(Request::get(key.as_bytes()));
    assert_eq!((answer.status.as_u16(), &answer.body[..]), (200, key.as_bytes()));
    answer.header("dunlin-context").unwrap().len()
}

#[test]
fn clocks_full_of_the_dead_are_sealed_and_nothing_is_lost() {
    let cluster = Cluster::init(&[("a", free_port_pair()), ("b", free_port_pair())]);
    let key = "worn";
    let partition = Partitioning::new(8).unwrap().of(&Key::new(key).unwrap());
    wear(&cluster.home().join("a").join("data"), partition);

    // First as nodes are by default: they keep their dead.
    let serve = |sealing| ["a", "b"].map(|name| cluster.serve(name, &["--cluster-actor-gc", sealing]));
    let nodes = serve("never");
    for node in &nodes {
        node.wait_ready();
    }
    let keys: Vec<String> = (0..50).map(|number| number.to_string()).chain([key.to_owned()]).collect();
    for key in &keys {
        assert!(nodes[0].send(Request::put(key.as_bytes(), key.as_bytes().to_vec())).status.is_success());
    }
    let worn = wait_for("both clocks have all the dead", || {
        let bytes = nodes.each_ref().map(|node| token_of(node, key));
        bytes.iter().all(|bytes| *bytes > DEAD as usize * ENTRY_BYTES).then_some(bytes)
    });
    nodes.into_iter().for_each(Node::stop);

    let nodes = serve("automatic");
    for node in &nodes {
        node.wait_ready();
    }
    wait_for("both clocks have forgotten them", || {
        let bytes = nodes.each_ref().map(|node| token_of(node, key));
        bytes.iter().zip(worn).all(|(bytes, worn)| *bytes < worn / 2).then_some(())
    });
    for key in &keys {
        nodes.iter().for_each(|node| assert!(token_of(node, key) > 0));
        assert!(nodes[1].send(Request::put(key.as_bytes(), b"later".to_vec())).status.is_success());
        assert_eq!(&nodes[0].send(Request::get(key.as_bytes())).body[..], b"later");
    }
}
