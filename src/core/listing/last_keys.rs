//! Finds the keys that a generated key must follow (generated-key rule).

use super::candidates::is_within;
use super::io::{ListingError, ListingIo, RegisterScan};
use super::states::stored_keys;
use crate::replication::{ListCommand, Options, Quorum, Sloppiness};
use dunlin_model::base::{Direction, Key};
use dunlin_store::KeyQuery;

/// The number of stored keys that are returned. The very last ones may not be generated keys.
const STORED_KEYS: usize = 8;

/// Returns the highest keys of `range`, which must be within one partition key, in any order. Unlike a page, it reads no
/// key and delays no write, so it can also return keys that are deleted or not committed yet.
pub async fn last_keys(io: &impl ListingIo, range: KeyQuery, mut options: Options) -> Result<Vec<Key>, ListingError> {
    let mut keys = Vec::new();
    if is_within(&range, &io.strong_prefixes()) {
        keys =
            io.unstored_keys(RegisterScan::Heads, &range.prefix, options.timeout_ms).await.map_err(ListingError::of)?;
        let span = range.keys();
        keys.retain(|key| span.contains(key.as_bytes()));
        options.r = Quorum::Majority;
        options.sloppiness = Sloppiness::Strict;
    }
    let query = KeyQuery { direction: Direction::Descending, limit: STORED_KEYS, ..range };
    keys.extend(stored_keys(io, ListCommand { query, options }).await?.keys);
    Ok(keys)
}
