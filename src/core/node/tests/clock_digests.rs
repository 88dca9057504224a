//! Idle replicas compare a single digest, without missing any difference.

use super::scene::{CommandExt, Packet, Scene, put, written};
use crate::node::NodeEvent;
use crate::node::anti_entropy::ROUNDS_PER_QUERY;
use crate::replication::{AntiEntropyMessage, Message, ReplicateRequest};
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;

/// A time step that is shorter than the scene's anti-entropy interval.
const STEP_MS: u64 = 100_000;

/// Runs `count` anti-entropy rounds of `requester`, delivering all messages, and returns the messages that it sent.
fn rounds(scene: &mut Scene, requester: NodeId, count: usize) -> Vec<Message> {
    let (nodes, mut sent) = (scene.primaries(), Vec::new());
    for _ in 0..count {
        let is_round = |packet: &Packet| matches!(packet.message, Message::AntiEntropy(_));
        while !nodes.iter().any(|to| scene.packets(requester, *to).iter().any(is_round)) {
            scene.settle();
            scene.wait(STEP_MS);
        }
        while nodes.iter().any(|node| !scene.recipients(*node).is_empty()) {
            for (from, to) in nodes.iter().flat_map(|from| nodes.map(|to| (*from, to))) {
                sent.extend(
                    scene.packets(from, to).into_iter().filter(|_| from == requester).map(|packet| packet.message),
                );
                scene.deliver(from, to);
                scene.flush(to);
            }
        }
    }
    sent
}

/// Returns the number of digests and the number of clock queries.
fn count_requests(sent: &[Message]) -> (usize, usize) {
    let digests =
        sent.iter().filter(|message| matches!(message, Message::AntiEntropy(AntiEntropyMessage::ClockDigest { .. })));
    let queries =
        sent.iter().filter(|message| matches!(message, Message::AntiEntropy(AntiEntropyMessage::ClockQuery { .. })));
    (digests.count(), queries.count())
}

/// Lets several rounds pass with all messages lost, so that every node computes its digests but nothing is repaired.
fn idle_until_digests(scene: &mut Scene) {
    for _ in 0..2 {
        scene.wait(5 * STEP_MS);
    }
    scene.primaries().into_iter().for_each(|node| scene.isolate(node));
}

#[test]
fn equal_replicas_compare_by_partition_only_once_per_period() {
    let mut scene = Scene::new(8, &[1, 1, 1]);
    let [a, ..] = scene.primaries();
    written(scene.run(a, put("k", "1")));
    idle_until_digests(&mut scene);
    let period = ROUNDS_PER_QUERY as usize;
    assert_eq!(count_requests(&rounds(&mut scene, a, 2 * period)), (2 * period - 2, 2));
}

#[test]
fn node_compares_by_partition_after_a_write() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    idle_until_digests(&mut scene);
    written(scene.run(a, put("k", "1")));
    assert_eq!(count_requests(&rounds(&mut scene, a, 1)), (0, 1));
}

#[test]
fn missed_write_is_repaired_in_one_round_with_or_without_peer_digests() {
    for afterwards in [idle_until_digests, |_: &mut Scene| {}] {
        let mut scene = Scene::of(3).without_hints();
        let [a, _, c] = scene.primaries();
        idle_until_digests(&mut scene);
        scene.command(a, put("k", "1"));
        scene.settle_without(&[c]);
        afterwards(&mut scene);
        assert_eq!(count_requests(&rounds(&mut scene, c, 1)), (1, 1));
        assert_eq!((scene.report(c).keys, scene.report(c)), (1, scene.report(a)));
    }
}

#[test]
fn different_data_under_equal_clocks_gives_different_digests() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.flush(a);
    scene.deliver(a, b);
    for mut packet in scene.lose(a, c) {
        let Message::Replicate(ReplicateRequest { state, .. }) = &mut packet.message else { continue };
        state.versions.clear();
        scene.deliver_packet(packet);
    }
    scene.settle();
    idle_until_digests(&mut scene);
    assert_eq!(scene.report(c).clock, scene.report(a).clock);
    rounds(&mut scene, c, 1);
    assert!([a, b, c].into_iter().any(|node| scene.event_count(node, NodeEvent::DataHashesDiffer) > 0));
}

#[test]
fn duplicate_or_unrelated_mismatch_causes_only_one_query() {
    let mut scene = Scene::of(3);
    let [a, peer, other] = scene.primaries();
    // A round picks a random peer that is up, and `other` must never have been sent a digest.
    scene.down(a, other);
    idle_until_digests(&mut scene);
    while scene.recipients(a).is_empty() {
        scene.wait(STEP_MS);
    }
    let [Packet { message: Message::AntiEntropy(AntiEntropyMessage::ClockDigest { session, .. }), .. }] =
        scene.lose(a, peer)[..]
    else {
        panic!()
    };
    for from in [other, peer, peer] {
        scene.deliver_packet(Packet {
            from,
            to: a,
            message: Message::AntiEntropy(AntiEntropyMessage::ClocksDiffer { session }),
        });
    }
    assert_eq!(scene.recipients(a), [peer]);
}

#[test]
fn mismatch_that_arrives_rounds_later_causes_a_query() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    idle_until_digests(&mut scene);
    (0..16).for_each(|_| scene.wait(5 * STEP_MS));
    let [Packet { message: Message::AntiEntropy(AntiEntropyMessage::ClockDigest { session, .. }), .. }, _, ..] =
        scene.lose(a, b)[..]
    else {
        panic!()
    };
    scene.deliver_packet(Packet {
        from: b,
        to: a,
        message: Message::AntiEntropy(AntiEntropyMessage::ClocksDiffer { session }),
    });
    assert!(matches!(
        scene.lose(a, b)[..],
        [Packet { message: Message::AntiEntropy(AntiEntropyMessage::ClockQuery { .. }), .. }]
    ));
}

#[test]
fn bootstrapping_node_sends_no_digests() {
    let mut scene = Scene::of(3);
    let [_, _, c] = scene.primaries();
    scene.wipe(c);
    idle_until_digests(&mut scene);
    assert!(!scene.is_complete(c));
    assert!(matches!(count_requests(&rounds(&mut scene, c, 1)), (0, 2..)));
}

#[test]
fn digests_match_only_between_nodes_with_equal_shard_counts() {
    for (shards, expected) in [([2, 2, 2], false), ([2, 3, 3], true)] {
        let mut scene = Scene::new(8, &shards);
        idle_until_digests(&mut scene);
        let (digests, queries) = count_requests(&rounds(&mut scene, NodeId(1), 4));
        assert!(digests >= 4);
        assert_eq!(queries, if expected { digests } else { 0 });
    }
}
