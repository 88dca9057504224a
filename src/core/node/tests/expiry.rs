//! Expired versions are removed from all replicas by a delete that affects no other version.

use super::scene::{CommandExt, Scene, failure, get, put, put_sibling, values, written};
use crate::control::{ClusterTime, View};
use crate::node::{Input, NodeEvent, ReadKind};
use crate::replication::{Command, Condition, Failure, IfAbsent, NewExpiry, Operation, Outcome, Quorum};
use dunlin_model::base::{Key, NodeId, Time, WallTime};
use std::time::Duration;

const DEFAULT_TTL_MS: u64 = 77_000;

fn expiring(command: Command, ttl_ms: u64) -> Command {
    with_expiry(command, NewExpiry::Ttl(Some(ttl_ms)))
}

fn keeping(command: Command) -> Command {
    with_expiry(command, NewExpiry::Keep(IfAbsent { ttl_ms: Some(DEFAULT_TTL_MS) }))
}

fn with_expiry(mut command: Command, expiry: NewExpiry) -> Command {
    if let Operation::Write { content: Some(content), .. } = &mut command.operation {
        content.expiry = expiry;
    }
    command
}

fn set_time(scene: &mut Scene, node: NodeId, time: ClusterTime) {
    let view = View { time, ..View::clone(&scene.view(node, &[])) };
    scene.feed(node, Input::View(view.into()));
}

fn unconfirmed() -> ClusterTime {
    ClusterTime { confirmed_until: Time(0), ..ClusterTime::default() }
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
    for _ in 0..12 {
        scene.wait(250);
        scene.settle();
    }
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
    let [leader, ..] = scene.primaries();
    // The leader now removes nothing.
    set_time(&mut scene, leader, unconfirmed());
    scene.run(leader, expiring(put("lock", "held"), 1_000));
    let taken = |outcome: &Outcome| matches!(outcome, Outcome::Written(_));
    assert!(!taken(&scene.run(leader, put("lock", "mine").only_if(Condition::Absent))));
    assert!(taken(&scene.run(leader, put("lock", "renewed").only_if(Condition::Exists))));
    scene.run(leader, expiring(put("lock", "held"), 1_000));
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
    for _ in 0..10 {
        scene.wait(500);
        scene.settle();
    }
    assert_eq!(keys(&mut scene), [1, 1, 1]);
}

#[test]
fn node_without_a_confirmed_time_removes_nothing() {
    let mut scene = Scene::of(3);
    let [leader, ..] = scene.primaries();
    scene.run(leader, expiring(put("k", "goes"), 1_000));
    scene.primaries().into_iter().for_each(|node| set_time(&mut scene, node, unconfirmed()));
    scene.wait(5_000);
    scene.settle();
    assert_eq!(keys(&mut scene), [1, 1, 1]);
    set_time(&mut scene, leader, ClusterTime::default());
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
    // The registers are checked once after a start.
    scene.wait(101);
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

#[test]
fn skewed_node_sets_and_removes_ttls_by_the_cluster_time() {
    let mut scene = Scene::of(3);
    let [leader, ..] = scene.primaries();
    for node in scene.primaries() {
        set_time(&mut scene, node, ClusterTime { offset_ms: Some(5_000), ..ClusterTime::default() });
    }
    let result = written(scene.run(leader, expiring(put("k", "goes"), 3_000)));
    assert_eq!((result.written_at.wall(), result.expires_at), (WallTime(5_000), Some(WallTime(8_000))));
    for (wait_ms, left) in [(2_500, 1), (1_000, 0)] {
        scene.wait(wait_ms);
        scene.settle();
        assert_eq!(keys(&mut scene), [left; 3]);
    }
}

#[test]
fn node_that_is_measuring_clocks_serves_no_keys() {
    let mut scene = Scene::of(3);
    let [leader, ..] = scene.primaries();
    set_time(&mut scene, leader, ClusterTime { is_measuring: true, ..unconfirmed() });
    for command in [get("k"), put("k", "1")] {
        assert_eq!(failure(Some(scene.run(leader, command))), Failure::NotReady);
    }
}

#[test]
fn next_replica_takes_over_from_one_that_fails_undetected() {
    let mut scene = Scene::of(3);
    let [leader, ..] = scene.primaries();
    scene.run(leader, expiring(put("k", "goes"), 1_000));
    for _ in 0..10 {
        scene.wait(250);
        scene.settle_without(&[leader]);
    }
    assert_eq!(keys(&mut scene)[1..], [0, 0]);
}

#[test]
#[ignore = "slow tier"]
fn backlog_is_deleted_without_pauses_even_after_a_restart() {
    for restarts in [0, 3] {
        let mut scene = Scene::of(3);
        let nodes = scene.primaries();
        for number in 0..2_500 {
            let key = Key::new(number.to_string()).unwrap();
            scene.command(nodes[0], Command { key, ..expiring(put("k", "goes"), 1_000) });
        }
        scene.settle();
        nodes[..restarts].iter().for_each(|node| scene.restart(*node));
        for wait_ms in [2_500, 5, 5, 5, 5] {
            scene.wait(wait_ms);
            scene.settle();
        }
        assert_eq!(keys(&mut scene), [0, 0, 0]);
    }
}

#[test]
fn failed_expiry_is_retried_after_the_cluster_time_has_moved_back() {
    let (mut scene, node) = (Scene::of(1), NodeId(1));
    scene.run(node, expiring(put("k", "goes"), 10_000));
    // Let the first sweep finish.
    scene.wait(3_000);
    scene.hold_reads(node);
    scene.set_wall_clock(WallTime(9_000_000));
    scene.wait(1_500);
    assert_eq!(scene.reads_waiting(node), 1);
    scene.fail_reads(node);
    scene.set_wall_clock(WallTime(2_000_000));
    for _ in 0..4 {
        scene.wait(1_000);
        scene.read(node);
        scene.settle();
    }
    assert_eq!(scene.report(node).keys, 0);
}

#[test]
fn kept_expiry_is_that_of_a_version_which_the_coordinator_has_missed() {
    for condition in [Condition::Always, Condition::Exists] {
        let mut scene = Scene::of(3);
        let [stale, other, _] = scene.primaries();
        scene.run(other, expiring(put("k", "old"), 10_000));
        let request = scene.command(other, expiring(put("k", "new"), 50_000));
        scene.settle_without(&[stale]);
        scene.wait(200);
        scene.settle_without(&[stale]);
        let missed = written(scene.outcome(request).unwrap());
        scene.isolate(stale);
        let entry = if condition == Condition::Always { stale } else { other };
        let command = keeping(put("k", "kept")).only_if(condition).with(|options| options.r = Quorum::Count(1));
        assert_eq!(written(scene.run(entry, command)).expires_at, missed.expires_at);
    }
}

#[test]
fn kept_expiry_is_the_latest_of_the_superseded_siblings() {
    let mut scene = Scene::of(3);
    let [node, ..] = scene.primaries();
    let mut write = |command| written(scene.run(node, command));
    let older = write(expiring(put("k", "older"), 50_000));
    write(put_sibling("k", "newer".into()));
    assert_eq!(write(keeping(put("k", "a")).with_context(&older.context)).expires_at, older.expires_at);

    assert_eq!(write(keeping(put("k", "merged"))).expires_at, None, "one sibling was permanent");

    let longest = write(expiring(put("k", "longest"), 20_000));
    write(expiring(put_sibling("k", "newest".into()), 10_000));
    assert_eq!(write(keeping(put("k", "b"))).expires_at, longest.expires_at);
    let outdated = write(keeping(put("k", "c")).with_context(&older.context));
    assert_eq!(outdated.expires_at, longest.expires_at);
}

#[test]
fn expiry_of_an_expired_version_is_not_kept() {
    let mut scene = Scene::of(3);
    let [node, ..] = scene.primaries();
    scene.run(node, expiring(put("k", "old"), 1));
    scene.wait(5);
    let result = written(scene.run(node, keeping(put("k", "new"))));
    assert_eq!(result.expires_at, Some(WallTime(result.written_at.wall().0 + DEFAULT_TTL_MS)));
}

#[test]
fn clean_restart_keeps_the_ttls_that_the_sweep_has_not_reached() {
    let (mut scene, node) = (Scene::new(4, &[3]), NodeId(1));
    let numbered = |number: usize, command| Command { key: Key::new(number.to_string()).unwrap(), ..command };
    for number in 0..1_000 {
        scene.run(node, numbered(number, put("k", "stays")));
    }
    for number in 1_000..1_010 {
        scene.run(node, numbered(number, expiring(put("k", "scheduled"), 100)));
    }
    for number in 1_010..1_020 {
        scene.command(node, numbered(number, expiring(put("k", "in flight"), 100)));
    }
    scene.stop_and_restart(node, 2);
    assert_eq!(scene.key_count(node), 1_020);
    for _ in 0..2 {
        scene.wait(300);
        scene.settle();
    }
    assert_eq!(scene.key_count(node), 1_000);
}

#[test]
fn put_over_an_expired_value_creates_the_key() {
    // A restart empties the version cache.
    for (condition, restarts) in [(Condition::Absent, 0), (Condition::Always, 0), (Condition::Always, 3)] {
        let mut scene = Scene::of(3);
        let nodes = scene.primaries();
        scene.run(nodes[0], expiring(put("k", "first"), 10));
        assert!(!written(scene.run(nodes[0], expiring(put("k", "second"), 10))).created);
        nodes[..restarts].iter().for_each(|node| scene.restart(*node));
        scene.wait(10);
        scene.settle();
        assert_eq!(keys(&mut scene), [1, 1, 1]);
        assert!(written(scene.run(nodes[0], put("k", "third").only_if(condition))).created);
    }
}

#[test]
fn expiry_leaves_room_for_clients_unless_they_are_idle() {
    let (mut scene, node) = (Scene::of(1), NodeId(1));
    scene.wait(1);
    for number in 0..2_100 {
        let key = Key::new(number.to_string()).unwrap();
        scene.run(node, Command { key, ..expiring(put("k", "goes"), 10_000) });
    }
    // Let the first sweep finish.
    for _ in 0..9 {
        scene.wait(1_100);
        scene.settle();
    }
    scene.hold_reads(node);
    scene.take_read_kinds(node);
    let mut started = 0;
    let mut started_after = |wait_ms| {
        scene.run(node, get("absent"));
        scene.wait(wait_ms);
        started += scene.take_read_kinds(node).len();
        started
    };
    assert!((256..300).contains(&started_after(600)));
    assert!((300..350).contains(&started_after(600)));
    assert_eq!(started_after(1_100), 2_048);
}

#[test]
fn expiry_and_its_sweep_start_a_limited_number_of_background_reads() {
    for (restarts, limit) in [(0, 2_048), (1, 512)] {
        let (mut scene, node) = (Scene::of(1), NodeId(1));
        scene.wait(1);
        for number in 0..2_100 {
            let key = Key::new(number.to_string()).unwrap();
            scene.run(node, Command { key, ..expiring(put("k", "goes"), 500) });
        }
        (0..restarts).for_each(|_| scene.restart(node));
        scene.hold_reads(node);
        scene.take_read_kinds(node);
        scene.wait(1_100);
        let reads = scene.take_read_kinds(node);
        assert!((256..=limit).contains(&reads.len()), "{}", reads.len());
        assert!(reads.iter().all(|kind| *kind == ReadKind::Background));
    }
}
