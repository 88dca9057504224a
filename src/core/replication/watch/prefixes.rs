//! The prefixes of one watch.

use bytes::Bytes;
use std::sync::Arc;

/// Maximum number of prefixes that a client can name in one watch. Each one is a subscription at every followed node.
pub const MAX_WATCHED_PREFIXES: usize = 64;

/// One or more prefixes in ascending order, of which none starts with another. Their keys therefore form disjoint,
/// ascending ranges. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedPrefixes(Arc<[Bytes]>);

impl WatchedPrefixes {
    /// Returns the fewest prefixes that cover the same keys as `prefixes`. An empty list stands for all keys.
    pub fn new(prefixes: impl IntoIterator<Item = impl Into<Bytes>>) -> WatchedPrefixes {
        let mut prefixes: Vec<Bytes> = prefixes.into_iter().map(Into::into).collect();
        if prefixes.is_empty() {
            prefixes.push(Bytes::new());
        }
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        WatchedPrefixes(prefixes.into())
    }

    /// Returns the prefixes in ascending order.
    pub fn as_slice(&self) -> &[Bytes] {
        &self.0
    }

    /// Returns the prefixes that cover `key` or a higher key.
    pub fn at_or_after(&self, key: &[u8]) -> &[Bytes] {
        let passed = self.0.partition_point(|prefix| **prefix < *key && !key.starts_with(prefix));
        self.0.get(passed..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_and_repeated_prefixes_cover_each_key_once() {
        let given = ["c", "ab", "abc", "c", "abd", "ba"];
        let prefixes = WatchedPrefixes::new(given);
        assert_eq!(prefixes.as_slice(), ["ab", "ba", "c"]);
        for key in ["", "a", "ab", "abz", "ac", "b", "ba", "bb", "cc", "d"] {
            let next = prefixes.at_or_after(key.as_bytes()).first();
            let is_covered = next.is_some_and(|prefix| key.as_bytes().starts_with(prefix));
            assert_eq!(is_covered, given.iter().any(|prefix| key.starts_with(prefix)), "{key}");
        }
        assert_eq!(WatchedPrefixes::new(["a", ""]).as_slice(), [""]);
    }
}
