//! Blocks writes to a restored replica until its clock has been checked against actor GC.
//!
//! A backup may predate an actor GC. It may then hold a version that no other replica has, with a context that
//! supersedes a version which the others still have. Merging the two states would remove both versions. So the restored
//! clock is first compared with the other owners' clocks, and it is reset if their GC watermark is higher (clock-reset
//! rule). Writes accepted before that could lose their context in the reset.

use super::replica::Replica;
use super::replicas::Replicas;
use crate::control::ActorGcMode;
use crate::node::context::Context;
use crate::replication::ClockReport;
use dunlin_model::base::NodeId;
use dunlin_model::ring::PartitionId;
use dunlin_store::{OpenOutcome, PartitionTable, Recovered, RotationReason};
use std::collections::{BTreeMap, BTreeSet};

/// The bootstrapping partitions whose clock may come from a backup.
#[derive(Debug)]
pub(super) struct RestoreCheck {
    /// Whether the store was restored, by this process or by an earlier one that did not finish bootstrapping.
    restored: bool,
    partitions: BTreeMap<PartitionId, Comparisons>,
}

/// The owners that a restored clock has been compared with.
#[derive(Debug, Default)]
struct Comparisons {
    owners: BTreeSet<NodeId>,
    any_complete: bool,
    is_stale: bool,
}

/// The result of comparing a local clock with a peer's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoredClock {
    Usable,
    /// The local clock comes from a backup that predates an actor GC. It must be reset.
    Stale,
}

impl RestoreCheck {
    pub(super) fn new(recovered: &Recovered) -> Self {
        let restored = recovered.outcome == OpenOutcome::NewActor { reason: RotationReason::Restored };
        Self { restored: restored || recovered.actor.is_provisional(), partitions: BTreeMap::new() }
    }

    pub(super) fn recover(&mut self, partition: PartitionId, table: &PartitionTable) {
        if self.restored && !table.complete {
            self.require(partition);
        }
    }

    pub(super) fn require(&mut self, partition: PartitionId) {
        self.partitions.insert(partition, Comparisons::default());
    }

    /// Cancels the check of a partition whose clock is being reset. Returns whether that clock was found stale.
    pub(super) fn cancel(&mut self, partition: PartitionId) -> bool {
        self.partitions.remove(&partition).is_some_and(|checks| checks.is_stale)
    }

    pub(super) fn compare(
        &mut self,
        cx: &Context,
        replicas: &Replicas,
        peer: NodeId,
        report: &ClockReport,
    ) -> RestoredClock {
        if let Some(checks) = self.partitions.get_mut(&report.partition)
            && let Some(replica) = bootstrapping(cx, replicas, report.partition)
        {
            if report.clock.gc_watermark() > replica.pending_clock().gc_watermark() {
                checks.is_stale = true;
                return RestoredClock::Stale;
            }
            checks.owners.insert(peer);
            checks.any_complete |= report.complete;
        }
        RestoredClock::Usable
    }

    /// Returns whether a partition must refuse writes. A comparison with one complete owner passes the check. If all
    /// owners were restored, it takes a comparison with each of them.
    pub(super) fn blocks(&self, cx: &Context, replicas: &Replicas, partition: PartitionId) -> bool {
        let Some(checks) = self.partitions.get(&partition) else { return false };
        if cx.config.actor_gc == ActorGcMode::Never || bootstrapping(cx, replicas, partition).is_none() {
            return false;
        }
        let is_unchecked = |node: NodeId| node != cx.me.node && !checks.owners.contains(&node);
        !checks.any_complete && cx.view.owners(partition).living().any(is_unchecked)
    }
}

/// Returns a partition's replica if this node owns it and is still bootstrapping it.
fn bootstrapping<'a>(cx: &Context, replicas: &'a Replicas, partition: PartitionId) -> Option<&'a Replica> {
    replicas.get(partition).filter(|replica| cx.is_replica(partition) && !replica.is_complete())
}
