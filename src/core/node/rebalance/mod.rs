//! Carries out a layout change on one shard: resets gained and lost partitions, and reports progress.
//!
//! ```text
//! gained partition: reset its clock -> bootstrap from the previous owners
//! lost partition:   reset its clock -> drop its keys
//! ```
//!
//! The shard reports `Drained` once the resets are durable and all older requests have ended. It reports `Bootstrapped`
//! once its new partitions are complete and its handovers have finished. See
//! docs/internals/layout-changes.md.

mod resync;

pub(crate) use resync::Resync;

use crate::control::Ownership;
use crate::node::context::{AntiEntropyTimer, Context, Effect, Timer};
use crate::node::local::{Completion, LocalStore, Replica};
use crate::replication::ClockReport;
use dunlin_model::base::{NodeId, majority};
use dunlin_model::causal::DotSet;
use dunlin_model::ring::{PartitionId, SchemaChange};
use dunlin_store::Body;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time between two progress checks during a layout change.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// A check examines every partition, so the time between two checks has one interval for this many.
const PARTITIONS_PER_INTERVAL: u32 = 2048;

/// One shard's progress through layout changes.
#[derive(Debug, Default)]
pub(crate) struct Rebalance {
    /// The last layout revision that the shard has started to apply.
    started: u64,
    /// The last layout revision reported as drained.
    drained: u64,
    /// The last layout version reported as bootstrapped.
    bootstrapped: u64,
    handovers: BTreeMap<PartitionId, Handover>,
    /// Partitions that this node no longer owns and that may still have keys.
    lost: BTreeSet<PartitionId>,
}

/// The wait until the owners in the newest layout have this node's data of a partition.
#[derive(Debug)]
struct Handover {
    /// The newest layout version when the handover started.
    version: u64,
    /// The durable clock at that time. Later writes reach a quorum among the new owners directly.
    clock: DotSet,
    /// This node, and the new owners whose durable clock covers `clock`.
    covered_by: BTreeSet<NodeId>,
}

/// The action that a new layout revision requires for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transition {
    None,
    /// A gained partition is marked complete from an earlier ownership. Reset its clock.
    Reset,
    /// A gained partition is incomplete already. Restart its bootstrap.
    Bootstrap,
    /// A lost partition has local state. Abort its sessions and reset its clock.
    Release,
}

impl Rebalance {
    /// Returns whether the view has a new layout revision. The caller must then apply each partition's [`Transition`].
    pub(crate) fn start_revision(&mut self, cx: &mut Context, store: &mut LocalStore) -> bool {
        if self.started == cx.view.layouts.revision {
            return false;
        }
        self.started = cx.view.layouts.revision;
        self.start_handovers(cx, store);
        true
    }

    pub(crate) fn transition(&mut self, cx: &Context, store: &mut LocalStore, partition: PartitionId) -> Transition {
        match cx.view.owners(partition).ownership() {
            Ownership::Gained | Ownership::Regained => {
                let replica = store.replica(partition);
                if replica.is_healthy() || replica.is_completing() { Transition::Reset } else { Transition::Bootstrap }
            }
            Ownership::Lost if store.get(partition).is_some() => {
                self.lost.insert(partition);
                Transition::Release
            }
            Ownership::Kept | Ownership::Lost => Transition::None,
        }
    }

    /// Returns whether the current layout revision has been reported as drained.
    pub(crate) fn is_drained(&self, cx: &Context) -> bool {
        self.drained == cx.view.layouts.revision
    }

    /// Returns whether a session that starts now counts toward the bootstrap of a partition.
    ///
    /// All nodes must use the layout version that assigns it to this node, or writes could still bypass it
    /// (complete-replica rule).
    pub(crate) fn may_bootstrap(&self, cx: &Context, partition: PartitionId) -> bool {
        let layouts = &cx.view.layouts;
        let since = layouts.owned_since(partition, cx.me.node);
        since.is_some_and(|since| since == layouts.oldest().version || since <= layouts.settled)
            && self.may_receive(cx, partition)
    }

    /// Returns whether to copy an owned partition although it may not bootstrap yet. That takes an additional session,
    /// which is worthwhile only if a node is down, because the wait is otherwise short.
    pub(crate) fn should_precopy(&self, cx: &Context, partition: PartitionId) -> bool {
        !self.may_bootstrap(cx, partition) && self.may_receive(cx, partition) && cx.view.down_members().next().is_some()
    }

    /// A gained partition waits for the drain, which requires it to be incomplete.
    fn may_receive(&self, cx: &Context, partition: PartitionId) -> bool {
        let owners = cx.view.owners(partition);
        (self.is_drained(cx) || owners.ownership() == Ownership::Kept) && !owners.is_copy_abandoned()
    }

    /// Returns whether this node hands a partition over and too few of the new owners have its data yet. A read under the
    /// new layout may query any majority of them, or of those in this node's zone.
    pub(crate) fn awaits_handover(&self, cx: &Context, partition: PartitionId) -> bool {
        let newest = cx.view.layouts.newest();
        let needs_all = needs_all_owners(cx, partition);
        let is_covered = |handover: &Handover| {
            if needs_all {
                return newest.primaries(partition).iter().all(|owner| handover.covered_by.contains(owner));
            }
            let has_majority = |owners: &[NodeId]| {
                owners.iter().filter(|owner| handover.covered_by.contains(owner)).count() >= majority(owners.len())
            };
            has_majority(newest.primaries(partition))
                && has_majority(&newest.local_primaries(partition, cx.view.zone()))
        };
        (needs_all || cx.view.owners(partition).must_hand_over())
            && !self.handovers.get(&partition).is_some_and(is_covered)
    }

    /// Records that a new owner has all data of a partition that this node hands over, if its clock shows so.
    pub(crate) fn on_peer_clock(&mut self, cx: &Context, peer: NodeId, report: &ClockReport) {
        if let Some(handover) = self.handovers.get_mut(&report.partition)
            && cx.view.layouts.newest().is_primary(report.partition, peer)
            && handover.clock.difference(&report.clock).is_empty()
        {
            handover.covered_by.insert(peer);
        }
    }

    /// Restarts the handover of a partition whose clock is being reset.
    pub(crate) fn on_clock_reset(&mut self, partition: PartitionId) {
        self.handovers.remove(&partition);
    }

    /// Reports `Drained` if the current revision has drained. `oldest_revision` is that of the oldest open request.
    ///
    /// Until then, returns the lost partitions whose clock must be reset again because the append failed.
    pub(crate) fn check_drained(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        oldest_revision: Option<u64>,
    ) -> Vec<PartitionId> {
        let revision = cx.view.layouts.revision;
        if self.drained == revision {
            return Vec::new();
        }
        // Acknowledging a layout implies that this node allocates dots only in that layout's GC epoch.
        let has_rotated = cx.me.actor.epoch() >= cx.view.layouts.newest().epoch;
        if oldest_revision.is_none_or(|oldest| oldest >= revision)
            && has_rotated
            && cx.shard_partitions().into_iter().all(|partition| is_reset_if_needed(cx, store, partition))
        {
            self.drained = revision;
            cx.timers.set(cx.now.time, AntiEntropyTimer::Bootstrap);
            cx.push(Effect::Drained { shard: cx.me.shard, revision });
            return Vec::new();
        }
        let needs_reset = |partition: &PartitionId| {
            let replica = store.replica(*partition);
            !cx.is_replica(*partition)
                && replica.is_settled()
                && !replica.is_corrupt()
                && !replica.pending_clock().is_empty()
        };
        self.lost.iter().copied().filter(needs_reset).collect()
    }

    /// Reports `Bootstrapped` when due, drops lost partitions, and sets the timer again while work remains.
    pub(crate) fn advance(&mut self, cx: &mut Context, store: &mut LocalStore) {
        let revision = cx.view.layouts.revision;
        let version = cx.view.layouts.newest().version;
        if cx.view.layouts.is_settled() && self.bootstrapped != version {
            self.start_handovers(cx, store);
            if self.is_drained(cx) && self.is_bootstrapped(cx, store) && !has_unstored_frozen_write(cx, store) {
                self.bootstrapped = version;
                cx.push(Effect::Bootstrapped { shard: cx.me.shard, revision, version });
            }
        }
        self.lost.retain(|&partition| {
            let replica = store.replica(partition);
            if cx.is_replica(partition) || (replica.table().index.is_empty() && replica.is_settled()) {
                return false;
            }
            if replica.may_drop() {
                store.append(cx, partition, Body::Drop, Completion::None);
            }
            true
        });
        // The revision that settles the layout sets the timer again. With a node down, that can take days.
        let awaits_bootstrap = cx.view.layouts.is_settled() && self.bootstrapped != version;
        if !self.is_drained(cx) || awaits_bootstrap || !self.lost.is_empty() {
            let intervals = cx.view.layout().partitioning.count().div_ceil(PARTITIONS_PER_INTERVAL);
            cx.timers.set(cx.now.time + CHECK_INTERVAL * intervals, Timer::Rebalance);
        }
    }

    /// Records the durable clocks of the partitions that this node hands over. This waits until all nodes use the
    /// newest layout, because any write acknowledged after that has also reached the new owners.
    fn start_handovers(&mut self, cx: &mut Context, store: &mut LocalStore) {
        let version = cx.view.layouts.newest().version;
        self.handovers.retain(|_, handover| handover.version == version);
        if !cx.view.layouts.is_settled() {
            return;
        }
        for partition in cx.shard_partitions() {
            let needs_all = needs_all_owners(cx, partition);
            if !(needs_all || cx.view.owners(partition).must_hand_over()) || self.handovers.contains_key(&partition) {
                continue;
            }
            // The change waits until the clocks have been compared, and so do the writes of a prefix that is being converted.
            if needs_all {
                cx.timers.set(cx.now.time, AntiEntropyTimer::Round);
            }
            // A replica that reads rely on must be complete first. Any other one need not be, because the writes it
            // acknowledged also have a quorum in the version that reads use.
            let replica = store.replica(partition);
            if replica.is_healthy() || (!cx.is_primary(partition) && !replica.is_corrupt()) {
                self.handovers.insert(
                    partition,
                    Handover { version, clock: replica.table().clock.clone(), covered_by: [cx.me.node].into() },
                );
            }
        }
    }

    /// Returns whether all partitions of the newest layout are complete and all handovers have finished.
    fn is_bootstrapped(&self, cx: &Context, store: &LocalStore) -> bool {
        let newest = cx.view.layouts.newest();
        let partitions = cx.shard_partitions();
        // A node that leaves the cluster must deliver its hints too.
        let holds_data = partitions.iter().any(|partition| self.awaits_handover(cx, *partition))
            || (newest.node(cx.me.node).is_none() && store.hints().has_undelivered());
        let mut owned = partitions.into_iter().filter(|partition| newest.is_primary(*partition, cx.me.node));
        let has_data = |partition| store.get(partition).map_or(store.complete_by_default(), Replica::is_healthy);
        // If the old version ended earlier, the leaving voters would take the quorum with them (voter-handover rule).
        let has_vote = |partition| {
            let is_handed_over = |replica: &Replica| replica.table().vote.is_handed_over(cx.me.node, newest, partition);
            cx.view.layouts.versions.len() == 1 || store.get(partition).is_some_and(is_handed_over)
        };
        !holds_data && owned.all(|partition| has_data(partition) && has_vote(partition))
    }
}

/// Returns whether each of the newest owners needs this node's data of a partition. After a change of zones, the replicas
/// of an earlier local write can be outside the local quorums that are to find it.
fn needs_all_owners(cx: &Context, partition: PartitionId) -> bool {
    is_converting(cx, partition) || cx.view.owners(partition).changes_zones()
}

/// Returns whether all other owners need this node's data of a partition, before eventual keys become strong (adoption rule).
fn is_converting(cx: &Context, partition: PartitionId) -> bool {
    let layouts = &cx.view.layouts;
    layouts.versions.len() > 1
        && SchemaChange::is_conversion(layouts.newest())
        && layouts.newest().is_primary(partition, cx.me.node)
}

/// Returns whether a hint or a register has a write that a change of its schema could miss (freeze rule).
fn has_unstored_frozen_write(cx: &Context, store: &LocalStore) -> bool {
    let newest = cx.view.layouts.newest();
    if !SchemaChange::is_pending(newest) {
        return false;
    }
    for (partition, replica) in store.replicas() {
        if let Some(register) = &replica.pending_vote().accepted
            && newest.is_primary(partition, cx.me.node)
            && (register.pending.keys().any(|key| newest.is_frozen(key))
                || register.locks.iter().any(|(key, lock)| lock.writes > 0 && newest.is_frozen(key)))
        {
            return true;
        }
    }
    store.hints().is_under_review()
        || store.hints().iter().any(|(_, hint)| SchemaChange::affects(newest, hint.key()) && hint.is_undelivered())
}

/// Returns whether a gained partition is durably incomplete, or a lost partition's clock is durably empty.
fn is_reset_if_needed(cx: &Context, store: &LocalStore, partition: PartitionId) -> bool {
    match (cx.view.owners(partition).ownership(), store.get(partition)) {
        (Ownership::Kept, _) | (Ownership::Lost, None) => true,
        (Ownership::Gained | Ownership::Regained, None) => !store.complete_by_default(),
        // A `Complete` record may precede the pending reset, so the reset itself must be durable.
        (Ownership::Gained | Ownership::Regained, Some(replica)) => !replica.is_complete() && !replica.is_corrupt(),
        (Ownership::Lost, Some(replica)) => replica.table().clock.is_empty(),
    }
}
