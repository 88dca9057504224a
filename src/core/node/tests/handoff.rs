use super::scene::{CommandExt, PARTITION, Packet, Scene, get, put, values, written};
use crate::base::{Key, NodeId};
use crate::causal::{Actor, Dot, DotSet, Filled};
use crate::control::LiveLayouts;
use crate::node::NodeEvent;
use crate::node::local::HintTable;
use crate::replication::{Message, Quorum, ReplicateRequest, RequestId, StoreReply, WriteId};
use crate::store::{RecordLocation, RecoveredHint, Sequence};
use std::sync::Arc;

/// Makes a write for which `f` holds a hint for `c`. `f` still considers `c` up.
fn hinted(scene: &mut Scene) -> (NodeId, NodeId, NodeId) {
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    let request = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    written(scene.outcome(request).unwrap());
    assert_eq!(scene.hints(f, c), 1);
    (a, c, f)
}

#[test]
fn hint_is_kept_until_target_acknowledges() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    assert_eq!((scene.packets(f, c).len(), scene.hints(f, c)), (1, 1));
    scene.deliver(f, c);
    assert!(scene.packets(c, f).is_empty());
    scene.flush(c);
    scene.deliver(c, f);
    assert_eq!(scene.hints(f, c), 1, "the delivery is not in the log yet");
    scene.flush(f);
    assert_eq!((scene.hints(f, c), scene.event_count(f, NodeEvent::HintDelivered)), (0, 1));
    assert_eq!(scene.report(c).clock.len(), 1);
}

#[test]
fn lost_delivery_is_retried() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    assert_eq!(scene.lose(f, c).len(), 1);
    scene.wait(1_000);
    assert!(scene.packets(f, c).is_empty(), "no retry before the timeout");
    scene.wait(1_500);
    assert_eq!(scene.packets(f, c).len(), 1);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn acknowledgement_from_another_node_is_ignored() {
    let mut scene = Scene::of(4);
    let (a, c, f) = hinted(&mut scene);
    scene.wait(250);
    scene.deliver(f, c);
    scene.flush(c);
    let mut packet = scene.lose(c, f).remove(0);
    packet.from = a;
    scene.deliver_packet(packet);
    scene.flush(f);
    assert_eq!(scene.hints(f, c), 1);
}

#[test]
fn hints_are_not_sent_to_a_target_that_is_down() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.down(f, c);
    scene.wait(5_000);
    assert!(scene.packets(f, c).is_empty());
    scene.up(f, c);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn late_hint_for_a_superseded_version_changes_nothing() {
    let mut scene = Scene::of(4);
    let (a, c, f) = hinted(&mut scene);
    scene.up(a, c);
    scene.wait(250);
    let late = scene.lose(f, c).remove(0);
    scene.run(a, put("k", "2"));
    scene.deliver_packet(late);
    scene.settle();
    assert_eq!(values(&scene.run(c, get("k").with(|o| o.r = Quorum::Count(1)))), ["2"]);
    assert_eq!(scene.hints(f, c), 0, "a superseded hint is still acknowledged");
}

#[test]
fn refused_hint_is_kept() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    scene.deliver(f, c);
    scene.fail_appends(c);
    assert!(matches!(scene.packets(c, f)[0].message, Message::ReplicateResponse { .. }));
    scene.settle();
    assert_eq!(scene.hints(f, c), 1);
    scene.wait(2_500);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn hint_is_delivered_again_if_logging_its_delivery_fails() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    scene.deliver(f, c);
    scene.flush(c);
    scene.deliver(c, f);
    scene.fail_appends(f);
    assert_eq!(scene.hints(f, c), 1);
    scene.wait(5_000);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

/// Makes `f` hold a hundred hints for `c`, which it considers down, and holds its disk reads.
fn many_hints(scene: &mut Scene) -> (NodeId, NodeId) {
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    scene.down(f, c);
    for _ in 0..100 {
        scene.command(a, put("k", "1"));
    }
    scene.settle_without(&[c]);
    assert_eq!(scene.hints(f, c), 100);
    scene.hold_reads(f);
    (c, f)
}

#[test]
fn hints_being_read_count_towards_the_in_flight_limit() {
    let mut scene = Scene::of(4);
    let (c, f) = many_hints(&mut scene);
    scene.up(f, c);
    scene.wait(1_000);
    assert_eq!(scene.reads_waiting(f), 64);
}

#[test]
fn handoff_is_rate_limited_while_clients_are_active() {
    let mut scene = Scene::of(4);
    let (c, f) = many_hints(&mut scene);
    scene.command(f, get("other"));
    scene.up(f, c);
    let at_once = scene.reads_waiting(f);
    assert!((15..=25).contains(&at_once), "{at_once} hints were sent in a 30 ms burst");
    scene.wait(10);
    assert_eq!(scene.reads_waiting(f), at_once);
    scene.wait(30);
    assert!((at_once + 15..=at_once + 25).contains(&scene.reads_waiting(f)));
}

#[test]
fn hints_are_accepted_until_the_budget_is_used_up() {
    let location = RecordLocation { segment: 1, offset: 0, length: 100 };
    let hint = || RecoveredHint {
        partition: PARTITION,
        targets: vec![NodeId(1)],
        key: Key::new("k").unwrap(),
        dots: DotSet::EMPTY,
        outline: Filled::default(),
        location,
    };
    let has_room = |held: u64, limit_bytes: u64| {
        let mut hints = HintTable::new(limit_bytes);
        (0..held).for_each(|number| hints.recover(Sequence(number), hint()));
        hints.has_room()
    };
    assert_eq!([0, 1].map(|limit| has_room(0, limit)), [false, true]);
    assert_eq!([999, 1_000, 1_001].map(|limit| has_room(2, limit)), [false, false, true], "disk and memory both count");
}

/// Such a node may leave at any time, and no layout change would wait for its hints.
#[test]
fn node_outside_the_layout_refuses_hints() {
    let mut scene = Scene::of(4);
    let ([a, b, c], [f]) = (scene.primaries(), scene.fallbacks());
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b, c]));
    scene.set_layouts(f, LiveLayouts::single(without));
    let dots = DotSet::from(Dot { actor: Actor(7), counter: 1 });
    let (key, state) = (Key::new("k").unwrap(), Filled { versions: Default::default(), context: dots.clone() });
    let message = Message::Replicate(ReplicateRequest {
        request: Some(RequestId::Write(WriteId(9))),
        key,
        state,
        dots,
        hint_for: vec![c],
        layout: 2,
    });
    scene.deliver_packet(Packet { from: a, to: f, message });
    scene.flush(f);
    let replies: Vec<Message> = scene.lose(f, a).into_iter().map(|packet| packet.message).collect();
    let refused = |sent: &Message| matches!(sent, Message::ReplicateResponse { reply: StoreReply::Refused(_), .. });
    assert!(replies.iter().any(refused), "{replies:?}");
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn hint_is_removed_if_its_target_becomes_a_substitute_before_the_delivery_is_logged() {
    let mut scene = Scene::of(4);
    let ([a, b, c], [f]) = (scene.primaries(), scene.fallbacks());
    let dots = DotSet::from(Dot { actor: Actor(7), counter: 1 });
    let (key, state) = (Key::new("k").unwrap(), Filled { versions: Default::default(), context: dots.clone() });
    let message = Message::Replicate(ReplicateRequest {
        request: Some(RequestId::Write(WriteId(9))),
        key,
        state,
        dots,
        hint_for: vec![b, c],
        layout: 1,
    });
    scene.down(f, c);
    scene.deliver_packet(Packet { from: a, to: f, message });
    scene.flush(f);
    scene.wait(250);
    scene.deliver(f, b);
    scene.flush(b);
    scene.deliver(b, f);
    // Keeps the hint from being resent before its delivery is logged.
    scene.down(f, b);
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b, f]));
    [a, b, f].into_iter().for_each(|node| scene.set_layouts(node, LiveLayouts::single(Arc::clone(&without))));
    scene.flush(f);
    assert_eq!(scene.hints(f, c), 1);
    scene.up(f, b);
    scene.wait(250);
    scene.settle_without(&[c]);
    assert_eq!([a, b, c].map(|target| scene.hints(f, target)), [0; 3]);
}

#[test]
fn shards_share_the_hint_budget() {
    let held = |shards: usize| {
        let mut scene = Scene::with_shards(&[shards; 4]);
        let ([a, _, c], [f]) = (scene.primaries(), scene.fallbacks());
        scene.config.hint_bytes = 8_000;
        scene.restart(f);
        scene.down(a, c);
        scene.down(f, c);
        for _ in 0..30 {
            scene.command(a, put("k", "1"));
            scene.settle_without(&[c]);
        }
        scene.hints(f, c)
    };
    assert!(held(2) > 1);
    assert_eq!(held(2), held(1).div_ceil(2));
}

#[test]
fn handoff_timer_runs_only_while_there_are_hints() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    assert!(scene.wake_ups(f, 10) >= 40);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
    scene.wait(2_500);
    assert_eq!(scene.wake_ups(f, 10), 10, "only the expiry timer remains");
    hinted(&mut scene);
    scene.wait(250);
    assert_eq!(scene.packets(f, c).len(), 1);
}
