//! Partitions: fixed, equal ranges of the key hash space.

use crate::base::Key;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// A partition number in `0..count`. All keys of a partition have the same replicas.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
pub struct PartitionId(pub u32);

/// The number of partitions: a power of two that is fixed when the cluster is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Partitioning(u32);

/// The number of partitions is not a power of two in `1..=65536`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid partition count {0}: expected a power of two from 1 to {max}", max = Partitioning::MAX_COUNT)]
pub struct PartitioningError(pub u32);

impl Partitioning {
    /// The default count: about ten partitions per node at 100 nodes, with little memory for clocks.
    pub const DEFAULT_COUNT: u32 = 1024;
    /// The maximum count. Each partition costs a clock on each of its replicas.
    pub const MAX_COUNT: u32 = 65_536;

    /// Creates a partitioning. `count` must be a power of two up to [`Self::MAX_COUNT`].
    pub fn new(count: u32) -> Result<Self, PartitioningError> {
        if count.is_power_of_two() && count <= Self::MAX_COUNT {
            Ok(Self(count))
        } else {
            Err(PartitioningError(count))
        }
    }

    /// Returns the number of partitions.
    pub fn count(self) -> u32 {
        self.0
    }

    /// Returns the two bytes that place an internal key in `partition`. `filler` provides their remaining bits.
    pub fn placement_in(self, partition: PartitionId, filler: u16) -> [u8; 2] {
        let bits = (u64::from(partition.0) << 16) | u64::from(filler);
        ((bits >> self.count().ilog2()) as u16).to_be_bytes()
    }

    /// Returns the partition selected by the top bits of a key's hash.
    #[inline]
    pub fn partition_of_hash(self, hash: u64) -> PartitionId {
        // With a single partition the shift is 64, which would overflow.
        let top = hash.checked_shr(u64::BITS - self.0.trailing_zeros()).unwrap_or(0);
        PartitionId(top as u32)
    }

    /// Returns the partition of a key.
    #[inline]
    pub fn of(self, key: &Key) -> PartitionId {
        self.partition_of_hash(key.hash64())
    }

    /// Returns all partitions in order.
    pub fn all(self) -> impl DoubleEndedIterator<Item = PartitionId> + ExactSizeIterator + Clone {
        (0..self.0).map(PartitionId)
    }
}

impl Default for Partitioning {
    fn default() -> Self {
        Self(Self::DEFAULT_COUNT)
    }
}

impl TryFrom<u32> for Partitioning {
    type Error = PartitioningError;
    fn try_from(count: u32) -> Result<Self, PartitioningError> {
        Self::new(count)
    }
}

impl From<Partitioning> for u32 {
    fn from(partitioning: Partitioning) -> u32 {
        partitioning.0
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition-{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn top_bits_select_the_partition_for_every_count() {
        for bits in 0..=16 {
            let cut = Partitioning::new(1 << bits).unwrap();
            assert_eq!(cut.partition_of_hash(0), PartitionId(0));
            assert_eq!(cut.partition_of_hash(u64::MAX), PartitionId((1 << bits) - 1));
            assert_eq!(cut.all().count(), 1 << bits);
        }
    }

    #[test]
    fn single_partition_holds_every_key() {
        let one = Partitioning::new(1).unwrap();
        assert_eq!(one.of(&Key::new("anything").unwrap()), PartitionId(0));
    }

    #[test]
    fn count_must_be_a_power_of_two_within_the_limit() {
        for count in [0, 3, 1000, 131_072] {
            assert_eq!(Partitioning::new(count), Err(PartitioningError(count)));
        }
    }

    #[test]
    fn partitions_of_known_keys_are_stable() {
        let partition_of = |text: &'static str| Partitioning::default().of(&Key::new(text).unwrap()).0;
        assert_eq!([partition_of("a"), partition_of("dunlin"), partition_of("user:1")], [923, 744, 237]);
    }
}
