use super::scene::{CommandExt, Scene, delete, failure, get, put, values, written};
use crate::node::{Input, NodeEvent, WaitTarget};
use crate::replication::{Command, Failure, Message, Quorum, Refusal, StoreReply};
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;
use dunlin_store::{Body, DiskSpace};

/// Returns a cluster whose first primary sees the others as down, so that its writes do not leave it.
fn isolated() -> (Scene, [NodeId; 3]) {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    [b, c].into_iter().for_each(|peer| scene.down(a, peer));
    (scene, [a, b, c])
}

/// Returns a put that supersedes nothing and needs one copy.
fn sibling(value: &'static str) -> Command {
    put("k", value).with_context(&DotSet::EMPTY).with(|own| own.w = Quorum::Count(1))
}

#[test]
fn failed_append_fails_all_later_appends_once() {
    let (mut scene, [a, ..]) = isolated();
    let requests = ["1", "2", "3"].map(|value| scene.command(a, sibling(value)));
    scene.fail_appends(a);
    for request in requests {
        assert_eq!(failure(scene.outcome(request)), Failure::DiskFull);
    }
    assert_eq!((scene.resumed(a), scene.recipients(a)), (1, vec![]));
    scene.assert_idle();
}

#[test]
fn sent_write_continues_if_its_append_fails() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, _] = scene.primaries();
    let seen = written(scene.run(a, put("k", "1"))).context;
    let request = scene.command(a, put("k", "2").with_context(&seen));
    scene.fail_appends(a);
    scene.settle();
    assert_eq!(written(scene.outcome(request).unwrap()).acks, 2);
    // An abort record would precede this write, and make the value look deleted.
    written(scene.run(a, sibling("3")));
    scene.anti_entropy();
    assert_eq!(values(&scene.run(a, get("k"))), ["2", "3"]);
    assert_eq!(scene.report(a).clock, scene.report(b).clock);
}

#[test]
fn failed_write_has_an_unknown_outcome_if_a_later_write_has_sent_it() {
    let (mut scene, [a, b, _]) = isolated();
    let first = scene.command(a, sibling("1"));
    scene.up(a, b);
    scene.command(a, sibling("2"));
    scene.fail_appends(a);
    scene.settle();
    scene.wait(2_000);
    assert!(matches!(failure(scene.outcome(first)), Failure::OutcomeUnknown { .. }));
    assert_eq!(values(&scene.run(b, get("k"))), ["1", "2"]);
}

#[test]
fn aborted_dots_are_recorded_before_the_next_dot_is_allocated() {
    let (mut scene, [a, b, c]) = isolated();
    scene.run(a, sibling("1"));
    scene.command(a, sibling("2"));
    scene.command(a, sibling("3"));
    scene.fail_appends(a);
    let actor = scene.actor(a);
    [b, c].into_iter().for_each(|peer| scene.up(a, peer));
    let next = scene.command(a, sibling("4"));
    let bodies: Vec<Body> = scene.appended(a).into_iter().map(|record| record.body).collect();
    let [Body::Abort { dots }, Body::Object { dots: next_dots, .. }] = &bodies[..] else { panic!("{bodies:?}") };
    assert_eq!(dots.of(actor).map(|own| own.ranges().collect::<Vec<_>>()), Some(vec![(2, 3)]));
    assert_eq!(next_dots.of(actor).unwrap().highest(), 4);
    scene.settle();
    written(scene.outcome(next).unwrap());
    assert_eq!(values(&scene.run(b, get("k"))), ["1", "4"]);
    scene.anti_entropy();
    assert_eq!(scene.report(c).clock, scene.report(a).clock, "aborted dots must not leave a permanent gap");
}

#[test]
fn failed_abort_record_is_appended_again() {
    let (mut scene, [a, ..]) = isolated();
    for _ in 0..3 {
        scene.command(a, sibling("x"));
        scene.fail_appends(a);
    }
    scene.command(a, sibling("1"));
    scene.settle();
    assert_eq!(scene.report(a).clock.len(), 4);
    assert!(scene.report(a).clock.iter().all(|(_, counters)| counters.is_contiguous()));
}

#[test]
fn write_after_a_failed_append_builds_on_the_durable_state() {
    let (mut scene, [a, ..]) = isolated();
    scene.run(a, sibling("1"));
    let lost = scene.command(a, sibling("2"));
    scene.fail_appends(a);
    assert_eq!(failure(scene.outcome(lost)), Failure::DiskFull);
    scene.run(a, sibling("3"));
    assert_eq!(values(&scene.run(a, get("k").with(|own| own.r = Quorum::Count(1)))), ["1", "3"]);
}

#[test]
fn replica_refuses_a_write_whose_append_failed() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, _] = scene.primaries();
    scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.flush(a);
    scene.deliver(a, b);
    scene.fail_appends(b);
    let refusal = StoreReply::Refused(Refusal::DiskFull);
    assert!(matches!(&scene.packets(b, a)[0].message, Message::ReplicateResponse { reply, .. } if *reply == refusal));
}

#[test]
fn duplicate_is_acknowledged_only_after_the_original_is_durable() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, _] = scene.primaries();
    scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.flush(a);
    let packet = scene.packets(a, b).remove(0);
    scene.deliver_packet(packet.clone());
    scene.deliver_packet(packet.clone());
    assert!(scene.packets(b, a).is_empty(), "the state is merged but not durable yet");
    scene.flush(b);
    assert_eq!(scene.packets(b, a).len(), 2);
    scene.deliver_packet(packet);
    assert_eq!((scene.packets(b, a).len(), scene.appended(b).len()), (3, 0));
}

#[test]
fn failed_append_aborts_running_sessions() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    let request = scene.command(a, put("k", "1"));
    scene.settle_without(&[c]);
    written(scene.outcome(request).unwrap());
    scene.start_round();
    for _ in 0..4 {
        for (from, to) in [(c, a), (a, c), (c, b), (b, c)] {
            scene.deliver(from, to);
        }
    }
    assert!(!scene.appended(c).is_empty(), "the objects and the join record are in flight");
    scene.fail_appends(c);
    scene.settle();
    assert!(scene.report(c).clock.is_empty() || scene.report(c).keys == 1);
    scene.anti_entropy();
    assert_eq!(scene.report(c).clock, scene.report(a).clock);
}

#[test]
fn stalled_node_forwards_writes_until_its_disk_recovers() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    let run_without_syncs_on_a = |scene: &mut Scene, command| {
        let request = scene.command(a, command);
        for _ in 0..25 {
            [(a, b), (a, c), (b, c), (c, b), (b, a), (c, a)].into_iter().for_each(|(from, to)| scene.deliver(from, to));
            [b, c].into_iter().for_each(|node| scene.flush(node));
            scene.wait(100);
        }
        written(scene.outcome(request).unwrap());
    };
    run_without_syncs_on_a(&mut scene, put("k", "1"));
    assert_eq!(scene.event_count(a, NodeEvent::DiskStalled), 1);
    assert_eq!(Vec::from_iter(scene.wait_targets(a)), [WaitTarget::Disk]);
    let waiting = scene.appended(a).len();
    run_without_syncs_on_a(&mut scene, put("k", "2"));
    assert_eq!(scene.appended(a).len(), waiting);
    scene.settle();
    assert_eq!(scene.event_count(a, NodeEvent::DiskRecovered), 1);
    assert_eq!(values(&scene.run(a, get("k"))), ["2"]);
}

#[test]
fn write_continues_when_its_read_ends_a_stall() {
    let (mut scene, [a, ..]) = isolated();
    written(scene.run(a, sibling("1")));
    scene.hold_reads(a);
    let request = scene.command(a, sibling("2").with(|own| own.timeout_ms = 10_000));
    scene.wait(3_000);
    assert_eq!(scene.event_count(a, NodeEvent::DiskStalled), 1);
    scene.read(a);
    scene.flush(a);
    written(scene.outcome(request).unwrap());
}

#[test]
fn full_replica_fetches_deletes_but_no_values() {
    let mut scene = Scene::of(3).without_hints();
    let [a, _, full] = scene.primaries();
    scene.run(a, put("old", "1"));
    scene.feed(full, Input::Space(DiskSpace::ReserveOnly));
    for command in [delete("old"), put("new", "2")] {
        scene.command(a, command);
        scene.settle_without(&[full]);
    }
    scene.restart(a);
    scene.isolate(full);
    assert_eq!(scene.report(full).keys, 1);
    scene.anti_entropy();
    assert_eq!((scene.report(full).data_hash, scene.report(a).keys), (0, 1));
    scene.feed(full, Input::Space(DiskSpace::Available));
    scene.anti_entropy();
    assert_eq!((scene.report(full).data_hash, scene.report(a).keys), (scene.report(a).data_hash, 1));
}
