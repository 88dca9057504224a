//! Recovery from records that are found to be corrupt while the node is running.

use super::scene::{CommandExt, PARTITION, Packet, Scene, delete, get, put, values, written};
use crate::node::{Input, NodeEvent};
use crate::replication::{Failure, Message, Outcome, Quorum, Refusal, StoreReply};
use dunlin_model::base::NodeId;
use dunlin_model::causal::{Actor, DotSet};
use dunlin_store::{Body, LostRecord};
use std::collections::BTreeSet;

const NEW: Actor = Actor(77_777);

fn corrupted(scene: &mut Scene, at: NodeId) {
    scene.feed(at, Input::Corrupted(BTreeSet::from([PARTITION])));
}

/// Runs the whole local recovery: corruption report, actor rotation, clock reset and discarding the record.
fn repair(scene: &mut Scene, at: NodeId, lost: &LostRecord) {
    corrupted(scene, at);
    scene.complete_rotation_with(at, NEW);
    scene.flush(at);
    scene.feed(at, Input::Lost(vec![lost.clone()]));
    scene.settle();
}

#[test]
fn lost_record_is_restored_from_other_replicas() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.run(b, put("other", "2"));
    let lost = scene.lose_record(a, "k");
    repair(&mut scene, a, &lost);
    assert!(!scene.is_current(a, &lost) && !scene.is_complete(a));
    scene.anti_entropy();
    assert!(scene.is_complete(a));
    assert_eq!(scene.report(a), scene.report(b));
    assert_eq!(scene.report(a), scene.report(c));
    scene.down(a, b);
    scene.down(a, c);
    let mut alone = get("k");
    alone.options.r = Quorum::Count(1);
    assert_eq!(values(&scene.run(a, alone)), ["1"]);
    assert_eq!(scene.event_count(a, NodeEvent::PartitionReset), 1);
}

#[test]
fn write_that_only_the_corrupt_node_has_reaches_the_others() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.command(a, CommandExt::with_context(put("mine", "2"), &DotSet::EMPTY));
    scene.settle_without(&[b, c]);
    let lost = scene.lose_record(a, "k");
    repair(&mut scene, a, &lost);
    scene.anti_entropy();
    assert_eq!(scene.report(a), scene.report(b));
    assert_eq!(scene.report(c).keys, 2);
}

#[test]
fn delete_that_only_the_corrupt_node_has_reaches_the_others() {
    assert_lone_delete_survives(Scene::corrupt);
}

#[test]
fn delete_keeps_its_dot_through_corruption_at_runtime() {
    assert_lone_delete_survives(|scene, at| {
        corrupted(scene, at);
        scene.complete_rotation_with(at, NEW);
        scene.flush(at);
    });
}

/// The delete arrives before the version that it deletes, so it has a residual context, which survives the clock reset.
fn assert_lone_delete_survives(corrupt: impl Fn(&mut Scene, NodeId)) {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let request = scene.command(b, put("k", "1").with_context(&DotSet::EMPTY));
    scene.settle_without(&[a]);
    let seen = written(scene.outcome(request).unwrap()).context;
    scene.command(a, delete("k").with_context(&seen).unread());
    scene.settle_without(&[b, c]);
    // Restart the node to drop its hints for the delete.
    scene.restart_with_new_actor(a);
    scene.isolate(a);
    corrupt(&mut scene, a);
    (0..2).for_each(|_| scene.anti_entropy());
    assert!(scene.is_complete(a));
    assert_eq!([a, b, c].map(|node| scene.report(node).data_hash), [0; 3]);
}

#[test]
fn corrupt_partition_neither_allocates_dots_nor_serves_reads() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let old = written(scene.run(a, put("k", "1")));
    corrupted(&mut scene, a);
    assert!(!scene.is_complete(a));
    let write = scene.command(a, put("k", "2"));
    assert_eq!(scene.appended(a), [], "no dot is allocated before the actor rotation");
    scene.settle();
    assert!(
        written(scene.outcome(write).unwrap()).live.of(scene.actor(a)).is_none(),
        "another node coordinates the write"
    );
    scene.down(a, b);
    scene.down(a, c);
    let mut alone = get("k");
    alone.options.r = Quorum::Count(1);
    assert!(matches!(scene.run(a, alone), Outcome::Failed(Failure::TooFewReplicas { .. })));
    scene.complete_rotation_with(a, NEW);
    scene.settle();
    assert!(old.live.of(NEW).is_none() && scene.actor(a) == NEW);
}

#[test]
fn read_that_started_before_corruption_was_found_does_not_count() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, put("k", "1"));
    let lost = scene.lose_record(a, "k");
    scene.hold_reads(a);
    let mut alone = get("k");
    alone.options.r = Quorum::Count(1);
    let read = scene.command(a, alone);
    repair(&mut scene, a, &lost);
    // The key's index entry is gone by now, so the local replica would wrongly return "not found".
    scene.read(a);
    scene.settle();
    assert_eq!(values(&scene.outcome(read).unwrap()), ["1"], "the value comes from another replica");
}

#[test]
fn write_received_before_a_rotation_is_acknowledged_under_the_old_actor() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    let old = scene.actor(a);
    scene.command(b, CommandExt::with_context(put("k", "1"), &DotSet::EMPTY));
    scene.flush(b);
    scene.deliver(b, a);
    corrupted(&mut scene, a);
    scene.complete_rotation_with(a, NEW);
    scene.flush(a);
    let acknowledged: Vec<Actor> = (scene.packets(a, b).into_iter())
        .filter_map(|packet| match packet.message {
            Message::ReplicateResponse { reply: StoreReply::Durable { actor, .. }, .. } => Some(actor),
            _ => None,
        })
        .collect();
    assert_eq!(acknowledged, [old]);
}

#[test]
fn failed_clock_reset_is_retried_and_writes_are_refused_until_then() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    scene.run(a, put("k", "1"));
    corrupted(&mut scene, a);
    scene.complete_rotation_with(a, NEW);
    scene.fail_appends(a);
    scene.run(b, put("k", "2"));
    assert_eq!(scene.event_count(a, NodeEvent::PartitionReset), 0);
    assert_eq!(scene.appended(a), []);
    scene.anti_entropy();
    assert_eq!(scene.event_count(a, NodeEvent::PartitionReset), 1);
    assert!(scene.is_complete(a));
    assert_eq!(scene.report(a), scene.report(b));
}

#[test]
fn corrupt_partition_refuses_replicated_writes() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    scene.run(b, put("k", "1"));
    scene.command(b, put("k", "2"));
    scene.flush(b);
    scene.deliver(b, a);
    scene.deliver(a, b);
    scene.flush(b);
    corrupted(&mut scene, a);
    scene.deliver(b, a);
    let refused = |packet: &Packet| {
        matches!(packet.message, Message::ReplicateResponse { reply: StoreReply::Refused(Refusal::Unreadable), .. })
    };
    assert!(scene.packets(a, b).iter().any(refused));
}

#[test]
fn pending_record_replaces_a_lost_one() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    scene.command(a, CommandExt::with_context(put("k", "2"), &first.context).unread());
    let lost = scene.lose_record(a, "k");
    let before = scene.appended(a).len();
    corrupted(&mut scene, a);
    scene.flush_one(a);
    scene.complete_rotation_with(a, NEW);
    scene.flush(a);
    scene.feed(a, Input::Lost(vec![lost.clone()]));
    assert_eq!((before, scene.appended(a).len()), (1, 0), "no record needs to be discarded");
    assert!(!scene.is_current(a, &lost));
}

#[test]
fn older_record_of_a_lost_key_is_not_recovered() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    scene.run(a, CommandExt::with_context(put("k", "2"), &first.context));
    let lost = scene.lose_record(a, "k");
    repair(&mut scene, a, &lost);
    assert_eq!(scene.replayed(a).index.len(), 0);
}

#[test]
fn lost_hint_is_discarded_after_the_actor_rotation() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [fallback] = scene.fallbacks();
    [a, c, fallback].into_iter().for_each(|by| scene.down(by, b));
    scene.run(a, put("k", "1"));
    let lost = scene.lose_hint(fallback);
    scene.feed(fallback, Input::Corrupted(BTreeSet::new()));
    scene.feed(fallback, Input::Lost(vec![lost.clone()]));
    assert_eq!(scene.hints(fallback, b), 1, "the hint is kept until the actor is rotated");
    scene.complete_rotation_with(fallback, NEW);
    scene.feed(fallback, Input::Lost(vec![lost]));
    assert!(matches!(scene.appended(fallback)[..], [dunlin_store::Record { body: Body::HintDone { .. }, .. }]));
    scene.settle();
    assert_eq!(scene.hints(fallback, b), 0);
}

#[test]
fn write_is_forwarded_if_the_clock_is_reset_before_its_dot_is_allocated() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    let request = scene.command(a, put("k", "1"));
    corrupted(&mut scene, a);
    scene.complete_rotation_with(a, NEW);
    scene.settle();
    written(scene.outcome(request).unwrap());
    assert_eq!(values(&scene.run(b, get("k"))), ["1"]);
}

#[test]
fn status_visits_a_partition_only_after_a_write_or_corruption() {
    let mut scene = Scene::of(3);
    let [a, _, _] = scene.primaries();
    for value in ["1", "2"] {
        scene.run(a, put("k", value));
        scene.run(a, put("other", value));
        scene.settle();
        assert_eq!(scene.status(a).changed_partitions, [PARTITION]);
        assert_eq!(scene.report(a).clock_hash, scene.report(a).clock.hash64());
        scene.run(a, get("k"));
        assert!(scene.status(a).changed_partitions.is_empty());
    }
    corrupted(&mut scene, a);
    assert_eq!(scene.status(a).changed_partitions, [PARTITION]);
    assert_eq!(scene.status(a).bootstrapping, [PARTITION]);
}
