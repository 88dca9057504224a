//! Key prefixes and longest-prefix matching.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// ASCII characters that are percent-encoded because they are unsafe in a URL or a shell. Non-ASCII bytes are always
/// encoded.
const ESCAPED: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'\'').add(b'<').add(b'>').add(b'?').add(b'\\').add(b'`');

/// A key prefix of arbitrary bytes. Its text form is percent-encoded, like a key in a URL path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyPrefix(Vec<u8>);

/// The text contains an invalid percent escape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a % must be followed by two hexadecimal digits; write a literal percent sign as %25")]
pub struct PrefixError;

impl KeyPrefix {
    /// Creates a prefix from raw bytes.
    pub fn new(bytes: impl Into<Vec<u8>>) -> KeyPrefix {
        KeyPrefix(bytes.into())
    }

    /// Returns the raw bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns whether a key can have both prefixes.
    pub fn overlaps(&self, other: &KeyPrefix) -> bool {
        self.0.starts_with(&other.0) || other.0.starts_with(&self.0)
    }

    /// Returns whether this is the empty prefix, which matches every key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for KeyPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", percent_encoding::percent_encode(&self.0, ESCAPED))
    }
}

impl fmt::Debug for KeyPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

impl FromStr for KeyPrefix {
    type Err = PrefixError;
    fn from_str(text: &str) -> Result<KeyPrefix, PrefixError> {
        let mut escapes = text.split('%').skip(1);
        let is_valid =
            escapes.all(|after| after.as_bytes().get(..2).is_some_and(|d| d.iter().all(u8::is_ascii_hexdigit)));
        if is_valid { Ok(KeyPrefix(percent_decode_str(text).collect())) } else { Err(PrefixError) }
    }
}

impl TryFrom<String> for KeyPrefix {
    type Error = PrefixError;
    fn try_from(text: String) -> Result<KeyPrefix, PrefixError> {
        text.parse()
    }
}

impl From<KeyPrefix> for String {
    fn from(prefix: KeyPrefix) -> String {
        prefix.to_string()
    }
}

/// An immutable map from key prefixes to values, with longest-prefix lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrefixMap<T> {
    /// Sorted by prefix. The third field is the index of the entry's longest proper prefix.
    entries: Vec<(KeyPrefix, T, Option<usize>)>,
}

impl<T> PrefixMap<T> {
    /// Builds the map. If a prefix occurs more than once, the first value is kept.
    pub fn new(values: impl IntoIterator<Item = (KeyPrefix, T)>) -> PrefixMap<T> {
        let mut values: Vec<(KeyPrefix, T)> = values.into_iter().collect();
        values.sort_by(|(a, _), (b, _)| a.cmp(b));
        values.dedup_by(|(a, _), (b, _)| a == b);
        let mut map = PrefixMap { entries: Vec::with_capacity(values.len()) };
        for (prefix, value) in values {
            let parent = map.index_of(prefix.as_bytes());
            map.entries.push((prefix, value, parent));
        }
        map
    }

    /// Returns the value of the longest prefix of `key`, if any.
    pub fn longest_match(&self, key: &[u8]) -> Option<&T> {
        self.entries.get(self.index_of(key)?).map(|(_, value, _)| value)
    }

    /// Returns the entries of all prefixes of `key`, longest first.
    pub fn matches(&self, key: &[u8]) -> impl Iterator<Item = (&KeyPrefix, &T)> {
        let longest = self.index_of(key).and_then(|index| self.entries.get(index));
        std::iter::successors(longest, |(_, _, parent)| self.entries.get((*parent)?))
            .map(|(prefix, value, _)| (prefix, value))
    }

    /// Returns the entries whose prefixes start with `prefix`, in order.
    pub fn within<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a KeyPrefix, &'a T)> {
        let first = self.entries.partition_point(|(other, _, _)| other.as_bytes() < prefix);
        let entries = self.entries.iter().skip(first).map(|(other, value, _)| (other, value));
        entries.take_while(move |(other, _)| other.as_bytes().starts_with(prefix))
    }

    /// Returns all entries, sorted by prefix.
    pub fn iter(&self) -> impl Iterator<Item = (&KeyPrefix, &T)> {
        self.entries.iter().map(|(prefix, value, _)| (prefix, value))
    }

    /// Any prefix of `key` is also a prefix of the last entry that sorts at or before `key`, so it is enough to follow
    /// that entry's parents.
    fn index_of(&self, key: &[u8]) -> Option<usize> {
        let mut index = self.entries.partition_point(|(prefix, _, _)| prefix.as_bytes() <= key).checked_sub(1);
        while let Some((prefix, _, parent)) = index.and_then(|index| self.entries.get(index)) {
            if key.starts_with(prefix.as_bytes()) {
                return index;
            }
            index = *parent;
        }
        None
    }
}

impl<T> Default for PrefixMap<T> {
    fn default() -> Self {
        PrefixMap { entries: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Random;

    #[test]
    fn longest_prefix_wins() {
        let mut random = Random::from_seed(1);
        let mut word = |max_length: u64| -> Vec<u8> {
            (0..random.below(max_length)).map(|_| b'a' + random.below(2) as u8).collect()
        };
        for _ in 0..300 {
            let prefixes: Vec<Vec<u8>> = (0..8).map(|_| word(5)).collect();
            let map = PrefixMap::new(prefixes.iter().map(|prefix| (KeyPrefix::new(prefix.clone()), prefix.clone())));
            for _ in 0..20 {
                let key = word(8);
                let longest =
                    prefixes.iter().filter(|prefix| key.starts_with(prefix)).max_by_key(|prefix| prefix.len());
                assert_eq!(map.longest_match(&key), longest, "{prefixes:?} {key:?}");
            }
        }
    }

    #[test]
    fn prefix_parses_any_escaping_and_prints_canonically() {
        let every: Vec<u8> = (0..=255).collect();
        let prefix = KeyPrefix::new(every.clone());
        assert_eq!(prefix.to_string().parse::<KeyPrefix>().unwrap().as_bytes(), every);
        assert_eq!("logs%2Fa".parse::<KeyPrefix>().unwrap().to_string(), "logs/a");
        assert_eq!(KeyPrefix::new("ä b").to_string(), "%C3%A4%20b");
        for broken in ["%", "a%4", "%zz"] {
            assert_eq!(broken.parse::<KeyPrefix>(), Err(PrefixError), "{broken}");
        }
    }
}
