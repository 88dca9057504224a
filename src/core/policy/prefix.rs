//! Prefixes of keys, and what holds for the keys that have them.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// What is not shown as it is: it would break a URL, a shell's word or a line. Other bytes above 127 are escaped too.
const ESCAPED: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'\'').add(b'<').add(b'>').add(b'?').add(b'\\').add(b'`');

/// The first bytes of some keys. Written percent-encoded, like a key in a path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyPrefix(Vec<u8>);

/// A `%` without two hexadecimal digits behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a % is not followed by two hexadecimal digits; a percent sign itself is %25")]
pub struct PrefixError;

impl KeyPrefix {
    /// These bytes.
    pub fn new(bytes: impl Into<Vec<u8>>) -> KeyPrefix {
        KeyPrefix(bytes.into())
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Have all keys this prefix?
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
        let whole = escapes.all(|after| after.as_bytes().get(..2).is_some_and(|d| d.iter().all(u8::is_ascii_hexdigit)));
        if whole { Ok(KeyPrefix(percent_decode_str(text).collect())) } else { Err(PrefixError) }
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

/// Values by prefix; for a key the longest of its prefixes counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrefixMap<T> {
    /// Ascending by prefix, each with the place of the longest other one that it begins with.
    entries: Vec<(KeyPrefix, T, Option<usize>)>,
}

impl<T> PrefixMap<T> {
    /// Of these; of equal prefixes one counts.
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

    /// What holds for a key; none if nothing does.
    pub fn longest_match(&self, key: &[u8]) -> Option<&T> {
        self.entries.get(self.index_of(key)?).map(|(_, value, _)| value)
    }

    /// All, ascending by prefix.
    pub fn iter(&self) -> impl Iterator<Item = (&KeyPrefix, &T)> {
        self.entries.iter().map(|(prefix, value, _)| (prefix, value))
    }

    /// Whatever the key begins with stands before it, and is what the one just before it is, or begins with.
    fn index_of(&self, key: &[u8]) -> Option<usize> {
        let mut place = self.entries.partition_point(|(prefix, _, _)| prefix.as_bytes() <= key).checked_sub(1);
        while let Some((prefix, _, parent)) = place.and_then(|place| self.entries.get(place)) {
            if key.starts_with(prefix.as_bytes()) {
                return place;
            }
            place = *parent;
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
    fn the_longest_prefix_counts() {
        let mut random = Random::from_seed(1);
        let mut word =
            |most: u64| -> Vec<u8> { (0..random.below(most)).map(|_| b'a' + random.below(2) as u8).collect() };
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
    fn a_prefix_is_written_one_way_and_read_in_any() {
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
