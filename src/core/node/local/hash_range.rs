//! Key hash ranges, and how far the running full syncs have progressed through them.

use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;

/// The key hashes that one page of a full sync covers. The source does not have any key in the range that the page
/// omits (absent-key rule).
#[derive(Debug, Clone, Copy)]
pub(crate) struct HashRange {
    pub(crate) from: u64,
    /// The first hash after the range, or `None` for the last page.
    pub(crate) next: Option<u64>,
}

impl HashRange {
    pub(crate) fn covers(self, hash: u64) -> bool {
        hash >= self.from && self.ends_after(hash)
    }

    pub(crate) fn ends_after(self, hash: u64) -> bool {
        self.next.is_none_or(|next| hash < next)
    }
}

/// For each partition with a running full sync, the last range that was processed and the source's clock.
///
/// A delayed write may arrive for a key that the full sync has already passed and that the source has deleted. The
/// source's clock must apply to that write too, or the write would survive the session's join.
#[derive(Debug, Default)]
pub(crate) struct FullSyncRanges(BTreeMap<PartitionId, (HashRange, DotSet)>);

impl FullSyncRanges {
    /// Records that a partition's session has processed all keys up to the end of `range`.
    pub(crate) fn advance(&mut self, partition: PartitionId, range: HashRange, clock: DotSet) {
        self.0.insert(partition, (range, clock));
    }

    pub(crate) fn is_running(&self, partition: PartitionId) -> bool {
        self.0.contains_key(&partition)
    }

    pub(crate) fn remove(&mut self, partition: PartitionId) {
        self.0.remove(&partition);
    }

    /// Returns the source's clock if a full sync has passed `hash`, and otherwise an empty set.
    pub(super) fn context_of(&self, partition: PartitionId, hash: u64) -> DotSet {
        let passed = self.0.get(&partition).filter(|(range, _)| range.ends_after(hash));
        passed.map_or(DotSet::EMPTY, |(_, clock)| clock.clone())
    }
}
