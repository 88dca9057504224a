//! Detects replicas whose clocks are equal but whose data differs (data-hash rule).
//!
//! Without residual contexts this must not happen, so it raises an alarm and starts a full sync. With residual
//! contexts, the missing write may still be in flight. It may also never arrive, if its coordinator lost the partition
//! after one replica had pulled its effect. So a full sync also starts if the difference persists under the same clock.
//!
//! Such a sync deletes the keys that the peer lacks only if this replica differs from a majority. One faulty replica
//! therefore cannot delete the data of the others.

use crate::replication::ClockReport;
use dunlin_model::base::NodeId;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// The local state of a partition at the time of a clock query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Compared {
    pub(super) clock_hash: u64,
    pub(super) data_hash: u64,
    pub(super) has_residuals: bool,
}

/// The differences that earlier comparisons have found.
#[derive(Debug, Default)]
pub(super) struct Divergence {
    /// For each partition and peer with residual contexts, the hash of the clock under which the data last differed.
    with_residuals: BTreeMap<(PartitionId, NodeId), u64>,
    /// For each partition, a local state and the peers that were inconsistent with it.
    inconsistent: BTreeMap<PartitionId, (Compared, BTreeSet<NodeId>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DataCheck {
    Inconclusive,
    /// The data differs under equal clocks, and neither side has residual contexts.
    Inconsistent,
    /// The data has differed twice under the same clock, and the peer has residual contexts.
    StillDifferent,
}

impl Divergence {
    /// Evaluates a peer's report. A peer reports an equal clock only if its data hash differs.
    pub(super) fn check(&mut self, peer: NodeId, local: Compared, report: &ClockReport) -> DataCheck {
        if report.clock.hash64() != local.clock_hash {
            return DataCheck::Inconclusive;
        }
        if !local.has_residuals && !report.has_residuals {
            return DataCheck::Inconsistent;
        }
        // If only this node has residual contexts, it has the newer data, and the peer starts the full sync.
        if report.has_residuals
            && self.with_residuals.insert((report.partition, peer), local.clock_hash) == Some(local.clock_hash)
        {
            return DataCheck::StillDifferent;
        }
        DataCheck::Inconclusive
    }

    /// Records that `peer` is inconsistent with the state `local`, and returns whether a majority of `primaries` is.
    pub(super) fn is_outvoted(
        &mut self,
        partition: PartitionId,
        local: Compared,
        peer: NodeId,
        primaries: &[NodeId],
    ) -> bool {
        let mut peers = match self.inconsistent.remove(&partition) {
            Some((earlier, peers)) if earlier == local => peers,
            _ => BTreeSet::new(),
        };
        peers.insert(peer);
        peers.retain(|peer| primaries.contains(peer));
        if 2 * peers.len() > primaries.len() {
            return true;
        }
        self.inconsistent.insert(partition, (local, peers));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::DotSet;

    /// Checks a report of the empty clock against a local clock with the hash `clock_hash`.
    fn check(divergence: &mut Divergence, [local, remote]: [bool; 2], clock_hash: u64) -> DataCheck {
        let report = ClockReport {
            partition: PartitionId(3),
            clock: DotSet::default(),
            complete: true,
            has_residuals: remote,
            resets: 0,
            keys: 0,
            bytes: 0,
        };
        divergence.check(NodeId(7), Compared { clock_hash, data_hash: 0, has_residuals: local }, &report)
    }

    #[test]
    fn difference_without_residual_contexts_is_inconsistent() {
        assert_eq!(
            check(&mut Divergence::default(), [false, false], DotSet::default().hash64()),
            DataCheck::Inconsistent
        );
    }

    #[test]
    fn difference_with_residual_contexts_counts_only_if_it_persists() {
        let equal = DotSet::default().hash64();
        let mut divergence = Divergence::default();
        assert_eq!(check(&mut divergence, [false, true], equal), DataCheck::Inconclusive);
        assert_eq!(check(&mut divergence, [false, true], equal), DataCheck::StillDifferent);
        assert_eq!(check(&mut divergence, [true, false], equal), DataCheck::Inconclusive, "the peer starts the sync");
    }

    #[test]
    fn replica_is_outvoted_only_by_a_majority_of_the_primaries_in_one_state() {
        let mut divergence = Divergence::default();
        let mut is_outvoted = |(peer, data_hash)| {
            let local = Compared { clock_hash: 1, data_hash, has_residuals: false };
            divergence.is_outvoted(PartitionId(3), local, NodeId(peer), &[1, 2, 3].map(NodeId))
        };
        let reports = [(2, 10), (2, 10), (4, 10), (3, 11), (2, 11), (3, 11)];
        assert_eq!(reports.map(&mut is_outvoted), [false, false, false, false, true, false]);
    }

    #[test]
    fn different_clocks_are_inconclusive() {
        let other = !DotSet::default().hash64();
        assert_eq!(check(&mut Divergence::default(), [false, false], other), DataCheck::Inconclusive);
    }
}
