//! Builds one page by merging the changes of all partitions by time.

use super::records::{CONCURRENT_READS, Records};
use crate::replication::{Failure, HistoryKeys, TransactionError};
use dunlin_model::base::WallTime;
use dunlin_model::register::Change;
use dunlin_model::ring::PartitionId;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::ops::Range;

/// A page with several changes has at most this many bytes of keys and values.
const MAX_PAGE_BYTES: usize = 4 << 20;

/// Sorts changes: the time, the index of the partition, and the position.
type Order = (WallTime, usize, u64);

/// The oldest changes that have been read so far.
pub(super) struct Page<'a> {
    keys: &'a HistoryKeys,
    limit: usize,
    backlogs: Vec<Backlog>,
    changes: BTreeMap<Order, Change>,
    bytes: usize,
    /// The oldest change that did not fit. The page ends before it.
    bound: Option<Order>,
}

/// The changes of one partition that are not on the page.
struct Backlog {
    partition: PartitionId,
    positions: Range<u64>,
    /// The last change that was read. All later ones sort after it.
    last: Option<Order>,
}

impl<'a> Page<'a> {
    pub(super) fn new(keys: &'a HistoryKeys, limit: usize) -> Self {
        Page { keys, limit: limit.max(1), backlogs: Vec::new(), changes: BTreeMap::new(), bytes: 0, bound: None }
    }

    pub(super) fn add_partition(&mut self, partition: PartitionId, positions: Range<u64>) {
        self.backlogs.push(Backlog { partition, positions, last: None });
    }

    /// Reads changes until no further one belongs on the page, or until `is_due`. Fails if one has expired (no-gap rule).
    pub(super) async fn fill(&mut self, records: &Records<'_>, is_due: impl Fn() -> bool) -> Result<(), Failure> {
        loop {
            let wanted = self.next_reads();
            let reads: Vec<_> =
                wanted.iter().map(|(_, partition, position)| records.get(*partition, *position)).collect();
            for ((index, _, position), change) in wanted.iter().zip(join_all(reads).await) {
                let change = change?.ok_or(TransactionError::HistoryGone)?;
                self.add((change.time, *index, *position), change);
            }
            if wanted.is_empty() || is_due() {
                return Ok(());
            }
        }
    }

    /// Returns the next positions of the partitions that are furthest behind, each with the index of its partition.
    fn next_reads(&self) -> Vec<(usize, PartitionId, u64)> {
        let mut behind = Vec::from_iter(self.backlogs.iter().enumerate());
        behind.retain(|(_, backlog)| !backlog.positions.is_empty() && !self.is_beyond(backlog.last));
        behind.sort_by_key(|(_, backlog)| backlog.last);
        behind.truncate(CONCURRENT_READS);
        let share = CONCURRENT_READS / behind.len().max(1);
        let mut reads = Vec::new();
        for (index, backlog) in behind {
            reads.extend(backlog.positions.clone().take(share).map(|position| (index, backlog.partition, position)));
        }
        reads
    }

    fn is_beyond(&self, order: Option<Order>) -> bool {
        self.bound.is_some() && order >= self.bound
    }

    /// Adds the next change of a partition, and puts the newest ones back if the page is too large.
    fn add(&mut self, order @ (_, index, position): Order, change: Change) {
        let is_beyond = self.is_beyond(Some(order));
        let Some(backlog) = self.backlogs.get_mut(index) else { return };
        backlog.last = Some(order);
        if is_beyond {
            return;
        }
        backlog.positions.start = position + 1;
        if self.keys.contains(&change.key) {
            self.bytes += change.bytes();
            self.changes.insert(order, change);
        }
        while (self.changes.len() > self.limit || (self.bytes > MAX_PAGE_BYTES && self.changes.len() > 1))
            && let Some((newest @ (_, index, position), change)) = self.changes.pop_last()
        {
            self.bytes -= change.bytes();
            self.bound = Some(newest);
            if let Some(backlog) = self.backlogs.get_mut(index) {
                backlog.positions.start = position;
            }
        }
    }

    /// Returns the time of the oldest change that did not fit, or else the time up to which all started partitions were read.
    pub(super) fn reached(&self) -> Option<WallTime> {
        let unfinished = self.backlogs.iter().filter(|backlog| !backlog.positions.is_empty());
        let known = unfinished.filter_map(|backlog| backlog.last).chain(self.bound).min();
        known.or(self.changes.keys().next().copied()).map(|(time, ..)| time)
    }

    /// Returns the changes, the first unread position of each partition, and whether any of those has a change.
    pub(super) fn finish(self) -> (Vec<Change>, Vec<u64>, bool) {
        let has_more = self.backlogs.iter().any(|backlog| !backlog.positions.is_empty());
        let positions = self.backlogs.iter().map(|backlog| backlog.positions.start).collect();
        (self.changes.into_values().collect(), positions, has_more)
    }
}
