//! Tests of repair and bootstrap by anti-entropy.

mod pacing;

use super::forced_recovery::{finish_generation, start_generation};
use super::scene::{CommandExt, Packet, Scene, delete, get, put, values, written};
use crate::node::NodeEvent;
use crate::replication::{
    AntiEntropyMessage, Command, Message, Options, PullRequest, PullResponse, Quorum, ReplicateRequest,
};
use dunlin_model::base::{Key, KeyPrefix, NodeId};
use dunlin_model::causal::DotSet;
use dunlin_store::Body;
use std::sync::Arc;

/// Writes `keys` while the third primary is cut off.
fn behind(scene: &mut Scene, keys: &[&'static str]) -> [NodeId; 3] {
    let [a, b, c] = scene.primaries();
    for key in keys {
        let request = scene.command(a, put(key, "1"));
        scene.settle_without(&[c]);
        written(scene.outcome(request).unwrap());
    }
    [a, b, c]
}

fn at(scene: &mut Scene, node: NodeId, key: &'static str) -> Vec<String> {
    values(&scene.run(node, get(key).with(|o| o.r = Quorum::Count(1))))
}

#[test]
fn missing_dots_are_pulled_and_joined() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = behind(&mut scene, &["k", "l"]);
    scene.anti_entropy();
    assert_eq!(at(&mut scene, c, "k"), ["1"]);
    for node in [b, c] {
        let (left, right) = (scene.report(a), scene.report(node));
        assert_eq!(left, right);
    }
    assert!(scene.event_count(c, NodeEvent::AntiEntropyByDots) >= 1);
    assert_eq!(scene.event_count(c, NodeEvent::AntiEntropyFullSync), 0);
    scene.assert_idle();
}

#[test]
fn missing_dots_are_pulled_from_a_cleanly_restarted_node() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = behind(&mut scene, &["k", "l"]);
    scene.restart(a);
    scene.isolate(b);
    scene.anti_entropy();
    assert_eq!(at(&mut scene, c, "k"), ["1"]);
    assert!(scene.event_count(c, NodeEvent::AntiEntropyByDots) >= 1);
    assert_eq!(scene.event_count(c, NodeEvent::AntiEntropyFullSync), 0);
}

#[test]
fn missed_delete_is_repaired_and_leaves_no_tombstone() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.command(a, delete("k"));
    scene.settle_without(&[c]);
    assert_eq!(at(&mut scene, c, "k"), ["1"]);
    scene.anti_entropy();
    assert_eq!(at(&mut scene, c, "k"), Vec::<String>::new());
    for node in [a, b, c] {
        assert_eq!((scene.report(node).keys, scene.report(node).residual_contexts), (0, 0));
    }
}

#[test]
fn join_record_follows_the_objects_of_its_session() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = behind(&mut scene, &["k", "l"]);
    scene.isolate(b);
    scene.start_round();
    let mut bodies = Vec::new();
    for _ in 0..6 {
        scene.isolate(b);
        [(c, a), (a, c)].into_iter().for_each(|(from, to)| scene.deliver(from, to));
        bodies = scene.appended(c);
    }
    let joins: Vec<usize> = (0..bodies.len()).filter(|at| matches!(bodies[*at].body, Body::Join { .. })).collect();
    assert_eq!(joins, if bodies.is_empty() { vec![] } else { vec![bodies.len() - 1] });
}

#[test]
fn session_joins_nothing_if_the_source_cannot_read() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = behind(&mut scene, &["k", "l"]);
    for source in [a, b] {
        scene.hold_reads(source);
    }
    scene.start_round();
    for _ in 0..6 {
        for source in [a, b] {
            scene.deliver(c, source);
            scene.fail_reads(source);
            scene.deliver(source, c);
        }
        scene.flush(c);
    }
    assert!(scene.event_count(c, NodeEvent::AntiEntropyAborted) >= 1);
    assert!(scene.report(c).clock.is_empty());
}

#[test]
fn session_aborts_if_the_source_restarts() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = behind(&mut scene, &["k"]);
    scene.start_round();
    let mut pulls: Vec<Packet> = Vec::new();
    for _ in 0..4 {
        for source in [a, b] {
            let to_source = scene.lose(c, source);
            let (pull, other): (Vec<_>, Vec<_>) = to_source
                .into_iter()
                .partition(|packet| matches!(packet.message, Message::AntiEntropy(AntiEntropyMessage::Pull(_))));
            pulls.extend(pull);
            other.into_iter().for_each(|packet| scene.deliver_packet(packet));
            scene.deliver(source, c);
        }
    }
    let pull = pulls.into_iter().next().expect("a session has started");
    let source = pull.to;
    scene.wipe(source);
    scene.isolate(source);
    scene.deliver_packet(pull);
    scene.deliver(source, c);
    assert_eq!(scene.event_count(c, NodeEvent::AntiEntropyAborted), 1);
    assert!(scene.appended(c).is_empty());
}

#[test]
fn wiped_replica_is_complete_after_two_sources() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    for key in ["k", "l", "m"] {
        scene.run(a, put(key, "1"));
    }
    scene.wipe(c);
    scene.isolate(c);
    assert!(!scene.is_complete(c));
    scene.start_round();
    scene.settle_without(&[b]);
    assert!(!scene.is_complete(c), "one source is not enough");
    scene.anti_entropy();
    assert!(scene.report(c).complete);
    assert_eq!(scene.report(c).clock, scene.report(a).clock);
    assert_eq!(scene.report(c).data_hash, scene.report(b).data_hash);
    assert_eq!(at(&mut scene, c, "l"), ["1"]);
    scene.assert_idle();
}

#[test]
fn full_sync_deletes_keys_that_it_omits() {
    let mut scene = Scene::of(3).without_hints();
    let [a, _, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    // `c` misses the delete. Then so many writes follow that the source can no longer map its dot to a key.
    scene.command(a, delete("k"));
    scene.settle_without(&[c]);
    for _ in 0..1100 {
        scene.command(a, put("busy", "1"));
        scene.settle_without(&[c]);
    }
    scene.anti_entropy();
    assert!(scene.event_count(c, NodeEvent::AntiEntropyFullSync) >= 1);
    assert_eq!(at(&mut scene, c, "k"), Vec::<String>::new());
    let (left, right) = (scene.report(a), scene.report(c));
    assert_eq!((left.clock, left.data_hash, left.keys), (right.clock, right.data_hash, right.keys));
}

#[test]
fn acknowledgement_from_a_lost_disk_does_not_count() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    let request = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.flush(a);
    scene.deliver(a, b);
    scene.flush(b);
    scene.deliver(b, a);
    // `b` loses its disk and bootstraps from `c`, which does not have the write yet.
    let write = scene.lose(a, c);
    scene.wipe(b);
    scene.sync_pair(b, c);
    write.into_iter().for_each(|packet| scene.deliver_packet(packet));
    scene.flush(c);
    scene.deliver(c, a);
    assert_eq!(scene.outcome(request), None, "only two disks have the write");
    scene.deliver(a, b);
    scene.flush(b);
    scene.deliver(b, a);
    assert_eq!(
        scene.outcome(request).map(|outcome| written(outcome).acks),
        Some(3),
        "the write was resent to the new disk"
    );
    scene.settle();
    scene.assert_idle();
}

#[test]
fn acknowledgement_does_not_count_after_a_bootstrap_that_missed_the_pending_write() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, _] = scene.primaries();
    written(scene.run(a, put("l", "0")));
    let request = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.deliver(a, b);
    scene.flush(b);
    scene.deliver(b, a);
    // `b` loses its disk and bootstraps from `a`, on which the write is not durable yet.
    scene.wipe(b);
    for _ in 0..4 {
        scene.deliver(b, a);
        scene.deliver(a, b);
        scene.flush(b);
    }
    scene.flush(a);
    assert_eq!(scene.outcome(request), None, "only one disk has the write");
    scene.deliver(a, b);
    scene.flush(b);
    scene.deliver(b, a);
    assert_eq!(written(scene.outcome(request).unwrap()).acks, 2);
}

/// The source keeps reporting the actor that it bootstrapped, although the node has rotated since.
#[test]
fn copy_under_an_actor_newer_than_the_bootstrapped_one_counts() {
    for coordinator in 0..3 {
        let mut scene = Scene::of(3).without_hints();
        let nodes @ [_, b, c] = scene.primaries();
        written(scene.run(c, put("other", "1")));
        scene.wipe(b);
        for _ in 0..10 {
            scene.wait(1_000);
            scene.settle();
        }
        assert!(scene.is_complete(b));
        scene.restart_with_new_actor(b);
        let outcome = scene.run(nodes[coordinator], put("k", "1").with(|o| o.w = Quorum::All));
        assert_eq!(written(outcome).acks, 3);
    }
}

#[test]
fn nodes_with_different_shard_counts_converge() {
    let mut scene = Scene::new(8, &[1, 4, 1]).without_hints();
    let one = NodeId(1);
    for key in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"] {
        // The writes are strict, so that hinted handoff does not repair them first.
        let request = scene.command(NodeId(2), put(key, "1").with_context(&DotSet::EMPTY));
        scene.settle_without(&[one]);
        assert!(scene.outcome(request).is_some());
    }
    scene.down(one, NodeId(3));
    scene.anti_entropy();
    for partition in (0..8).map(dunlin_model::ring::PartitionId) {
        let (left, right) = (scene.report_of(one, partition), scene.report_of(NodeId(2), partition));
        assert_eq!((left.clock, left.keys), (right.clock, right.keys), "{partition:?}");
    }
}

#[test]
fn disk_loss_is_forgotten_after_the_maximum_write_timeout() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    scene.wipe(b);
    scene.anti_entropy();
    assert!(scene.is_complete(b));
    // `b` rotates its actor but keeps its data, as after truncating a torn log tail (unique-dot rule).
    scene.restart_with_new_actor(b);
    let request = scene.command(b, put("k", "1"));
    scene.settle_without(&[c]);
    assert_eq!(written(scene.outcome(request).unwrap()).acks, 2, "the copies on b and a both count");
    let _ = a;
}

#[test]
fn failed_completion_record_is_appended_again() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.wipe(c);
    while scene.resumed(c) == 0 {
        scene.isolate(c);
        scene.start_round();
        for _ in 0..8 {
            for source in [a, b] {
                scene.deliver(c, source);
                scene.deliver(source, c);
            }
            while let Some(record) = scene.appended(c).first() {
                match record.body {
                    Body::Complete => scene.fail_appends(c),
                    _ => scene.flush_one(c),
                }
            }
        }
    }
    assert!(!scene.is_complete(c));
    scene.anti_entropy();
    assert!(scene.is_complete(c));
}

#[test]
fn sole_replica_is_complete_immediately_after_a_disk_loss() {
    let mut scene = Scene::of(1).without_hints();
    scene.wipe(NodeId(1));
    scene.settle();
    assert!(scene.is_complete(NodeId(1)), "there is no other replica to bootstrap from");
}

#[test]
fn stalled_sessions_do_not_starve_other_partitions() {
    let mut scene = Scene::new(128, &[1, 1]).without_hints();
    let (one, two) = (NodeId(1), NodeId(2));
    let mut partitions = std::collections::BTreeSet::new();
    for number in 0..400u32 {
        let key = Key::new(number.to_be_bytes()).unwrap();
        let command = put("k", "1").with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::Count(1));
        scene.command(two, Command { key, ..command });
    }
    scene.settle_without(&[one]);
    for _ in 0..12 {
        scene.start_round();
        scene.deliver(one, two);
        scene.deliver(two, one);
        // The source never responds to a pull, so the sessions time out.
        for packet in scene.lose(one, two) {
            if let Message::AntiEntropy(AntiEntropyMessage::Pull(PullRequest { partition, .. })) = packet.message {
                partitions.insert(partition);
            }
        }
        scene.isolate(one);
    }
    assert!(partitions.len() > 64, "only {} partitions were pulled", partitions.len());
}

/// Writes `key` on the node `by` only, without copies or hints.
fn alone(scene: &mut Scene, by: NodeId, key: &str) {
    let key = Key::new(key).unwrap();
    let one_copy = |o: &mut Options| {
        o.w = Quorum::Count(1);
    };
    let command = put("k", "1").with_context(&DotSet::EMPTY).with(one_copy);
    scene.command(by, Command { key, ..command });
    scene.flush(by);
    scene.isolate(by);
}

#[test]
fn clock_is_joined_only_after_the_last_page() {
    let mut scene = Scene::of(2).without_hints();
    let (a, c) = (NodeId(1), NodeId(2));
    // More keys than fit on one page.
    (0..600).for_each(|number| alone(&mut scene, a, &format!("key {number}")));
    scene.anti_entropy();
    let (left, right) = (scene.report(a), scene.report(c));
    assert_eq!((left.clock, left.data_hash, left.keys), (right.clock, right.data_hash, 600));
}

#[test]
fn replicas_with_equal_clocks_and_different_data_converge() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    scene.command(a, put("k", "2").with_context(&first.context).unread());
    scene.flush(a);
    let late = scene.lose(a, b);
    scene.isolate(a);
    // `a` has a corrupt disk. It still holds "2", but has lost the context that superseded "1" (clock-reset rule).
    scene.corrupt(a);
    scene.anti_entropy();
    assert_eq!(at(&mut scene, b, "k"), ["1", "2"]);
    // Only `b` receives the delayed write, which does not change its clock.
    late.into_iter().for_each(|packet| scene.deliver_packet(packet));
    scene.flush(b);
    assert_eq!(scene.report(b).clock, scene.report(c).clock);
    assert_ne!(scene.report(b).data_hash, scene.report(c).data_hash);
    scene.anti_entropy();
    for node in [a, b, c] {
        assert_eq!(at(&mut scene, node, "k"), ["2"]);
    }
}

/// The data of a bootstrapping replica need not match its clock, so comparing it would raise a false alarm.
#[test]
fn bootstrapping_replica_sends_no_data_hash() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    written(scene.run(a, put("k", "1")));
    scene.corrupt(a);
    scene.start_round();
    let mut hashes = Vec::new();
    for packet in [b, c].into_iter().flat_map(|peer| scene.packets(a, peer)) {
        if let Message::AntiEntropy(AntiEntropyMessage::ClockQuery { clocks, .. }) = packet.message {
            hashes.extend(clocks.iter().map(|entry| entry.data_hash));
        }
    }
    assert!(!hashes.is_empty() && hashes.iter().all(Option::is_none), "{hashes:?}");
}

#[test]
fn complete_replica_does_not_pull_from_a_bootstrapping_one() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    alone(&mut scene, a, "k");
    scene.corrupt(a);
    scene.isolate(a);
    scene.start_round();
    scene.sync_pair(b, a);
    assert!(scene.report(b).clock.is_empty(), "a may have lost the context of its write");
    scene.anti_entropy();
    for node in [b, c] {
        assert_eq!(scene.report(node).clock, scene.report(a).clock);
    }
}

/// Returns two keys in hash order. Their hashes start with two zero bits, share the first 28 bits, and differ within
/// the next two.
fn colliding_keys() -> (Key, Key) {
    let mut seen: std::collections::BTreeMap<u64, Key> = std::collections::BTreeMap::new();
    for key in (0..).map(|number| numbered("twin", number)).filter(|key| key.hash64() >> 62 == 0) {
        let part = |key: &Key| key.hash64() >> 34;
        match seen.get(&(key.hash64() >> 36)) {
            Some(colliding) if part(colliding) < part(&key) => return (colliding.clone(), key),
            Some(colliding) if part(colliding) > part(&key) => return (key, colliding.clone()),
            _ => seen.insert(key.hash64() >> 36, key),
        };
    }
    unreachable!("the key space is larger than the hash space")
}

fn numbered(name: &str, number: u32) -> Key {
    Key::new(format!("{name} {number}")).unwrap()
}

/// Applies a write or delete durably on `nodes` only. The first of them coordinates.
fn change(scene: &mut Scene, nodes: &[NodeId], key: &Key, command: Command) {
    let one_copy = |o: &mut Options| o.w = Quorum::Count(1);
    scene.command(nodes[0], Command { key: key.clone(), ..command.with(one_copy) });
    let others: Vec<NodeId> = scene.primaries().into_iter().filter(|node| !nodes.contains(node)).collect();
    scene.settle_without(&others);
}

#[test]
fn omitted_key_is_deleted_even_if_its_hash_collides_with_an_included_one() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    let (named, deleted) = colliding_keys();
    let far = (0..).map(|number| numbered("far", number)).find(|key| key.hash64() >> 63 == 1).unwrap();
    for key in [&far, &deleted] {
        change(&mut scene, &[a, b, c], key, put("k", "1"));
    }
    change(&mut scene, &[a, b], &deleted, delete("k"));
    change(&mut scene, &[a, b], &named, put("k", "1"));
    // The source can no longer map the dots to keys, which forces a full sync.
    (0..1100).for_each(|_| change(&mut scene, &[a, b], &far, put("k", "2")));
    scene.anti_entropy();
    assert!(scene.event_count(c, NodeEvent::AntiEntropyFullSync) >= 1);
    assert_eq!(scene.report(c).keys, 2, "the far key and the included key remain");
    assert_eq!(scene.report(c).data_hash, scene.report(a).data_hash);
}

#[test]
fn key_beyond_a_page_is_kept_even_if_its_hash_collides_with_one_inside() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    // All of the source's keys share two hash bits, so its index tells the colliding keys apart, and a page ends
    // between them.
    let (last, next) = colliding_keys();
    let keys = || (0..).map(|number| numbered("key", number));
    let lower = keys().filter(|key| key.hash64() < last.hash64()).take(255);
    let higher = keys().find(|key| key.hash64() > next.hash64() && key.hash64() >> 62 == 0).unwrap();
    for key in lower.chain([last.clone(), next.clone(), higher]) {
        change(&mut scene, &[a, b, c], &key, put("k", "1"));
    }
    (0..1100).for_each(|_| change(&mut scene, &[a, b], &last, put("k", "2")));
    // The requester's keys share no hash bits, so its index cannot tell the colliding keys apart.
    let far = keys().find(|key| key.hash64() >> 63 == 1).unwrap();
    change(&mut scene, &[c], &far, put("k", "1"));
    // `c` queries one random peer per round, and `b` is cut off.
    while scene.event_count(c, NodeEvent::AntiEntropyCompleted) == 0 {
        if scene.event_count(c, NodeEvent::AntiEntropyStarted) == scene.event_count(c, NodeEvent::AntiEntropyAborted) {
            scene.start_round();
        }
        scene.isolate(b);
        scene.deliver(c, a);
        let to_asker = scene.lose(a, c).into_iter();
        to_asker
            .filter(|l| !matches!(l.message, Message::AntiEntropy(AntiEntropyMessage::ClockQuery { .. })))
            .for_each(|l| scene.deliver_packet(l));
        scene.flush(c);
    }
    assert!(scene.event_count(c, NodeEvent::AntiEntropyFullSync) >= 1);
    assert_eq!((scene.report(a).keys, scene.report(c).keys), (258, 259));
}

/// A delayed write arrives between two pages, for a key that the source has deleted and the first page omitted. It must
/// stay deleted: the join covers its dot, so nothing would supersede it later.
#[test]
fn write_delayed_into_a_full_sync_stays_deleted() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    let names: Vec<String> = (0..700).map(|number| format!("key {number}")).collect();
    let key = |name: &String| Key::new(name.clone()).unwrap();
    let first = names.iter().min_by_key(|name| key(name).hash64()).unwrap();
    let write = |name, what: Command| Command { key: key(name), ..what };
    scene.command(a, write(first, put("k", "1").with_context(&DotSet::EMPTY)));
    scene.flush(a);
    let mut late = scene.lose(a, c);
    scene.settle_without(&[c]);
    scene.command(a, write(first, delete("k")));
    scene.settle_without(&[c]);
    for name in names.iter().filter(|name| *name != first) {
        scene.command(a, write(name, put("k", "1").with_context(&DotSet::EMPTY)));
        scene.settle_without(&[c]);
    }
    // More dots than the sources can map to keys, which forces a full sync.
    for _ in 0..1100 {
        scene.command(a, put("busy", "1"));
        scene.settle_without(&[c]);
    }
    scene.start_round();
    for _ in 0..20 {
        for source in [a, b] {
            scene.deliver(c, source);
            for packet in scene.lose(source, c) {
                let page = matches!(
                    &packet.message,
                    Message::AntiEntropy(AntiEntropyMessage::PullResponse(PullResponse { next: Some(_), .. }))
                );
                scene.deliver_packet(packet);
                scene.flush(c);
                if page {
                    late.drain(..).for_each(|packet| scene.deliver_packet(packet));
                    scene.flush(c);
                }
            }
        }
    }
    assert!(late.is_empty());
    scene.anti_entropy();
    let (left, right) = (scene.report(a), scene.report(c));
    assert_eq!((left.clock, left.data_hash, left.keys), (right.clock, right.data_hash, right.keys));
    // The data-hash rule would also remove the key, but only after an alarm.
    assert_eq!(scene.event_count(c, NodeEvent::DataHashesDiffer), 0);
}

fn at_once(command: Command, seen: &DotSet) -> Command {
    command.with_context(seen).unread()
}

/// Makes `c` fall far enough behind to need a full sync, and query the clock of `a`. The response is left in flight.
fn query_clock_before_full_sync(scene: &mut Scene) {
    let [a, b, c] = scene.primaries();
    // More dots than `a` can map to keys, which forces a full sync.
    for _ in 0..200 {
        scene.command(a, at_once(delete("busy"), &DotSet::EMPTY));
        scene.settle_without(&[c]);
    }
    scene.down(c, b);
    scene.start_round();
    scene.isolate(b);
    scene.lose(a, c);
    scene.deliver(c, a);
}

/// `a` deletes a version of `k` that it has not received yet, and reports its clock to `c`, which has missed the
/// delete. Returns the delayed messages that carry the version to `a`.
fn report_clock_with_residual(scene: &mut Scene) -> Vec<Packet> {
    let [a, b, c] = scene.primaries();
    let request = scene.command(b, at_once(put("k", "1"), &DotSet::EMPTY));
    scene.flush(b);
    let late = scene.lose(b, a);
    scene.settle_without(&[a]);
    let seen = written(scene.outcome(request).unwrap()).context;
    scene.command(a, at_once(delete("k"), &seen));
    scene.settle_without(&[c]);
    query_clock_before_full_sync(scene);
    assert_eq!(scene.report(a).residual_contexts, 1);
    late
}

/// Asserts that the key is gone on `a`, and that a full sync against the earlier clock removes it on `c` too.
fn assert_removed_by_full_sync(scene: &mut Scene) {
    let [a, _, c] = scene.primaries();
    scene.flush(a);
    assert_eq!((scene.report(a).keys, scene.report(c).keys), (0, 1));
    scene.sync_pair(c, a);
    assert_eq!((scene.report(c).clock, scene.report(c).keys), (scene.report(a).clock, 0));
}

#[test]
fn full_sync_includes_a_delete_whose_residual_context_is_gone() {
    let mut scene = Scene::of(3).without_hints();
    report_clock_with_residual(&mut scene).into_iter().for_each(|packet| scene.deliver_packet(packet));
    assert_removed_by_full_sync(&mut scene);
}

#[test]
fn full_sync_includes_a_key_that_lost_its_last_sibling() {
    let mut scene = Scene::of(3).without_hints();
    let [a, _, c] = scene.primaries();
    let sibling = written(scene.run(a, at_once(put("k", "2"), &DotSet::EMPTY))).context;
    report_clock_with_residual(&mut scene);
    scene.command(c, at_once(delete("k"), &sibling));
    scene.flush(c);
    scene.deliver(c, a);
    assert_removed_by_full_sync(&mut scene);
}

/// `c` has missed some writes and receives the clock of `a`. Then `a` deletes `k`, serves the full sync, and fails
/// permanently.
fn assert_a_later_delete_spreads(mut scene: Scene) {
    let [a, b, c] = scene.primaries();
    query_clock_before_full_sync(&mut scene);
    let responses = scene.lose(a, c);
    let shown = scene.report(a).clock;
    scene.command(a, at_once(delete("k"), &shown));
    scene.flush(a);
    scene.isolate(a);
    responses.into_iter().for_each(|packet| scene.deliver_packet(packet));
    scene.sync_pair(c, a);
    assert_eq!((scene.report(c).clock, scene.report(b).clock), (shown.clone(), shown));
    assert_eq!(scene.report(b).keys, 1);

    scene.up(c, b);
    [b, c].into_iter().for_each(|by| scene.down(by, a));
    for _ in 0..4 {
        scene.start_round();
        scene.settle_without(&[a]);
    }
    assert_eq!(scene.report(b).data_hash, scene.report(c).data_hash);
    assert_eq!([b, c].map(|at| scene.event_count(at, NodeEvent::DataHashesDiffer)), [0, 0]);
}

#[test]
fn full_sync_includes_a_delete_after_the_clock_report() {
    let mut scene = Scene::of(3).without_hints();
    let [a, ..] = scene.primaries();
    written(scene.run(a, at_once(put("k", "1"), &DotSet::EMPTY)));
    assert_a_later_delete_spreads(scene);
}

#[test]
fn full_sync_includes_a_delete_of_a_key_unknown_to_the_requester() {
    let mut scene = Scene::of(3).without_hints();
    let [a, _, c] = scene.primaries();
    scene.command(a, at_once(put("k", "1"), &DotSet::EMPTY));
    scene.settle_without(&[c]);
    assert_a_later_delete_spreads(scene);
}

#[test]
fn recent_delete_removes_nothing_when_equal_clocks_hide_different_data() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    let first = written(scene.run(a, at_once(put("k", "1"), &DotSet::EMPTY))).context;
    written(scene.run(a, at_once(delete("k"), &first)));
    scene.command(b, at_once(put("k", "2"), &DotSet::EMPTY));
    scene.flush(b);
    // Inject the fault that the data-hash rule detects: `a` gets the dot without its version.
    for mut packet in scene.lose(b, a) {
        let Message::Replicate(ReplicateRequest { state, .. }) = &mut packet.message else { continue };
        state.versions.clear();
        scene.deliver_packet(packet);
    }
    scene.settle();
    // A restarted node compares immediately, while the delete is still among the recent deletes of `a`.
    scene.down(b, c);
    scene.restart(b);
    scene.wait(1);
    scene.settle();
    assert!(scene.event_count(b, NodeEvent::DataHashesDiffer) > 0);
    assert_eq!([a, b, c].map(|at| scene.report(at).keys), [0, 1, 1]);
    scene.up(b, c);
    scene.anti_entropy();
    assert_eq!([a, b, c].map(|at| scene.report(at).keys), [0, 1, 1]);
}

/// Writes `key` at `coordinator`. The nodes in `lacking` get its dot without its version.
fn write_and_hide(scene: &mut Scene, key: &'static str, coordinator: NodeId, lacking: &[NodeId]) {
    scene.command(coordinator, at_once(put(key, "1"), &DotSet::EMPTY));
    scene.flush(coordinator);
    for node in lacking {
        for mut packet in scene.lose(coordinator, *node) {
            let Message::Replicate(ReplicateRequest { state, .. }) = &mut packet.message else { continue };
            state.versions.clear();
            scene.deliver_packet(packet);
        }
    }
    scene.settle();
}

#[test]
fn only_a_key_that_a_majority_lacks_under_equal_clocks_is_removed() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    // This state arises if `b` accepts an overwritten version after a clock reset, and its successor then expires.
    write_and_hide(&mut scene, "stray", b, &[a, c]);
    write_and_hide(&mut scene, "kept", a, &[c]);
    assert_eq!([a, b, c].map(|at| scene.report(at).keys), [1, 2, 0]);
    scene.anti_entropy();
    assert_eq!([a, b, c].map(|at| scene.report(at).keys), [1, 1, 0]);
    assert_eq!(scene.report(b), scene.report(a));
}

#[test]
fn keys_omitted_by_a_full_sync_are_read_in_bounded_batches() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    let key = |number: usize| Key::new(format!("key {number}")).unwrap();
    for number in 0..2000 {
        scene.command(a, Command { key: key(number), ..put("k", "1").with_context(&DotSet::EMPTY) });
        scene.settle();
    }
    for number in 0..2000 {
        scene.command(a, Command { key: key(number), ..delete("k") });
        scene.settle_without(&[c]);
    }
    assert_eq!((scene.report(a).keys, scene.report(c).keys), (0, 2000));
    scene.hold_reads(c);
    scene.start_round();
    for _ in 0..40 {
        for source in [a, b] {
            scene.deliver(c, source);
            scene.deliver(source, c);
            assert!(scene.reads_waiting(c) <= 300, "{}", scene.reads_waiting(c));
            scene.flush(c);
        }
        scene.read(c);
        scene.flush(c);
    }
    assert_eq!(scene.report(c).keys, 0);
}

/// A new actor has no dots, so it changes no clock, and the restarted node still maps its old dots to keys.
#[test]
fn restart_with_a_new_actor_needs_no_full_sync() {
    let mut scene = Scene::of(3).without_hints();
    let nodes @ [a, ..] = behind(&mut scene, &["k", "l"]);
    scene.restart_with_new_actor(a);
    behind(&mut scene, &["m"]);
    scene.anti_entropy();
    assert_eq!(nodes.map(|node| scene.report(node).keys), [3; 3]);
    assert_eq!(nodes.map(|node| scene.event_count(node, NodeEvent::AntiEntropyFullSync)), [0; 3]);
}

/// Restarts all nodes with small limits, and writes 60 keys that the third primary misses. Returns its packets.
fn far_behind(scene: &mut Scene) -> (Vec<Packet>, [NodeId; 3]) {
    restart_with_small_limits(scene);
    miss_sixty_keys(scene)
}

fn restart_with_small_limits(scene: &mut Scene) {
    scene.config.page_objects = 4;
    scene.config.recent_dots = 2;
    scene.config.max_clock_ranges = 3;
    scene.primaries().into_iter().for_each(|node| scene.restart(node));
}

fn miss_sixty_keys(scene: &mut Scene) -> (Vec<Packet>, [NodeId; 3]) {
    let [a, b, c] = scene.primaries();
    let mut missed = Vec::new();
    for number in 0..60 {
        scene.command(a, put(format!("k{number}").leak(), "1").with(|own| own.r = Quorum::Count(1)));
        missed.extend(scene.lose(a, c));
        scene.settle_without(&[c]);
    }
    (missed, [a, b, c])
}

/// Runs one exchange of the anti-entropy messages between two nodes, and loses their other messages.
fn exchange(scene: &mut Scene, requester: NodeId, source: NodeId) {
    for (from, to) in [(requester, source), (source, requester)] {
        for packet in scene.lose(from, to) {
            if matches!(packet.message, Message::AntiEntropy(_)) {
                scene.deliver_packet(packet);
            }
        }
        scene.flush(to);
    }
}

fn start_full_sync(scene: &mut Scene, requester: NodeId, source: NodeId) {
    for _ in 0..8 {
        scene.start_round();
        (0..3).for_each(|_| exchange(scene, requester, source));
        if scene.event_count(requester, NodeEvent::AntiEntropyFullSync) > 0 {
            return;
        }
    }
    panic!("no full sync has started");
}

#[test]
fn full_sync_does_not_fragment_the_clock() {
    let mut scene = Scene::of(3).without_hints();
    let (_, [a, _, c]) = far_behind(&mut scene);
    start_full_sync(&mut scene, c, a);
    for _ in 0..40 {
        scene.wait(10);
        exchange(&mut scene, c, a);
        assert!(scene.report(c).clock.ranges() <= 4);
    }
    assert_eq!(scene.report(c), scene.report(a));
}

#[test]
fn forced_recovery_finds_the_revisions_of_an_unfinished_full_sync_in_the_clock() {
    let mut scene = Scene::of(3).without_hints();
    restart_with_small_limits(&mut scene);
    let ([a, _, c], first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"k")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    miss_sixty_keys(&mut scene);
    start_full_sync(&mut scene, c, a);
    for _ in 0..4 {
        scene.wait(10);
        exchange(&mut scene, c, a);
    }
    scene.restart(c);
    let keys = scene.report(c).keys as u64;
    assert!(scene.report(c).clock.len() < keys);

    start_generation(&mut scene, c, &strong, &Arc::new(strong.with_forced_recovery(1_000).unwrap()));
    scene.flush(c);
    assert_eq!(scene.report(c).clock.len(), keys);
}

#[test]
fn full_sync_continues_after_a_lost_request() {
    let mut scene = Scene::of(3).without_hints();
    let (_, [a, _, c]) = far_behind(&mut scene);
    start_full_sync(&mut scene, c, a);
    exchange(&mut scene, c, a);
    scene.wait(100);
    let is_pull = |packet: &Packet| matches!(packet.message, Message::AntiEntropy(AntiEntropyMessage::Pull(_)));
    assert!(scene.lose(c, a).iter().any(is_pull));
    for _ in 0..100 {
        scene.wait(100);
        exchange(&mut scene, c, a);
    }
    assert_eq!(scene.event_count(c, NodeEvent::AntiEntropyFullSync), 1);
    assert_eq!(scene.report(c), scene.report(a));
}

#[test]
fn full_sync_ends_once_the_missing_writes_have_arrived() {
    let mut scene = Scene::of(3).without_hints();
    let (delayed, [a, _, c]) = far_behind(&mut scene);
    start_full_sync(&mut scene, c, a);
    assert_eq!(scene.event_count(c, NodeEvent::AntiEntropyCompleted), 0);
    delayed.into_iter().for_each(|packet| scene.deliver_packet(packet));
    scene.flush(c);
    (0..2).for_each(|_| exchange(&mut scene, c, a));
    assert_eq!(scene.event_count(c, NodeEvent::AntiEntropyCompleted), 1);
    assert_eq!(scene.report(c), scene.report(a));
}
