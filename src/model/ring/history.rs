//! Where the changes in the history of a namespace are stored, and for how long.

use super::partition::{PartitionId, Partitioning};
use crate::base::{Key, Keyspace, WallTime};
use std::fmt;
use std::str::FromStr;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A change outlives the retention by at most this many milliseconds, and at most by an eighth of it.
const MAX_GRACE_MS: u64 = 10 * 60_000;

/// The clock of a proposer can be this many milliseconds behind that of the node which has set [`History::complete_from`].
const MAX_SKEW_MS: u64 = 10_000;

/// The history of one namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct History {
    /// Differs each time that the history is turned on.
    pub id: u64,
    /// How long a change is kept, in milliseconds.
    pub retention_ms: u64,
    /// Earlier changes may be missing, because the retention was shorter, or the history was off.
    pub complete_from: WallTime,
}

/// One of the fixed parts into which readers divide a history. Written as `INDEX/COUNT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryShard {
    index: u32,
    count: u32,
}

/// The text is not a [`HistoryShard`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a shard is I/N, with I from 0 to N-1, such as 0/4")]
pub struct InvalidShard;

impl HistoryShard {
    /// The whole history.
    pub const ALL: HistoryShard = HistoryShard { index: 0, count: 1 };

    /// Fails unless `index` is below `count`.
    pub fn new(index: u32, count: u32) -> Result<HistoryShard, InvalidShard> {
        if index < count { Ok(HistoryShard { index, count }) } else { Err(InvalidShard) }
    }

    /// Returns whether the shard has the changes of `partition`. Stored cursors depend on this rule.
    pub fn contains(self, partition: PartitionId) -> bool {
        partition.0 % self.count == self.index
    }
}

impl FromStr for HistoryShard {
    type Err = InvalidShard;

    fn from_str(text: &str) -> Result<HistoryShard, InvalidShard> {
        let (index, count) = text.split_once('/').ok_or(InvalidShard)?;
        HistoryShard::new(index.parse().map_err(|_| InvalidShard)?, count.parse().map_err(|_| InvalidShard)?)
    }
}

impl fmt::Display for HistoryShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}

impl History {
    /// Returns the time of the oldest change with which a reader starts at the time `now`.
    pub fn horizon(self, now: WallTime) -> WallTime {
        WallTime(now.0.saturating_sub(self.retention_ms).max(self.complete_from.0.saturating_sub(MAX_SKEW_MS)))
    }

    /// Returns when a change from `time` expires. The grace lets a reader that starts at the horizon outrun the expiry.
    pub fn expiry_of(self, time: WallTime) -> WallTime {
        WallTime(time.0.saturating_add(self.retention_ms).saturating_add(MAX_GRACE_MS.min(self.retention_ms / 8)))
    }

    /// Returns the key of the change at `position` in `partition`.
    pub fn key_of(self, partitioning: Partitioning, partition: PartitionId, position: u64) -> Key {
        // The bits below the partition are mixed, so that the changes spread evenly over the hash index.
        let mixed = xxh3_64_with_seed(&position.to_le_bytes(), self.id) as u16;
        let placement = partitioning.placement_in(partition, mixed);
        Keyspace::History.key(&[&placement[..], &self.id.to_be_bytes(), &position.to_be_bytes()].concat())
    }

    /// Returns the id of the history, if `key` is a result of [`Self::key_of`].
    pub fn id_in(key: &Key) -> Option<u64> {
        let (_, name) = Keyspace::History.name_of(key)?.split_first_chunk::<2>()?;
        name.first_chunk().copied().map(u64::from_be_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_in_its_partition_and_names_its_history() {
        let partitioning = Partitioning::default();
        for partition in partitioning.all() {
            let history = History { id: 7, retention_ms: 1, complete_from: WallTime(0) };
            let key = history.key_of(partitioning, partition, partition.0.into());
            assert_eq!((partitioning.of(&key), History::id_in(&key)), (partition, Some(7)));
        }
    }
}
