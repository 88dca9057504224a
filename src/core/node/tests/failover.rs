//! Strong writes whose proposer stops responding.

use super::scene::{CommandExt, Scene, delete, get, put, values, written};
use super::transactions::{run_for, strong_scene_with_shards};
use crate::node::{NodeEvent, WaitTarget};
use crate::replication::Condition;
use dunlin_model::base::{NodeId, WallTime};
use std::collections::BTreeSet;

/// Returns a cluster whose first node holds the ballot of the only partition.
fn scene() -> (Scene, [NodeId; 3]) {
    let (mut scene, nodes) = strong_scene_with_shards(1, [1; 3]);
    run_for(&mut scene, 5_000, &[]);
    written(scene.run(nodes[2], put("s/other", "1")));
    (scene, nodes)
}

#[test]
fn open_calls_name_the_silent_peers_of_eventual_and_strong_requests() {
    for command in [get("k"), put("k", "1"), get("s/key"), put("s/key", "1")] {
        let (mut scene, [a, b, c]) = scene();
        scene.command(a, command.clone());
        let mut targets = BTreeSet::new();
        for _ in 0..8 {
            run_for(&mut scene, 200, &[b, c]);
            targets.extend(scene.wait_targets(a));
        }
        targets.remove(&WaitTarget::Disk);
        assert_eq!(targets, BTreeSet::from([b, c].map(WaitTarget::Peer)), "{command:?}");
    }
}

#[test]
fn late_copy_of_a_step_does_not_undo_a_delete() {
    // The receipt is still there, was acknowledged, or was forgotten with its sender.
    for (deleter, pause_ms) in [(1, 0), (2, 0), (1, 7_000)] {
        let (mut scene, nodes @ [a, _, c]) = scene();
        let request = scene.command(c, put("s/key", "1"));
        let late = scene.lose(c, a);
        run_for(&mut scene, 100, &[a]);
        written(scene.outcome(request).unwrap());
        scene.settle();
        run_for(&mut scene, pause_ms, &[]);
        let request = scene.command(nodes[deleter], delete("s/key"));
        run_for(&mut scene, 200, &[]);
        written(scene.outcome(request).unwrap());
        late.into_iter().for_each(|packet| scene.deliver_packet(packet));
        run_for(&mut scene, 200, &[]);
        assert_eq!(values(&scene.run(a, get("s/key"))), [""; 0]);
    }
}

#[test]
fn second_proposer_returns_the_result_of_the_first() {
    let (mut scene, [a, b, c]) = scene();
    let request = scene.command(c, put("s/key", "1").only_if(Condition::Absent));
    scene.deliver(c, a);
    scene.settle_without(&[c]);
    scene.isolate(a);
    assert_eq!(scene.key_count(b), 2);
    run_for(&mut scene, 100, &[a]);
    assert!(written(scene.outcome(request).unwrap()).created);
}

#[test]
fn proposer_that_waits_for_disks_gets_no_competitor() {
    let (mut scene, nodes @ [a, b, c]) = scene();
    let failed_rounds = |scene: &mut Scene| nodes.map(|node| scene.event_count(node, NodeEvent::StrongRoundFailed));
    let before = (failed_rounds(&mut scene), scene.event_count(b, NodeEvent::StrongRoundChosen));
    let request = scene.command(c, put("s/key", "1"));
    for _ in 0..90 {
        scene.deliver(c, a);
        scene.deliver(a, c);
        scene.wait(10);
    }
    assert_eq!(scene.outcome(request), None);
    run_for(&mut scene, 100, &[]);
    written(scene.outcome(request).unwrap());
    assert_eq!((failed_rounds(&mut scene), scene.event_count(b, NodeEvent::StrongRoundChosen)), before);
}

#[test]
fn writes_continue_after_the_clock_has_moved_back() {
    let (mut scene, [a, b, c]) = scene();
    for (node, wall) in [(a, 4_000_000_000_000), (b, 4_000_000_010_000), (c, 2_000_000_000_000)] {
        scene.set_wall_clock(WallTime(wall));
        written(scene.run(node, put("s/key", "1")));
    }
}

#[test]
fn proposer_that_sends_but_receives_nothing_is_replaced() {
    let (mut scene, [a, _, c]) = scene();
    let request = scene.command(c, put("s/key", "1"));
    for _ in 0..10 {
        scene.command(a, get("s/other"));
        scene.deliver(a, c);
        scene.settle_without(&[a]);
        scene.wait(10);
    }
    written(scene.outcome(request).unwrap());
}
