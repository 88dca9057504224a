//! Expired versions go from every replica by one delete, and nothing goes with them.

use super::scene::{Letter, Scene, Wish, get, put, put_beside, values};
use crate::base::{NodeId, WallTime};
use crate::causal::Actor;
use crate::node::NodeEvent;
use crate::replication::{AntiEntropyMessage, Command, Condition, Message, Operation, Outcome};
use std::time::Duration;

fn expiring(mut command: Command, ttl_ms: u64) -> Command {
    if let Operation::Write { content: Some(content), .. } = &mut command.operation {
        content.ttl_ms = Some(ttl_ms);
    }
    command
}

/// What `from` says of its wall clock.
fn tell_clock(scene: &mut Scene, from: NodeId, to: NodeId, wall: WallTime) {
    let message = Message::AntiEntropy(AntiEntropyMessage::ClockResponse {
        session: 0,
        source: (Actor(0), 0),
        clocks: Vec::new(),
        wall,
    });
    scene.hand_over(Letter { from, to, message });
}

/// Keys at each primary.
fn keys(scene: &mut Scene) -> Vec<usize> {
    scene.primaries().map(|node| scene.report(node).keys).to_vec()
}

#[test]
pub(super) fn an_expired_version_goes_by_a_delete_that_has_seen_it_alone() {
    let mut scene = Scene::of(3);
    let [leader, other, _] = scene.primaries();
    scene.ask(other, expiring(put("k", "goes"), 1_000));
    scene.ask(other, put_beside("k", "stays".into()));
    scene.ask(other, expiring(put("gone", "goes"), 1_000));
    scene.exchange();
    assert_eq!(values(&scene.ask(other, get("k"))), ["stays"]);
    assert_eq!(keys(&mut scene), [1, 1, 1]);
    let reports = scene.primaries().map(|node| scene.report(node));
    assert!(
        reports.iter().all(|report| (&report.clock, report.data_hash) == (&reports[0].clock, reports[0].data_hash))
    );
    assert!(reports[0].clock.of(scene.actor(leader)).is_some(), "the delete has a dot of its coordinator");
    assert!(scene.noticed(leader, NodeEvent::VersionExpired) >= 2);
    assert_eq!(scene.noticed(other, NodeEvent::VersionExpired), 0);
    scene.assert_idle();
}

#[test]
fn what_has_expired_counts_as_absent_before_it_is_removed() {
    let mut scene = Scene::of(3);
    let [leader, others @ ..] = scene.primaries();
    // So it removes nothing.
    others.iter().for_each(|node| tell_clock(&mut scene, *node, leader, WallTime(1)));
    scene.ask(leader, expiring(put("lock", "held"), 1_000));
    let taken = |outcome: &Outcome| matches!(outcome, Outcome::Written(_));
    assert!(!taken(&scene.ask(leader, put("lock", "mine").only_if(Condition::Absent))));
    assert!(taken(&scene.ask(leader, put("lock", "held still").only_if(Condition::Exists))));
    scene.ask(leader, expiring(put("lock", "held"), 1_000));
    others.iter().for_each(|node| tell_clock(&mut scene, *node, leader, WallTime(1)));
    scene.wait(1_000);
    assert!(!taken(&scene.ask(leader, put("lock", "held still").only_if(Condition::Exists))));
    assert!(taken(&scene.ask(leader, put("lock", "mine").only_if(Condition::Absent))));
}

#[test]
fn what_was_written_before_a_restart_is_found() {
    let mut scene = Scene::of(3);
    let nodes = scene.primaries();
    scene.ask(nodes[0], expiring(put("k", "goes"), 1_000));
    scene.ask(nodes[0], put("l", "stays"));
    nodes.iter().for_each(|node| scene.restart(*node));
    scene.exchange();
    assert_eq!(keys(&mut scene), [1, 1, 1]);
}

#[test]
fn a_node_whose_clock_is_not_that_of_the_others_removes_nothing() {
    let mut scene = Scene::of(3);
    let [leader, others @ ..] = scene.primaries();
    scene.ask(leader, expiring(put("k", "goes"), 1_000));
    others.iter().for_each(|node| tell_clock(&mut scene, *node, leader, WallTime(1)));
    scene.wait(5_000);
    scene.settle();
    assert_eq!(keys(&mut scene), [1, 1, 1]);
    others.iter().for_each(|node| tell_clock(&mut scene, *node, leader, WallTime(1_005_000)));
    scene.wait(1_000);
    scene.settle();
    assert_eq!(keys(&mut scene), [0, 0, 0]);
}

#[test]
fn while_nothing_is_about_to_expire_a_node_wakes_for_its_rounds_alone() {
    let mut scene = Scene::of(3);
    let [leader, others @ ..] = scene.primaries();
    scene.exchanging_every(Duration::from_secs(1));
    scene.restart(leader);
    scene.wait(1);
    let rounds = |scene: &mut Scene| others.iter().map(|other| scene.lose(leader, *other).len()).sum::<usize>();
    rounds(&mut scene);
    assert_eq!(scene.wake_ups(leader, 60), rounds(&mut scene));
}

#[test]
fn what_expires_after_a_long_rest_is_removed_as_soon_as_ever() {
    let mut scene = Scene::of(3);
    let [leader, ..] = scene.primaries();
    scene.exchange();
    scene.ask(leader, expiring(put("k", "goes"), 60_100));
    assert_eq!(scene.wake_ups(leader, 50), 50);
    scene.wait(10_350);
    scene.settle();
    assert_eq!(keys(&mut scene), [0, 0, 0]);
}
