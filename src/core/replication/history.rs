//! Requests for the changes in the history of a namespace. See docs/internals/history.md.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use dunlin_model::base::limits::{MAX_HISTORY_CURSOR_BYTES, MAX_URL_CURSOR_BYTES};
use dunlin_model::base::varint::{put_varint, take_u64, take_varint};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::register::{Attempt, Change, HistoryLog};
use dunlin_model::ring::{HistoryShard, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A request for one page of changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryQuery {
    /// The keys whose changes are returned.
    pub keys: HistoryKeys,
    /// The first change.
    pub start: HistoryStart,
    /// The maximum number of changes, at least 1.
    pub limit: usize,
    /// Only the changes in the partitions of this shard are returned.
    pub shard: HistoryShard,
    /// With a cursor, only these partitions are read. The cursor keeps its positions in the others.
    pub only: Option<BTreeSet<PartitionId>>,
}

/// The keys of a [`HistoryQuery`]. One history must cover them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryKeys {
    /// All keys with this prefix.
    Prefix(Bytes),
    /// One key, with its partition key.
    Key(Key),
}

/// Where a [`HistoryQuery`] starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryStart {
    /// At the oldest change within the retention.
    Oldest,
    /// At the first change from this time.
    Time(WallTime),
    /// After all changes so far.
    Now,
    /// After an earlier page.
    After(HistoryCursor),
}

/// How far a reader has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryCursor {
    /// A hash of the history's id and of the partitions.
    pub(crate) source: u64,
    /// The first unread position in each partition that can have the keys.
    pub(crate) positions: Vec<u64>,
}

/// The result of a [`HistoryQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPage {
    /// Sorted by time. The changes of one partition are in the order of their positions.
    pub changes: Vec<Change>,
    /// The start of the next page.
    pub next: HistoryCursor,
    /// Whether the page has ended before the last change.
    pub has_more: bool,
    /// The age of the oldest change after the page, in milliseconds. It is 0 only if there is none.
    pub lag_ms: u64,
}

/// The state of a history in one register.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LogReport {
    /// The positions.
    pub log: HistoryLog,
    /// The attempts with write locks on the keys of the query. Their changes are not in the log, even if they have committed.
    pub writers: BTreeSet<Attempt>,
}

impl HistoryKeys {
    /// Returns the prefix, or the key.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            HistoryKeys::Prefix(prefix) => prefix,
            HistoryKeys::Key(key) => key.as_bytes(),
        }
    }

    /// Returns whether `key` is one of these keys.
    pub fn contains(&self, key: &Key) -> bool {
        match self {
            HistoryKeys::Prefix(prefix) => key.as_bytes().starts_with(prefix),
            HistoryKeys::Key(own) => own.as_bytes() == key.as_bytes(),
        }
    }
}

impl HistoryCursor {
    /// Returns the cursor as base64url. Each position is the difference from the one before it, and takes one to three
    /// bytes in a history of up to a hundred million changes. A cursor that would not fit into a URL is compressed.
    ///
    /// The checksum detects truncation, other `keys` and another `shard`. A forged cursor only selects among changes that the caller may read.
    pub fn encode(&self, keys: &HistoryKeys, shard: HistoryShard) -> String {
        let mut fields = self.source.to_le_bytes().to_vec();
        let mut previous = 0;
        for &position in &self.positions {
            let difference = position.wrapping_sub(previous);
            // The sign moves to the lowest bit, so that a small negative difference is short too.
            put_varint(&mut fields, (difference << 1) ^ (difference >> 63).wrapping_neg());
            previous = position;
        }
        let sum = checksum(&fields, keys, shard);
        if fields.len() > MAX_URL_CURSOR_BYTES / 4 * 3 {
            fields = zstd::bulk::compress(&fields, 1).unwrap_or(fields);
        }
        URL_SAFE_NO_PAD.encode([sum.as_slice(), &fields].concat())
    }

    /// Parses the result of [`Self::encode`]. Returns `None` if it is malformed or belongs to other keys or another shard.
    pub fn decode(text: &[u8], keys: &HistoryKeys, shard: HistoryShard) -> Option<HistoryCursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (sum, mut fields) = bytes.split_first_chunk()?;
        let is_intact = |fields: &[u8]| *sum == checksum(fields, keys, shard);
        let decompressed;
        if !is_intact(fields) {
            decompressed =
                zstd::bulk::decompress(fields, MAX_HISTORY_CURSOR_BYTES).ok().filter(|all| is_intact(all))?;
            fields = &decompressed;
        }
        let source = take_u64(&mut fields)?;
        let mut positions = Vec::new();
        let mut position = 0_u64;
        while !fields.is_empty() {
            let encoded = take_varint(&mut fields)?;
            position = position.wrapping_add((encoded >> 1) ^ (encoded & 1).wrapping_neg());
            positions.push(position);
        }
        Some(HistoryCursor { source, positions })
    }
}

fn checksum(fields: &[u8], keys: &HistoryKeys, shard: HistoryShard) -> [u8; 4] {
    let mut seed = xxh3_64_with_seed(keys.as_bytes(), matches!(keys, HistoryKeys::Key(_)).into());
    if shard != HistoryShard::ALL {
        seed = xxh3_64_with_seed(shard.to_string().as_bytes(), seed);
    }
    (xxh3_64_with_seed(fields, seed) as u32).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: HistoryShard = HistoryShard::ALL;

    #[test]
    fn cursor_is_valid_only_whole_and_for_its_keys() {
        let keys = HistoryKeys::Prefix("a/".into());
        let cursor = HistoryCursor { source: 9, positions: vec![5, 0, u64::MAX, 1 << 50, (1 << 50) - 1] };
        let text = cursor.encode(&keys, ALL);
        assert_eq!(HistoryCursor::decode(text.as_bytes(), &keys, "0/2".parse().unwrap()), None);
        assert_eq!(HistoryCursor::decode(text.as_bytes(), &keys, ALL), Some(cursor));
        assert_eq!(HistoryCursor::decode(&text.as_bytes()[..text.len() - 4], &keys, ALL), None);
        for other in [HistoryKeys::Prefix("a/b".into()), HistoryKeys::Key(Key::new("a/").unwrap())] {
            assert_eq!(HistoryCursor::decode(text.as_bytes(), &other, ALL), None);
        }
    }

    #[test]
    fn cursor_of_uneven_partitions_after_a_recovery_fits_in_a_url() {
        let positions = (0..256).map(|partition| (1 << 51) + partition % 2 * 1_000_000_000).collect();
        let text = HistoryCursor { source: 9, positions }.encode(&HistoryKeys::Prefix("a/".into()), ALL);
        assert!(text.len() < 2_000, "{}", text.len());
    }

    #[test]
    fn cursor_of_the_most_partitions_is_within_its_limit() {
        let keys = HistoryKeys::Prefix("a/".into());
        for (modulus, max_bytes) in [(8, MAX_URL_CURSOR_BYTES), (u64::MAX, MAX_HISTORY_CURSOR_BYTES)] {
            let positions = (0..32_768).map(|seed| xxh3_64_with_seed(b"", seed) % modulus).collect();
            let cursor = HistoryCursor { source: 9, positions };
            let text = cursor.encode(&keys, ALL);
            assert!(text.len() <= max_bytes, "{}", text.len());
            assert_eq!(HistoryCursor::decode(text.as_bytes(), &keys, ALL), Some(cursor));
        }
    }
}
