//! Merges the keys of all segments into one page.

use crate::Disk;
use crate::key_file::{EntryKind, KeyFileError, NewestCursor, NewestEntry};
use bytes::Bytes;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::{Key, Tenant};
use dunlin_model::filter::Filter;
use serde::{Deserialize, Serialize};
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::mem;
use std::sync::Arc;

/// Maximum number of keys examined per page, including skipped ones. Bounds a page at about 30 ms, even if it is still
/// empty.
const MAX_EXAMINED_KEYS: usize = 16_384;

/// The range of keys to list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyQuery {
    /// The prefix that keys must have. Empty matches all keys of clients. Internal keys match only a prefix that
    /// includes their keyspace.
    pub prefix: Bytes,
    /// The inclusive lower bound. It need not be a valid key.
    pub from: Bytes,
    /// The maximum number of keys to return.
    pub limit: usize,
    /// Omits keys of which no version matches. Some of them may still be listed, so the caller must confirm each key.
    pub filter: Option<Arc<Filter>>,
    /// The tenant to which the replicas charge the work.
    pub tenant: Tenant,
}

impl KeyQuery {
    /// Returns the lowest byte string in the range.
    pub fn start(&self) -> &[u8] {
        self.from.as_ref().max(self.prefix.as_ref())
    }

    /// Returns whether `key` is in the range.
    pub(super) fn covers(&self, key: &Key) -> bool {
        key.as_bytes() >= self.from.as_ref() && key.as_bytes().starts_with(&self.prefix)
    }
}

/// One page of a key listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// The live keys, in ascending order.
    pub keys: Vec<Key>,
    /// The end of the range that this page covers.
    pub reach: PageEnd,
    /// The [`entry_hash`](dunlin_model::causal::entry_hash) of some of the keys, in any order. In a page that is merged from
    /// several replicas, a hash shows that a read quorum has exactly those versions of its key.
    pub entry_hashes: Vec<u64>,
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
    pub(super) fn new() -> Self {
        Merge { cursors: Vec::new(), heads: BinaryHeap::new() }
    }

    /// Adds a cursor, which must be positioned at the start of the query's range.
    pub(super) fn add_cursor(&mut self, mut cursor: NewestCursor<D>) -> Result<(), KeyFileError> {
        if let Some(entry) = cursor.next()? {
            self.heads.push(Head { entry, cursor: Some(self.cursors.len()) });
            self.cursors.push(cursor);
        }
        Ok(())
    }

    /// Adds individual entries in any order.
    pub(super) fn add_entries(&mut self, entries: impl Iterator<Item = NewestEntry>) {
        self.heads.extend(entries.map(|entry| Head { entry, cursor: None }));
    }

    /// Builds a page of the live keys whose newest entry is `selected`. The page ends early once it has examined a key
    /// and `is_due` returns `true`.
    pub(super) fn page(
        &mut self,
        query: &KeyQuery,
        mut selected: impl FnMut(&NewestEntry) -> Result<bool, KeyFileError>,
        is_due: impl Fn() -> bool,
    ) -> Result<KeyPage, KeyFileError> {
        let mut keys = Vec::new();
        let mut entry_hashes = Vec::new();
        let mut last = None;
        for _ in 0..MAX_EXAMINED_KEYS {
            if keys.len() >= query.limit || (last.is_some() && is_due()) {
                break;
            }
            let Some(newest) = self.next_key(&query.prefix)? else {
                return Ok(KeyPage { keys, reach: PageEnd::End, entry_hashes });
            };
            if newest.kind.is_live() && selected(&newest)? {
                keys.push(newest.key.clone());
                entry_hashes.extend(Some(newest.entry_hash).filter(|hash| *hash != 0));
            }
            last = Some(newest.key);
        }
        // Report the end right away if no key follows, to save the client a request for an empty page.
        let reach = match last {
            Some(last) if self.has_more(&query.prefix) => PageEnd::Through(last),
            _ => PageEnd::End,
        };
        Ok(KeyPage { keys, reach, entry_hashes })
    }

    /// Returns whether more than `count` keys with `prefix` remain, without consuming them.
    pub(super) fn has_more_than(&mut self, count: usize, prefix: &[u8]) -> Result<bool, KeyFileError> {
        let next = std::iter::from_fn(|| self.next_key(prefix).transpose());
        let first = next.take(count).collect::<Result<Vec<_>, _>>()?;
        let has_more = self.has_more(prefix);
        self.add_entries(first.into_iter());
        Ok(has_more)
    }

    /// Returns whether the key of `entry` has a newer object. Must be called in ascending order of keys.
    pub(super) fn supersedes(&mut self, entry: &NewestEntry) -> Result<bool, KeyFileError> {
        while let Some(head) = self.heads.peek().filter(|head| head.entry.key < entry.key) {
            if let Some(cursor) = head.cursor.and_then(|number| self.cursors.get_mut(number)) {
                cursor.skip_to(&entry.key);
            }
            self.take_first()?;
        }
        if self.heads.peek().is_none_or(|head| head.entry.key != entry.key) {
            return Ok(false);
        }
        Ok(self.next_key(&[])?.is_some_and(|newest| newest.kind != EntryKind::Hint && newest.sequence > entry.sequence))
    }

    fn has_more(&self, prefix: &[u8]) -> bool {
        self.heads.peek().is_some_and(|head| is_in_range(&head.entry.key, prefix))
    }

    /// Returns the newest entry of the next key, or `None` if that key does not start with `prefix`.
    pub(super) fn next_key(&mut self, prefix: &[u8]) -> Result<Option<NewestEntry>, KeyFileError> {
        let Some(mut newest) = self.take_first()?.filter(|entry| is_in_range(&entry.key, prefix)) else {
            return Ok(None);
        };
        while self.heads.peek().is_some_and(|head| head.entry.key.as_bytes() == newest.key.as_bytes()) {
            // The newest entry comes first and wins, unless it is a hint. Entries with a partition key precede the others.
            let Some(next) = self.take_first()? else { break };
            if newest.kind == EntryKind::Hint {
                newest = next;
            }
        }
        Ok(Some(newest))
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
