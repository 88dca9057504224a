use super::scene::{Letter, PARTITION, Scene, Wish, get, put, values, written};
use crate::base::{Key, NodeId};
use crate::causal::{Actor, Dot, DotSet, Filled};
use crate::node::local::HintTable;
use crate::node::{LiveLayouts, NodeEvent};
use crate::replication::{Message, Quorum, ReplicateRequest, RequestId, StoreReply, WriteId};
use crate::store::{RecordLocation, RecoveredHint, Sequence};
use std::sync::Arc;

/// A write whose hint `f` holds for `c`; `f` still takes `c` for up.
fn hinted(scene: &mut Scene) -> (NodeId, NodeId, NodeId) {
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    let request = scene.command(a, put("k", "1").having_seen(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    written(scene.answer(request).unwrap());
    assert_eq!(scene.hints(f, c), 1);
    (a, c, f)
}

#[test]
pub(super) fn a_hint_goes_when_its_target_says_durable_and_not_before() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    assert_eq!((scene.letters(f, c).len(), scene.hints(f, c)), (1, 1));
    scene.deliver(f, c);
    assert!(scene.letters(c, f).is_empty());
    scene.flush(c);
    scene.deliver(c, f);
    assert_eq!(scene.hints(f, c), 1, "the log does not say so yet");
    scene.flush(f);
    assert_eq!((scene.hints(f, c), scene.noticed(f, NodeEvent::HintDelivered)), (0, 1));
    assert_eq!(scene.report(c).clock.len(), 1);
}

#[test]
fn a_hint_that_was_lost_on_its_way_is_sent_again() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    assert_eq!(scene.lose(f, c).len(), 1);
    scene.wait(1_000);
    assert!(scene.letters(f, c).is_empty(), "not before its patience is over");
    scene.wait(1_500);
    assert_eq!(scene.letters(f, c).len(), 1);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn an_acknowledgement_of_somebody_else_drops_no_hint() {
    let mut scene = Scene::of(4);
    let (a, c, f) = hinted(&mut scene);
    scene.wait(250);
    scene.deliver(f, c);
    scene.flush(c);
    let mut letter = scene.lose(c, f).remove(0);
    letter.from = a;
    scene.hand_over(letter);
    scene.flush(f);
    assert_eq!(scene.hints(f, c), 1);
}

#[test]
fn a_target_that_is_down_is_left_alone() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.down(f, c);
    scene.wait(5_000);
    assert!(scene.letters(f, c).is_empty());
    scene.up(f, c);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn a_late_hint_of_something_superseded_changes_nothing() {
    let mut scene = Scene::of(4);
    let (a, c, f) = hinted(&mut scene);
    scene.up(a, c);
    scene.wait(250);
    let late = scene.lose(f, c).remove(0);
    scene.ask(a, put("k", "2"));
    scene.hand_over(late);
    scene.settle();
    assert_eq!(values(&scene.ask(c, get("k").with(|o| o.r = Quorum::Count(1)))), ["2"]);
    assert_eq!(scene.hints(f, c), 0, "what is covered is acknowledged all the same");
}

#[test]
fn a_refused_hint_stays() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    scene.deliver(f, c);
    scene.fail_appends(c);
    assert!(matches!(scene.letters(c, f)[0].message, Message::ReplicateResponse { .. }));
    scene.settle();
    assert_eq!(scene.hints(f, c), 1);
    scene.wait(2_500);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn a_hint_whose_end_could_not_be_logged_is_handed_over_again() {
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

/// `f` holds a hundred hints for `c`, which it takes for down. Its disk holds its reads.
fn hinted_often(scene: &mut Scene) -> (NodeId, NodeId) {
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
fn hints_that_are_being_read_count_as_on_their_way() {
    let mut scene = Scene::of(4);
    let (c, f) = hinted_often(&mut scene);
    scene.up(f, c);
    scene.wait(1_000);
    assert_eq!(scene.reads_waiting(f), 64);
}

#[test]
fn hints_go_gently_while_clients_are_served() {
    let mut scene = Scene::of(4);
    let (c, f) = hinted_often(&mut scene);
    scene.command(f, get("other"));
    scene.up(f, c);
    let at_once = scene.reads_waiting(f);
    assert!((15..=25).contains(&at_once), "{at_once}: what 30 ms have room for");
    scene.wait(10);
    assert_eq!(scene.reads_waiting(f), at_once);
    scene.wait(30);
    assert!((at_once + 15..=at_once + 25).contains(&scene.reads_waiting(f)));
}

#[test]
fn there_is_room_for_a_hint_until_as_much_is_held_as_may_be() {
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
    assert_eq!([999, 1_000, 1_001].map(|limit| has_room(2, limit)), [false, false, true], "disk and memory");
}

/// It leaves, or was never asked to come: nobody would wait for its hints.
#[test]
pub(super) fn who_is_not_in_the_layout_holds_no_hint() {
    let mut scene = Scene::of(4);
    let ([a, b, c], [f]) = (scene.primaries(), scene.fallbacks());
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b, c]));
    scene.goes_by(f, LiveLayouts::single(without));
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
    scene.hand_over(Letter { from: a, to: f, message });
    scene.flush(f);
    let replies: Vec<Message> = scene.lose(f, a).into_iter().map(|letter| letter.message).collect();
    let refused = |said: &Message| matches!(said, Message::ReplicateResponse { reply: StoreReply::Refused(_), .. });
    assert!(replies.iter().any(refused), "{replies:?}");
    assert_eq!(scene.hints(f, c), 0);
}

/// Seed 3077214.
#[test]
fn a_hint_goes_whose_target_becomes_an_heir_between_its_answer_and_the_log() {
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
    scene.hand_over(Letter { from: a, to: f, message });
    scene.flush(f);
    scene.wait(250);
    scene.deliver(f, b);
    scene.flush(b);
    scene.deliver(b, f);
    // So that the hint is not on its way again before the log has the answer.
    scene.down(f, b);
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b, f]));
    [a, b, f].into_iter().for_each(|node| scene.goes_by(node, LiveLayouts::single(Arc::clone(&without))));
    scene.flush(f);
    assert_eq!(scene.hints(f, c), 1);
    scene.up(f, b);
    scene.wait(250);
    scene.settle_without(&[c]);
    assert_eq!([a, b, c].map(|target| scene.hints(f, target)), [0; 3]);
}

#[test]
fn the_shards_of_a_node_share_its_room_for_hints() {
    let held = |shards: usize| {
        let mut scene = Scene::with_shards(&[shards; 4]);
        let ([a, _, c], [f]) = (scene.primaries(), scene.fallbacks());
        scene.timings.hint_bytes = 8_000;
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
fn hints_are_looked_at_only_while_there_are_some() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    assert!(scene.wake_ups(f, 10) >= 40);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
    scene.wait(2_500);
    assert_eq!(scene.wake_ups(f, 10), 10, "for what may expire");
    hinted(&mut scene);
    scene.wait(250);
    assert_eq!(scene.letters(f, c).len(), 1);
}
