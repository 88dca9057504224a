//! Reads, writes and bootstrap while a layout change moves a partition between nodes.

mod conversion;
mod dead_owners;
mod freeze;
mod precopy;
mod voters;

use super::scene::{CommandExt, PARTITION, Scene, failure, get, put, put_sibling, values, written};
use crate::control::{LiveLayouts, TransferMode};
use crate::node::{NodeEvent, Transfer, TransferError};
use crate::replication::{AntiEntropyMessage, Failure, Message, Options, Outcome, Quorum};
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;
use dunlin_model::ring::Layout;
use dunlin_store::Body;
use std::sync::Arc;
use std::time::Duration;

/// A scene of four nodes whose next layout moves the partition from one node to another.
struct Move {
    scene: Scene,
    /// The owners in both versions.
    kept: [NodeId; 2],
    from: NodeId,
    to: NodeId,
    before: Arc<Layout>,
    after: Arc<Layout>,
}

impl Move {
    fn new() -> Self {
        Self::of(Scene::of(4))
    }

    fn without_hints() -> Self {
        Self::of(Scene::of(4).without_hints())
    }

    fn of(scene: Scene) -> Self {
        let [a, b, from] = scene.primaries();
        let [to] = scene.fallbacks();
        let before = scene.first_layout();
        let after = Arc::new(scene.next_layout(&before, &[a, b, to]));
        assert!(after.is_primary(PARTITION, to) && !after.is_primary(PARTITION, from));
        Self { scene, kept: [a, b], from, to, before, after }
    }

    /// Runs anti-entropy from `node` with each source in turn, completing any held disk reads.
    fn bootstrap_from(&mut self, node: NodeId, sources: &[NodeId]) {
        for source in sources {
            self.scene.start_round();
            for _ in 0..8 {
                self.scene.deliver(node, *source);
                self.scene.flush(*source);
                self.scene.deliver(*source, node);
                self.scene.read(node);
                self.scene.flush(node);
            }
        }
    }

    /// Gives a node that the second layout version excluded a third version.
    fn regain(&mut self, node: NodeId, again: &Arc<Layout>) {
        let versions = vec![Arc::clone(&self.after), Arc::clone(again)];
        let (settled, acknowledged) = (again.version, self.after.version);
        let both = LiveLayouts { versions, settled, acknowledged, ..LiveLayouts::single(Arc::clone(&self.after)) };
        self.scene.set_layouts(node, both);
    }

    fn nodes(&self) -> [NodeId; 4] {
        [self.kept[0], self.kept[1], self.from, self.to]
    }

    /// Returns both versions as live, with reads using the first. `settled` is the newest version that all nodes use.
    fn both(&self, settled: u64) -> LiveLayouts {
        let versions = vec![Arc::clone(&self.before), Arc::clone(&self.after)];
        let acknowledged = self.before.version;
        LiveLayouts { versions, settled, acknowledged, ..LiveLayouts::single(Arc::clone(&self.before)) }
    }

    /// Gives all nodes both versions, and then marks the second as settled.
    fn settle_both(&mut self) {
        for settled in [self.before.version, self.after.version] {
            for node in self.nodes() {
                self.scene.set_layouts(node, self.both(settled));
                self.scene.flush(node);
            }
        }
    }
}

/// An earlier write reached one remaining owner and the leaving owner. The new owner does not have it.
#[test]
fn read_uses_the_layout_whose_replicas_are_complete() {
    let mut change = Move::without_hints();
    let ([a, b], from) = (change.kept, change.from);
    let request = change.scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    change.scene.settle_without(&[b, change.to]);
    written(change.scene.outcome(request).unwrap());
    change.settle_both();
    change.scene.down(b, a);
    let request = change.scene.command(b, get("k"));
    change.scene.settle_without(&[a]);
    assert_eq!(
        values(&change.scene.outcome(request).unwrap()),
        ["1"],
        "the read must query {from:?}, not the new owner"
    );
}

/// The leaving owner is a primary in the layout that the read started with, so its response is not a hint.
#[test]
fn strict_read_counts_no_hint_if_its_layout_ends_before_it_completes() {
    let mut change = Move::new();
    let [a, b] = change.kept;
    written(change.scene.run(a, put("k", "1")));
    change.scene.down(a, b);
    let request = change.scene.command(a, get("k"));
    assert_eq!(change.scene.outcome(request), None);
    change.scene.set_layouts(a, LiveLayouts::single(Arc::clone(&change.after)));
    change.scene.settle_without(&[b]);
    let outcome = change.scene.outcome(request);
    assert!(matches!(&outcome, Some(Outcome::Read(read)) if read.hinted == 0), "{outcome:?}");
}

/// A wiped node has lost its layouts too. In the first layout it is a fallback without hints, so it would return "not
/// found".
#[test]
fn owner_that_lost_the_layout_does_not_count_towards_a_read_quorum() {
    let mut change = Move::new();
    let ([a, b], to) = (change.kept, change.to);
    for node in [a, b] {
        change.scene.set_layouts(node, LiveLayouts::single(Arc::clone(&change.after)));
    }
    change.scene.wipe(to);
    change.scene.down(a, b);
    let outcome = change.scene.run(a, get("k"));
    assert_eq!(failure(Some(outcome)), Failure::TooFewReplicas { required: 2, reachable: 1 });
}

/// The layout version has ended on the coordinator but not on its former owner. That node would store the write as an
/// owner, and then drop it with the partition.
#[test]
fn owner_in_an_ended_version_refuses_to_act_as_a_fallback() {
    for known in [1, 2] {
        let mut change = Move::new();
        let ([a, b], from, leaver) = (change.kept, change.from, change.to);
        let back = Arc::new(Layout { version: change.after.version + 1, ..Layout::clone(&change.before) });
        let versions = [&change.after, &back].into_iter().take(known).cloned().collect();
        change.scene.set_layouts(leaver, LiveLayouts { versions, ..LiveLayouts::single(Arc::clone(&change.after)) });
        change.scene.set_layouts(a, LiveLayouts::single(back));
        change.scene.down(a, b);
        change.scene.down(a, from);
        let request = change.scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY));
        change.scene.settle_without(&[b, from]);
        change.scene.wait(5_000);
        assert!(
            !failure(change.scene.outcome(request)).nothing_written(),
            "only one copy is durable, so the outcome must be unknown"
        );
        assert_eq!(change.scene.report(leaver).keys, 0);
    }
}

/// The coordinator learns the new version first, and no fallback is left to hold a hint for the new owner.
#[test]
fn write_is_resent_to_an_owner_with_an_outdated_layout() {
    let mut change = Move::new();
    let ([a, b], from, to) = (change.kept, change.from, change.to);
    change.scene.set_layouts(a, change.both(change.before.version));
    let request = change.scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    change.scene.settle_without(&[b]);
    assert_eq!(change.scene.report(from).keys, 1);
    assert_eq!(change.scene.outcome(request), None, "the write has a quorum only in the old version");
    change.scene.set_layouts(to, change.both(change.before.version));
    change.scene.wait(20);
    change.scene.settle_without(&[b]);
    assert_eq!(written(change.scene.outcome(request).unwrap()).acks, 2);
    assert_eq!(change.scene.report(to).keys, 1);
}

/// Any data that a new owner already has of the partition is outdated (complete-replica rule).
#[test]
fn gained_partition_counts_only_after_bootstrap() {
    let mut change = Move::new();
    let ([a, _], to) = (change.kept, change.to);
    change.scene.run(a, put("k", "1"));
    assert!(change.scene.is_complete(to), "the node owns no partition yet");
    change.settle_both();
    change.scene.wait(100);
    assert!(!change.scene.is_complete(to) && change.scene.bootstrapped(to) == [1]);
    change.scene.anti_entropy();
    assert!(change.scene.is_complete(to));
    assert_eq!(change.scene.bootstrapped(to), [1, 2]);
    assert_eq!(change.scene.report(to).keys, 1);
}

/// A returning node switches to the new version at once. If its replica became complete before an earlier request
/// ended, the drain would never see the replica as reset.
#[test]
fn gained_partition_does_not_bootstrap_before_the_node_has_drained() {
    let mut change = Move::new();
    let ([a, b], from, to) = (change.kept, change.from, change.to);
    change.scene.run(a, put("k", "1"));
    let long_timeout = |options: &mut Options| (options.r, options.timeout_ms) = (Quorum::All, 100_000);
    let request = change.scene.command(to, get("k").with(long_timeout));
    change.scene.lose(to, from);
    let after = LiveLayouts::single(Arc::clone(&change.after));
    [a, b].into_iter().for_each(|node| change.scene.set_layouts(node, after.clone()));
    let away = LiveLayouts { acknowledged: change.before.version, ..after };
    for _ in 0..2 {
        change.scene.set_layouts(to, away.clone());
        change.scene.flush(to);
    }
    for _ in 0..20 {
        change.scene.wait(100);
        change.scene.settle();
    }
    assert_eq!((change.scene.outcome(request), change.scene.drained(to)), (None, vec![1]));
    change.scene.wait(100_000);
    assert_eq!(change.scene.drained(to), [1, 3]);
    change.scene.anti_entropy();
    assert!(change.scene.is_complete(to));
}

/// A replica's `Complete` record is in flight when its node learns that it lost and regained the partition.
#[test]
fn pending_completion_does_not_count_after_the_partition_is_regained() {
    let mut change = Move::new();
    let ([a, b], node) = (change.kept, change.from);
    change.scene.run(a, put("k", "1"));
    change.scene.settle();
    change.scene.wipe(node);
    let becomes_complete = |scene: &mut Scene| {
        let pending = scene.appended(node);
        pending.iter().any(|record| matches!(record.body, Body::Complete))
    };
    'bootstrap: for source in [a, b].into_iter().cycle().take(8) {
        change.scene.start_round();
        for _ in 0..8 {
            change.scene.deliver(node, source);
            change.scene.flush(source);
            change.scene.deliver(source, node);
            change.scene.read(node);
            while !change.scene.appended(node).is_empty() {
                if becomes_complete(&mut change.scene) {
                    break 'bootstrap;
                }
                change.scene.flush_one(node);
            }
        }
    }
    assert!(becomes_complete(&mut change.scene));
    let again = Arc::new(change.scene.next_layout(&change.after, &[a, b, node]));
    let away = LiveLayouts { acknowledged: change.before.version, ..LiveLayouts::single(again) };
    change.scene.set_layouts(node, away);
    change.scene.wait(100);
    assert_eq!(change.scene.drained(node).last(), Some(&1), "a crash now would leave the replica complete");
    change.scene.flush(node);
    assert!(!change.scene.is_complete(node));
    change.scene.wait(100);
    assert_eq!(change.scene.drained(node).last(), Some(&2));
}

/// Three versions are live, and the second excludes a node from the partition. Its replica gets every write while the
/// first version is live, but misses writes once that version has ended on other nodes.
#[test]
fn regained_partition_bootstraps_again_when_the_first_version_ends() {
    let mut change = Move::without_hints();
    let ([a, b], node, to) = (change.kept, change.from, change.to);
    let again = Arc::new(change.scene.next_layout(&change.after, &[a, b, node]));
    let versions = vec![Arc::clone(&change.before), Arc::clone(&change.after), Arc::clone(&again)];
    let (settled, acknowledged) = (change.after.version, again.version);
    let first = LiveLayouts { versions, settled, acknowledged, ..LiveLayouts::single(Arc::clone(&change.before)) };
    change.scene.set_layouts(node, first);
    change.scene.flush(node);
    assert!(change.scene.is_complete(node), "reads still use the first version");
    [a, to]
        .into_iter()
        .for_each(|other| change.scene.set_layouts(other, LiveLayouts::single(Arc::clone(&change.after))));
    change.scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    change.scene.settle_without(&[b, node]);
    let versions = vec![Arc::clone(&change.after), Arc::clone(&again)];
    let ending = vec![Arc::clone(&change.before)];
    let second =
        LiveLayouts { versions, ending, settled: 3, acknowledged, ..LiveLayouts::single(Arc::clone(&change.after)) };
    change.scene.set_layouts(node, second);
    change.scene.flush(node);
    assert!(!change.scene.is_complete(node));
    change.scene.wait(100);
    assert_eq!(change.scene.drained(node).last(), Some(&3));
}

#[test]
fn owner_stays_complete_when_its_removal_is_reverted() {
    let mut change = Move::new();
    let ([a, b], node) = (change.kept, change.from);
    let reverted = Arc::new(change.scene.next_layout(&change.after, &[a, b, node]));
    let ending = vec![Arc::clone(&change.before), Arc::clone(&change.after)];
    change.scene.set_layouts(node, LiveLayouts { ending, ..LiveLayouts::single(reverted) });
    change.scene.flush(node);
    assert!(change.scene.is_complete(node));
}

/// The second source supplies only the missing dots.
#[test]
fn new_owner_needs_only_one_full_sync() {
    let mut change = Move::without_hints();
    let ([a, b], to) = (change.kept, change.to);
    change.scene.run(a, put("k", "1"));
    change.scene.command(b, put("other", "1").with_context(&DotSet::EMPTY));
    change.scene.flush(b);
    change.scene.isolate(b);
    change.settle_both();
    change.scene.anti_entropy();
    assert!(change.scene.is_complete(to));
    assert_eq!(change.scene.report(to).keys, 2);
    assert_eq!(change.scene.event_count(to, NodeEvent::AntiEntropyFullSync), 1);
}

/// A regained replica with old keys does not have an exact clock, so the missing dots are not enough.
#[test]
fn regained_replica_needs_a_full_sync_with_each_source() {
    let mut change = Move::without_hints();
    let ([old, new], node) = (change.kept, change.from);
    overwrite_without(&mut change.scene, old, new);
    let again = Arc::new(change.scene.next_layout(&change.after, &[old, new, node]));
    change.scene.set_layouts(node, LiveLayouts::single(Arc::clone(&change.after)));
    change.scene.flush_one(node);
    // The node regains the partition before its keys are dropped.
    change.regain(node, &again);
    change.scene.flush(node);
    assert_eq!((change.scene.report(node).keys, change.scene.report(node).clock), (1, DotSet::EMPTY));
    change.bootstrap_from(node, &[old, new]);
    assert_eq!(change.scene.report(node).data_hash, change.scene.report(new).data_hash);
}

/// A single record drops all keys, and they remain until it is durable.
#[test]
fn lost_partition_is_dropped() {
    let mut change = Move::new();
    let ([a, _], node) = (change.kept, change.from);
    ["k", "l", "m"].into_iter().for_each(|key| drop(change.scene.run(a, put(key, "1"))));
    change.scene.settle();
    change.scene.set_layouts(node, LiveLayouts::single(Arc::clone(&change.after)));
    change.scene.flush_one(node);
    change.scene.wait(100);
    assert_eq!(change.scene.appended(node).len(), 1);
    change.scene.fail_appends(node);
    assert_eq!(change.scene.report(node).keys, 3, "the drop record failed to append");
    change.scene.wait(100);
    change.scene.flush(node);
    assert_eq!((change.scene.report(node).keys, change.scene.report(node).data_hash), (0, 0));
    assert_eq!(change.scene.event_count(node, NodeEvent::PartitionDropped), 1);
    change.scene.wait(100);
    assert!(change.scene.appended(node).is_empty(), "the drop record is appended only once");
    assert_eq!(change.scene.replayed(node).index.len(), 0);
}

/// The partition is regained while its `Drop` record is in flight. Later writes follow that record, so they must not
/// build on the old keys.
#[test]
fn partition_regained_during_its_drop_starts_empty() {
    let mut change = Move::new();
    let ([a, b], node) = (change.kept, change.from);
    ["k", "l"].into_iter().for_each(|key| drop(change.scene.run(a, put(key, "old"))));
    change.scene.settle();
    let again = Arc::new(change.scene.next_layout(&change.after, &[a, b, node]));
    change.scene.hold_reads(node);
    // An update of the old object is waiting for its disk read.
    change.scene.command(a, put("l", "late").with_context(&DotSet::EMPTY));
    change.scene.flush(a);
    change.scene.deliver(a, node);
    assert_eq!(change.scene.reads_waiting(node), 1);
    change.scene.set_layouts(node, LiveLayouts::single(Arc::clone(&change.after)));
    change.scene.flush_one(node);
    change.scene.wait(100);
    assert_eq!(change.scene.appended(node).len(), 1, "the drop record is in flight");
    [node, a].into_iter().for_each(|node| change.regain(node, &again));
    change.scene.command(a, put("k", "new").with_context(&DotSet::EMPTY));
    change.scene.flush(a);
    change.scene.deliver(a, node);
    change.scene.read(node);
    change.scene.flush(node);
    let (table, report) = (change.scene.replayed(node), change.scene.report(node));
    assert_eq!((report.keys, report.data_hash), (table.index.len(), table.hash), "{table:?}");
    assert_eq!(report.keys, 2, "only the two later writes remain");
    change.bootstrap_from(node, &[a, b]);
    assert_eq!(change.scene.report(node).data_hash, change.scene.report(a).data_hash);
}

/// Writes "old" on all replicas, and replaces it with "new" on all but `old`. The writes have contexts, because a merge
/// of two plain writes would keep the newer one even if its context was lost.
fn overwrite_without(scene: &mut Scene, old: NodeId, new: NodeId) {
    let first = written(scene.run(old, put_sibling("k", "old".into())));
    scene.command(new, put("k", "new").with_context(&first.context).unread());
    scene.settle_without(&[old]);
    // Drop the copy that the coordinator sends to a fallback when `old` does not respond.
    scene.wait(5_000);
    scene.isolate(new);
}

/// A replica that has applied a page from a corrupt source no longer has an exact clock.
#[test]
fn page_from_a_bootstrapping_source_forces_full_syncs() {
    let mut change = Move::new();
    let ([old, new], corrupted, to) = (change.kept, change.from, change.to);
    overwrite_without(&mut change.scene, old, new);
    change.scene.corrupt(corrupted);
    change.settle_both();
    change.scene.start_round();
    // Deliver the clock and one page. The source then goes down before the join.
    for _ in 0..2 {
        change.scene.deliver(to, corrupted);
        change.scene.deliver(corrupted, to);
    }
    change.scene.down(to, corrupted);
    change.scene.flush(to);
    assert_eq!(change.scene.report(to).keys, 1);
    change.bootstrap_from(to, &[old, new]);
    assert_eq!(change.scene.report(to).data_hash, change.scene.report(new).data_hash);
}

/// A clock reported before all nodes used the new version may lack writes that bypassed the new owner (complete-replica
/// rule).
#[test]
fn clock_from_an_earlier_layout_does_not_complete_a_source() {
    let mut change = Move::without_hints();
    let ([a, b], from, to) = (change.kept, change.from, change.to);
    change.scene.run(a, put("k", "1"));
    change.scene.set_layouts(to, change.both(1));
    change.scene.flush(to);
    change.scene.start_round();
    change.scene.deliver(to, b);
    // The response is delayed. Meanwhile a write reaches only this source and the leaving owner.
    change.scene.command(b, put("late", "1").with_context(&DotSet::EMPTY));
    change.scene.flush(b);
    change.scene.deliver(b, from);
    change.settle_both();
    change.bootstrap_from(to, &[a, from]);
    // Wait until the rate limit allows another page. Nothing has reached the source in the meantime.
    change.scene.wait(1_000);
    change.scene.lose(to, b);
    change.scene.deliver(b, to);
    change.scene.sync_pair(to, b);
    assert!(!change.scene.is_complete(to));
    change.bootstrap_from(to, &[b]);
    assert!(change.scene.is_complete(to));
    assert_eq!(change.scene.report(to).keys, 2);
}

#[test]
fn stalled_transfer_is_reported_until_it_finishes() {
    let mut change = Move::new();
    let ([a, _], to) = (change.kept, change.to);
    change.scene.run(a, put("k", "1"));
    change.settle_both();
    change.scene.wait(1_200_000);
    let stalled = change.scene.status(to);
    assert!(stalled.transfer_idle >= Duration::from_secs(60) && stalled.transfers.is_empty(), "{stalled:?}");
    change.scene.anti_entropy();
    let ended = change.scene.status(to);
    assert_eq!((ended.bootstrapping.len(), ended.transfer_idle), (0, Duration::ZERO));
    let sum = |of: fn(&Transfer) -> u64| ended.transfers.values().map(of).sum::<u64>();
    assert!(sum(|of| of.copies) >= 2);
    assert_eq!((sum(|of| of.objects), sum(|of| of.bytes)), (1, 2), "only one source sent the object");
}

#[test]
fn failed_transfer_reports_its_error() {
    let mut change = Move::new();
    let ([a, b], to) = (change.kept, change.to);
    change.scene.run(a, put("k", "1"));
    change.settle_both();
    // Votes must not stall the disks.
    let wait = |change: &mut Move| {
        for _ in 0..10 {
            change.scene.wait(500);
            change.nodes().into_iter().for_each(|node| change.scene.flush(node));
        }
    };
    wait(&mut change);
    for source in [a, b] {
        change.scene.deliver(to, source);
        change.scene.deliver(source, to);
    }
    // The page request gets no response.
    wait(&mut change);
    let failed: Vec<Transfer> = change.scene.status(to).transfers.into_values().collect();
    assert!(
        matches!(&failed[..], [Transfer { retries: 1, last_error: Some(TransferError::Timeout), .. }]),
        "{failed:?}"
    );
}

/// After corruption, a version has lost the context that superseded an older one, which one source still has. The clock
/// covers the version, so pulling by dots would not fetch the key from the other source (clock-reset rule).
#[test]
fn corrupt_replica_needs_a_full_sync_with_each_source() {
    let mut scene = Scene::of(3);
    let [old, new, corrupted] = scene.primaries();
    overwrite_without(&mut scene, old, new);
    scene.corrupt(corrupted);
    for source in [old, new] {
        scene.wait(2_000);
        scene.sync_pair(corrupted, source);
    }
    assert!(scene.is_complete(corrupted));
    let request = scene.command(corrupted, get("k"));
    scene.settle_without(&[new]);
    assert_eq!(values(&scene.outcome(request).unwrap()), ["new"]);
}

/// Bootstrap starts only once no write can bypass the new owner (complete-replica rule).
#[test]
fn new_owner_does_not_bootstrap_before_all_nodes_use_the_new_version() {
    let mut change = Move::new();
    let to = change.to;
    for node in change.nodes() {
        change.scene.set_layouts(node, change.both(1));
    }
    change.scene.anti_entropy();
    assert!(!change.scene.is_complete(to));
    change.settle_both();
    change.scene.anti_entropy();
    assert!(change.scene.is_complete(to));
}

#[test]
fn paused_transfer_continues_when_resumed() {
    let mut change = Move::new();
    let ([a, _], to) = (change.kept, change.to);
    change.scene.run(a, put("k", "1"));
    change.settle_both();
    change.scene.set_layouts(to, LiveLayouts { transfers: TransferMode::Paused, ..change.both(2) });
    change.scene.anti_entropy();
    assert!(!change.scene.is_complete(to));
    change.settle_both();
    change.scene.anti_entropy();
    assert!(change.scene.is_complete(to));
}

/// Only the leaving node has the write, and a client may have read it there (complete-replica rule).
#[test]
fn leaving_owner_waits_until_a_majority_has_its_data() {
    let mut change = Move::without_hints();
    let from = change.from;
    change.scene.command(from, put("k", "1").with_context(&DotSet::EMPTY));
    change.scene.flush(from);
    change.scene.isolate(from);
    change.scene.wait(10_000);
    change.scene.isolate(from);
    change.settle_both();
    change.scene.wait(100);
    assert_eq!(change.scene.bootstrapped(from), [1]);
    change.scene.anti_entropy();
    assert_eq!(change.scene.bootstrapped(from), [1, 2]);
    let [a, b] = change.kept;
    assert_eq!([a, b, change.to].map(|node| change.scene.report(node).keys), [1, 1, 1]);
}

/// An append that is in flight when the layout settles may fail. No other node would ever report its dot.
#[test]
fn handover_does_not_wait_for_a_write_that_failed_to_append() {
    let mut change = Move::without_hints();
    let from = change.from;
    change.scene.run(from, put("k", "1"));
    change.scene.settle();
    change.scene.command(from, put("k", "2").with_context(&DotSet::EMPTY));
    assert_eq!(change.scene.appended(from).len(), 1);
    let both = change.both(change.after.version);
    change.nodes().into_iter().for_each(|node| change.scene.set_layouts(node, both.clone()));
    change.scene.fail_appends(from);
    change.scene.anti_entropy();
    assert_eq!(change.scene.bootstrapped(from), [1, 2]);
}

/// The source loses and regains the partition between reporting its clock and serving the objects. The keys that it
/// lacks then were dropped, not deleted (absent-key rule).
#[test]
fn session_aborts_if_the_source_resets_its_clock() {
    let mut change = Move::without_hints();
    let ([puller, other], source) = (change.kept, change.from);
    change.scene.run(puller, put("k", "1"));
    change.scene.command(source, put("other", "1").with_context(&DotSet::EMPTY));
    change.scene.settle_without(&[puller]);
    // The requester receives the source's clock and requests the missing dots. A round queries a random peer that is up.
    change.scene.down(puller, other);
    change.scene.start_round();
    change.scene.up(puller, other);
    change.scene.deliver(puller, source);
    change.scene.deliver(source, puller);
    let pull = change.scene.lose(puller, source);
    assert!(pull.iter().any(|packet| matches!(packet.message, Message::AntiEntropy(AntiEntropyMessage::Pull(_)))));
    // Meanwhile the source loses and regains the partition.
    let without = LiveLayouts { acknowledged: 2, ..LiveLayouts::single(Arc::clone(&change.after)) };
    change.scene.set_layouts(source, without.clone());
    for _ in 0..2 {
        change.scene.flush(source);
        change.scene.wait(100);
    }
    let again = Arc::new(change.scene.next_layout(&change.after, &[change.kept[0], change.kept[1], source]));
    change.scene.set_layouts(source, LiveLayouts { acknowledged: 2, ..LiveLayouts::single(again) });
    change.scene.flush(source);
    assert_eq!(change.scene.report(source).keys, 0);
    pull.into_iter().for_each(|packet| change.scene.deliver_packet(packet));
    change.scene.sync_pair(puller, source);
    assert!(change.scene.event_count(puller, NodeEvent::AntiEntropyAborted) >= 1);
    assert_eq!(values(&change.scene.run(puller, get("k"))), ["1"]);
}
