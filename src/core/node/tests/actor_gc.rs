//! Actor GC, and the conditions that must block it.

use super::scene::{CommandExt, PARTITION, Packet, Scene, delete, failure, get, increment, put, values, written};
use crate::control::LiveLayouts;
use crate::node::NodeEvent;
use crate::replication::{
    AntiEntropyMessage, Command, Failure, Message, Outcome, Quorum, ReplicateRequest, RequestId, StoreReply,
    StrongMessage, StrongRequest, WriteId,
};
use dunlin_model::base::limits::MAX_EPOCH;
use dunlin_model::base::{Key, NodeId, WallTime};
use dunlin_model::causal::{Actor, Counter, Dot, DotSet, Filled};
use dunlin_model::register::RegisterBallot;
use dunlin_model::ring::Layout;
use std::sync::Arc;

/// A scene whose next layout starts a new GC epoch.
struct GcScene {
    scene: Scene,
    layout: Arc<Layout>,
}

impl GcScene {
    fn of(scene: Scene) -> Self {
        let before = scene.first_layout();
        Self::after(scene, &before)
    }

    fn after(mut scene: Scene, before: &Layout) -> Self {
        let actors = before.nodes.iter().map(|node| scene.actor(node.id).0).collect();
        let layout = Arc::new(before.next_for_actor_gc(actors).unwrap());
        Self { scene, layout }
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.layout.nodes.iter().map(|node| node.id).collect()
    }

    /// Makes the GC layout the only live one on every node. `closed` is the newest version that all nodes have closed.
    fn set_layouts(&mut self, closed: u64) {
        for node in self.nodes() {
            self.scene.set_layouts(node, LiveLayouts { closed, ..LiveLayouts::single(Arc::clone(&self.layout)) });
            self.scene.complete_rotations(node);
        }
    }

    /// Runs the collection to completion.
    fn collect(&mut self) {
        for closed in [self.layout.version - 1, self.layout.version] {
            self.set_layouts(closed);
            self.scene.anti_entropy();
        }
    }

    fn watermarks(&mut self) -> Vec<u64> {
        let owners = self.scene.primaries();
        owners.into_iter().map(|node| self.scene.report_of(node, PARTITION).clock.gc_watermark()).collect()
    }
}

#[test]
fn dead_actors_are_removed_from_every_clock() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    for _ in 0..20 {
        scene.run(a, put("k", "1"));
        scene.restart_with_new_actor(a);
    }
    scene.run(b, put("other", "2"));
    assert_eq!(scene.report(c).clock.iter().count(), 21);
    let mut gc = GcScene::of(scene);
    gc.collect();
    assert_eq!(gc.watermarks(), [1, 1, 1]);
    let scene = &mut gc.scene;
    assert_eq!(scene.report(a).clock, DotSet::from_gc_watermark(1));
    assert_eq!(scene.report(a), scene.report(c));
    assert_eq!(values(&scene.run(c, get("k"))), ["1"]);
    let new = written(scene.run(a, put("k", "3")));
    assert_eq!(new.context.iter().count(), 2, "one entry for the GC watermark and one for the write");
    scene.settle();
    assert_eq!(values(&scene.run(c, get("k").with(|o| o.r = Quorum::All))), ["3"]);
}

#[test]
fn counter_with_many_subtotals_requests_rounds_until_they_are_folded() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    for _ in 0..50 {
        scene.run(a, increment("k", 1));
        scene.restart_with_new_actor(a);
    }
    let mut gc = GcScene::of(scene);
    for needs_round in [true, false] {
        gc.collect();
        for node in gc.nodes() {
            gc.scene.command(node, increment("k", 1));
        }
        gc.scene.settle();
        gc.scene.anti_entropy();
        let before = gc.scene.gc_requests(a);
        gc.scene.anti_entropy();
        assert_eq!(gc.scene.gc_requests(a) > before, needs_round);
        gc = GcScene::after(gc.scene, &gc.layout);
    }
    let Outcome::Read(read) = gc.scene.run(a, get("k")) else { panic!("the read failed") };
    let counter = Counter::of(&read.state.versions).unwrap();
    assert_eq!(counter.value(WallTime(0)), Some(56));
    assert_eq!(counter.subtotals(), 6);
}

#[test]
fn counter_with_many_subtotals_is_folded_without_further_increments() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    for _ in 0..50 {
        scene.run(a, increment("k", 1));
        scene.restart_with_new_actor(a);
    }
    let versions_after = |scene: &mut Scene, seconds| {
        for _ in 0..seconds {
            scene.wait(1_000);
            scene.settle();
        }
        let Outcome::Read(read) = scene.run(a, get("k")) else { panic!("the read failed") };
        read.state.versions
    };
    assert_eq!(versions_after(&mut scene, 0), versions_after(&mut scene, 15), "nothing is written before actor GC");
    let mut gc = GcScene::of(scene);
    for subtotals in [50, 0] {
        gc.collect();
        let counter = Counter::of(&versions_after(&mut gc.scene, 40)).unwrap();
        assert_eq!(counter.subtotals(), subtotals);
        assert_eq!(counter.value(WallTime(0)), Some(50));
        gc = GcScene::after(gc.scene, &gc.layout);
    }
}

/// Other nodes would treat further dots of its old actor as collected.
#[test]
fn node_drains_only_after_rotating_to_the_new_epoch() {
    let mut gc = GcScene::of(Scene::of(3));
    let [a, ..] = gc.scene.primaries();
    gc.scene.set_layouts(a, LiveLayouts::single(Arc::clone(&gc.layout)));
    gc.scene.wait(100);
    assert!(!gc.scene.drained(a).contains(&2));
    gc.scene.complete_rotations(a);
    gc.scene.wait(100);
    assert!(gc.scene.drained(a).contains(&2));
    assert_eq!(gc.scene.actor(a).epoch(), 1);
}

/// The hint may be the only remaining copy of a write.
#[test]
fn old_hint_blocks_closing() {
    let mut scene = Scene::of(4);
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    scene.down(f, c);
    scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    assert_eq!(scene.hints(f, c), 1);
    let mut gc = GcScene::of(scene);
    gc.set_layouts(1);
    gc.scene.anti_entropy();
    assert_eq!((gc.scene.closed(a), gc.scene.closed(f)), (vec![2], vec![]));
    gc.scene.up(f, c);
    gc.scene.anti_entropy();
    assert_eq!(gc.scene.closed(f), [2]);
}

/// No actor is collected while such a node is in the layout, because it may be restored from a backup.
#[test]
fn node_with_actor_gc_disabled_never_closes() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    scene.config.actor_gc = crate::control::ActorGcMode::Never;
    scene.restart(a);
    scene.settle();
    let mut gc = GcScene::of(scene);
    gc.set_layouts(1);
    gc.scene.anti_entropy();
    assert_eq!((gc.scene.closed(a), gc.scene.closed(b)), (vec![], vec![2]));
}

#[test]
fn collection_waits_until_all_nodes_have_closed() {
    let mut gc = GcScene::of(Scene::of(3));
    let [a, ..] = gc.scene.primaries();
    gc.scene.run(a, put("k", "1"));
    gc.set_layouts(1);
    gc.scene.anti_entropy();
    assert_eq!(gc.watermarks(), [0, 0, 0]);
}

/// A majority is not enough, because the third owner may have a write that the others lack.
#[test]
fn collection_waits_for_all_owners() {
    let mut gc = GcScene::of(Scene::of(3));
    let [a, _, c] = gc.scene.primaries();
    gc.scene.run(a, put("k", "1"));
    gc.set_layouts(2);
    for _ in 0..8 {
        gc.scene.wait(450_000);
        gc.scene.settle_without(&[c]);
    }
    assert_eq!(gc.watermarks(), [0, 0, 0]);
    gc.scene.anti_entropy();
    assert_eq!(gc.watermarks(), [1, 1, 1]);
}

/// Clock messages are delivered, but all objects are lost.
#[test]
fn collection_waits_while_an_owner_lacks_a_write() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.settle_without(&[c]);
    let mut gc = GcScene::of(scene);
    gc.set_layouts(2);
    for _ in 0..8 {
        gc.scene.wait(450_000);
        for _ in 0..3 {
            for (from, to) in [(a, b), (b, a), (a, c), (c, a), (b, c), (c, b)] {
                let packets = gc.scene.lose(from, to);
                let clocks = |m: &Message| {
                    matches!(
                        m,
                        Message::AntiEntropy(
                            AntiEntropyMessage::ClockQuery { .. } | AntiEntropyMessage::ClockResponse { .. }
                        )
                    )
                };
                packets.into_iter().filter(|l| clocks(&l.message)).for_each(|l| gc.scene.deliver_packet(l));
            }
            [a, b, c].into_iter().for_each(|node| gc.scene.flush(node));
        }
    }
    assert_eq!(gc.watermarks(), [0, 0, 0]);
    gc.scene.anti_entropy();
    assert_eq!(gc.watermarks(), [1, 1, 1]);
    assert_eq!(gc.scene.report(c).keys, 1);
}

/// The hint's append is still in flight when the GC layout becomes the only live one.
#[test]
fn pending_hint_blocks_closing() {
    let mut scene = Scene::of(4);
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    scene.down(f, c);
    scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.flush(a);
    scene.deliver(a, f);
    assert_eq!((scene.hints(f, c), scene.appended(f).len()), (0, 1));
    let mut gc = GcScene::of(scene);
    gc.set_layouts(1);
    gc.scene.wait(450_000);
    assert_eq!(gc.scene.appended(f).len(), 1, "a GC round ran while the append was in flight");
    gc.scene.anti_entropy();
    assert_eq!((gc.scene.hints(f, c), gc.scene.closed(f)), (1, vec![]));
    gc.scene.up(f, c);
    gc.scene.anti_entropy();
    assert_eq!(gc.scene.closed(f), [2]);
}

/// Two owners have raised their watermark. The third has not, and one of its keys has a residual dot that is in no
/// clock.
fn collected_except_on_an_owner_with_a_residual() -> GcScene {
    let mut gc = GcScene::of(Scene::of(4));
    let [a, b, c] = gc.scene.primaries();
    gc.scene.run(a, put("k", "1"));
    gc.set_layouts(2);
    for _ in 0..8 {
        gc.scene.wait(450_000);
        for _ in 0..3 {
            for (from, to) in [(a, b), (b, a), (c, a), (c, b), (a, c), (b, c)] {
                let is_dropped = |m: &Message| {
                    to == c && matches!(m, Message::AntiEntropy(AntiEntropyMessage::ClockResponse { .. }))
                };
                let packets = gc.scene.lose(from, to);
                packets.into_iter().filter(|l| !is_dropped(&l.message)).for_each(|l| gc.scene.deliver_packet(l));
            }
            [a, b, c].into_iter().for_each(|node| gc.scene.flush(node));
        }
    }
    assert_eq!([a, b, c].map(|node| gc.scene.report(node).clock.gc_watermark()), [1, 1, 0]);
    let unseen = DotSet::from(Dot { actor: Actor(7), counter: 1 });
    let (key, state) = (Key::new("gone").unwrap(), Filled { versions: Default::default(), context: unseen });
    let layout = gc.layout.version;
    let message = Message::Replicate(ReplicateRequest {
        request: None,
        key,
        state,
        dots: DotSet::EMPTY,
        hint_for: Vec::new(),
        layout,
    });
    gc.scene.deliver_packet(Packet { from: b, to: c, message });
    gc.scene.flush(c);
    assert_eq!(gc.scene.report(c).residual_contexts, 1);
    gc
}

/// A residual dot may be the only evidence of a delete, and the watermark erases it.
#[test]
fn complete_replica_does_not_get_the_watermark_from_a_full_sync() {
    let mut gc = collected_except_on_an_owner_with_a_residual();
    let scene = &mut gc.scene;
    let [a, b, c] = scene.primaries();
    // An aborted dot belongs to no key, so a replica that lacks it needs a full sync.
    [b, c].into_iter().for_each(|peer| scene.down(a, peer));
    scene.command(a, put("k", "2").with_context(&DotSet::EMPTY).with(|own| own.w = Quorum::Count(1)));
    scene.fail_appends(a);
    [b, c].into_iter().for_each(|peer| scene.up(a, peer));
    scene.command(a, put("k", "3").with_context(&DotSet::EMPTY));
    scene.flush(a);
    scene.isolate(a);
    for _ in 0..8 {
        scene.wait(450_000);
        scene.settle_without(&[b]);
    }
    assert!(scene.event_count(c, NodeEvent::AntiEntropyFullSync) > 0 && scene.report(c).keys == 2);
    assert_eq!(scene.report(c).clock.gc_watermark(), 0, "one owner has not received the residual context");
    scene.anti_entropy();
    assert_eq!(gc.watermarks(), [1, 1, 1]);
}

/// A dead owner will never acknowledge the residual context.
#[test]
fn residual_push_does_not_wait_for_owners_declared_dead() {
    let mut gc = collected_except_on_an_owner_with_a_residual();
    let ([a, b, c], [f]) = (gc.scene.primaries(), gc.scene.fallbacks());
    for _ in 0..8 {
        gc.scene.wait(450_000);
        gc.scene.settle_without(&[b]);
    }
    assert_eq!(gc.scene.report(c).clock.gc_watermark(), 0);
    let after = Arc::new(gc.scene.next_layout(&gc.layout, &[a, c, f]).declaring_dead([b]).unwrap());
    for node in [a, c, f] {
        let versions = vec![Arc::clone(&gc.layout), Arc::clone(&after)];
        let layouts = LiveLayouts { versions, settled: 3, ..LiveLayouts::single(Arc::clone(&gc.layout)) };
        gc.scene.set_layouts(node, layouts);
    }
    for _ in 0..8 {
        gc.scene.wait(450_000);
        gc.scene.settle_without(&[b]);
    }
    assert_eq!(gc.scene.report(c).clock.gc_watermark(), 1);
}

/// A write below the watermark is ignored, so acknowledging it would count a copy that does not exist.
#[test]
fn collected_dots_are_refused_from_any_node() {
    let mut gc = GcScene::of(Scene::of(3));
    let [a, b, c] = gc.scene.primaries();
    let old = DotSet::from(Dot { actor: gc.scene.actor(a), counter: 1 });
    gc.collect();
    // Try both the ended layout version and the current one.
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
        gc.scene.deliver_packet(Packet { from: b, to: c, message });
        gc.scene.flush(c);
        let replies = gc.scene.lose(c, b).into_iter().map(|packet| packet.message);
        let replies: Vec<Message> = replies.filter(|sent| matches!(sent, Message::ReplicateResponse { .. })).collect();
        let refused = |sent: &Message| matches!(sent, Message::ReplicateResponse { reply: StoreReply::Refused(_), .. });
        assert!(replies.len() == 1 && replies.iter().all(refused), "layout {layout}: {replies:?}");
    }
}

/// Adopting the watermark earlier would assert that all older data is already present.
#[test]
fn bootstrapping_replica_gets_the_watermark_after_all_objects() {
    let mut gc = GcScene::of(Scene::of(3));
    let [a, _, c] = gc.scene.primaries();
    gc.scene.run(a, put("k", "1"));
    gc.collect();
    gc.scene.wipe(c);
    gc.scene.complete_rotations(c);
    gc.scene.anti_entropy();
    assert!(gc.scene.is_complete(c));
    assert_eq!(gc.scene.report(a), gc.scene.report(c));
    assert_eq!(gc.scene.report(c).keys, 1);
}

/// The backup has a version that no other replica has, and that version supersedes theirs. Merging would remove both.
#[test]
fn backup_from_before_gc_removes_no_data() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    scene.command(c, put("k", "2").with_context(&first.context).unread());
    scene.settle_without(&[a, b]);
    assert_ne!(scene.report(c).data_hash, scene.report(a).data_hash, "only the backup will have the write");
    let backup = scene.log(c);
    scene.wipe(c);
    scene.anti_entropy();
    let mut gc = GcScene::of(scene);
    gc.collect();
    let scene = &mut gc.scene;
    scene.restore(c, backup);
    scene.complete_rotations(c);
    scene.anti_entropy();
    assert!(scene.is_complete(c));
    assert_eq!(scene.report(a), scene.report(b));
    assert_eq!(scene.report(a), scene.report(c));
    assert_eq!(values(&scene.run(c, get("k").with(|o| o.r = Quorum::All))), ["1"]);
}

#[test]
fn reset_of_a_stale_clock_keeps_a_vote_that_was_cast_since() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    written(scene.run(c, put("k", "1")));
    let backup = scene.log(c);
    let mut gc = GcScene::of(scene);
    gc.collect();
    let scene = &mut gc.scene;
    scene.restore(c, backup);
    let prepare = StrongMessage::Request(0, StrongRequest::Prepare(PARTITION, RegisterBallot::default()));
    scene.deliver_packet(Packet { from: a, to: c, message: Message::Strong(prepare) });
    scene.flush(c);
    let (voter, resets) = (scene.replayed(c).vote.voter, scene.event_count(c, NodeEvent::PartitionReset));
    scene.anti_entropy();
    assert!(voter.is_some() && scene.event_count(c, NodeEvent::PartitionReset) > resets);
    assert_eq!(scene.replayed(c).vote.voter, voter);
}

/// As with any old backup, but the record also has a residual context, so resetting the clock is not enough.
#[test]
fn residual_context_is_dropped_with_a_collected_version() {
    assert_backup_yields_to_gc(put("k", "2"));
}

#[test]
fn delete_that_only_a_backup_has_yields_to_the_watermark() {
    assert_backup_yields_to_gc(delete("k"));
}

/// The write arrives before the version that it supersedes. It exists only in a backup when its epoch is collected.
fn assert_backup_yields_to_gc(write: Command) {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.settle_without(&[c]);
    let first = written(scene.outcome(first).unwrap());
    scene.command(c, write.with_context(&first.context).unread());
    scene.settle_without(&[a, b]);
    assert_eq!(scene.report(c).residual_contexts, 1);
    let backup = scene.log(c);
    scene.wipe(c);
    scene.anti_entropy();
    let mut gc = GcScene::of(scene);
    gc.collect();
    let scene = &mut gc.scene;
    scene.restore(c, backup);
    scene.anti_entropy();
    assert!(scene.is_complete(c));
    assert_eq!(scene.report(a), scene.report(c));
    assert_eq!(values(&scene.run(c, get("k").with(|o| o.r = Quorum::All))), ["1"]);
}

/// The provisional actor is persisted, which is how the restarted node recognizes the backup.
#[test]
fn restore_check_survives_a_restart() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    scene.command(c, put("k", "2").with_context(&first.context).unread());
    scene.settle_without(&[a, b]);
    assert_ne!(scene.report(c).data_hash, scene.report(a).data_hash, "only the backup will have the write");
    let backup = scene.log(c);
    scene.wipe(c);
    scene.anti_entropy();
    let mut gc = GcScene::of(scene);
    gc.collect();
    let scene = &mut gc.scene;
    scene.restore(c, backup);
    scene.restart_restored(c);
    scene.anti_entropy();
    assert!(scene.is_complete(c));
    assert_eq!(scene.report(a), scene.report(c));
    assert_eq!(values(&scene.run(c, get("k").with(|o| o.r = Quorum::All))), ["1"]);
}

/// Two nodes are restored from before a collection and one from after it. A write that the two accept before they reach
/// the third would be below its watermark, or be lost when their clocks are reset.
#[test]
fn restored_replica_refuses_writes_until_it_has_compared_clocks() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    let (backup_a, backup_b) = (scene.log(a), scene.log(b));
    let before = scene.first_layout();
    let mut gc = GcScene::of(scene);
    gc.collect();
    let scene = &mut gc.scene;
    let backup_c = scene.log(c);
    for (node, backup) in [(a, backup_a), (b, backup_b), (c, backup_c)] {
        scene.restore(node, backup);
    }
    [a, b].into_iter().for_each(|node| scene.set_layouts(node, LiveLayouts::single(Arc::clone(&before))));
    // Otherwise they would forward the write to the third node, which may be complete.
    [a, b].into_iter().for_each(|node| scene.down(node, c));
    let early = scene.command(a, put("k", "2").with_context(&first.context).unread());
    scene.settle_without(&[c]);
    scene.wait(60_000);
    assert!(matches!(scene.outcome(early), Some(Outcome::Failed(_))));
    [a, b].into_iter().for_each(|node| scene.up(node, c));
    gc.set_layouts(2);
    let scene = &mut gc.scene;
    scene.anti_entropy();
    assert!([a, b, c].into_iter().all(|node| scene.is_complete(node)));
    written(scene.run(a, put("k", "2").with_context(&first.context)));
    scene.anti_entropy();
    assert_eq!(values(&scene.run(c, get("k").with(|o| o.r = Quorum::All))), ["2"]);
    assert_eq!((scene.report(a), scene.report(a).clock.gc_watermark()), (scene.report(c), 1));
}

/// The token's watermark covers an epoch in which the restored cluster is writing again.
#[test]
fn context_from_before_a_cluster_restore_is_refused() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    let backups = [a, b, c].map(|node| scene.log(node));
    let before = scene.first_layout();
    let mut gc = GcScene::of(scene);
    gc.collect();
    let scene = &mut gc.scene;
    let Outcome::Read(read) = scene.run(b, get("k")) else { panic!("the key must be readable") };
    assert_eq!(read.state.context.gc_watermark(), 1);
    for (node, backup) in [a, b, c].into_iter().zip(backups) {
        scene.restore(node, backup);
        scene.set_layouts(node, LiveLayouts::single(Arc::clone(&before)));
    }
    scene.anti_entropy();
    [a, b, c].into_iter().for_each(|node| scene.complete_rotations(node));
    assert_eq!(scene.actor(a).epoch(), 0, "after bootstrap the node has rotated to the cluster's epoch");
    written(scene.run(a, put("k", "2")));
    let late = scene.command(b, put("k", "3").with_context(&read.state.context));
    scene.settle();
    assert_eq!(failure(scene.outcome(late)), Failure::NotReady);
    assert_eq!(values(&scene.run(c, get("k"))), ["2"]);
}

/// Collecting would not shrink such a clock.
#[test]
fn provisional_actors_do_not_trigger_gc() {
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
        scene.deliver_packet(Packet { from: b, to: a, message });
        scene.flush(a);
        scene.wait(450_000);
        assert_eq!(scene.gc_requests(a) > 0, expected, "{epoch}");
    }
    scene.isolate(c);
}

/// The node was away during a collection, so the other nodes have given up on the writes in its hints.
#[test]
fn hints_from_collected_epochs_are_discarded() {
    let mut scene = Scene::of(4);
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    scene.down(f, c);
    scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    assert_eq!(scene.hints(f, c), 1);
    let mut gc = GcScene::of(scene);
    let before = gc.scene.first_layout();
    let layouts = LiveLayouts::single(Arc::clone(&gc.layout));
    gc.scene.set_layouts(f, LiveLayouts { ending: vec![before], acknowledged: 1, ..layouts });
    gc.scene.flush(f);
    assert_eq!(gc.scene.hints(f, c), 0);
    assert!(gc.scene.packets(f, c).is_empty());
}

/// The node accepted the write before it learned of the collection, and has the only copy.
#[test]
fn hint_of_a_provisional_actor_survives_a_collection() {
    let mut scene = Scene::of(4);
    let owners = scene.primaries();
    let [f] = scene.fallbacks();
    scene.restore(f, Vec::new());
    assert!(scene.actor(f).is_provisional());
    owners.into_iter().for_each(|owner| scene.down(f, owner));
    written(scene.run(f, put("k", "1").sloppy().with(|o| o.w = Quorum::Count(1))));
    let mut gc = GcScene::of(scene);
    let before = gc.scene.first_layout();
    let layouts = LiveLayouts::single(Arc::clone(&gc.layout));
    gc.scene.set_layouts(f, LiveLayouts { ending: vec![before], acknowledged: 1, ..layouts });
    gc.scene.flush(f);
    assert_eq!(gc.scene.hints(f, owners[0]), 1);
    owners.into_iter().for_each(|owner| gc.scene.up(f, owner));
    gc.collect();
    assert_eq!(values(&gc.scene.run(owners[0], get("k").sloppy())), ["1"]);
}
