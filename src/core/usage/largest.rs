//! Finds the largest partition key of each partition, in one pass over the sorted keys.

use dunlin_model::base::{Key, KeyPrefix};
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;

/// The size of the keys that share a partition key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionKeySize {
    /// The partition key.
    pub name: KeyPrefix,
    /// The number of keys.
    pub keys: u64,
    /// Uncompressed bytes of keys, values and metadata.
    pub bytes: u64,
}

/// The largest partition keys so far.
#[derive(Debug, Default)]
pub struct LargestPartitionKeys {
    /// The partition key of the last key. Its keys are adjacent.
    current: PartitionKeySize,
    largest: BTreeMap<PartitionId, PartitionKeySize>,
}

impl LargestPartitionKeys {
    /// Returns the partition key with the most bytes in `partition`.
    pub fn of(&self, partition: PartitionId) -> Option<&PartitionKeySize> {
        self.largest.get(&partition)
    }

    pub(super) fn add(&mut self, partition: PartitionId, key: &Key, content_bytes: u64) {
        let Some(partition_key) = key.partition_key() else { return };
        let name = partition_key.bytes_in(key.as_bytes());
        if self.current.name.as_bytes() != name {
            self.current = PartitionKeySize { name: KeyPrefix::new(name), keys: 0, bytes: 0 };
        }
        self.current.keys += 1;
        self.current.bytes += key.as_bytes().len() as u64 + content_bytes;
        let largest = self.largest.entry(partition).or_default();
        if self.current.bytes > largest.bytes {
            largest.clone_from(&self.current);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::PartitionKey;

    #[test]
    fn keys_of_a_partition_key_add_up() {
        let mut largest = LargestPartitionKeys::default();
        for (partition, key, bytes) in [(0, "a/1", 10), (0, "b/1", 7), (0, "b/2", 7), (1, "c/1", 99), (0, "d/1", 10)] {
            largest.add(
                PartitionId(partition),
                &Key::from_parts(key.as_bytes(), PartitionKey::new(1, 1)).unwrap(),
                bytes,
            );
        }
        assert_eq!(
            largest.of(PartitionId(0)),
            Some(&PartitionKeySize { name: KeyPrefix::new("b"), keys: 2, bytes: 20 })
        );
    }
}
