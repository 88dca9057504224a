//! Types that identify and locate records.

use dunlin_model::base::Key;
use dunlin_model::ring::PartitionId;
use serde::{Deserialize, Serialize};

/// The location of a record on disk. It changes when compaction moves the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordLocation {
    /// The segment number.
    pub segment: u32,
    /// The offset of the record's frame in the segment, a multiple of 8.
    pub offset: u32,
    /// The size of the frame in bytes. Locations from the index round it up by at most a quarter.
    pub length: u32,
}

impl RecordLocation {
    /// Returns whether both locations refer to the same record. Ignores the length, which the index rounds up.
    pub fn is_same_record(&self, other: &RecordLocation) -> bool {
        (self.segment, self.offset) == (other.segment, other.offset)
    }
}

/// A record's sequence number. Numbers are contiguous from 1, assigned on append and kept through compaction. Recovery
/// takes the highest one per key (log-ordering rule). A hint is identified by the sequence number of its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Sequence(pub u64);

/// The in-memory entry that points to a record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordOwner {
    /// The index entry of a key.
    Key(Key),
    /// A pending hint, identified by the sequence number of its record.
    Hint(Sequence),
}

/// A record that is corrupt or unreadable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostRecord {
    /// The record's partition.
    pub partition: PartitionId,
    /// The key or hint that the record belongs to.
    pub owner: RecordOwner,
    /// The record's location.
    pub location: RecordLocation,
    /// The record's contribution to its partition's hash (data-hash rule).
    pub entry_hash: u64,
}

impl LostRecord {
    /// Returns the partition whose clock covers the lost record. Returns `None` for a hint, because clocks do not cover
    /// hints.
    pub fn corrupt_partition(&self) -> Option<PartitionId> {
        matches!(self.owner, RecordOwner::Key(_)).then_some(self.partition)
    }
}

/// A record that compaction has copied. References to the old location must be updated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relocation {
    /// The record's partition.
    pub partition: PartitionId,
    /// The key or hint that the record belongs to.
    pub owner: RecordOwner,
    /// The old location.
    pub from: RecordLocation,
    /// The new location. The contents and sequence number are unchanged.
    pub to: RecordLocation,
}
