//! Limits how many sessions of one kind run at once.

use crate::node::context::Context;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeSet;
use std::time::Duration;

/// This many sessions may always run, so that pages keep flowing while some sessions join.
pub(super) const MIN_SESSIONS: usize = 8;

/// With small partitions, this many sessions share each round trip and each sync of the log.
pub(super) const MAX_SESSIONS: usize = 128;

/// This many further sessions may run for partitions that no replica serves.
const MAX_URGENT_SESSIONS: usize = 128;

/// Under a rate limit, the next pages of all sessions together take about this long.
const TURN: Duration = Duration::from_millis(100);

/// The partitions that are being bootstrapped, or those that are being repaired.
///
/// Only as many sessions run as are needed to keep the transfer busy. More would wait while their clocks become stale,
/// hold residual contexts in memory, and lose their progress in a restart.
#[derive(Debug)]
pub(super) struct SessionSlots {
    partitions: BTreeSet<PartitionId>,
    /// Moving average of the cost of a session's first page.
    page_cost: u64,
    /// The largest total cost of the pages in flight.
    max_in_flight: u64,
}

impl SessionSlots {
    pub(super) fn new(max_in_flight: u64) -> Self {
        Self { partitions: BTreeSet::new(), page_cost: 0, max_in_flight }
    }

    pub(super) fn len(&self) -> usize {
        self.partitions.len()
    }

    pub(super) fn contains(&self, partition: PartitionId) -> bool {
        self.partitions.contains(&partition)
    }

    pub(super) fn insert(&mut self, partition: PartitionId) {
        self.partitions.insert(partition);
    }

    pub(super) fn remove(&mut self, partition: PartitionId) {
        self.partitions.remove(&partition);
    }

    pub(super) fn record_first_page(&mut self, cost: u64) {
        self.page_cost = (3 * self.page_cost + cost) / 4;
    }

    /// Returns how many more sessions may start.
    pub(super) fn free(&self, cx: &Context) -> usize {
        self.limit(cx).saturating_sub(self.len())
    }

    pub(super) fn has_urgent_slot(&self) -> bool {
        self.len() < MAX_SESSIONS + MAX_URGENT_SESSIONS
    }

    /// Returns whether enough slots are free to justify a clock query.
    pub(super) fn can_start_batch(&self, cx: &Context) -> bool {
        self.free(cx) >= self.limit(cx) / 4
    }

    fn limit(&self, cx: &Context) -> usize {
        // Sessions spend about half of their time on clock queries and join records.
        let cost = cx.limiter.allowance(TURN).min(2 * self.max_in_flight);
        ((cost / self.page_cost.max(1)) as usize).clamp(MIN_SESSIONS, MAX_SESSIONS)
    }
}
