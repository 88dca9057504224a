use crate::node::NodeEvent;
use crate::node::tests::scene::{CommandExt, Scene, failure, get, put, put_sibling, values, written};
use crate::replication::{Failure, Message, Outcome, Quorum, ReadReply};
use dunlin_model::causal::DotSet;

#[test]
fn equal_replica_responds_unchanged() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, put("k", "1"));
    assert_eq!(values(&scene.run(a, get("k"))), ["1"]);
    assert_eq!(scene.event_count(a, NodeEvent::ReadUnchanged), 1);
    scene.assert_idle();
}

#[test]
fn missing_key_has_no_versions() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    assert_eq!(values(&scene.run(a, get("k"))), Vec::<String>::new());
}

#[test]
fn write_is_visible_only_once_it_is_durable() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    let early = scene.command(a, get("k").with(|o| o.r = Quorum::Count(1)));
    let Some(Outcome::Read(read)) = scene.outcome(early) else { panic!() };
    assert!(
        read.state.versions.is_empty() && read.state.context.is_empty(),
        "neither the pending object nor the pending clock is visible"
    );
    scene.flush(a);
    let late = scene.command(a, get("k").with(|o| o.r = Quorum::Count(1)));
    assert_eq!(values(&scene.outcome(late).unwrap()), ["1"]);
}

#[test]
fn slow_read_returns_object_and_clock_from_the_same_instant() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.hold_reads(a);
    let read = scene.command(a, get("k").with(|o| o.r = Quorum::Count(1)));
    assert_eq!(scene.reads_waiting(a), 1);
    // Meanwhile another write to the key starts.
    scene.command(a, put("k", "2").with_context(&DotSet::EMPTY));
    scene.read(a);
    let Some(Outcome::Read(first)) = scene.outcome(read) else { panic!() };
    assert_eq!((first.state.versions.len(), first.state.context.len()), (1, 1));
    let again = scene.command(a, get("k").with(|o| o.r = Quorum::Count(1)));
    scene.flush(a);
    assert_eq!(scene.outcome(again), None, "the index entry changed during the read");
    scene.read(a);
    assert_eq!(values(&scene.outcome(again).unwrap()), ["1", "2"]);
}

#[test]
fn stale_replica_is_repaired() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    let request = scene.command(a, put("k", "1"));
    scene.settle_without(&[c]);
    written(scene.outcome(request).unwrap());
    assert_eq!(values(&scene.run(c, get("k"))), ["1"]);
    assert_eq!(scene.event_count(c, NodeEvent::ReadRepaired), 1);
    scene.settle();
    assert_eq!(scene.report(c).clock, scene.report(a).clock);
}

#[test]
fn read_repair_does_not_add_context_dots_to_the_clock() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    for (key, value) in [("other", "1"), ("k", "2")] {
        scene.command(a, put(key, value));
        scene.settle_without(&[c]);
    }
    scene.run(c, get("k"));
    assert_eq!(scene.report(c).clock.len(), 1, "the dot of `other` was not applied, so it must not be in the clock");
    assert_eq!(scene.report(c).residual_contexts, 1);
}

#[test]
fn read_is_hedged_and_then_times_out() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    let request = scene.command(a, get("k"));
    assert_eq!(scene.recipients(a), [b]);
    scene.isolate(b);
    scene.wait(200);
    assert_eq!(scene.recipients(a), [c]);
    scene.settle();
    assert_eq!(values(&scene.outcome(request).unwrap()), ["1"]);
    let request = scene.command(a, get("k"));
    scene.wait(200);
    scene.isolate(a);
    scene.wait(2_000);
    assert_eq!(failure(scene.outcome(request)), Failure::ReadTimeout { required: 2, responses: 1 });
    scene.assert_idle();
}

#[test]
fn disk_error_does_not_count_and_another_replica_is_queried() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.hold_reads(a);
    let request = scene.command(a, get("k"));
    scene.fail_reads(a);
    let mut queried = scene.recipients(a);
    queried.sort_unstable();
    let mut others = [b, c];
    others.sort_unstable();
    assert_eq!(queried, others);
    scene.settle();
    assert_eq!(values(&scene.outcome(request).unwrap()), ["1"]);
    scene.assert_idle();
}

#[test]
fn only_a_sloppy_read_finds_hints_on_fallbacks() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    let [f, _] = scene.fallbacks();
    [a, b, c].into_iter().for_each(|primary| scene.down(f, primary));
    scene.command(f, put("k", "1").sloppy());
    scene.settle_without(&[a, b, c]);
    let strict = scene.command(f, get("k"));
    assert_eq!(failure(scene.outcome(strict)), Failure::TooFewReplicas { required: 2, reachable: 0 });
    let sloppy = scene.command(f, get("k").sloppy());
    scene.settle_without(&[a, b, c]);
    let Some(Outcome::Read(result)) = scene.outcome(sloppy) else { panic!() };
    assert_eq!((result.state.versions.len(), result.hinted), (1, 2));
    scene.assert_idle();
}

#[test]
fn fallbacks_alone_do_not_answer_a_read_while_a_primary_may() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    let [f, _] = scene.fallbacks();
    scene.run(a, put("k", "1"));
    [b, c].into_iter().for_each(|primary| scene.down(f, primary));
    scene.hold_reads(a);
    let slow = scene.command(f, get("k").sloppy());
    scene.settle();
    scene.wait(200);
    scene.settle();
    assert_eq!(scene.outcome(slow), None, "both fallbacks have responded, and neither has the key");
    scene.read(a);
    scene.settle();
    assert_eq!(values(&scene.outcome(slow).unwrap()), ["1"]);
}

#[test]
fn bootstrapping_replica_does_not_count_towards_r() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.wipe(b);
    scene.isolate(b);
    let request = scene.command(a, get("k").with(|o| o.r = Quorum::All));
    scene.deliver(a, b);
    assert!(matches!(&scene.packets(b, a)[0].message, Message::ReadResponse { reply: ReadReply::NotReady, .. }));
    scene.deliver(b, a);
    scene.deliver(a, c);
    scene.deliver(c, a);
    assert_eq!(failure(scene.outcome(request)), Failure::TooFewReplicas { required: 3, reachable: 2 });
    scene.assert_idle();
}

#[test]
fn fallback_does_not_replace_a_primary_whose_large_response_is_in_transit() {
    let mut scene = Scene::of(4).without_hints();
    let [a, b, c] = scene.primaries();
    let write = put_sibling("k", vec![b'x'; 100_000].into());
    scene.command(a, write);
    scene.settle_without(&[c]);
    scene.lose(a, c);
    let request = scene.command(c, get("k").sloppy());
    let source = scene.recipients(c)[0];
    scene.deliver(c, source);
    let [announcement, response] = scene.lose(source, c).try_into().unwrap();
    scene.deliver_packet(announcement);
    scene.wait(900);
    assert_eq!(scene.event_count(c, NodeEvent::ReadHedged), 0);
    for _ in 0..4 {
        scene.wait(200);
        scene.settle_without(&[a, b]);
    }
    assert_eq!(scene.event_count(c, NodeEvent::ReadHedged), 2);
    scene.deliver_packet(response);
    assert_eq!(values(&scene.outcome(request).unwrap()).len(), 1);
}
