//! Key file entries.

use super::Summary;
use crate::{RecordLocation, Sequence};
use dunlin_model::base::{Key, PartitionKey};
use dunlin_model::ring::PartitionId;
use std::cmp::{Ordering, Reverse};

/// The key file's description of one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyEntry {
    pub(crate) partition: PartitionId,
    pub(crate) key: Key,
    pub(crate) sequence: Sequence,
    /// The offset of the record's frame in the segment.
    pub(crate) offset: u32,
    /// The size of the record's frame.
    pub(crate) length: u32,
    /// The record's contribution to its partition's hash (data-hash rule).
    pub(crate) entry_hash: u64,
    /// The uncompressed size of the record's versions, including their chunks. It is 0 only after a delete, also of a
    /// counter.
    pub(crate) content_bytes: u64,
    pub(crate) kind: EntryKind,
    /// Only for larger values. Files from before cluster version 5 have none.
    pub(crate) summary: Option<Summary>,
}

/// The kind of record that an entry describes. Key files store the discriminant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    /// An object with live versions and no residual context.
    Live = 1,
    /// An object with live versions and a residual context.
    LiveWithResidual = 2,
    /// A tombstone without a residual context.
    Tombstone = 3,
    /// A tombstone with a residual context. It stays in the index until the clock covers that context.
    TombstoneWithResidual = 4,
    Hint = 5,
}

impl EntryKind {
    /// Returns whether a record of this kind is an object with at least one version.
    pub(crate) fn is_live(self) -> bool {
        matches!(self, EntryKind::Live | EntryKind::LiveWithResidual)
    }

    /// Returns whether the in-memory index can point to a record of this kind.
    pub(crate) fn may_be_indexed(self) -> bool {
        matches!(self, EntryKind::Live | EntryKind::LiveWithResidual | EntryKind::TombstoneWithResidual)
    }
}

/// A key file entry without the bytes of its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EntryMeta {
    pub(super) partition_key: Option<PartitionKey>,
    pub(super) partition: PartitionId,
    pub(super) sequence: Sequence,
    pub(super) offset: u32,
    pub(super) length: u32,
    pub(super) entry_hash: u64,
    pub(super) content_bytes: u64,
    pub(super) kind: EntryKind,
    pub(super) summary: Option<Summary>,
}

impl KeyEntry {
    /// Joins the parts of an entry that a block has returned.
    pub(super) fn new(key: &[u8], meta: EntryMeta) -> KeyEntry {
        let EntryMeta { partition_key, partition, sequence, offset, length, entry_hash, content_bytes, kind, summary } =
            meta;
        let key = Key::of_entry(key, partition_key).expect("blocks validate key lengths");
        KeyEntry { partition, key, sequence, offset, length, entry_hash, content_bytes, kind, summary }
    }

    /// Compares entries in key file order: by key, then by descending sequence number, then by descending offset.
    pub(crate) fn order(&self, other: &KeyEntry) -> Ordering {
        let rank = |entry: &KeyEntry| Reverse((entry.sequence, entry.offset));
        self.key.cmp(&other.key).then_with(|| rank(self).cmp(&rank(other)))
    }

    /// Returns the location of the entry's record, given the segment that the entry belongs to.
    pub(crate) fn location(&self, segment: u32) -> RecordLocation {
        RecordLocation { segment, offset: self.offset, length: self.length }
    }
}
