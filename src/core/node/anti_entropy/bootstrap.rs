//! Decides which sources a bootstrapping replica needs, and when it is complete (complete-replica rule).
//!
//! A replica bootstraps when it is new, wiped, restored or corrupt. It becomes complete after it has synchronized with
//! all other replicas. The first source needs a full sync. For further sources it is often enough to pull
//! the missing dots. `SyncSessions` owns this state and runs the sessions.
//!
//! While a node that is down blocks a layout change, a new owner *pre-copies* its partitions. That counts as no source,
//! but takes the place of the first full sync.

use super::progress::{BootstrapProgress, ProgressEstimate};
use super::session::{SourceState, SyncKind};
use super::transfer::{TransferError, TransferProgress};
use crate::control::{LayoutFreshness, TransferMode};
use crate::node::context::Context;
use crate::node::local::{Completion, LocalStore, Replica};
use crate::node::rebalance::Rebalance;
use crate::replication::ClockReport;
use dunlin_model::base::{NodeId, Nodes, Time};
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use dunlin_store::Body;
use std::collections::{BTreeMap, BTreeSet};

/// The bootstrap state of one shard's partitions. It is not persisted, so a restart begins again.
#[derive(Debug, Default)]
pub(super) struct Bootstrap {
    /// For each partition, the sources that have been synchronized, and their state at that time.
    sources: BTreeMap<PartitionId, BTreeMap<NodeId, SourceState>>,
    /// Partitions whose clock describes their data exactly: each dot came with its full effect. They started with no
    /// keys and an empty clock, and have since received only writes and data from complete sources.
    exact: BTreeSet<PartitionId>,
    /// Partitions whose pre-copy has finished a full sync with a complete source.
    precopied: BTreeSet<PartitionId>,
    /// The highest key hash that any full sync of a partition has reached. Repeating earlier pages is not progress.
    furthest: BTreeMap<PartitionId, u64>,
    progress: TransferProgress,
    estimate: ProgressEstimate,
}

/// Why a replica's bootstrap starts again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestartCause {
    /// The node has gained a partition whose replica is incomplete already. The clock is kept.
    Gained,
    /// The clock is from an earlier ownership or from before an actor GC. It is cleared (clock-reset rule).
    StaleClock,
    /// The data directory was rolled back. The clock still describes the data, so it is kept (rollback rule).
    Rollback,
    /// The replica has lost records. The clock is cleared (clock-reset rule).
    Corruption,
}

impl Bootstrap {
    pub(super) fn progress(&self) -> &TransferProgress {
        &self.progress
    }

    /// Estimates the data copied and left. `bootstrapping` must be sorted.
    pub(super) fn estimate_progress(&mut self, bootstrapping: &[PartitionId]) -> BootstrapProgress {
        self.estimate.summarize(bootstrapping, |partition| if self.exact.contains(&partition) { 1 } else { 2 })
    }

    /// Records a source's report about a bootstrapping partition.
    pub(super) fn on_report(&mut self, report: &ClockReport) {
        self.estimate.on_report(report);
    }

    /// Returns the state that `node` had when its synchronization finished, if one has.
    pub(super) fn source_state(&self, partition: PartitionId, node: NodeId) -> Option<SourceState> {
        self.sources.get(&partition)?.get(&node).copied()
    }

    /// Discards a partition's progress, because its clock is being reset or its owners have changed.
    pub(super) fn restart(&mut self, store: &mut LocalStore, partition: PartitionId, cause: RestartCause) {
        self.sources.remove(&partition);
        self.precopied.remove(&partition);
        self.exact.remove(&partition);
        self.furthest.remove(&partition);
        self.estimate.forget(partition);
        let starts_from_empty_clock = match cause {
            RestartCause::Gained | RestartCause::Rollback => store.replica(partition).pending_clock().is_empty(),
            RestartCause::StaleClock => true,
            // `next_step` decides once the clock has been reset.
            RestartCause::Corruption => return,
        };
        // The dots of old keys would enter an empty clock without their contexts.
        if starts_from_empty_clock && store.replica(partition).is_empty() {
            self.exact.insert(partition);
        }
    }

    /// Like [`Self::next_step`], for a partition that may not bootstrap yet.
    pub(super) fn next_precopy_step(
        &mut self,
        replica: &Replica,
        report: &ClockReport,
        missing: &DotSet,
    ) -> Option<SyncKind> {
        self.mark_exact_if_empty(replica, report.partition);
        if !report.complete {
            None
        } else if self.precopied.contains(&report.partition) {
            (!missing.is_empty()).then_some(SyncKind::PrecopyDots)
        } else {
            Some(SyncKind::Precopy)
        }
    }

    /// Covers the partitions that a bootstrap had not reached before a restart.
    fn mark_exact_if_empty(&mut self, replica: &Replica, partition: PartitionId) {
        if replica.is_empty() && replica.pending_clock().is_empty() {
            self.exact.insert(partition);
        }
    }

    /// Returns what to pull from `peer`, given its clock report and the `missing` dots, or `None` if there is nothing.
    pub(super) fn next_step(
        &mut self,
        replica: &Replica,
        peer: NodeId,
        report: &ClockReport,
        missing: &DotSet,
    ) -> Option<SyncKind> {
        let ClockReport { partition, complete, .. } = *report;
        self.mark_exact_if_empty(replica, partition);
        if !complete {
            // A bootstrapping source with a lower GC watermark may be an older backup. It must catch up first.
            if report.clock.gc_watermark() < replica.pending_clock().gc_watermark() {
                return None;
            }
            // Its versions may lack their full contexts (clock-reset rule).
            self.exact.remove(&partition);
        }
        // A source that was synchronized while bootstrapping is synchronized again once it is complete.
        let previous = self.source_state(partition, peer);
        if previous == Some(SourceState::Complete) || (previous.is_some() && !complete) {
            return (!missing.is_empty()).then_some(SyncKind::Dots);
        }
        let is_exact = self.exact.contains(&partition);
        let has_complete_source = self
            .sources
            .get(&partition)
            .is_some_and(|sources| sources.values().any(|state| *state == SourceState::Complete));
        // The old owners may have finished an actor GC since the pre-copy. Dots below a watermark cannot be pulled.
        let has_precopy = self.precopied.contains(&partition)
            && report.clock.gc_watermark() <= replica.pending_clock().gc_watermark();
        // The remainder is pulled even if it is empty. The pull gives the source this node's new actor
        // (acknowledgement-counting rule), and the join record follows all pending appends.
        let dots_suffice = complete && !report.has_residuals && is_exact && (has_complete_source || has_precopy);
        Some(if dots_suffice { SyncKind::BootstrapRemainder } else { SyncKind::Bootstrap })
    }

    /// Accounts for a received page, given the number and total size of its objects. `full_sync_from` is its first key
    /// hash if it belongs to a full sync. `resume_at` is when the rate limit allows the next page: waiting for it is
    /// not a stall.
    pub(super) fn on_page(
        &mut self,
        from: NodeId,
        partition: PartitionId,
        full_sync_from: Option<u64>,
        (objects, bytes): (u64, u64),
        resume_at: Time,
    ) {
        self.progress.on_page(from, objects, bytes);
        self.estimate.on_page(partition, objects);
        if let Some(at) = full_sync_from.filter(|at| self.furthest.get(&partition).is_none_or(|furthest| at > furthest))
        {
            self.progress.advance(resume_at);
            self.furthest.insert(partition, at);
        }
    }

    /// Records that all data of a source is durable locally.
    pub(super) fn on_source_synced(&mut self, now: Time, partition: PartitionId, source: NodeId, state: SourceState) {
        self.sources.entry(partition).or_default().insert(source, state);
        self.furthest.remove(&partition);
        self.progress.on_completed(now, source);
    }

    /// Records that the full sync of a pre-copy is durable locally.
    pub(super) fn on_precopied(&mut self, now: Time, partition: PartitionId, source: NodeId) {
        self.precopied.insert(partition);
        self.furthest.remove(&partition);
        self.progress.on_completed(now, source);
    }

    pub(super) fn on_failure(&mut self, source: NodeId, error: TransferError) {
        self.progress.on_failure(source, error);
    }

    /// Returns whether a partition has synchronized with one source and needs another. Such partitions go first,
    /// because a restart would lose their progress.
    pub(super) fn is_partial(&self, store: &LocalStore, partition: PartitionId) -> bool {
        self.sources.contains_key(&partition)
            && store.get(partition).is_some_and(|replica| !replica.is_complete() && !replica.is_completing())
    }

    /// Returns the nearest primary that is up and has not been synchronized.
    pub(super) fn next_source(&self, cx: &Context, rebalance: &Rebalance, partition: PartitionId) -> Option<NodeId> {
        let is_candidate = |node: &NodeId| {
            *node != cx.me.node && cx.view.is_up(*node) && self.source_state(partition, *node).is_none()
        };
        let nearest =
            cx.primaries(partition).iter().copied().filter(is_candidate).min_by_key(|node| cx.view.distance(*node))?;
        let needs_precopy = !self.precopied.contains(&partition) && rebalance.should_precopy(cx, partition);
        (needs_precopy || rebalance.may_bootstrap(cx, partition)).then_some(nearest)
    }

    pub(super) fn complete_if_synced(
        &self,
        cx: &mut Context,
        store: &mut LocalStore,
        rebalance: &Rebalance,
        partition: PartitionId,
    ) {
        if !store.replica(partition).is_complete() && self.has_enough_sources(cx, rebalance, partition) {
            store.append(cx, partition, Body::Complete, Completion::None);
        }
    }

    /// Returns whether all other owners that are not declared dead have been synchronized. Each request chooses its own
    /// W, so any one of them may have the last copy of a write that this replica acknowledged on a lost disk.
    fn has_enough_sources(&self, cx: &Context, rebalance: &Rebalance, partition: PartitionId) -> bool {
        let others: Nodes = cx.view.owners(partition).living_primaries().filter(|node| *node != cx.me.node).collect();
        let Some(sources) = self.sources.get(&partition) else {
            // If the layout may be outdated, the partition may have owners that this node is not aware of.
            return others.is_empty()
                && cx.view.layouts.freshness == LayoutFreshness::Current
                && rebalance.may_bootstrap(cx, partition);
        };
        others.iter().all(|node| sources.contains_key(node))
    }

    /// Updates how long bootstrap has been stalled. Time during which it may not run does not count.
    pub(super) fn track_stall(&mut self, cx: &Context, store: &LocalStore, rebalance: &Rebalance) {
        let may_run = |partition| store.is_bootstrapping(partition) && rebalance.may_bootstrap(cx, partition);
        if !is_bootstrap_paused(cx) && cx.owned_partitions().into_iter().any(may_run) {
            self.progress.update_idle(cx.now.time);
        } else {
            self.progress.reset_idle();
        }
    }
}

/// Returns whether an operator has paused all transfers to bootstrapping replicas.
pub(super) fn is_bootstrap_paused(cx: &Context) -> bool {
    cx.view.layouts.transfers == TransferMode::Paused
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn repeated_page_is_not_progress() {
        let mut bootstrap = Bootstrap::default();
        let at = |seconds: u64| Time(seconds * 1_000_000);
        let receive = |bootstrap: &mut Bootstrap, seconds, from| {
            bootstrap.on_page(NodeId(1), PartitionId(0), Some(from), (0, 0), at(seconds))
        };
        receive(&mut bootstrap, 1, 0);
        receive(&mut bootstrap, 40, 0);
        bootstrap.progress.update_idle(at(61));
        assert!(bootstrap.progress.idle() > Duration::from_secs(59), "{:?}", bootstrap.progress.idle());
        receive(&mut bootstrap, 62, 5);
        bootstrap.progress.update_idle(at(62));
        assert_eq!(bootstrap.progress.idle(), Duration::ZERO);
    }
}
