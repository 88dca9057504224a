//! Dead actors are sealed, and what must keep a node from it.

use super::scene::{Letter, PARTITION, Scene, Wish, delete, failure, get, put, values, written};
use crate::base::limits::MAX_EPOCH;
use crate::base::{Key, NodeId};
use crate::causal::{Actor, Dot, DotSet, Filled};
use crate::node::{LiveLayouts, NodeEvent};
use crate::replication::{
    AntiEntropyMessage, Command, Failure, Message, Outcome, Quorum, ReplicateRequest, RequestId, StoreReply, WriteId,
};
use crate::ring::Layout;
use std::sync::Arc;

/// A scene whose next layout seals all that was written before.
struct Sealing {
    scene: Scene,
    layout: Arc<Layout>,
}

impl Sealing {
    fn of(mut scene: Scene) -> Self {
        let before = scene.first_layout();
        let actors = before.nodes.iter().map(|node| scene.actor(node.id).0).collect();
        let layout = Arc::new(before.next_for_actor_gc(actors).unwrap());
        Self { scene, layout }
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.layout.nodes.iter().map(|node| node.id).collect()
    }

    /// Every node lives by it alone; everyone has closed this version.
    fn goes_by(&mut self, closed: u64) {
        for node in self.nodes() {
            self.scene.goes_by(node, LiveLayouts { closed, ..LiveLayouts::single(Arc::clone(&self.layout)) });
            self.scene.follow(node);
        }
    }

    /// Up to the last node.
    fn seal(&mut self) {
        for closed in [1, 2] {
            self.goes_by(closed);
            self.scene.exchange();
        }
    }

    fn floors(&mut self) -> Vec<u64> {
        let owners = self.scene.primaries();
        owners.into_iter().map(|node| self.scene.report_of(node, PARTITION).clock.gc_watermark()).collect()
    }
}

#[test]
fn the_dead_leave_every_clock() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    for _ in 0..20 {
        scene.ask(a, put("k", "1"));
        scene.renew(a);
    }
    scene.ask(b, put("other", "2"));
    assert_eq!(scene.report(c).clock.iter().count(), 21);
    let mut sealing = Sealing::of(scene);
    sealing.seal();
    assert_eq!(sealing.floors(), [1, 1, 1]);
    let scene = &mut sealing.scene;
    assert_eq!(scene.report(a).clock, DotSet::from_gc_watermark(1));
    assert_eq!(scene.report(a), scene.report(c));
    assert_eq!(values(&scene.ask(c, get("k"))), ["1"]);
    let new = written(scene.ask(a, put("k", "3")));
    assert_eq!(new.context.iter().count(), 2, "one entry for all the dead, one for the write");
    scene.settle();
    assert_eq!(values(&scene.ask(c, get("k").with(|o| o.r = Quorum::All))), ["3"]);
}

/// What it minted before, others would take for sealed.
#[test]
pub(super) fn who_mints_in_an_older_epoch_does_not_acknowledge() {
    let mut sealing = Sealing::of(Scene::of(3));
    let [a, ..] = sealing.scene.primaries();
    sealing.scene.goes_by(a, LiveLayouts::single(Arc::clone(&sealing.layout)));
    sealing.scene.wait(100);
    assert!(!sealing.scene.drained(a).contains(&2));
    sealing.scene.follow(a);
    sealing.scene.wait(100);
    assert!(sealing.scene.drained(a).contains(&2));
    assert_eq!(sealing.scene.actor(a).epoch(), 1);
}

/// The hint may be all that is left of a write.
#[test]
pub(super) fn a_hint_of_before_keeps_its_holder_from_closing() {
    let mut scene = Scene::of(4);
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    scene.down(f, c);
    scene.command(a, put("k", "1").having_seen(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    assert_eq!(scene.hints(f, c), 1);
    let mut sealing = Sealing::of(scene);
    sealing.goes_by(1);
    sealing.scene.exchange();
    assert_eq!((sealing.scene.closed(a), sealing.scene.closed(f)), (vec![2], vec![]));
    sealing.scene.up(f, c);
    sealing.scene.exchange();
    assert_eq!(sealing.scene.closed(f), [2]);
}

/// So nothing is sealed while it is in the layout: its disk may forget.
#[test]
fn who_is_not_to_seal_never_closes() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    scene.timings.actor_gc = crate::node::ActorGcMode::Never;
    scene.restart(a);
    scene.settle();
    let mut sealing = Sealing::of(scene);
    sealing.goes_by(1);
    sealing.scene.exchange();
    assert_eq!((sealing.scene.closed(a), sealing.scene.closed(b)), (vec![], vec![2]));
}

#[test]
pub(super) fn nobody_seals_before_everyone_has_closed() {
    let mut sealing = Sealing::of(Scene::of(3));
    let [a, ..] = sealing.scene.primaries();
    sealing.scene.ask(a, put("k", "1"));
    sealing.goes_by(1);
    sealing.scene.exchange();
    assert_eq!(sealing.floors(), [0, 0, 0]);
}

/// A majority is not enough: the third may have what nobody else has.
#[test]
pub(super) fn nobody_seals_without_having_heard_of_all_owners() {
    let mut sealing = Sealing::of(Scene::of(3));
    let [a, _, c] = sealing.scene.primaries();
    sealing.scene.ask(a, put("k", "1"));
    sealing.goes_by(2);
    for _ in 0..8 {
        sealing.scene.wait(4_500_000);
        sealing.scene.settle_without(&[c]);
    }
    assert_eq!(sealing.floors(), [0, 0, 0]);
    sealing.scene.exchange();
    assert_eq!(sealing.floors(), [1, 1, 1]);
}

/// Clocks are shown, and objects get lost on their way.
#[test]
pub(super) fn nobody_seals_while_an_owner_lacks_something() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.command(a, put("k", "1").having_seen(&DotSet::EMPTY));
    scene.settle_without(&[c]);
    let mut sealing = Sealing::of(scene);
    sealing.goes_by(2);
    for _ in 0..8 {
        sealing.scene.wait(4_500_000);
        for _ in 0..3 {
            for (from, to) in [(a, b), (b, a), (a, c), (c, a), (b, c), (c, b)] {
                let letters = sealing.scene.lose(from, to);
                let clocks = |m: &Message| {
                    matches!(
                        m,
                        Message::AntiEntropy(AntiEntropyMessage::ClockQuery { .. })
                            | Message::AntiEntropy(AntiEntropyMessage::ClockResponse { .. })
                    )
                };
                letters.into_iter().filter(|l| clocks(&l.message)).for_each(|l| sealing.scene.hand_over(l));
            }
            [a, b, c].into_iter().for_each(|node| sealing.scene.flush(node));
        }
    }
    assert_eq!(sealing.floors(), [0, 0, 0]);
    sealing.scene.exchange();
    assert_eq!(sealing.floors(), [1, 1, 1]);
    assert_eq!(sealing.scene.report(c).keys, 1);
}

/// It waits for the disk when the version begins to be the only one: no hint is held yet.
#[test]
fn a_hint_under_way_keeps_its_holder_from_closing() {
    let mut scene = Scene::of(4);
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    scene.down(f, c);
    scene.command(a, put("k", "1").having_seen(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.flush(a);
    scene.deliver(a, f);
    assert_eq!((scene.hints(f, c), scene.appended(f).len()), (0, 1));
    let mut sealing = Sealing::of(scene);
    sealing.goes_by(1);
    sealing.scene.wait(4_500_000);
    assert_eq!(sealing.scene.appended(f).len(), 1, "it looked around meanwhile");
    sealing.scene.exchange();
    assert_eq!((sealing.scene.hints(f, c), sealing.scene.closed(f)), (1, vec![]));
    sealing.scene.up(f, c);
    sealing.scene.exchange();
    assert_eq!(sealing.scene.closed(f), [2]);
}

/// Two owners have sealed. The third has not heard of it, and a key of its own knows of a dot that no clock has.
fn sealed_but_for_one_with_a_leftover() -> Sealing {
    let mut sealing = Sealing::of(Scene::of(4));
    let [a, b, c] = sealing.scene.primaries();
    sealing.scene.ask(a, put("k", "1"));
    sealing.goes_by(2);
    for _ in 0..8 {
        sealing.scene.wait(4_500_000);
        for _ in 0..3 {
            for (from, to) in [(a, b), (b, a), (c, a), (c, b), (a, c), (b, c)] {
                let deaf = |m: &Message| {
                    to == c && matches!(m, Message::AntiEntropy(AntiEntropyMessage::ClockResponse { .. }))
                };
                let letters = sealing.scene.lose(from, to);
                letters.into_iter().filter(|l| !deaf(&l.message)).for_each(|l| sealing.scene.hand_over(l));
            }
            [a, b, c].into_iter().for_each(|node| sealing.scene.flush(node));
        }
    }
    assert_eq!([a, b, c].map(|node| sealing.scene.report(node).clock.gc_watermark()), [1, 1, 0]);
    let unseen = DotSet::from(Dot { actor: Actor(7), counter: 1 });
    let (key, state) = (Key::new("gone").unwrap(), Filled { versions: Default::default(), context: unseen });
    let layout = sealing.layout.version;
    let message = Message::Replicate(ReplicateRequest {
        request: None,
        key,
        state,
        dots: DotSet::EMPTY,
        hint_for: Vec::new(),
        layout,
    });
    sealing.scene.hand_over(Letter { from: b, to: c, message });
    sealing.scene.flush(c);
    assert_eq!(sealing.scene.report(c).residual_contexts, 1);
    sealing
}

/// What the key has seen may be all that tells of a delete, and the floor dissolves it.
#[test]
pub(super) fn a_complete_replica_does_not_get_the_floor_by_a_listing() {
    let mut sealing = sealed_but_for_one_with_a_leftover();
    let scene = &mut sealing.scene;
    let [a, b, c] = scene.primaries();
    // Of a dot that was burnt nobody can tell the key: whoever lacks it lists everything.
    scene.command(a, put("k", "2").having_seen(&DotSet::EMPTY));
    scene.fail_appends(a);
    scene.command(a, put("k", "3").having_seen(&DotSet::EMPTY));
    scene.flush(a);
    scene.isolate(a);
    for _ in 0..8 {
        scene.wait(4_500_000);
        scene.settle_without(&[b]);
    }
    assert!(scene.noticed(c, NodeEvent::AntiEntropyFullSync) > 0 && scene.report(c).keys == 2);
    assert_eq!(scene.report(c).clock.gc_watermark(), 0, "one owner has not got the leftover");
    scene.exchange();
    assert_eq!(sealing.floors(), [1, 1, 1]);
}

/// It will never say that it has the leftover.
#[test]
fn a_leftover_does_not_wait_for_the_dead() {
    let mut sealing = sealed_but_for_one_with_a_leftover();
    let ([a, b, c], [f]) = (sealing.scene.primaries(), sealing.scene.fallbacks());
    for _ in 0..8 {
        sealing.scene.wait(4_500_000);
        sealing.scene.settle_without(&[b]);
    }
    assert_eq!(sealing.scene.report(c).clock.gc_watermark(), 0);
    let after = Arc::new(sealing.scene.next_layout(&sealing.layout, &[a, c, f]).declaring_dead([b]).unwrap());
    for node in [a, c, f] {
        let versions = vec![Arc::clone(&sealing.layout), Arc::clone(&after)];
        let layouts = LiveLayouts { versions, settled: 3, ..LiveLayouts::single(Arc::clone(&sealing.layout)) };
        sealing.scene.goes_by(node, layouts);
    }
    for _ in 0..8 {
        sealing.scene.wait(4_500_000);
        sealing.scene.settle_without(&[b]);
    }
    assert_eq!(sealing.scene.report(c).clock.gc_watermark(), 1);
}

/// It lies below the floor, and is gone as it comes: said to be durable, it would count as a copy.
#[test]
pub(super) fn what_is_sealed_is_taken_from_nobody() {
    let mut sealing = Sealing::of(Scene::of(3));
    let [a, b, c] = sealing.scene.primaries();
    let old = DotSet::from(Dot { actor: sealing.scene.actor(a), counter: 1 });
    sealing.seal();
    // By the version that has ended, and by the one in force.
    for layout in [1, 2] {
        let (key, state) = (Key::new("k").unwrap(), Filled { versions: Default::default(), context: old.clone() });
        let message = Message::Replicate(ReplicateRequest {
            request: Some(RequestId::Write(WriteId(9))),
            key,
            state,
            dots: old.clone(),
            hint_for: Vec::new(),
            layout,
        });
        sealing.scene.hand_over(Letter { from: b, to: c, message });
        sealing.scene.flush(c);
        let replies = sealing.scene.lose(c, b).into_iter().map(|letter| letter.message);
        let replies: Vec<Message> = replies.filter(|said| matches!(said, Message::ReplicateResponse { .. })).collect();
        let refused = |said: &Message| matches!(said, Message::ReplicateResponse { reply: StoreReply::Refused(_), .. });
        assert!(replies.len() == 1 && replies.iter().all(refused), "by {layout}: {replies:?}");
    }
}

/// Taken at first sight, the floor would say that all is there.
#[test]
pub(super) fn a_filling_replica_gets_the_floor_behind_every_object() {
    let mut sealing = Sealing::of(Scene::of(3));
    let [a, _, c] = sealing.scene.primaries();
    sealing.scene.ask(a, put("k", "1"));
    sealing.seal();
    sealing.scene.wipe(c);
    sealing.scene.follow(c);
    sealing.scene.exchange();
    assert!(sealing.scene.is_complete(c));
    assert_eq!(sealing.scene.report(a), sealing.scene.report(c));
    assert_eq!(sealing.scene.report(c).keys, 1);
}

/// It has a version that nobody else has, and that one has superseded what the others have: both would go.
#[test]
pub(super) fn a_backup_of_before_a_seal_takes_nothing_away() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = written(scene.ask(a, put("k", "1")));
    scene.command(c, put("k", "2").having_seen(&first.context));
    scene.settle_without(&[a, b]);
    let backup = scene.log(c);
    scene.wipe(c);
    scene.exchange();
    let mut sealing = Sealing::of(scene);
    sealing.seal();
    let scene = &mut sealing.scene;
    scene.restore(c, backup);
    scene.follow(c);
    scene.exchange();
    assert!(scene.is_complete(c));
    assert_eq!(scene.report(a), scene.report(b));
    assert_eq!(scene.report(a), scene.report(c));
    assert_eq!(values(&scene.ask(c, get("k").with(|o| o.r = Quorum::All))), ["1"]);
}

/// The same with a record that has seen what its clock has not: voiding the clock is not enough.
#[test]
pub(super) fn a_leftover_goes_with_the_version_that_a_floor_takes() {
    assert_lost_to_a_seal(put("k", "2"));
}

#[test]
pub(super) fn a_delete_that_only_a_backup_has_yields_to_a_floor() {
    assert_lost_to_a_seal(delete("k"));
}

/// The write overtakes what it supersedes, and is in a backup alone when its epoch is sealed.
fn assert_lost_to_a_seal(write: Command) {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = scene.command(a, put("k", "1").having_seen(&DotSet::EMPTY));
    scene.settle_without(&[c]);
    let first = written(scene.answer(first).unwrap());
    scene.command(c, write.having_seen(&first.context));
    scene.settle_without(&[a, b]);
    assert_eq!(scene.report(c).residual_contexts, 1);
    let backup = scene.log(c);
    scene.wipe(c);
    scene.exchange();
    let mut sealing = Sealing::of(scene);
    sealing.seal();
    let scene = &mut sealing.scene;
    scene.restore(c, backup);
    scene.exchange();
    assert!(scene.is_complete(c));
    assert_eq!(scene.report(a), scene.report(c));
    assert_eq!(values(&scene.ask(c, get("k").with(|o| o.r = Quorum::All))), ["1"]);
}

/// What the actor says is on the disk.
#[test]
fn a_restart_does_not_forget_that_a_clock_is_a_backups() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = written(scene.ask(a, put("k", "1")));
    scene.command(c, put("k", "2").having_seen(&first.context));
    scene.settle_without(&[a, b]);
    let backup = scene.log(c);
    scene.wipe(c);
    scene.exchange();
    let mut sealing = Sealing::of(scene);
    sealing.seal();
    let scene = &mut sealing.scene;
    scene.restore(c, backup);
    scene.restart_restored(c);
    scene.exchange();
    assert!(scene.is_complete(c));
    assert_eq!(scene.report(a), scene.report(c));
    assert_eq!(values(&scene.ask(c, get("k").with(|o| o.r = Quorum::All))), ["1"]);
}

/// Two of three nodes come back from before a seal, one from after it. What the two took together before they hear of
/// the
/// third would lie below its floor, or be lost with their clocks.
#[test]
pub(super) fn a_backup_takes_no_writes_before_it_was_compared() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = written(scene.ask(a, put("k", "1")));
    let (backup_a, backup_b) = (scene.log(a), scene.log(b));
    let before = scene.first_layout();
    let mut sealing = Sealing::of(scene);
    sealing.seal();
    let scene = &mut sealing.scene;
    let backup_c = scene.log(c);
    for (node, backup) in [(a, backup_a), (b, backup_b), (c, backup_c)] {
        scene.restore(node, backup);
    }
    [a, b].into_iter().for_each(|node| scene.goes_by(node, LiveLayouts::single(Arc::clone(&before))));
    // Else they would hand the write to the third, which may be complete.
    [a, b].into_iter().for_each(|node| scene.down(node, c));
    let early = scene.command(a, put("k", "2").having_seen(&first.context));
    scene.settle_without(&[c]);
    scene.wait(60_000);
    assert!(matches!(scene.answer(early), Some(Outcome::Failed(_))));
    [a, b].into_iter().for_each(|node| scene.up(node, c));
    sealing.goes_by(2);
    let scene = &mut sealing.scene;
    scene.exchange();
    assert!([a, b, c].into_iter().all(|node| scene.is_complete(node)));
    written(scene.ask(a, put("k", "2").having_seen(&first.context)));
    scene.exchange();
    assert_eq!(values(&scene.ask(c, get("k").with(|o| o.r = Quorum::All))), ["2"]);
    assert_eq!((scene.report(a), scene.report(a).clock.gc_watermark()), (scene.report(c), 1));
}

/// It says to have seen all of an epoch in which the cluster writes again.
#[test]
pub(super) fn a_token_from_before_the_cluster_went_back_supersedes_nothing() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.ask(a, put("k", "1"));
    let backups = [a, b, c].map(|node| scene.log(node));
    let before = scene.first_layout();
    let mut sealing = Sealing::of(scene);
    sealing.seal();
    let scene = &mut sealing.scene;
    let Outcome::Read(read) = scene.ask(b, get("k")) else { panic!("it is there") };
    assert_eq!(read.state.context.gc_watermark(), 1);
    for (node, backup) in [a, b, c].into_iter().zip(backups) {
        scene.restore(node, backup);
        scene.goes_by(node, LiveLayouts::single(Arc::clone(&before)));
    }
    scene.exchange();
    [a, b, c].into_iter().for_each(|node| scene.follow(node));
    assert_eq!(scene.actor(a).epoch(), 0, "all is filled, so it knows its time");
    written(scene.ask(a, put("k", "2")));
    let late = scene.command(b, put("k", "3").having_seen(&read.state.context));
    scene.settle();
    assert_eq!(failure(scene.answer(late)), Failure::NotReady);
    assert_eq!(values(&scene.ask(c, get("k"))), ["2"]);
}

/// A seal would change nothing.
#[test]
fn entries_that_no_seal_takes_are_no_crowd() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let dots =
        |epoch| (1..=20).map(move |low| Dot { actor: Actor::from_random(epoch, low), counter: 1 }).collect::<DotSet>();
    let layout = scene.first_layout().version;
    for (epoch, expected) in [(MAX_EPOCH, false), (0, true)] {
        let (key, state) = (Key::new("k").unwrap(), Filled { versions: Default::default(), context: dots(epoch) });
        let message = Message::Replicate(ReplicateRequest {
            request: None,
            key,
            state,
            dots: dots(epoch),
            hint_for: Vec::new(),
            layout,
        });
        scene.hand_over(Letter { from: b, to: a, message });
        scene.flush(a);
        scene.wait(4_500_000);
        assert_eq!(scene.crowded(a) > 0, expected, "{epoch}");
    }
    scene.isolate(c);
}

/// It was away while others sealed: what it holds for them is what they have given up.
#[test]
fn the_hints_of_who_was_away_are_given_up() {
    let mut scene = Scene::of(4);
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    scene.down(f, c);
    scene.command(a, put("k", "1").having_seen(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    assert_eq!(scene.hints(f, c), 1);
    let mut sealing = Sealing::of(scene);
    let before = sealing.scene.first_layout();
    let layouts = LiveLayouts::single(Arc::clone(&sealing.layout));
    sealing.scene.goes_by(f, LiveLayouts { ending: vec![before], acknowledged: 1, ..layouts });
    sealing.scene.flush(f);
    assert_eq!(sealing.scene.hints(f, c), 0);
    assert!(sealing.scene.letters(f, c).is_empty());
}

/// Seed 14098445: it has taken a write before it heard of the seal, and nobody else has that.
#[test]
fn a_hint_of_the_last_epoch_outlives_the_news_of_a_seal() {
    let mut scene = Scene::of(4);
    let owners = scene.primaries();
    let [f] = scene.fallbacks();
    scene.restore(f, Vec::new());
    assert!(scene.actor(f).is_provisional());
    owners.into_iter().for_each(|owner| scene.down(f, owner));
    written(scene.ask(f, put("k", "1").with(|o| o.w = Quorum::Count(1))));
    let mut sealing = Sealing::of(scene);
    let before = sealing.scene.first_layout();
    let layouts = LiveLayouts::single(Arc::clone(&sealing.layout));
    sealing.scene.goes_by(f, LiveLayouts { ending: vec![before], acknowledged: 1, ..layouts });
    sealing.scene.flush(f);
    assert_eq!(sealing.scene.hints(f, owners[0]), 1);
    owners.into_iter().for_each(|owner| sealing.scene.up(f, owner));
    sealing.seal();
    assert_eq!(values(&sealing.scene.ask(owners[0], get("k"))), ["1"]);
}
