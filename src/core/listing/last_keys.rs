//! Finds the keys that a generated key must follow (generated-key rule).

use super::candidates::is_within;
use super::page_context::{ListingError, unstored_keys};
use super::states::stored_keys;
use crate::client::NodeClient;
use crate::replication::{ListCommand, Options, Quorum, Sloppiness, StrongOperation};
use dunlin_model::base::{Direction, Key};
use dunlin_store::KeyQuery;

/// The number of stored keys that are returned. The very last ones may not be generated keys.
const STORED_KEYS: usize = 8;

/// Returns the highest keys of `range`, which must be within one partition key, in any order. Unlike a page, it reads no
/// key and delays no write, so it can also return keys that are deleted or not committed yet.
pub async fn last_keys(
    node: &impl NodeClient,
    range: KeyQuery,
    mut options: Options,
) -> Result<Vec<Key>, ListingError> {
    let mut keys = Vec::new();
    if is_within(&range, &node.view().layouts.newest().strong.prefixes) {
        keys = unstored_keys(node, StrongOperation::ListUnstored { prefix: range.prefix.clone() }, options.timeout_ms)
            .await?;
        let span = range.keys();
        keys.retain(|key| span.contains(key.as_bytes()));
        options.r = Quorum::Majority;
        options.sloppiness = Sloppiness::Strict;
    }
    let query = KeyQuery { direction: Direction::Descending, limit: STORED_KEYS, ..range };
    keys.extend(stored_keys(node, ListCommand { query, options }).await?.keys);
    Ok(keys)
}
