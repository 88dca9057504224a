//! The newest entries of a change log, indexed by the patterns that they match.

use super::key_queue::KeyQueue;
use super::pattern_map::PatternMap;
use crate::replication::KeyPattern;
use dunlin_model::base::Key;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum size of the entries of a change log in bytes. It holds about 100,000 short keys.
pub(super) const MAX_LOG_BYTES: usize = 4 << 20;

/// The size that an entry counts toward limits in addition to its key, in bytes: its slot, and its offset in one pattern.
const ENTRY_OVERHEAD_BYTES: usize = 24;

/// The size that a pattern counts toward limits in addition to its length, in bytes.
const PATTERN_OVERHEAD_BYTES: usize = 200;

/// The offsets of a pattern are moved to a smaller allocation when this many times their number would fit.
const MAX_CAPACITY_FACTOR: usize = 4;

/// The entries of a set of patterns. The owner keeps a `T` with each pattern.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(from = "SavedEntries<T>", into = "SavedEntries<T>")]
pub(super) struct Entries<T: Clone + Default> {
    patterns: PatternMap<History<T>>,
    pattern_bytes: usize,
    keys: KeyQueue,
    /// The number of offsets of all patterns.
    references: usize,
    max_bytes: usize,
}

/// The entries of one pattern.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct History<T, Offsets = VecDeque<u64>> {
    /// The offset from which all entries were added, if one is known.
    added_from: Option<u64>,
    /// The offset after the last discarded entry, or 0. Entries of other patterns do not raise it.
    discarded_to: u64,
    /// In ascending order.
    offsets: Offsets,
    state: T,
}

/// The format of [`Entries`] in the file `change-log`, which a rolling upgrade carries from one release to the next.
#[derive(Serialize, Deserialize)]
struct SavedEntries<T> {
    patterns: PatternMap<History<T, BTreeMap<u64, Key>>>,
    pattern_bytes: usize,
    /// The offset, the key and the counted size of each entry, in ascending order.
    keys: Vec<(u64, Key, usize)>,
    bytes: usize,
    max_bytes: usize,
}

impl<T, Offsets> History<T, Offsets> {
    fn map<New>(self, convert: impl FnOnce(Offsets) -> New) -> History<T, New> {
        let History { added_from, discarded_to, offsets, state } = self;
        History { added_from, discarded_to, offsets: convert(offsets), state }
    }

    fn start(&self) -> Option<u64> {
        Some(self.added_from?.max(self.discarded_to))
    }
}

/// Returns the size that an entry counts toward limits, in bytes.
pub(super) fn entry_bytes(key: &Key) -> usize {
    ENTRY_OVERHEAD_BYTES + key.as_bytes().len()
}

fn pattern_bytes(pattern: &KeyPattern) -> usize {
    PATTERN_OVERHEAD_BYTES + pattern.as_bytes().len()
}

impl<T: Clone + Default> From<Entries<T>> for SavedEntries<T> {
    fn from(entries: Entries<T>) -> Self {
        let bytes = entries.entry_bytes();
        let Entries { patterns, pattern_bytes, keys, max_bytes, .. } = entries;
        let entry = |offset| Some((offset, keys.get(offset)?));
        let patterns = patterns.map(|history| history.map(|offsets| offsets.into_iter().filter_map(entry).collect()));
        let keys = keys.iter().map(|(offset, key)| (offset, key.clone(), entry_bytes(&key))).collect();
        SavedEntries { patterns, pattern_bytes, keys, bytes, max_bytes }
    }
}

impl<T: Clone + Default> From<SavedEntries<T>> for Entries<T> {
    fn from(SavedEntries { patterns, pattern_bytes, keys, max_bytes, .. }: SavedEntries<T>) -> Self {
        let patterns = patterns.map(|history| history.map(|keys| keys.into_keys().collect()));
        let mut entries = Entries { patterns, pattern_bytes, ..Entries::new(max_bytes) };
        for (offset, key, _) in keys {
            entries.keys.push(offset, &key);
        }
        entries.recount();
        entries
    }
}

impl<T: Clone + Default> Entries<T> {
    pub(super) fn new(max_bytes: usize) -> Self {
        Entries { max_bytes, ..Entries::default() }
    }

    /// Changes the limit, with effect from the next entry.
    pub(super) fn set_max_bytes(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
    }

    /// Returns the size of the patterns in bytes.
    pub(super) fn pattern_bytes(&self) -> usize {
        self.pattern_bytes
    }

    pub(super) fn state(&self, pattern: &KeyPattern) -> Option<&T> {
        self.patterns.get(pattern).map(|history| &history.state)
    }

    pub(super) fn state_mut(&mut self, pattern: &KeyPattern) -> Option<&mut T> {
        self.patterns.get_mut(pattern).map(|history| &mut history.state)
    }

    /// Returns the states of the patterns that match `key`.
    pub(super) fn matching<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a T> {
        self.patterns.matching(key).map(|history| &history.state)
    }

    /// Adds `pattern` if it is new, and returns its state. With `from`, also declares that no entry of it is missing from that
    /// offset on.
    pub(super) fn track(&mut self, pattern: &KeyPattern, from: Option<u64>) -> &mut T {
        let history = self.patterns.get_or_insert_with(pattern, || {
            self.pattern_bytes += pattern_bytes(pattern);
            History { added_from: None, discarded_to: 0, offsets: VecDeque::new(), state: T::default() }
        });
        history.added_from = history.added_from.into_iter().chain(from).min();
        &mut history.state
    }

    /// Keeps the patterns for which `keep` returns true. Its last argument is the offset after the pattern's last discarded
    /// entry, or 0.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&KeyPattern, &mut T, u64) -> bool) {
        self.patterns.retain(|pattern, history| {
            let is_kept = keep(&pattern, &mut history.state, history.discarded_to);
            if !is_kept {
                self.pattern_bytes = self.pattern_bytes.saturating_sub(pattern_bytes(&pattern));
                self.references = self.references.saturating_sub(history.offsets.len());
            }
            is_kept
        });
    }

    /// Adds entries to the matching patterns that lack them, and discards the lowest offsets that no longer fit. Each call
    /// moves the existing entries above the lowest new one, so pass old entries together.
    pub(super) fn extend<'a>(&mut self, entries: impl IntoIterator<Item = (u64, &'a Key)>) {
        let mut late = BTreeMap::new();
        for (offset, key) in entries {
            let before = self.references;
            self.patterns.update_matching(key, |history| {
                if let Err(index) = history.offsets.binary_search(&offset) {
                    history.offsets.insert(index, offset);
                    self.references += 1;
                }
            });
            if self.references == before {
                continue;
            }
            if self.keys.last_offset().is_none_or(|last| last < offset) {
                self.keys.push(offset, key);
            } else if self.keys.get(offset).is_none() {
                late.insert(offset, key.clone());
            }
        }
        if let Some((lowest, _)) = late.first_key_value() {
            let mut moved = self.keys.split_off(*lowest);
            moved.extend(late);
            moved.sort_by_key(|(offset, _)| *offset);
            for (offset, key) in moved {
                self.keys.push(offset, &key);
            }
        }
        self.discard_excess();
    }

    /// Returns the sum of [`entry_bytes`] for all entries.
    fn entry_bytes(&self) -> usize {
        self.keys.len() * ENTRY_OVERHEAD_BYTES + self.keys.key_bytes()
    }

    fn discard_excess(&mut self) {
        // Each further pattern of an entry counts with the size of an offset.
        while self.entry_bytes() + self.references.saturating_sub(self.keys.len()) * size_of::<u64>() > self.max_bytes
            && let Some((offset, key)) = self.keys.pop()
        {
            self.patterns.update_matching(&key, |history| {
                if history.offsets.front() == Some(&offset) {
                    history.offsets.pop_front();
                    history.discarded_to = history.discarded_to.max(offset.saturating_add(1));
                    self.references = self.references.saturating_sub(1);
                    if history.offsets.len() < history.offsets.capacity() / MAX_CAPACITY_FACTOR {
                        history.offsets.shrink_to_fit();
                    }
                }
            });
        }
    }

    /// Removes the entries of each pattern below the offset that `limit` returns for it. The last argument of `limit` is the
    /// offset of the pattern's `kept`-th newest entry, or 0. Unlike discarded entries, the removed ones can be added again.
    pub(super) fn trim(&mut self, kept: usize, mut limit: impl FnMut(&mut T, u64) -> u64) {
        let mut highest = 0;
        for history in self.patterns.values_mut() {
            let kept_from = history.offsets.iter().nth_back(kept.saturating_sub(1)).copied().unwrap_or(0);
            let limit = limit(&mut history.state, kept_from);
            history.offsets.retain(|offset| *offset >= limit);
            history.offsets.shrink_to_fit();
            history.added_from = history.added_from.map(|from| from.max(limit));
            highest = highest.max(limit);
        }
        let offsets = self.patterns.values_mut().flat_map(|history| &history.offsets);
        let remaining: BTreeSet<u64> = offsets.copied().filter(|offset| *offset < highest).collect();
        self.keys.retain(|offset| offset >= highest || remaining.contains(&offset));
        self.recount();
    }

    fn recount(&mut self) {
        self.references = self.patterns.values_mut().map(|history| history.offsets.len()).sum();
    }

    /// Returns the lowest offset for which [`Self::since`] succeeds.
    pub(super) fn start(&self, pattern: &KeyPattern) -> Option<u64> {
        self.patterns.covering(pattern).filter_map(History::start).min()
    }

    /// Like [`Self::start`], but without the help of a wider pattern.
    pub(super) fn own_start(&self, pattern: &KeyPattern) -> Option<u64> {
        self.patterns.get(pattern)?.start()
    }

    /// Returns the entries of `pattern` from `offset` on, or `None` if some may be missing. A wider pattern can provide them.
    pub(super) fn since<'a>(
        &'a self,
        pattern: &'a KeyPattern,
        offset: u64,
    ) -> Option<impl Iterator<Item = (u64, Key)>> {
        let is_complete = |history: &&History<T>| history.start().is_some_and(|start| start <= offset);
        let offsets = &self.patterns.covering(pattern).find(is_complete)?.offsets;
        let unread = offsets.range(offsets.partition_point(|other| *other < offset)..);
        Some(unread.filter_map(|offset| Some((*offset, self.keys.get_if(*offset, |key| pattern.matches(key))?))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Random;

    fn prefix(text: &'static str) -> KeyPattern {
        KeyPattern::Prefix(text.into())
    }

    #[test]
    fn saved_format_is_that_of_the_previous_release() {
        let key = Key::new("ab").unwrap();
        let history = (Some(3), 0, BTreeMap::from([(5, &key)]), 7);
        let patterns = (BTreeMap::from([(bytes::Bytes::from("a"), history)]), BTreeMap::<u8, u8>::new());
        let saved = rmp_serde::to_vec(&(patterns, 201, [(5, &key, 26)].as_slice(), 26, 1_000)).unwrap();

        let entries: Entries<u8> = rmp_serde::from_slice(&saved).unwrap();
        assert_eq!(Vec::from_iter(entries.since(&prefix("a"), 3).unwrap()), [(5, key)]);
        assert_eq!(rmp_serde::to_vec(&entries).unwrap(), saved);
    }

    /// Each step copies a random range of one pattern again, as a subscription does, or trims the patterns.
    #[test]
    fn pattern_has_every_entry_from_its_start_on() {
        let patterns = ["", "a", "ab", "b"].map(prefix);
        for seed in 0..100 {
            let mut random = Random::from_seed(seed);
            let mut entries = Entries::<()>::new(1_000);
            let mut log = Vec::new();
            for _ in 0..50 {
                for _ in 0..random.below(4) {
                    let key = Key::new(["a", "ab", "b", "c"][random.below(4) as usize]).unwrap();
                    entries.extend([(log.len() as u64, &key)]);
                    log.push(key);
                }
                let since = |pattern, from| {
                    let all = (0..).zip(&log).skip(from as usize);
                    Vec::from_iter(all.filter(|(_, key)| KeyPattern::matches(pattern, key.as_bytes())))
                };
                let from = random.below(log.len() as u64 + 1);
                if let Some(pattern) = patterns.get(random.below(5) as usize) {
                    entries.track(pattern, Some(from));
                    entries.extend(since(pattern, from));
                } else {
                    entries.trim(2, |(), kept_from| from.min(kept_from));
                }
                for pattern in &patterns {
                    let Some(start) = entries.start(pattern) else { continue };
                    let expected =
                        Vec::from_iter(since(pattern, start).into_iter().map(|(offset, key)| (offset, key.clone())));
                    assert_eq!(Vec::from_iter(entries.since(pattern, start).unwrap()), expected);
                }
                let counted = entries.references;
                entries.recount();
                assert_eq!(entries.references, counted);
                assert_eq!(entries.entry_bytes(), entries.keys.iter().map(|(_, key)| entry_bytes(&key)).sum::<usize>());
                assert!(entries.entry_bytes() <= 1_000);
            }
        }
    }
}
