//! Key hash ranges, and how far the running full syncs have progressed through them.

use crate::causal::DotSet;
use crate::node::context::SessionId;
use crate::ring::PartitionId;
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

/// For each running full sync, the last range that it has processed and the source's clock.
///
/// A delayed write may arrive for a key that the full sync has already passed and that the source has deleted. The
/// source's clock must apply to that write too, or the write would survive the session's join.
#[derive(Debug, Default)]
pub(crate) struct FullSyncRanges(BTreeMap<SessionId, (PartitionId, HashRange, DotSet)>);

impl FullSyncRanges {
    /// Records that a session has processed all keys up to the end of `range`.
    pub(crate) fn advance(&mut self, session: SessionId, partition: PartitionId, range: HashRange, clock: DotSet) {
        self.0.insert(session, (partition, range, clock));
    }

    pub(crate) fn remove(&mut self, session: SessionId) {
        self.0.remove(&session);
    }

    /// Returns the union of the source clocks of all full syncs that have passed `hash`.
    pub(super) fn context_of(&self, partition: PartitionId, hash: u64) -> DotSet {
        let mut context = DotSet::EMPTY;
        for (synced, range, clock) in self.0.values() {
            if *synced == partition && range.ends_after(hash) {
                context.union(clock);
            }
        }
        context
    }
}
