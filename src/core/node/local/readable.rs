//! Per-partition read eligibility, shared across shards.

use dunlin_model::ring::PartitionId;
use dunlin_store::PartitionTable;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The fingerprint of a replica that equals no other. That of an empty replica is 0.
const NO_FINGERPRINT: u64 = u64::MAX;

/// A larger clock gets no fingerprint, because it would be hashed for every record.
const MAX_FINGERPRINT_RANGES: usize = 64;

/// One flag per partition that shows whether the local replica counts toward read quorums (complete-replica rule).
///
/// Each replica updates its flag from its own shard. Listings span all shards and read the flags.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReadablePartitions(Arc<[Slot]>);

#[derive(Debug, Default)]
struct Slot {
    is_readable: AtomicBool,
    fingerprint: AtomicU64,
}

/// A replica's handle to its own flag. The default handle refers to no flag.
#[derive(Debug, Default)]
pub(super) struct ReadableFlag {
    partitions: ReadablePartitions,
    index: usize,
}

impl ReadablePartitions {
    /// Creates the flags for `count` partitions, all cleared.
    pub(crate) fn new(count: u32) -> Self {
        Self((0..count).map(|_| Slot::default()).collect())
    }

    pub(crate) fn set_all(&self) {
        for slot in self.0.iter() {
            slot.is_readable.store(true, Ordering::SeqCst);
        }
    }

    pub(crate) fn contains(&self, partition: PartitionId) -> bool {
        self.0.get(partition.0 as usize).is_some_and(|slot| slot.is_readable.load(Ordering::SeqCst))
    }

    /// Returns a hash of the durable state of `partitions`, unless one of them has none (fingerprint rule).
    pub(crate) fn fingerprint(&self, partitions: &[PartitionId]) -> Option<u64> {
        let mut combined = 0;
        for partition in partitions {
            match self.0.get(partition.0 as usize)?.fingerprint.load(Ordering::SeqCst) {
                NO_FINGERPRINT => return None,
                fingerprint => combined ^= fingerprint,
            }
        }
        Some(combined)
    }

    pub(super) fn flag(&self, partition: PartitionId) -> ReadableFlag {
        ReadableFlag { partitions: self.clone(), index: partition.0 as usize }
    }
}

impl ReadableFlag {
    pub(super) fn set(&self) {
        self.store(true);
    }

    pub(super) fn clear(&self) {
        self.store(false);
    }

    /// Must be called after each change to `table`, before that change is acknowledged.
    pub(super) fn update_fingerprint(&self, table: &PartitionTable, clock_hash: impl FnOnce() -> u64) {
        let Some(slot) = self.partitions.0.get(self.index) else { return };
        let fingerprint = if !table.residuals.is_empty() || table.clock.ranges() > MAX_FINGERPRINT_RANGES {
            NO_FINGERPRINT
        } else if table.clock.is_empty() {
            table.hash
        } else {
            // Different partitions can have equal clocks, which must not cancel out.
            table.hash ^ xxh3_64_with_seed(&clock_hash().to_le_bytes(), self.index as u64)
        };
        slot.fingerprint.store(fingerprint, Ordering::SeqCst);
    }

    fn store(&self, readable: bool) {
        if let Some(slot) = self.partitions.0.get(self.index) {
            slot.is_readable.store(readable, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_is_visible_through_every_clone() {
        let readable = ReadablePartitions::new(2);
        let (clone, flag) = (readable.clone(), readable.flag(PartitionId(1)));
        flag.set();
        assert!(!clone.contains(PartitionId(0)) && clone.contains(PartitionId(1)));
        clone.set_all();
        flag.clear();
        assert!(clone.contains(PartitionId(0)) && !clone.contains(PartitionId(1)));
    }

    #[test]
    fn partition_out_of_range_is_never_readable() {
        let readable = ReadablePartitions::new(1);
        readable.flag(PartitionId(7)).set();
        ReadableFlag::default().set();
        assert!(!readable.contains(PartitionId(7)));
    }
}
