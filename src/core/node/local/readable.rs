//! Per-partition read eligibility, shared across shards.

use dunlin_model::ring::PartitionId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One flag per partition that shows whether the local replica counts toward read quorums (complete-replica rule).
///
/// Each replica updates its flag from its own shard. Listings span all shards and read the flags.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReadablePartitions(Arc<[AtomicBool]>);

/// A replica's handle to its own flag. The default handle refers to no flag.
#[derive(Debug, Default)]
pub(super) struct ReadableFlag {
    partitions: ReadablePartitions,
    index: usize,
}

impl ReadablePartitions {
    /// Creates the flags for `count` partitions, all cleared.
    pub(crate) fn new(count: u32) -> Self {
        Self((0..count).map(|_| AtomicBool::new(false)).collect())
    }

    pub(crate) fn set_all(&self) {
        for flag in self.0.iter() {
            flag.store(true, Ordering::SeqCst);
        }
    }

    pub(crate) fn contains(&self, partition: PartitionId) -> bool {
        self.0.get(partition.0 as usize).is_some_and(|flag| flag.load(Ordering::SeqCst))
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

    fn store(&self, readable: bool) {
        if let Some(flag) = self.partitions.0.get(self.index) {
            flag.store(readable, Ordering::SeqCst);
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
