//! Detects replicas whose clocks are equal but whose data differs (data-hash rule).
//!
//! Without residual contexts this must not happen, so it raises an alarm and starts a full sync. With residual
//! contexts, the missing write may still be in flight. It may also never arrive, if its coordinator lost the partition
//! after one replica had pulled its effect. So a full sync also starts if the difference persists under the same clock.
//!
//! Such a sync deletes a key only if a majority of the primaries lacks it, so a faulty replica cannot delete the data of
//! the others.

use crate::replication::ClockReport;
use dunlin_model::base::{Key, NodeId};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of absent keys that are tracked in one partition. Further ones wait for a later sync.
const MAX_ABSENT_KEYS: usize = 64;

/// The local state of a partition at the time of a clock query.
#[derive(Debug, Clone, Copy)]
pub(super) struct Compared {
    pub(super) clock_hash: u64,
    pub(super) has_residuals: bool,
}

/// For each partition and peer with residual contexts, the hash of the clock under which the data last differed.
#[derive(Debug, Default)]
pub(super) struct Divergence(BTreeMap<(PartitionId, NodeId), u64>);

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
        if report.has_residuals && self.0.insert((report.partition, peer), local.clock_hash) == Some(local.clock_hash) {
            return DataCheck::StillDifferent;
        }
        DataCheck::Inconclusive
    }
}

/// The local keys of one partition that peers lack under one clock. A peer cannot gain such a key while it has that clock.
#[derive(Debug, Default)]
pub(super) struct AbsentKeys {
    clock_hash: u64,
    peers: BTreeMap<Key, BTreeSet<NodeId>>,
}

impl AbsentKeys {
    /// Records that `peer` lacks `key` under the clock with this hash. Returns whether a majority of `primaries` does.
    pub(super) fn confirm(&mut self, clock_hash: u64, key: &Key, peer: NodeId, primaries: &[NodeId]) -> bool {
        if clock_hash != self.clock_hash {
            *self = AbsentKeys { clock_hash, peers: BTreeMap::new() };
        }
        let mut peers = self.peers.remove(key).unwrap_or_default();
        peers.insert(peer);
        peers.retain(|peer| primaries.contains(peer));
        if 2 * peers.len() > primaries.len() {
            return true;
        }
        if self.peers.len() < MAX_ABSENT_KEYS {
            self.peers.insert(key.clone(), peers);
        }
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
        divergence.check(NodeId(7), Compared { clock_hash, has_residuals: local }, &report)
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
    fn absence_is_confirmed_by_a_majority_of_the_primaries_for_one_key_and_clock() {
        let mut absent = AbsentKeys::default();
        let confirm = |(clock_hash, key, peer)| {
            absent.confirm(clock_hash, &Key::new(key).unwrap(), NodeId(peer), &[1, 2, 3].map(NodeId))
        };
        let reports = [(7, "k", 2), (7, "k", 2), (7, "k", 4), (7, "l", 3), (8, "k", 3), (8, "k", 2)];
        assert_eq!(reports.map(confirm), [false, false, false, false, false, true]);
    }

    #[test]
    fn different_clocks_are_inconclusive() {
        let other = !DotSet::default().hash64();
        assert_eq!(check(&mut Divergence::default(), [false, false], other), DataCheck::Inconclusive);
    }
}
