//! A map that finds the patterns of a key without visiting the others.

use crate::replication::KeyPattern;
use bytes::Bytes;
use dunlin_model::base::Key;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

/// A value for each of a set of patterns.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PatternMap<V> {
    prefixes: BTreeMap<Bytes, V>,
    keys: BTreeMap<Bytes, V>,
}

impl<V> Default for PatternMap<V> {
    fn default() -> Self {
        PatternMap { prefixes: BTreeMap::new(), keys: BTreeMap::new() }
    }
}

/// Returns the start of `bytes` that contains all its remaining prefixes, if `found` is the highest one of the map that is not
/// above `bytes`. The result is always shorter than `bytes`.
fn remainder<'a>(bytes: &'a [u8], found: &[u8]) -> Option<&'a [u8]> {
    let common = bytes.iter().zip(found).take_while(|(left, right)| left == right).count();
    bytes.get(..common.min(found.len().checked_sub(1)?))
}

impl<V> PatternMap<V> {
    pub(super) fn get(&self, pattern: &KeyPattern) -> Option<&V> {
        match pattern {
            KeyPattern::Prefix(prefix) => self.prefixes.get(prefix),
            KeyPattern::Key(key) => self.keys.get(key),
        }
    }

    pub(super) fn get_mut(&mut self, pattern: &KeyPattern) -> Option<&mut V> {
        match pattern {
            KeyPattern::Prefix(prefix) => self.prefixes.get_mut(prefix),
            KeyPattern::Key(key) => self.keys.get_mut(key),
        }
    }

    pub(super) fn get_or_insert_with(&mut self, pattern: &KeyPattern, new: impl FnOnce() -> V) -> &mut V {
        match pattern {
            KeyPattern::Prefix(prefix) => self.prefixes.entry(prefix.clone()).or_insert_with(new),
            KeyPattern::Key(key) => self.keys.entry(key.clone()).or_insert_with(new),
        }
    }

    pub(super) fn remove(&mut self, pattern: &KeyPattern) {
        match pattern {
            KeyPattern::Prefix(prefix) => self.prefixes.remove(prefix),
            KeyPattern::Key(key) => self.keys.remove(key),
        };
    }

    pub(super) fn map<New>(self, convert: impl Fn(V) -> New) -> PatternMap<New> {
        let map =
            |values: BTreeMap<Bytes, V>| values.into_iter().map(|(bytes, value)| (bytes, convert(value))).collect();
        PatternMap { prefixes: map(self.prefixes), keys: map(self.keys) }
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.prefixes.values_mut().chain(self.keys.values_mut())
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(KeyPattern, &mut V) -> bool) {
        self.prefixes.retain(|prefix, value| keep(KeyPattern::Prefix(prefix.clone()), value));
        self.keys.retain(|key, value| keep(KeyPattern::Key(key.clone()), value));
    }

    /// Returns the values of the patterns that match `key`.
    pub(super) fn matching<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a V> {
        self.keys.get(key.as_bytes()).into_iter().chain(self.prefixes_of(key.as_bytes()))
    }

    /// Returns the values of the patterns that include all keys of `pattern`, narrowest first.
    pub(super) fn covering<'a>(&'a self, pattern: &'a KeyPattern) -> impl Iterator<Item = &'a V> {
        let exact = if let KeyPattern::Key(key) = pattern { self.keys.get(key) } else { None };
        exact.into_iter().chain(self.prefixes_of(pattern.as_bytes()))
    }

    /// Calls `update` with the value of each pattern that matches `key`.
    pub(super) fn update_matching(&mut self, key: &Key, mut update: impl FnMut(&mut V)) {
        if let Some(value) = self.keys.get_mut(key.as_bytes()) {
            update(value);
        }
        let mut rest = Some(key.as_bytes());
        while let Some(bytes) = rest
            && let Some((found, value)) = self.prefixes.range_mut::<[u8], _>((Unbounded, Included(bytes))).next_back()
        {
            rest = remainder(bytes, found);
            if bytes.starts_with(found) {
                update(value);
            }
        }
    }

    fn prefixes_of<'a>(&'a self, bytes: &'a [u8]) -> impl Iterator<Item = &'a V> {
        let mut rest = Some(bytes);
        std::iter::from_fn(move || {
            loop {
                let bytes = rest?;
                let (found, value) = self.prefixes.range::<[u8], _>((Unbounded, Included(bytes))).next_back()?;
                rest = remainder(bytes, found);
                if bytes.starts_with(found) {
                    return Some(value);
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_agree_with_a_scan_for_every_set_of_prefixes() {
        let names = ["bab", "abb", "aba", "ba", "ab", "aa", "b", "a", ""];
        for set in 0..1 << names.len() {
            let mut patterns = vec![KeyPattern::Key("ab".into())];
            let chosen = names.iter().enumerate().filter(|(bit, _)| set >> bit & 1 == 1);
            patterns.extend(chosen.map(|(_, name)| KeyPattern::Prefix((*name).into())));
            let mut map = PatternMap::default();
            for pattern in &patterns {
                map.get_or_insert_with(pattern, || pattern.clone());
            }
            for key in ["a", "ab", "abb", "abc", "ac", "baba", "bb", "c"].map(|text| Key::new(text).unwrap()) {
                let expected: Vec<_> =
                    patterns.iter().filter(|pattern| pattern.matches(key.as_bytes())).cloned().collect();
                assert!(map.matching(&key).eq(&expected));
                let mut updated = Vec::new();
                map.update_matching(&key, |pattern| updated.push(pattern.clone()));
                assert_eq!(updated, expected);
            }
        }
    }
}
