//! The internal keys in the index of a partition. The index itself cannot tell them from the keys of clients.

use super::slot::indexed_length;
use crate::RecordLocation;
use dunlin_model::base::Key;
use std::collections::BTreeMap;

/// The internal keys of one partition, by kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InternalKeys {
    /// The records and chunks of uploads.
    pub uploads: KeySet,
    /// The idempotency records.
    pub idempotency_records: KeySet,
    /// The changes of histories.
    pub changes: KeySet,
}

/// The full hashes of some keys, with the sizes of their records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySet {
    lengths: BTreeMap<u64, u32>,
    bytes: u64,
}

impl InternalKeys {
    /// Records that the index has `key` at `location`, or no longer has it. Ignores the keys of clients.
    #[inline]
    pub(crate) fn set(&mut self, key: &Key, location: Option<RecordLocation>) {
        if !key.is_internal() {
            return;
        }
        let KeySet { lengths, bytes } = if key.is_of_upload() {
            &mut self.uploads
        } else if key.is_idempotency_record() {
            &mut self.idempotency_records
        } else {
            &mut self.changes
        };
        *bytes -= lengths.remove(&key.hash64()).map_or(0, u64::from);
        if let Some(length) = location.map(|location| indexed_length(location.length)) {
            lengths.insert(key.hash64(), length);
            *bytes += u64::from(length);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.uploads.count() + self.idempotency_records.count() + self.changes.count()
    }
}

impl KeySet {
    /// Returns the number of keys.
    pub fn count(&self) -> usize {
        self.lengths.len()
    }

    /// Returns their part of [`crate::Index::record_bytes`].
    pub fn record_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether a key with this hash is in the set.
    pub fn contains(&self, hash: u64) -> bool {
        self.lengths.contains_key(&hash)
    }

    /// Returns the hashes from `first` on, in ascending order.
    pub fn hashes_from(&self, first: u64) -> impl Iterator<Item = u64> {
        self.lengths.range(first..).map(|(hash, _)| *hash)
    }
}
