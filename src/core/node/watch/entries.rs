//! The newest entries of a change log, indexed by the patterns that they match.

use super::pattern_map::PatternMap;
use crate::replication::KeyPattern;
use dunlin_model::base::Key;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum size of the entries of a change log in bytes. It holds about 100,000 short keys.
pub(super) const MAX_LOG_BYTES: usize = 4 << 20;

/// The size that a pattern counts toward limits in addition to its length, in bytes.
const PATTERN_OVERHEAD_BYTES: usize = 200;

/// The entries of a set of patterns. The owner keeps a `T` with each pattern.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entries<T> {
    patterns: PatternMap<History<T>>,
    pattern_bytes: usize,
    /// The offset, the key and the counted size of each entry, in the order of their arrival.
    arrivals: VecDeque<(u64, Key, usize)>,
    bytes: usize,
    max_bytes: usize,
}

/// The entries of one pattern.
#[derive(Debug, Serialize, Deserialize)]
struct History<T> {
    /// The offset from which all entries were added, if one is known.
    added_from: Option<u64>,
    /// The offset after the last discarded entry, or 0. Entries of other patterns do not raise it.
    discarded_to: u64,
    keys: BTreeMap<u64, Key>,
    state: T,
}

impl<T> History<T> {
    fn start(&self) -> Option<u64> {
        Some(self.added_from?.max(self.discarded_to))
    }
}

/// Returns the size that an entry counts toward limits, in bytes.
pub(super) fn entry_bytes(key: &Key) -> usize {
    size_of::<Key>() + key.as_bytes().len()
}

fn pattern_bytes(pattern: &KeyPattern) -> usize {
    PATTERN_OVERHEAD_BYTES + pattern.as_bytes().len()
}

impl<T: Default> Entries<T> {
    pub(super) fn new(max_bytes: usize) -> Self {
        Entries { patterns: PatternMap::default(), pattern_bytes: 0, arrivals: VecDeque::new(), bytes: 0, max_bytes }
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
            History { added_from: None, discarded_to: 0, keys: BTreeMap::new(), state: T::default() }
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
            }
            is_kept
        });
    }

    /// Adds an entry to the matching patterns that lack it, and discards the oldest entries that no longer fit.
    pub(super) fn push(&mut self, offset: u64, key: &Key) {
        let mut copies = 0;
        self.patterns.update_matching(key, |history| {
            if history.keys.insert(offset, key.clone()).is_none() {
                copies += 1;
            }
        });
        if copies == 0 {
            return;
        }
        let bytes = entry_bytes(key) + (copies - 1) * size_of::<Key>();
        self.arrivals.push_back((offset, key.clone(), bytes));
        self.bytes += bytes;
        self.discard_excess();
    }

    /// Discards entries in the order of their arrival, but those of each pattern in the order of their offsets.
    fn discard_excess(&mut self) {
        let mut postponements = self.arrivals.len();
        while self.bytes > self.max_bytes
            && let Some((offset, key, bytes)) = self.arrivals.pop_front()
        {
            // An old cursor adds entries below the existing ones. Discarding a higher one would invalidate recent cursors.
            let has_lower = |history: &History<T>| {
                history.keys.first_key_value().is_some_and(|(first, _)| *first < offset)
                    && history.keys.contains_key(&offset)
            };
            if postponements > 0 && self.patterns.matching(&key).any(has_lower) {
                postponements -= 1;
                self.arrivals.push_back((offset, key, bytes));
                continue;
            }
            self.bytes = self.bytes.saturating_sub(bytes);
            self.patterns.update_matching(&key, |history| {
                if history.keys.remove(&offset).is_some() {
                    history.discarded_to = history.discarded_to.max(offset.saturating_add(1));
                }
            });
        }
    }

    /// Removes the entries of each pattern below the offset that `limit` returns for it. The last argument of `limit` is the
    /// offset of the pattern's `kept`-th newest entry, or 0. Unlike discarded entries, the removed ones can be added again.
    pub(super) fn trim(&mut self, kept: usize, mut limit: impl FnMut(&mut T, u64) -> u64) {
        let mut highest = 0;
        for history in self.patterns.values_mut() {
            let newest_from = history.keys.keys().nth_back(kept.saturating_sub(1)).copied().unwrap_or(0);
            let limit = limit(&mut history.state, newest_from);
            history.keys = history.keys.split_off(&limit);
            history.added_from = history.added_from.map(|from| from.max(limit));
            highest = highest.max(limit);
        }
        let mut remaining = BTreeSet::new();
        for history in self.patterns.values_mut() {
            remaining.extend(history.keys.range(..highest).map(|(offset, _)| *offset));
        }
        self.arrivals.retain(|(offset, _, _)| *offset >= highest || remaining.contains(offset));
        self.arrivals.shrink_to_fit();
        self.bytes = self.arrivals.iter().map(|(_, _, bytes)| bytes).sum();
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
    ) -> Option<impl Iterator<Item = (u64, &'a Key)>> {
        let is_complete = |history: &&History<T>| history.start().is_some_and(|start| start <= offset);
        let entries = self.patterns.covering(pattern).find(is_complete)?.keys.range(offset..);
        Some(entries.map(|(offset, key)| (*offset, key)).filter(|(_, key)| pattern.matches(key)))
    }
}
