//! Caches the totals of key ranges until one of their keys is written.

use crate::large::{RetainedCompletion, UploadSettings};
use dunlin_model::causal::UploadId;
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, Record};
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The cache is cleared at this size, because the ranges of deleted keys would otherwise accumulate.
const MAX_RANGES: usize = 1 << 16;

/// Uncompressed bytes of keys, values and metadata in each partition.
pub type PartitionBytes = BTreeMap<PartitionId, u64>;

/// An upload that is open on this replica.
#[derive(Debug, Clone)]
pub struct OpenUpload {
    /// The upload's id.
    pub id: UploadId,
    /// The settings with which it began.
    pub settings: Arc<UploadSettings>,
}

/// The totals of one key range.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// The bytes of the clients' keys.
    pub(super) bytes: PartitionBytes,
    /// The bytes of the changes, by the id of their history.
    pub(super) changes: BTreeMap<(u64, PartitionId), u64>,
    /// In key order. The first and the last upload may have more objects in the adjacent ranges.
    pub(super) uploads: Vec<UploadTotal>,
    /// Each completion record that is kept for repeated requests, with its partition and its bytes.
    pub(super) completions: Vec<(RetainedCompletion, PartitionId, u64)>,
}

/// The objects of one upload within a range.
#[derive(Debug)]
pub(super) struct UploadTotal {
    pub(super) id: UploadId,
    pub(super) partition: PartitionId,
    pub(super) bytes: u64,
    /// Present if the range has the open record.
    pub(super) settings: Option<Arc<UploadSettings>>,
    pub(super) is_complete: bool,
    /// Whether the range has the activity record, which remains until a closed upload is collected.
    pub(super) has_activity: bool,
    /// The completion record, if it has no result and the upload has not been collected.
    pub(super) unfinished_completion: Option<RetainedCompletion>,
}

impl UploadTotal {
    pub(super) fn new(id: UploadId, partition: PartitionId) -> UploadTotal {
        UploadTotal {
            id,
            partition,
            bytes: 0,
            settings: None,
            is_complete: false,
            has_activity: false,
            unfinished_completion: None,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Range {
    /// The exclusive upper bound.
    pub(super) end: Vec<u8>,
    /// `None` while the range is being read.
    pub(super) totals: Option<Arc<Totals>>,
}

/// Disjoint ranges by their inclusive lower bounds.
type Ranges = BTreeMap<Vec<u8>, Range>;

/// The measured key ranges of one store. Any thread may invalidate them, but only one may scan.
#[derive(Debug, Default)]
pub struct UsageCache(Mutex<Ranges>);

impl UsageCache {
    /// Removes the ranges that `records` change. Call it after appending them, and before acknowledging them.
    pub fn invalidate<'a>(&self, records: impl IntoIterator<Item = &'a Record>) {
        let mut ranges = self.lock();
        for record in records {
            match &record.body {
                Body::Object { key, .. } => remove_containing(&mut ranges, key.as_bytes()),
                Body::Drop => ranges.clear(),
                _ => {}
            }
        }
    }

    /// Returns a range from `start` to at most `end`. If it has no totals, the caller reads it and calls [`Self::fill`].
    pub(super) fn get_or_reserve(&self, start: &[u8], end: &[u8]) -> Range {
        let mut ranges = self.lock();
        if let Some(range) = ranges.get(start).filter(|range| range.end.as_slice() <= end) {
            return range.clone();
        }
        if ranges.len() >= MAX_RANGES {
            ranges.clear();
        }
        remove_containing(&mut ranges, start);
        let next = ranges.range::<[u8], _>((Included(start), Unbounded)).next();
        let range = Range { end: next.map_or(end, |(next, _)| end.min(next)).to_vec(), totals: None };
        ranges.insert(start.to_vec(), range.clone());
        range
    }

    /// Stores a range, unless a write has removed its reservation.
    pub(super) fn fill(&self, start: &[u8], range: Range) {
        if let Some(reserved) = self.lock().get_mut(start) {
            *reserved = range;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Ranges> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn remove_containing(ranges: &mut Ranges, key: &[u8]) {
    let before = ranges.range::<[u8], _>((Unbounded, Included(key))).next_back();
    if let Some(start) = before.filter(|(_, range)| key < range.end.as_slice()).map(|(start, _)| start.clone()) {
        ranges.remove(&start);
    }
}
