//! Merges the keys of all segments into one page.

use crate::base::Key;
use crate::base::limits::MAX_KEY_BYTES;
use crate::ring::PartitionId;
use crate::store::key_file::{EntryKind, KeyFileError, NewestCursor, NewestEntry};
use crate::store::{Disk, Sequence};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::mem;

/// Maximum number of keys examined per page, including skipped ones. Bounds a page at about 30 ms, even if it is still
/// empty.
const MAX_EXAMINED_KEYS: usize = 16_384;

/// The range of keys to list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyQuery {
    /// The prefix that keys must have. Empty matches all keys of clients. Internal keys match only a prefix that
    /// includes their keyspace.
    pub prefix: Bytes,
    /// The inclusive lower bound. It need not be a valid key.
    pub from: Bytes,
    /// The maximum number of keys to return.
    pub limit: usize,
}

/// One page of a key listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// The live keys, in ascending order.
    pub keys: Vec<Key>,
    /// The end of the range that this page covers.
    pub reach: PageEnd,
}

/// The end of the key range that a page covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PageEnd {
    /// The page covers all keys up to and including this one, which need not be on the page.
    Through(Key),
    /// The page covers the rest of the query's range.
    End,
}

/// Returns whether `key` has `prefix`, and is internal only if the prefix is.
fn is_in_range(key: &Key, prefix: &[u8]) -> bool {
    key.as_bytes().starts_with(prefix) && key.is_internal() == (prefix.len() > MAX_KEY_BYTES)
}

impl PageEnd {
    /// Returns the last key covered, or `None` if the page reaches the end.
    pub fn through(&self) -> Option<&Key> {
        match self {
            PageEnd::Through(key) => Some(key),
            PageEnd::End => None,
        }
    }
}

/// Merges cursors and individual entries by ascending key, then by descending sequence number.
pub(super) struct Merge<D: Disk> {
    cursors: Vec<NewestCursor<D>>,
    heads: BinaryHeap<Head>,
}

/// The next entry of a cursor, or an individual entry.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    entry: NewestEntry,
    cursor: Option<usize>,
}

impl<D: Disk> Merge<D> {
    /// Creates a merge. `singles` may be in any order and are sorted lazily by the heap.
    pub(super) fn new(
        mut cursors: Vec<NewestCursor<D>>,
        singles: impl Iterator<Item = NewestEntry>,
    ) -> Result<Self, KeyFileError> {
        let mut heads: Vec<Head> = singles.map(|entry| Head { entry, cursor: None }).collect();
        for (number, cursor) in cursors.iter_mut().enumerate() {
            heads.extend(cursor.next()?.map(|entry| Head { entry, cursor: Some(number) }));
        }
        Ok(Merge { cursors, heads: heads.into() })
    }

    /// Builds a page. The cursors must be positioned at the start of the query's range.
    pub(super) fn page(
        &mut self,
        query: &KeyQuery,
        wanted: &dyn Fn(PartitionId, Sequence) -> bool,
    ) -> Result<KeyPage, KeyFileError> {
        let mut keys = Vec::new();
        let mut last = None;
        for _ in 0..MAX_EXAMINED_KEYS {
            if keys.len() >= query.limit {
                break;
            }
            let Some((key, found)) = self.next_key(&query.prefix, wanted)? else {
                return Ok(KeyPage { keys, reach: PageEnd::End });
            };
            if found == Found::Live {
                keys.push(key.clone());
            }
            last = Some(key);
        }
        // Report the end right away if no key follows, to save the client a request for an empty page.
        let has_more = self.heads.peek().is_some_and(|head| is_in_range(&head.entry.key, &query.prefix));
        let reach = last.filter(|_| has_more).map_or(PageEnd::End, PageEnd::Through);
        Ok(KeyPage { keys, reach })
    }

    /// Returns the next key, or `None` if it does not start with `prefix`.
    fn next_key(
        &mut self,
        prefix: &[u8],
        wanted: &dyn Fn(PartitionId, Sequence) -> bool,
    ) -> Result<Option<(Key, Found)>, KeyFileError> {
        let Some(first) = self.take_first()?.filter(|entry| is_in_range(&entry.key, prefix)) else {
            return Ok(None);
        };
        let (key, mut newest) = (first.key.clone(), first);
        while self.heads.peek().is_some_and(|head| head.entry.key == key) {
            // The newest entry comes first and wins, unless it is a hint.
            let Some(next) = self.take_first()? else { break };
            if newest.kind == EntryKind::Hint {
                newest = next;
            }
        }
        let live = matches!(newest.kind, EntryKind::Live | EntryKind::LiveWithResidual);
        let live = live && wanted(newest.partition, newest.sequence);
        Ok(Some((key, if live { Found::Live } else { Found::Skipped })))
    }

    fn take_first(&mut self) -> Result<Option<NewestEntry>, KeyFileError> {
        let Some(mut first) = self.heads.peek_mut() else { return Ok(None) };
        let cursor = first.cursor;
        let next = match cursor {
            Some(number) => self.cursors.get_mut(number).expect("a head refers to an existing cursor").next()?,
            None => None,
        };
        let taken = match next {
            Some(entry) => mem::replace(&mut *first, Head { entry, cursor }),
            None => PeekMut::pop(first),
        };
        Ok(Some(taken.entry))
    }
}

/// Whether a key belongs on the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    Live,
    /// The key is deleted, has only hints, or is in an unwanted or dropped partition.
    Skipped,
}

/// Reversed, because `BinaryHeap` is a max-heap.
impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |head: &Head| (Reverse(head.entry.sequence), head.cursor);
        let order = self.entry.key.cmp(&other.entry.key).then_with(|| rank(self).cmp(&rank(other)));
        order.reverse()
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
