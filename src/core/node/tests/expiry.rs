//! Expired versions are removed from all replicas by a delete that affects no other version.

use super::scene::{CommandExt, Packet, Scene, get, put, put_sibling, values};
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

/// Reports `wall` to `to` as the wall clock of `from`.
fn report_clock(scene: &mut Scene, from: NodeId, to: NodeId, wall: WallTime) {
    let message = Message::AntiEntropy(AntiEntropyMessage::ClockResponse {
        session: 0,
        source: (Actor(0), 0),
        clocks: Vec::new(),
        wall,
    });
    scene.deliver_packet(Packet { from, to, message });
}

/// Returns the number of keys on each primary.
fn keys(scene: &mut Scene) -> Vec<usize> {
    scene.primaries().map(|node| scene.report(node).keys).to_vec()
}

#[test]
fn expiry_deletes_only_the_expired_version_on_all_replicas() {
    let mut scene = Scene::of(3);
    let [leader, other, _] = scene.primaries();
    scene.run(other, expiring(put("k", "goes"), 1_000));
    scene.run(other, put_sibling("k", "stays".into()));
    scene.run(other, expiring(put("gone", "goes"), 1_000));
    scene.anti_entropy();
    assert_eq!(values(&scene.run(other, get("k"))), ["stays"]);
    assert_eq!(keys(&mut scene), [1, 1, 1]);
    let reports = scene.primaries().map(|node| scene.report(node));
    assert!(
        reports.iter().all(|report| (&report.clock, report.data_hash) == (&reports[0].clock, reports[0].data_hash))
    );
    assert!(reports[0].clock.of(scene.actor(leader)).is_some(), "the delete has a dot of its coordinator");
    assert!(scene.event_count(leader, NodeEvent::VersionExpired) >= 2);
    assert_eq!(scene.event_count(other, NodeEvent::VersionExpired), 0);
    scene.assert_idle();
}

#[test]
fn conditions_treat_an_expired_version_as_absent() {
    let mut scene = Scene::of(3);
    let [leader, others @ ..] = scene.primaries();
    // The leader's clock now looks skewed, so it removes nothing.
    others.iter().for_each(|node| report_clock(&mut scene, *node, leader, WallTime(1)));
    scene.run(leader, expiring(put("lock", "held"), 1_000));
    let taken = |outcome: &Outcome| matches!(outcome, Outcome::Written(_));
    assert!(!taken(&scene.run(leader, put("lock", "mine").only_if(Condition::Absent))));
    assert!(taken(&scene.run(leader, put("lock", "renewed").only_if(Condition::Exists))));
    scene.run(leader, expiring(put("lock", "held"), 1_000));
    others.iter().for_each(|node| report_clock(&mut scene, *node, leader, WallTime(1)));
    scene.wait(1_000);
    assert!(!taken(&scene.run(leader, put("lock", "renewed").only_if(Condition::Exists))));
    assert!(taken(&scene.run(leader, put("lock", "mine").only_if(Condition::Absent))));
}

#[test]
fn sweep_finds_versions_written_before_a_restart() {
    let mut scene = Scene::of(3);
    let nodes = scene.primaries();
    scene.run(nodes[0], expiring(put("k", "goes"), 1_000));
    scene.run(nodes[0], put("l", "stays"));
    nodes.iter().for_each(|node| scene.restart(*node));
    scene.anti_entropy();
    assert_eq!(keys(&mut scene), [1, 1, 1]);
}

#[test]
fn node_with_a_skewed_clock_removes_nothing() {
    let mut scene = Scene::of(3);
    let [leader, others @ ..] = scene.primaries();
    scene.run(leader, expiring(put("k", "goes"), 1_000));
    others.iter().for_each(|node| report_clock(&mut scene, *node, leader, WallTime(1)));
    scene.wait(5_000);
    scene.settle();
    assert_eq!(keys(&mut scene), [1, 1, 1]);
    others.iter().for_each(|node| report_clock(&mut scene, *node, leader, WallTime(1_005_000)));
    scene.wait(1_000);
    scene.settle();
    assert_eq!(keys(&mut scene), [0, 0, 0]);
}

#[test]
fn idle_expiry_shares_the_anti_entropy_wake_ups() {
    let mut scene = Scene::of(3);
    let [leader, others @ ..] = scene.primaries();
    scene.set_anti_entropy_interval(Duration::from_secs(1));
    scene.restart(leader);
    scene.wait(1);
    let rounds = |scene: &mut Scene| others.iter().map(|other| scene.lose(leader, *other).len()).sum::<usize>();
    rounds(&mut scene);
    assert_eq!(scene.wake_ups(leader, 60), rounds(&mut scene));
}

#[test]
fn version_is_removed_promptly_after_an_idle_period() {
    let mut scene = Scene::of(3);
    let [leader, ..] = scene.primaries();
    scene.anti_entropy();
    scene.run(leader, expiring(put("k", "goes"), 60_100));
    assert_eq!(scene.wake_ups(leader, 50), 50);
    scene.wait(10_350);
    scene.settle();
    assert_eq!(keys(&mut scene), [0, 0, 0]);
}
