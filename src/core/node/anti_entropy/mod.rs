//! Anti-entropy: replicas periodically compare their partition clocks and pull the data that they lack.
//!
//! ```text
//! ClockDigest -> ClocksDiffer -> ClockQuery -> ClockResponse -> Pull -> PullResponse -> ... -> join
//! ```
//!
//! [`AntiEntropy`] runs the comparisons, [`SyncSessions`] pulls from peers, and [`SyncSource`] serves peers that pull
//! from this node. Bootstrap uses the same sessions, and only [`SyncSessions`] changes its state.

mod bootstrap;
mod digests;
mod divergence;
mod progress;
mod pull_queue;
mod recent_deletes;
mod reported_clocks;
mod session;
mod session_slots;
mod sessions;
mod source;
mod transfer;

pub(crate) use bootstrap::RestartCause;
pub(crate) use digests::ClockDigests;
#[cfg(test)]
pub(crate) use digests::ROUNDS_PER_QUERY;
pub use progress::{BootstrapProgress, Volume};
pub(crate) use session::SyncKind;
pub(crate) use sessions::SyncSessions;
pub(crate) use source::SyncSource;
pub use transfer::{Transfer, TransferError};

use crate::node::context::{AntiEntropyTimer, Context, NodeEvent, QueryId};
use crate::node::local::LocalStore;
use crate::node::rebalance::Rebalance;
use crate::replication::{AntiEntropyMessage, ClockEntry, ClockNeed, ClockReport};
use bootstrap::is_bootstrap_paused;
use divergence::{Compared, DataCheck, Divergence};
use dunlin_model::base::NodeId;
use dunlin_model::ring::PartitionId;
use session::SourceState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of clock queries that await responses. Responses to older queries are stale and ignored.
const MAX_QUERIES: usize = 64;

/// Finds the partitions in which this node differs from its peers.
#[derive(Debug, Default)]
pub(crate) struct AntiEntropy {
    queries: BTreeMap<QueryId, Query>,
    divergence: Divergence,
}

#[derive(Debug)]
struct Query {
    peer: NodeId,
    /// The layout revision at the time of the query. A clock from an earlier revision may lack writes that bypassed a
    /// bootstrapping replica.
    revision: u64,
    /// The partitions whose data hashes were compared.
    compared: BTreeMap<PartitionId, Compared>,
}

impl AntiEntropy {
    /// Sets the timer for the next round, with jitter.
    pub(crate) fn schedule_round(cx: &mut Context) {
        let interval = cx.config.anti_entropy_interval;
        let jitter = Duration::from_micros(cx.random.below(interval.as_micros() as u64 / 4 + 1));
        cx.timers.set(cx.now.time + interval + jitter, AntiEntropyTimer::Round);
    }

    /// Queries one random peer for all shared partitions, and every peer for those being bootstrapped or handed over.
    pub(crate) fn query_peers(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        sessions: &SyncSessions,
        rebalance: &Rebalance,
    ) {
        let owned = cx.owned_partitions();
        let peers: BTreeSet<NodeId> = owned.iter().flat_map(|partition| cx.other_replicas(*partition)).collect();
        let peers: Vec<NodeId> = peers.into_iter().filter(|node| cx.view.is_up(*node)).collect();
        let chosen = cx.random.pick(&peers).copied();
        let is_urgent = |partition: &PartitionId| {
            rebalance.awaits_handover(cx, *partition)
                || (!is_bootstrap_paused(cx) && !store.replica(*partition).is_readable())
        };
        let urgent: Vec<PartitionId> = owned.iter().copied().filter(is_urgent).collect();
        for peer in peers {
            let partitions = if Some(peer) == chosen { &owned } else { &urgent };
            if !partitions.is_empty() {
                self.query(cx, store, sessions, rebalance, peer, partitions);
            }
        }
    }

    /// Queries sources for as many bootstrapping partitions as there are free session slots.
    pub(crate) fn continue_bootstrap(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        sessions: &mut SyncSessions,
        rebalance: &Rebalance,
    ) {
        let free_slots = sessions.resume_bootstrap(cx, store);
        if free_slots == 0 {
            return;
        }
        let bootstrap = sessions.bootstrap();
        let mut waiting = cx.owned_partitions();
        waiting.retain(|partition| {
            let replica = store.replica(*partition);
            !replica.is_complete() && !replica.is_completing() && !sessions.is_syncing(*partition)
        });
        cx.random.shuffle(&mut waiting);
        // Partly bootstrapped partitions get only half of the slots. Otherwise an unresponsive source could take all of
        // them.
        let source_of = |partition| bootstrap.next_source(cx, rebalance, partition);
        let goes_first =
            |partition: &mut PartitionId| bootstrap.is_partial(store, *partition) && source_of(*partition).is_some();
        let first: Vec<_> = waiting.extract_if(.., goes_first).take(free_slots.div_ceil(2)).collect();
        let mut by_source: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        let sources = first.into_iter().chain(waiting).filter_map(|partition| Some((source_of(partition)?, partition)));
        for (peer, partition) in sources.take(free_slots) {
            by_source.entry(peer).or_default().push(partition);
        }
        for (peer, partitions) in by_source {
            self.query(cx, store, sessions, rebalance, peer, &partitions);
        }
    }

    /// Queries peers again for partitions that got no session earlier, so that repair need not wait for the next round.
    pub(crate) fn continue_repair(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        sessions: &mut SyncSessions,
        rebalance: &Rebalance,
    ) {
        for (peer, partitions) in sessions.take_backlog(cx) {
            self.query(cx, store, sessions, rebalance, peer, &partitions);
        }
    }

    /// Sends a clock query for those of `partitions` that `peer` also owns.
    pub(crate) fn query(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        sessions: &SyncSessions,
        rebalance: &Rebalance,
        peer: NodeId,
        partitions: &[PartitionId],
    ) {
        let mut clocks = Vec::new();
        let mut compared = Vec::new();
        for &partition in partitions.iter().filter(|partition| cx.view.layouts.is_replica(**partition, peer)) {
            let replica = store.replica(partition);
            let is_synced = replica.is_complete()
                || sessions.bootstrap().source_state(partition, peer) == Some(SourceState::Complete);
            let need = if is_synced && !rebalance.awaits_handover(cx, partition) {
                ClockNeed::IfDifferent
            } else {
                ClockNeed::Always
            };
            let clock_hash = replica.clock_hash();
            // A bootstrapping replica's data need not match its clock yet.
            let data_hash = replica.is_healthy().then_some(replica.table().hash);
            // Only in this case does a response with an equal clock imply that the data differs.
            if need == ClockNeed::IfDifferent && data_hash.is_some() {
                compared
                    .push((partition, Compared { clock_hash, has_residuals: !replica.table().residuals.is_empty() }));
            }
            clocks.push(ClockEntry { partition, clock_hash, data_hash, need });
        }
        let id = QueryId(cx.next_id());
        // Building the map at once avoids a search for each partition.
        let compared = BTreeMap::from_iter(compared);
        self.queries.insert(id, Query { peer, revision: cx.view.layouts.revision, compared });
        if self.queries.len() > MAX_QUERIES {
            self.queries.pop_first();
        }
        cx.peers.on_request(peer, cx.now.time);
        cx.send(&[peer], AntiEntropyMessage::ClockQuery { session: id.0, clocks });
    }

    /// Returns the reported partitions whose data differs under equal clocks, or `None` if the response is stale.
    pub(crate) fn on_clocks(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        id: QueryId,
        reports: &[ClockReport],
    ) -> Option<BTreeSet<PartitionId>> {
        // Each of the peer's shards responds separately, so the query stays open.
        let query = self.queries.get(&id).filter(|query| query.peer == from)?;
        if query.revision != cx.view.layouts.revision {
            return None;
        }
        let mut diverged = BTreeSet::new();
        for report in reports {
            let Some(compared) = query.compared.get(&report.partition) else { continue };
            match self.divergence.check(from, *compared, report) {
                DataCheck::Inconclusive => continue,
                DataCheck::Inconsistent => cx.emit(NodeEvent::DataHashesDiffer),
                DataCheck::StillDifferent => {}
            }
            diverged.insert(report.partition);
        }
        Some(diverged)
    }
}
