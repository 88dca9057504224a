//! Maps recent dots to their keys, so that anti-entropy can find the keys that a peer lacks.

use dunlin_model::base::{CompactKey, Key};
use dunlin_model::causal::Dot;
use std::collections::VecDeque;

/// Maximum number of dots kept per partition. Anti-entropy falls back to a full sync if it needs an older one. That is
/// rare, because hinted handoff covers longer outages. Costs 5 KiB per busy partition, plus keys too long to store
/// inline.
const MAX_RECENT_DOTS: usize = 128;

/// The most recent dots of a partition, with their keys.
///
/// This is a ring buffer with linear search, because every write inserts but lookups are rare. It may hold duplicates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecentDots {
    /// Oldest first.
    dots: VecDeque<(Dot, CompactKey)>,
}

impl RecentDots {
    /// Returns the key that `dot` belongs to, if the dot is still in the buffer.
    pub fn key_of(&self, dot: Dot) -> Option<Key> {
        self.dots.iter().rev().find(|(other, _)| *other == dot).map(|(_, key)| key.to_key())
    }

    /// Returns the number of dots.
    pub fn len(&self) -> usize {
        self.dots.len()
    }

    /// Returns whether the buffer is empty.
    pub fn is_empty(&self) -> bool {
        self.dots.is_empty()
    }

    /// Prefetches both ends of the buffer, which the next insertion modifies, into the CPU cache.
    pub fn prefetch(&self) {
        let counter = |(dot, _): &(Dot, CompactKey)| dot.counter;
        std::hint::black_box((self.dots.front().map(counter), self.dots.back().map(counter)));
    }

    /// Adds the newest dot, evicting the oldest if the buffer is full.
    pub(super) fn push(&mut self, dot: Dot, key: &Key) {
        // Evict first, or a full buffer would double its capacity.
        self.truncate(MAX_RECENT_DOTS - 1);
        self.dots.push_back((dot, CompactKey::new(key)));
    }

    /// Adds a dot that is older than all others, unless the buffer is full.
    pub(super) fn add_oldest(&mut self, dot: Dot, key: &Key) {
        if self.dots.len() < MAX_RECENT_DOTS {
            self.dots.push_front((dot, CompactKey::new(key)));
        }
    }

    /// Evicts the oldest dots until at most `limit` remain.
    pub(super) fn truncate(&mut self, limit: usize) {
        while self.dots.len() > limit {
            self.dots.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::Actor;

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1 + counter % 3), counter }
    }

    fn key(counter: u64) -> Key {
        Key::new(format!("key-{counter}")).unwrap()
    }

    fn known(recent: &RecentDots) -> Vec<u64> {
        (0..1_000).filter(|counter| recent.key_of(dot(*counter)) == Some(key(*counter))).collect()
    }

    #[test]
    fn oldest_dots_are_evicted_and_older_ones_added_only_if_there_is_room() {
        let mut recent = RecentDots::default();
        let limit = MAX_RECENT_DOTS as u64;
        for counter in 100..110 {
            recent.push(dot(counter), &key(counter));
        }
        for counter in (0..100).rev() {
            recent.add_oldest(dot(counter), &key(counter));
        }
        assert_eq!(known(&recent), (0..110).collect::<Vec<_>>());
        for counter in 110..500 {
            recent.push(dot(counter), &key(counter));
        }
        recent.add_oldest(dot(0), &key(0));
        assert_eq!(known(&recent), (500 - limit..500).collect::<Vec<_>>());
        recent.truncate(3);
        assert_eq!((known(&recent), recent.len()), (vec![497, 498, 499], 3));
        assert_eq!(recent.key_of(Dot { actor: Actor(9), counter: 499 }), None);
    }

    #[test]
    fn full_buffer_does_not_grow() {
        assert_eq!(size_of::<(Dot, CompactKey)>(), 40);
        let mut recent = RecentDots::default();
        (1..10_000).for_each(|counter| recent.push(dot(counter), &key(counter)));
        assert_eq!((recent.len(), recent.dots.capacity()), (MAX_RECENT_DOTS, MAX_RECENT_DOTS));
    }
}
