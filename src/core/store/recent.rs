//! Which key a recent dot belongs to: how an exchange finds what a peer lacks.

use crate::base::Key;
use crate::causal::Dot;
use std::collections::VecDeque;

/// Most recent dots remembered per partition. Beyond it the oldest are forgotten, and an exchange that misses them
/// falls back to a full listing. What was lost on the way is seldom more; a node that was away gets hints. These are 5 KiB, so
/// 5 MiB for a node with 1,024 busy partitions; keys too long to lie in place come on top.
const MAX_RECENT_DOTS: usize = 128;

/// The dots that came last, with their keys.
///
/// One row, searched from its end: a search is for a dot that a peer lacks, and that is rare; a dot arrives with every
/// write. One that arrives twice is in it twice, with the same key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecentDots {
    /// In order of arrival, oldest first.
    arrivals: VecDeque<(Dot, Key)>,
}

impl RecentDots {
    /// The key a dot belongs to, if that is remembered.
    pub fn key_of(&self, dot: Dot) -> Option<&Key> {
        self.arrivals.iter().rev().find(|(arrived, _)| *arrived == dot).map(|(_, key)| key)
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.arrivals.len()
    }

    /// There is none.
    pub fn is_empty(&self) -> bool {
        self.arrivals.is_empty()
    }

    /// Fetches both ends into the processor's cache: the next dot to arrive changes them.
    pub fn prefetch(&self) {
        let counter = |(dot, _): &(Dot, Key)| dot.counter;
        std::hint::black_box((self.arrivals.front().map(counter), self.arrivals.back().map(counter)));
    }

    /// Remembers the newest.
    pub(super) fn arrived(&mut self, dot: Dot, key: &Key) {
        // Room first: a full row would grow to twice its size for one dot more.
        self.forget(MAX_RECENT_DOTS - 1);
        self.arrivals.push_back((dot, key.clone()));
    }

    /// Remembers one that is older than all others, while there is room.
    pub(super) fn recall(&mut self, dot: Dot, key: &Key) {
        if self.arrivals.len() < MAX_RECENT_DOTS {
            self.arrivals.push_front((dot, key.clone()));
        }
    }

    /// Forgets the oldest above `limit`.
    pub(super) fn forget(&mut self, limit: usize) {
        let excess = self.arrivals.len().saturating_sub(limit);
        self.arrivals.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causal::Actor;

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1 + counter % 3), counter }
    }

    fn key(counter: u64) -> Key {
        Key::new(format!("key-{counter}")).unwrap()
    }

    fn remembered(recent: &RecentDots) -> Vec<u64> {
        (0..1_000).filter(|counter| recent.key_of(dot(*counter)) == Some(&key(*counter))).collect()
    }

    #[test]
    fn the_oldest_make_room_and_what_is_older_still_comes_in_only_where_there_is_some() {
        let mut recent = RecentDots::default();
        let limit = MAX_RECENT_DOTS as u64;
        for counter in 100..110 {
            recent.arrived(dot(counter), &key(counter));
        }
        for counter in (0..100).rev() {
            recent.recall(dot(counter), &key(counter));
        }
        assert_eq!(remembered(&recent), (0..110).collect::<Vec<_>>());
        for counter in 110..500 {
            recent.arrived(dot(counter), &key(counter));
        }
        recent.recall(dot(0), &key(0));
        assert_eq!(remembered(&recent), (500 - limit..500).collect::<Vec<_>>());
        recent.forget(3);
        assert_eq!((remembered(&recent), recent.len()), (vec![497, 498, 499], 3));
        assert_eq!(recent.key_of(Dot { actor: Actor(9), counter: 499 }), None);
    }

    #[test]
    fn a_row_that_is_full_grows_no_more() {
        assert_eq!(size_of::<(Dot, Key)>(), 40);
        let mut recent = RecentDots::default();
        (1..10_000).for_each(|counter| recent.arrived(dot(counter), &key(counter)));
        assert_eq!((recent.len(), recent.arrivals.capacity()), (MAX_RECENT_DOTS, MAX_RECENT_DOTS));
    }
}
