//! Actor GC: removes the entries of dead actors from partition clocks (actor-GC rule).
//!
//! 1. A layout version starts a new GC epoch, and every node rotates to an actor of that epoch.
//! 2. Each shard reports `Closed` once it has finished all earlier work and delivered all earlier hints.
//! 3. After all nodes have closed, an owner compares clocks with all other owners. If they have the same old dots in
//!    two consecutive rounds, it raises its GC watermark, which replaces all entries of older epochs.
//! 4. The other complete owners adopt the watermark when they see it.
//!
//! A premature watermark silently and permanently drops any write that an owner has not seen. So every step requires
//! all nodes rather than a quorum, and in doubt it waits for the next epoch. See docs/internals/actor-gc.md.

mod barrier;
mod provisional;
mod residuals;

use crate::control::ActorGcMode;
use crate::node::context::{Context, Effect, NodeEvent, QueryId};
use crate::node::local::{Change, Commit, Completion, Found, LocalStore, Replica};
use crate::node::rebalance::Rebalance;
use crate::replication::{AntiEntropyMessage, ClockEntry, ClockNeed, ClockReport, StoreReply};
use barrier::Barrier;
use dunlin_model::base::NodeId;
use dunlin_model::causal::{Actor, Counter, DotSet, bytes_of_all};
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::Body;
use provisional::EpochEstimate;
use residuals::ResidualPush;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of partitions compared per round. Their clocks are large, which is why they are being collected.
const MAX_COMPARED: usize = 64;

/// GC is requested when a clock has this many more entries than the cluster has nodes. A context token with that many
/// entries is a third full.
pub(crate) const MAX_DEAD_ENTRIES: usize = 16;

/// A smaller counter never starts a round, so its writes need not be decoded.
const MIN_LARGE_COUNTER_BYTES: usize = 512;

/// One shard's progress in collecting dead actors.
#[derive(Debug, Default)]
pub(crate) struct ActorGc {
    barrier: Barrier,
    /// The clock queries of the current round.
    queries: BTreeSet<QueryId>,
    /// For each partition, the owners that reported the same old dots in the current and in the previous round.
    agreeing: BTreeMap<PartitionId, Owners>,
    agreed_before: BTreeMap<PartitionId, Owners>,
    residuals: ResidualPush,
    epoch: EpochEstimate,
    /// Whether some clock had many dead actors when the clocks were last measured.
    is_needed: bool,
    /// The watermark that counters with many subtotals need for their next fold, until all partitions have it.
    wanted_watermark: Option<u64>,
}

/// Owners with their actor, boot id and number of clock resets. If any of these changes, the owner may have lost data.
type Owners = BTreeMap<NodeId, (Actor, u64, u32)>;

impl ActorGc {
    /// Runs one round. `oldest_request` is the id of the shard's oldest open read, write or session.
    pub(crate) fn on_round(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        rebalance: &Rebalance,
        oldest_request: Option<u64>,
    ) {
        let may_close = cx.config.actor_gc != ActorGcMode::Never && rebalance.is_drained(cx);
        let layout =
            cx.view.layouts.gc_layout().filter(|layout| may_close && has_kept_actor(layout, cx.me.node, cx.me.actor));
        match layout.map(|layout| layout.version) {
            Some(version) => self.barrier.advance(cx, store, version, oldest_request),
            None => self.barrier.cancel(),
        }
        let agreeing = std::mem::take(&mut self.agreeing);
        let before = std::mem::take(&mut self.agreed_before);
        self.queries.clear();
        self.residuals.forget_requests();
        if let Some(epoch) = epoch_to_collect(cx) {
            self.collect_agreed(cx, store, epoch, agreeing, &before);
            self.query_owners(cx, store, epoch);
        }
        self.check_epoch(cx, store);
        self.request_round(cx, store);
    }

    fn request_round(&mut self, cx: &mut Context, store: &LocalStore) {
        if !self.is_needed && self.wanted_watermark.is_none() {
            return;
        }
        let watermark_of = |partition| store.get(partition).map_or(0, |replica| replica.table().clock.gc_watermark());
        let Some(watermark) = cx.owned_partitions().into_iter().map(watermark_of).min() else { return };
        self.wanted_watermark = self.wanted_watermark.filter(|wanted| *wanted > watermark);
        if self.is_needed || self.wanted_watermark.is_some() {
            cx.push(Effect::ActorGcNeeded { shard: cx.me.shard, watermark });
        }
    }

    pub(crate) fn on_commit(&mut self, cx: &Context, store: &LocalStore, commit: &Commit) {
        if matches!((&commit.change, commit.completion), (Change::Metadata, Completion::None)) {
            // The record may have completed the last replica.
            self.check_epoch(cx, store);
        }
        // A counter can have many subtotals although the clocks are small: folds lag by one round, and an actor can have
        // several subtotals.
        if let Change::Stored { object, .. } = &commit.change
            && bytes_of_all(&object.versions) >= MIN_LARGE_COUNTER_BYTES
            && let Some(counter) = Counter::of(&object.versions)
            && counter.needs_fold()
        {
            let watermark = counter.watermark().min(cx.view.layouts.newest().epoch);
            self.wanted_watermark = self.wanted_watermark.max(Some(watermark + 1));
        }
    }

    /// Checks whether some clock has many entries that the next collection would remove. Must be called after the
    /// clocks have changed.
    pub(crate) fn measure_clocks(&mut self, cx: &Context, store: &LocalStore) {
        let members = cx.view.layouts.members().len();
        let epoch = cx.view.layouts.newest().epoch;
        let collectable =
            |replica: &Replica| replica.table().clock.iter().filter(|(actor, _)| actor.epoch() <= epoch).count();
        self.is_needed = store.replicas().any(|(_, replica)| collectable(replica) >= members + MAX_DEAD_ENTRIES);
    }

    /// Updates [`ActorGc::knows_current_epoch`].
    pub(crate) fn check_epoch(&mut self, cx: &Context, store: &LocalStore) {
        self.epoch.update(cx, store);
    }

    /// Raises the watermark where all owners agreed in two consecutive rounds without losing data in between. At some
    /// instant they then all had the same old dots, and no old dot can have appeared since.
    fn collect_agreed(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        epoch: u64,
        agreeing: BTreeMap<PartitionId, Owners>,
        before: &BTreeMap<PartitionId, Owners>,
    ) {
        for (partition, owners) in agreeing {
            let needed = cx.replicas(partition).len() - 1;
            if owners.len() < needed || !cx.is_replica(partition) {
                continue;
            }
            if before.get(&partition) == Some(&owners) {
                self.raise_watermark(cx, store, partition, epoch);
            }
            self.agreed_before.insert(partition, owners);
        }
    }

    /// Requests the other owners' clocks for partitions that are not collected yet, preferring those that agreed last
    /// round, and then those with large clocks, because a restart may cut the collection short.
    fn query_owners(&mut self, cx: &mut Context, store: &mut LocalStore, epoch: u64) {
        let mut partitions = cx.owned_partitions();
        partitions.retain(|partition| {
            let replica = store.replica(*partition);
            replica.is_healthy() && replica.pending_clock().gc_watermark() < epoch
        });
        cx.random.shuffle(&mut partitions);
        partitions
            .sort_by_cached_key(|partition| store.replica(*partition).table().clock.iter().count() < MAX_DEAD_ENTRIES);
        partitions.sort_by_key(|partition| !self.agreed_before.contains_key(partition));
        partitions.truncate(MAX_COMPARED);
        let mut by_peer: BTreeMap<NodeId, Vec<ClockEntry>> = BTreeMap::new();
        for partition in partitions {
            // A sole owner gets no responses, but its empty set counts as agreement.
            self.agreeing.entry(partition).or_default();
            let clock_hash = store.replica(partition).clock_hash();
            let entry = ClockEntry { partition, clock_hash, data_hash: None, need: ClockNeed::Always };
            for node in cx.other_replicas(partition) {
                by_peer.entry(node).or_default().push(entry);
            }
        }
        for (peer, clocks) in by_peer {
            let id = QueryId(cx.next_id());
            self.queries.insert(id);
            cx.send(&[peer], AntiEntropyMessage::ClockQuery { session: id.0, clocks });
        }
    }

    /// Returns whether a clock query belongs to the current GC round rather than to anti-entropy.
    pub(crate) fn sent_query(&self, id: QueryId) -> bool {
        self.queries.contains(&id)
    }

    /// Handles an owner's response to one of the GC's own clock queries.
    pub(crate) fn on_clocks(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        (actor, boot_id): (Actor, u64),
        reports: &[ClockReport],
    ) {
        let Some(epoch) = epoch_to_collect(cx) else { return };
        for report in reports {
            self.adopt_watermark(cx, store, report);
            let replica = store.replica(report.partition);
            let clock = &replica.table().clock;
            let old_dots = clock.older_than(epoch);
            let agrees = report.complete
                && replica.pending_clock().older_than(epoch) == old_dots
                && report.clock.older_than(epoch) == old_dots
                && report.clock.gc_watermark() == clock.gc_watermark();
            if agrees && has_kept_actor(cx.view.layouts.newest(), from, actor) {
                self.agreeing.entry(report.partition).or_default().insert(from, (actor, boot_id, report.resets));
            }
        }
    }

    /// Observes a clock that a peer with the given actor reported to anti-entropy.
    pub(crate) fn on_peer_clock(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        actor: Actor,
        report: &ClockReport,
    ) {
        self.adopt_watermark(cx, store, report);
        self.epoch.observe(actor, &report.clock);
    }

    /// Adopts a complete owner's watermark. All owners had the same old dots when it was first raised, and any replica
    /// that has become complete since then has them too.
    fn adopt_watermark(&mut self, cx: &mut Context, store: &mut LocalStore, report: &ClockReport) {
        let watermark = report.clock.gc_watermark();
        // While a layout of an older epoch is live locally, old dots may still arrive under it.
        if report.complete && watermark <= cx.view.layouts.oldest().epoch {
            self.raise_watermark(cx, store, report.partition, watermark);
        }
    }

    fn raise_watermark(&mut self, cx: &mut Context, store: &mut LocalStore, partition: PartitionId, epoch: u64) {
        if !cx.is_replica(partition) {
            return;
        }
        let replica = store.replica(partition);
        if replica.is_healthy()
            && epoch > replica.pending_clock().gc_watermark()
            && self.residuals.push(cx, store, partition, epoch)
        {
            let dots = DotSet::from_gc_watermark(epoch).difference(store.replica(partition).pending_clock());
            self.residuals.forget_partition(partition);
            cx.emit(NodeEvent::ActorsCollected);
            store.append(cx, partition, Body::Join { dots }, Completion::None);
        }
    }

    pub(crate) fn on_local_read(&mut self, cx: &mut Context, partition: PartitionId, found: Found) {
        self.residuals.send(cx, partition, found);
    }

    pub(crate) fn on_residual_response(&mut self, from: NodeId, request: u64, reply: &StoreReply) {
        if matches!(reply, StoreReply::Durable { .. }) {
            self.residuals.on_acknowledged(from, request);
        }
    }

    /// Returns whether a node with a provisional actor has confirmed the cluster's current GC epoch.
    pub(crate) fn knows_current_epoch(&self) -> bool {
        self.epoch.is_confirmed()
    }
}

/// Returns the epoch below which actors may be collected now.
fn epoch_to_collect(cx: &Context) -> Option<u64> {
    let layout = cx.view.layouts.closed_gc_layout()?;
    has_kept_actor(layout, cx.me.node, cx.me.actor).then_some(layout.epoch)
}

/// Returns whether `actor` is the one that `node` had when `layout` was proposed, or its successor for that epoch. In
/// both cases the node has lost no data since.
fn has_kept_actor(layout: &Layout, node: NodeId, actor: Actor) -> bool {
    layout.actor_before(node).map(Actor).is_some_and(|before| {
        (before == actor && actor.epoch() >= layout.epoch) || before.successor(layout.epoch) == actor
    })
}
