//! Ranges of byte strings, and the direction in which a listing reads them.

use super::limits::MAX_KEY_BYTES;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// The successor of the highest key of a client. Internal keys sort after it.
static CLIENT_KEYS_END: [u8; MAX_KEY_BYTES + 1] = {
    let mut end = [u8::MAX; MAX_KEY_BYTES + 1];
    end[MAX_KEY_BYTES] = 0;
    end
};

/// A range of byte strings. It is empty unless `start` sorts before `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The exclusive upper bound.
    pub end: Bytes,
}

/// The order in which a [`Span`] is read.
///
/// The progress of a reader is a *bound*: the `start` of the remaining span if it ascends, and the `end` if it descends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Direction {
    /// From `start` to `end`.
    #[default]
    Ascending,
    /// From `end` to `start`.
    Descending,
}

/// Returns the smallest byte string that sorts after `bytes`.
pub fn successor(bytes: &[u8]) -> Bytes {
    [bytes, &[0]].concat().into()
}

impl Span {
    /// Returns the byte strings with `prefix`. They include internal keys only if the prefix includes their keyspace.
    pub fn of_prefix(prefix: &[u8]) -> Span {
        let start = Bytes::copy_from_slice(prefix);
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < u8::MAX {
                end.push(last + 1);
                return Span { start, end: end.into() };
            }
        }
        Span { start, end: Bytes::from_static(&CLIENT_KEYS_END) }
    }

    /// Returns the span that contains only `bytes`.
    pub fn only(bytes: &[u8]) -> Span {
        Span { start: Bytes::copy_from_slice(bytes), end: successor(bytes) }
    }

    /// Returns whether the span contains nothing.
    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Returns whether `bytes` is in the span.
    pub fn contains(&self, bytes: &[u8]) -> bool {
        &*self.start <= bytes && bytes < &*self.end
    }

    /// Returns the byte strings that are in both spans.
    pub fn intersection(self, other: Span) -> Span {
        Span { start: self.start.max(other.start), end: self.end.min(other.end) }
    }

    /// Returns the bound of a reader that is about to enter the span.
    pub fn entry(self, direction: Direction) -> Bytes {
        match direction {
            Direction::Ascending => self.start,
            Direction::Descending => self.end,
        }
    }

    /// Returns the bound of a reader that has just left the span.
    pub fn exit(self, direction: Direction) -> Bytes {
        match direction {
            Direction::Ascending => self.end,
            Direction::Descending => self.start,
        }
    }

    /// Returns the part that a reader at `bound` has passed.
    pub fn before(self, direction: Direction, bound: Bytes) -> Span {
        match direction {
            Direction::Ascending => self.remainder(Direction::Descending, bound),
            Direction::Descending => self.remainder(Direction::Ascending, bound),
        }
    }

    /// Returns the part that remains for a reader at `bound`.
    pub fn remainder(self, direction: Direction, bound: Bytes) -> Span {
        match direction {
            Direction::Ascending => Span { start: self.start.max(bound), end: self.end },
            Direction::Descending => Span { start: self.start, end: self.end.min(bound) },
        }
    }
}

impl Direction {
    /// Returns `Less` if `one` is read before `other`.
    pub fn compare<T: Ord + Copy>(self, one: T, other: T) -> Ordering {
        match self {
            Direction::Ascending => one.cmp(&other),
            Direction::Descending => other.cmp(&one),
        }
    }

    /// Returns whether a reader at `bound` has passed `bytes`.
    pub fn has_passed(self, bound: &[u8], bytes: &[u8]) -> bool {
        match self {
            Direction::Ascending => bytes < bound,
            Direction::Descending => bytes >= bound,
        }
    }
}
