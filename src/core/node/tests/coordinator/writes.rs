use crate::node::tests::scene::{CommandExt, Scene, delete, failure, get, put, put_sibling, values, written};
use crate::node::{Input, NodeEvent};
use crate::replication::{
    Condition, Explain, Failure, Message, Outcome, Quorum, ReplicateRequest, RequestId, StoreReply, WriteId,
};
use bytes::Bytes;
use dunlin_model::base::limits::{MAX_OBJECT_BYTES, MAX_SIBLING_BYTES};
use dunlin_model::base::{HybridTime, Key, WallTime};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, WriteMode};
use dunlin_store::DiskSpace;

#[test]
fn write_is_replicated_while_it_is_appended() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let request = scene.command(a, put("k", "v").with_context(&DotSet::EMPTY));
    assert_eq!((scene.appended(a).len(), scene.packets(a, b).len(), scene.packets(a, c).len()), (1, 1, 1));
    scene.deliver(a, b);
    scene.flush(b);
    scene.deliver(b, a);
    assert_eq!(scene.outcome(request), None, "only one of two required copies exists");
    scene.flush(a);
    assert_eq!(written(scene.outcome(request).unwrap()).acks, 2);
    assert_eq!(scene.packets(a, c).len(), 1, "the write is sent only once");
}

#[test]
fn superseded_version_is_not_read_but_a_surviving_sibling_is() {
    let mut scene = Scene::of(3);
    let nodes = scene.primaries();
    let [a, b, _] = nodes;
    let first = written(scene.run(a, put("k", "1")));
    nodes.into_iter().for_each(|node| scene.hold_reads(node));
    let second = written(scene.run(b, put("k", "2").with_context(&first.context)));
    written(scene.run(a, put("k", "3")));
    assert!(nodes.into_iter().all(|node| scene.reads_waiting(node) == 0));
    let beside = scene.command(a, put("k", "4").with_context(&second.context).unread());
    assert_eq!(
        (scene.reads_waiting(a), scene.appended(a).len()),
        (1, 0),
        "the sibling's value must be read to be stored again"
    );
    scene.read(a);
    scene.settle();
    nodes.into_iter().for_each(|node| scene.read(node));
    scene.settle();
    written(scene.outcome(beside).unwrap());
    let read = scene.command(b, get("k"));
    for _ in 0..2 {
        nodes.into_iter().for_each(|node| scene.read(node));
        scene.settle();
    }
    assert_eq!(values(&scene.outcome(read).unwrap()), ["3", "4"]);
}

#[test]
fn write_responds_once_after_w_durable_copies() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let request = scene.command(a, put("k", "v").with_context(&DotSet::EMPTY));
    scene.flush(a);
    scene.deliver(a, b);
    assert!(scene.packets(b, a).is_empty(), "the write is not durable on b yet");
    scene.flush(b);
    let acknowledgement = scene.packets(b, a).remove(0);
    scene.deliver(b, a);
    let result = written(scene.outcome(request).unwrap());
    assert_eq!((result.acks, result.hinted, result.replicas, result.created), (2, 0, 3, true));
    scene.deliver_packet(acknowledgement);
    scene.deliver(a, c);
    scene.settle();
    assert!(scene.outcome(request).is_some());
    scene.assert_idle();
}

#[test]
fn duplicate_acknowledgement_counts_once() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    let request = scene.command(a, put("k", "v").with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.flush(a);
    scene.deliver(a, b);
    scene.flush(b);
    let acknowledgement = scene.packets(b, a).remove(0);
    scene.deliver_packet(acknowledgement.clone());
    scene.deliver_packet(acknowledgement);
    assert_eq!(scene.outcome(request), None);
}

#[test]
fn plain_write_reads_the_contexts_of_a_quorum() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = scene.command(a, put("k", "1"));
    scene.settle_without(&[c]);
    written(scene.outcome(first).unwrap());
    // `c` has missed the first write and coordinates the second.
    let second = scene.command(c, put("k", "2"));
    assert!(scene.appended(c).is_empty(), "nothing is appended before a quorum has responded");
    scene.settle();
    written(scene.outcome(second).unwrap());
    assert_eq!(values(&scene.run(b, get("k"))), ["2"]);
    scene.wait(2_000);
    scene.settle();
    scene.assert_idle();
}

#[test]
fn context_supersedes_exactly_the_versions_that_it_covers() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    let second = written(scene.run(b, put("k", "2").with_context(&DotSet::EMPTY)));
    assert_eq!(values(&scene.run(c, get("k"))), ["1", "2"]);
    scene.run(c, put("k", "3").with_context(&first.context));
    assert_eq!(values(&scene.run(a, get("k"))), ["2", "3"]);
    assert_eq!(second.context.len(), 1, "a write's context must not cover unseen siblings");
    scene.run(c, delete("k"));
    assert_eq!(values(&scene.run(a, get("k"))), Vec::<String>::new());
    for node in [a, b, c] {
        assert_eq!(
            (scene.report(node).keys, scene.report(node).residual_contexts),
            (0, 0),
            "a delete leaves no tombstone"
        );
    }
}

#[test]
fn second_write_builds_on_the_pending_first_write() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let first = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    let second = scene.command(a, put("k", "2").with_context(&DotSet::EMPTY));
    assert_eq!(scene.appended(a).len(), 2);
    scene.settle();
    assert!(scene.outcome(first).is_some() && scene.outcome(second).is_some());
    assert_eq!(values(&scene.run(a, get("k"))), ["1", "2"]);
}

#[test]
fn conditions_are_checked_against_a_quorum() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.prepare_conditions();
    let first = scene.command(a, put("k", "1").only_if(Condition::Absent));
    scene.settle_without(&[c]);
    let live_hash = match scene.outcome(first) {
        Some(Outcome::Written(_)) => match scene.run(c, put("k", "x").only_if(Condition::Absent)) {
            Outcome::PreconditionFailed { live_hash } => live_hash,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    };
    written(scene.run(b, put("k", "2").only_if(Condition::LiveHashIn(vec![live_hash]))));
    let Outcome::PreconditionFailed { live_hash: newer } =
        scene.run(b, put("k", "3").only_if(Condition::LiveHashIn(vec![live_hash])))
    else {
        panic!("the write succeeded although its condition was stale")
    };
    assert_eq!(values(&scene.run(c, get("k"))), ["2"]);
    let unchanged = scene.run(b, put("k", "3").only_if(Condition::LiveHashNotIn(vec![newer])));
    assert!(matches!(unchanged, Outcome::PreconditionFailed { .. }));
    written(scene.run(b, put("k", "3").only_if(Condition::LiveHashNotIn(vec![live_hash]))));
    scene.wait(2_000);
    scene.settle();
    scene.assert_idle();
}

#[test]
fn without_a_read_quorum_only_sloppy_plain_writes_proceed() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    scene.down(a, b);
    scene.down(a, c);
    let conditional = scene.command(a, put("k", "1").sloppy().only_if(Condition::Absent));
    let plain = scene.command(a, put("k", "2").sloppy());
    scene.settle_without(&[b, c]);
    assert!(matches!(failure(scene.outcome(conditional)), Failure::TooFewReplicas { required: 2, reachable: 1 }));
    assert_eq!(written(scene.outcome(plain).unwrap()).hinted, 1);
}

#[test]
fn write_with_too_few_replicas_is_refused_before_it_is_appended() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.down(a, b);
    scene.down(a, c);
    let request = scene.command(a, put("k", "1"));
    assert_eq!(failure(scene.outcome(request)), Failure::TooFewReplicas { required: 2, reachable: 1 });
    let request = scene.command(a, put("k", "1").with(|o| o.w = Quorum::Count(4)));
    assert_eq!(failure(scene.outcome(request)), Failure::QuorumTooLarge { replicas: 3 });
    assert!(scene.appended(a).is_empty());
    scene.assert_idle();
}

#[test]
fn timeout_with_too_few_copies_is_an_unknown_outcome() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let request = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.settle_without(&[b, c]);
    scene.wait(2_000);
    assert_eq!(failure(scene.outcome(request)), Failure::OutcomeUnknown { required: 2, acks: 1, coordinator: None });
    scene.assert_idle();
}

#[test]
fn timeout_before_the_dot_is_allocated_writes_nothing() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.hold_reads(a);
    let request = scene.command(a, put("k", "2").with_context(&DotSet::EMPTY));
    assert_eq!(scene.reads_waiting(a), 1);
    scene.wait(2_000);
    assert!(matches!(failure(scene.outcome(request)), Failure::TooFewReplicas { .. }));
    scene.read(a);
    scene.settle_without(&[b, c]);
    assert!(scene.appended(a).is_empty());
    assert_eq!(scene.report(a).clock.len(), 1);
    scene.assert_idle();
}

#[test]
fn write_is_forwarded_if_the_local_record_is_unreadable() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.lose_record(a, "k");
    let outcome = scene.run(a, put("k", "2").with_context(&DotSet::EMPTY).with(|o| o.explain = Explain::Yes));
    let Outcome::Explained(plain, explanation) = outcome else { panic!("{outcome:?}") };
    written(*plain);
    assert_ne!(explanation.coordinator, a);
    assert_eq!((scene.appended(a).len(), values(&scene.run(b, get("k")))), (0, vec!["1".into(), "2".into()]));
    scene.lose_record(b, "k");
    scene.lose_record(c, "k");
    let request = scene.command(a, put("k", "3").with_context(&DotSet::EMPTY));
    scene.settle();
    assert_eq!(failure(scene.outcome(request)), Failure::NotReady, "a forwarded write is not forwarded again");
    scene.assert_idle();
}

#[test]
fn write_that_fails_late_is_not_forwarded() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.hold_reads(a);
    let late = scene.command(a, put("k", "2").with_context(&DotSet::EMPTY));
    scene.wait(1_500);
    scene.fail_reads(a);
    assert_eq!(failure(scene.outcome(late)), Failure::NotReady);
}

#[test]
fn fallback_holds_a_hint_for_a_primary_that_is_down() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    let request = scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    let result = written(scene.outcome(request).unwrap());
    assert_eq!((result.acks, result.hinted), (3, 1));
    assert_eq!((scene.hints(f, c), scene.hints(b, c)), (1, 0));
    scene.assert_idle();
}

#[test]
fn hint_does_not_complete_a_strict_write() {
    let mut scene = Scene::of(4);
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    scene.wait(1_000);
    scene.settle_without(&[c]);
    assert_eq!(scene.hints(f, c), 1);
    scene.wait(1_000);
    assert_eq!(failure(scene.outcome(request)), Failure::OutcomeUnknown { required: 3, acks: 2, coordinator: None });
}

#[test]
fn fallback_holds_a_hint_for_a_late_primary() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY));
    scene.settle_without(&[b, c]);
    assert_eq!(scene.outcome(request), None);
    scene.wait(300);
    assert_eq!(scene.packets(a, f).len(), 1);
    scene.deliver(a, f);
    scene.flush(f);
    scene.deliver(f, a);
    let result = written(scene.outcome(request).unwrap());
    assert_eq!((result.acks, result.hinted), (2, 1));
}

#[test]
fn coordinating_fallback_appends_one_record_for_all_primaries() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    let [f, g] = scene.fallbacks();
    [a, b, c].into_iter().for_each(|primary| scene.down(f, primary));
    let request = scene.command(f, put("k", "1").sloppy());
    assert_eq!(scene.appended(f).len(), 1, "one record covers all targets");
    scene.settle_without(&[a, b, c]);
    let result = written(scene.outcome(request).unwrap());
    assert_eq!((result.acks, result.hinted), (2, 2));
    assert_eq!((scene.hints(f, a), scene.hints(g, b)), (1, 1));
    assert_eq!(scene.event_count(f, NodeEvent::FallbackCoordinated), 1);
    scene.assert_idle();
}

#[test]
fn fallback_without_hint_budget_does_not_coordinate() {
    let mut scene = Scene::of(5);
    let [f, _] = scene.fallbacks();
    scene.config.hint_bytes = 0;
    scene.restart(f);
    scene.primaries().into_iter().for_each(|primary| scene.down(f, primary));
    let request = scene.command(f, put("k", "1").sloppy().with_context(&DotSet::EMPTY));
    assert_eq!(failure(scene.outcome(request)), Failure::Overloaded);
    assert_eq!((scene.appended(f).len(), scene.event_count(f, NodeEvent::HintRefused)), (0, 1));
}

#[test]
fn second_plain_write_on_a_fallback_supersedes_the_first() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    let [f, _] = scene.fallbacks();
    [a, b, c].into_iter().for_each(|primary| scene.down(f, primary));
    scene.command(f, put("k", "1").sloppy());
    scene.command(f, put("k", "2").sloppy());
    scene.settle_without(&[a, b, c]);
    [a, b, c].into_iter().for_each(|primary| scene.up(f, primary));
    scene.settle();
    scene.wait(300);
    scene.settle();
    assert_eq!(values(&scene.run(a, get("k"))), ["2"]);
}

#[test]
fn conditional_write_on_a_fallback_is_refused() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    let [f, _] = scene.fallbacks();
    [a, b, c].into_iter().for_each(|primary| scene.down(f, primary));
    let request = scene.command(f, put("k", "1").only_if(Condition::Absent));
    assert!(matches!(failure(scene.outcome(request)), Failure::TooFewReplicas { .. }));
    assert!(scene.appended(f).is_empty());
}

#[test]
fn non_owner_refuses_a_copy_meant_for_an_owner() {
    let mut scene = Scene::of(4);
    let [a, b, _] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.flush(a);
    let mut packet = scene.packets(a, b).remove(0);
    packet.to = f;
    scene.deliver_packet(packet);
    assert!(scene.appended(f).is_empty());
    assert!(matches!(&scene.packets(f, a)[0].message, Message::ReplicateResponse { .. }));
}

#[test]
fn write_with_a_context_on_a_fallback_keeps_unseen_hints() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    let [f, _] = scene.fallbacks();
    [a, b, c].into_iter().for_each(|primary| scene.down(f, primary));
    let first = scene.command(f, put("k", "1").sloppy());
    let second = scene.command(f, put("k", "2").sloppy().with_context(&DotSet::EMPTY));
    scene.settle_without(&[a, b, c]);
    assert!(scene.outcome(first).is_some() && scene.outcome(second).is_some());
    [a, b, c].into_iter().for_each(|primary| scene.up(f, primary));
    scene.wait(300);
    scene.settle();
    assert_eq!(values(&scene.run(a, get("k"))), ["1", "2"], "both writes were acknowledged and are concurrent");
}

/// With R = N, the context read finds a write with W = 1 on any replica.
#[test]
fn plain_write_reads_r_contexts() {
    for holder in [1, 2] {
        let mut scene = Scene::of(3);
        let nodes = scene.primaries();
        let alone = put("k", "1").with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::Count(1));
        let first = scene.command(nodes[holder], alone);
        scene.flush(nodes[holder]);
        written(scene.outcome(first).unwrap());
        scene.isolate(nodes[holder]);
        written(scene.run(nodes[0], put("k", "2").with(|o| o.r = Quorum::All)));
        assert_eq!(values(&scene.run(nodes[0], get("k").with(|o| o.r = Quorum::All))), ["2"]);
    }
}

#[test]
fn write_does_not_wait_for_the_context_of_a_down_replica() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    scene.down(a, c);
    let request = scene.command(a, put("k", "1").only_if(Condition::Absent).with(|o| o.r = Quorum::All));
    scene.settle_without(&[c]);
    written(scene.outcome(request).expect("the write completes without a timeout"));
}

#[test]
fn plain_write_waits_for_a_context_request_in_flight() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let request = scene.command(c, put("k", "1").with_context(&DotSet::EMPTY));
    scene.settle_without(&[a]);
    written(scene.outcome(request).unwrap());
    scene.wipe(b);
    // `b` gets its vote back before the write starts, but no data.
    scene.isolate(b);
    scene.wait(100);
    scene.settle();
    assert!(!scene.is_complete(b));
    scene.isolate(b);
    // `a` has missed the write, `b` is bootstrapping, and `c` has it. The first request and the hedge query both.
    let request = scene.command(a, put("k", "2"));
    scene.wait(200);
    assert_eq!(scene.packets(a, b).len() + scene.packets(a, c).len(), 2);
    scene.deliver(a, b);
    scene.deliver(b, a);
    assert!(scene.appended(a).is_empty(), "b does not count, and c has not responded yet");
    scene.settle();
    written(scene.outcome(request).unwrap());
    assert_eq!(values(&scene.run(c, get("k"))), ["2"]);
}

#[test]
fn context_reads_train_the_hedge_delay() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    written(scene.run(a, put("k", "1")));
    let request = scene.command(a, put("k", "2"));
    assert_eq!(scene.recipients(a), [b]);
    scene.isolate(b);
    scene.wait(2);
    assert_eq!(scene.recipients(a), [c], "b responded immediately before, so the hedge delay is minimal");
    scene.settle();
    written(scene.outcome(request).unwrap());
}

#[test]
fn node_with_a_rolled_back_counter_allocates_no_dot() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let actor = scene.actor(a);
    let own = DotSet::from(Dot { actor, counter: 2 });
    written(scene.run(a, put("k", "1").with_context(&own)));
    assert!(scene.report(a).clock.of(actor).is_none(), "another node coordinated the write");
    assert_eq!(scene.event_count(a, NodeEvent::CounterBehind), 1);
}

/// Returns a value of just over half the object size limit.
fn large() -> Bytes {
    Bytes::from(vec![0; MAX_OBJECT_BYTES / 2 + 1])
}

#[test]
fn coordinator_refuses_siblings_that_are_too_large() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let large = Bytes::from(vec![0; MAX_SIBLING_BYTES / 2 + 1]);
    written(scene.run(a, put_sibling("k", large.clone())));
    let second = scene.command(a, put_sibling("k", large.clone()));
    scene.settle();
    assert_eq!(failure(scene.outcome(second)), Failure::SiblingsTooLarge { limit: MAX_SIBLING_BYTES });
    written(scene.run(a, put("k", "1")));
    assert_eq!(values(&scene.run(a, get("k"))), ["1"]);
    scene.assert_idle();
}

#[test]
fn oversized_merge_is_refused_without_affecting_other_keys() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    let (key, large) = (Key::new("k").unwrap(), large());
    for (request, actor) in [(71, Actor(71)), (72, Actor(72))] {
        let dot = Dot { actor, counter: 1 };
        let content = Content {
            value: large.clone(),
            content_type: String::new(),
            metadata: Vec::new(),
            written_at: HybridTime::default(),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let state = Filled::default().update(&DotSet::EMPTY, dot, Some(content.into()));
        let message = Message::Replicate(ReplicateRequest {
            request: Some(RequestId::Write(WriteId(request))),
            key: key.clone(),
            state,
            dots: dot.into(),
            hint_for: Vec::new(),
            layout: 1,
        });
        scene.feed(a, Input::Message { from: b, message });
        scene.flush(a);
    }
    let acknowledged: Vec<(u64, bool)> = scene
        .packets(a, b)
        .iter()
        .filter_map(|packet| match &packet.message {
            Message::ReplicateResponse { request, reply } => {
                Some((request.number(), matches!(reply, StoreReply::Durable { .. })))
            }
            _ => None,
        })
        .collect();
    assert_eq!(acknowledged, [(71, true), (72, false)]);
    written(scene.run(a, put("other", "1")));
}

#[test]
fn disk_reserve_refuses_puts_and_accepts_deletes() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    [a, b, c].into_iter().for_each(|node| scene.feed(node, Input::Space(DiskSpace::ReserveOnly)));
    let refused = scene.command(a, put("k", "2"));
    scene.settle();
    assert_eq!(failure(scene.outcome(refused)), Failure::DiskFull);
    assert!(scene.appended(a).is_empty(), "the put is refused before a dot is allocated");
    written(scene.run(a, delete("k")));
    scene.feed(a, Input::Space(DiskSpace::Available));
    scene.feed(b, Input::Space(DiskSpace::Available));
    written(scene.run(a, put("k", "3")));
}

#[test]
fn put_on_a_full_primary_is_forwarded() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.feed(a, Input::Space(DiskSpace::ReserveOnly));
    let result = written(scene.run(a, put("k", "1")));
    assert_eq!((result.acks, scene.report(a).keys), (2, 0), "the full replica stored no copy");
    assert_eq!((scene.report(b).keys, scene.report(c).keys), (1, 1));
}

/// Otherwise the fastest clock would decide which version is newest for the next century.
#[test]
fn clock_a_century_ahead_is_not_followed() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    let (now, century) = (WallTime(1_000_000), WallTime(3_155_760_000_000));
    scene.set_wall_clock(century);
    scene.run(a, put("k", "1"));
    scene.set_wall_clock(now);
    scene.run(b, put("k", "2"));
    let Outcome::Read(read) = scene.run(b, get("k")) else { panic!("the key must be readable") };
    let written_at: Vec<HybridTime> = read.state.versions.iter().map(|version| version.content.written_at).collect();
    assert!(written_at.len() == 1 && written_at[0] < HybridTime::from_wall(century), "{written_at:?}");
}
