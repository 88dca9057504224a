//! Selection of the compression algorithm by key.

use super::Compression;
use dunlin_model::base::Key;
use std::fmt;

/// Selects the compression for new records. It is called for every record, from several threads, and its result may
/// change over time.
pub trait CompressionChoice: fmt::Debug + Send + Sync {
    /// Returns the compression for records of `key`, or for records without a key if `key` is `None`.
    fn of(&self, key: Option<&Key>) -> Compression;
}

/// Uses the same algorithm for all keys.
impl CompressionChoice for Compression {
    fn of(&self, _: Option<&Key>) -> Compression {
        *self
    }
}

/// Selects compression by key prefix. The longest matching prefix wins.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CompressionRules {
    /// Sorted by descending prefix length.
    rules: Vec<(Vec<u8>, Compression)>,
}

impl CompressionRules {
    /// Creates rules from prefixes and algorithms. Keys that match no prefix are not compressed. If a prefix appears
    /// twice, the first entry wins.
    pub fn new(rules: impl IntoIterator<Item = (Vec<u8>, Compression)>) -> CompressionRules {
        let mut rules: Vec<_> = rules.into_iter().collect();
        rules.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        CompressionRules { rules }
    }
}

/// Records without a key match the empty prefix.
impl CompressionChoice for CompressionRules {
    fn of(&self, key: Option<&Key>) -> Compression {
        let key = key.map_or(&[][..], Key::as_bytes);
        let fits = |prefix: &[u8]| key.starts_with(prefix);
        self.rules.iter().find(|(prefix, _)| fits(prefix)).map_or(Compression::None, |(_, compression)| *compression)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_matching_prefix_wins() {
        let rules = CompressionRules::new([
            (b"".to_vec(), Compression::Lz4),
            (b"logs/".to_vec(), Compression::Zstd),
            (b"logs/raw/".to_vec(), Compression::None),
        ]);
        let of = |key: &'static str| rules.of(Some(&Key::new(key).unwrap()));
        assert_eq!(of("log"), Compression::Lz4);
        assert_eq!(of("logs/1"), Compression::Zstd);
        assert_eq!(of("logs/raw/1"), Compression::None);
        assert_eq!(rules.of(None), Compression::Lz4);
        assert_eq!(CompressionRules::default().of(None), Compression::None);
    }
}
