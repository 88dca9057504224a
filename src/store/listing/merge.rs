//! Merges the sorted entries of many segments.

use super::page::Selection;
use super::{KeyQuery, PageEnd};
use crate::Disk;
use crate::key_file::{EntryKind, KeyCursor, KeyFileError, KeyRun, NewestCursor, NewestEntry, Traversal};
use bytes::Bytes;
use dunlin_model::base::{Direction, Key, Span};
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::mem;

/// Maximum number of keys examined per page, including skipped ones. Bounds a page at about 30 ms, even if it is still
/// empty.
const MAX_EXAMINED_KEYS: usize = 16_384;

/// Merges cursors and individual entries by key, then by descending sequence number.
pub(super) struct Merge<D: Disk> {
    direction: Direction,
    cursors: Vec<NewestCursor<D>>,
    heads: BinaryHeap<Head>,
}

/// The next entry of a cursor, or an individual entry.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    entry: NewestEntry,
    cursor: Option<usize>,
    direction: Direction,
}

impl<D: Disk> Merge<D> {
    pub(super) fn new(direction: Direction) -> Self {
        Merge { direction, cursors: Vec::new(), heads: BinaryHeap::new() }
    }

    /// Adds a cursor, which must be positioned at the start of `traversal`.
    pub(super) fn add_cursor(&mut self, cursor: KeyCursor<D>, traversal: &Traversal) -> Result<(), KeyFileError> {
        if let Some((entry, cursor)) = NewestCursor::open(cursor, traversal)? {
            self.heads.push(Head { entry, cursor: Some(self.cursors.len()), direction: self.direction });
            self.cursors.push(cursor);
        }
        Ok(())
    }

    /// Adds the entries of an in-memory run.
    pub(super) fn add_run(&mut self, run: &KeyRun, traversal: &Traversal) -> Result<(), KeyFileError> {
        self.add_entries(run.open().iter().filter_map(|entry| traversal.select(entry, run.segment())));
        for cursor in run.closed_within(traversal.span()) {
            self.add_cursor(cursor, traversal)?;
        }
        Ok(())
    }

    /// Adds individual entries in any order.
    pub(super) fn add_entries(&mut self, entries: impl Iterator<Item = NewestEntry>) {
        let direction = self.direction;
        self.heads.extend(entries.map(|entry| Head { entry, cursor: None, direction }));
    }

    /// Passes the next live keys to `select`, and adds the entries that it returns to `page`. Stops when the page is full,
    /// or after an entry for which `is_last` returns `true`. Another call continues the page.
    pub(super) fn fill(
        &mut self,
        page: &mut Selection,
        query: &KeyQuery,
        mut select: impl FnMut(&NewestEntry) -> Result<Option<NewestEntry>, KeyFileError>,
        mut is_last: impl FnMut(&NewestEntry) -> bool,
    ) -> Result<(), KeyFileError> {
        let mut examined = 0;
        while let Some(newest) = self.next_key()? {
            if newest.kind.is_live()
                && let Some(selected) = select(&newest)?
            {
                page.entries.push((Bytes::new(), selected));
                if let Some(folder) = query.folder_of(&newest.key) {
                    self.skip_to(&Span::of_prefix(folder).exit(self.direction))?;
                }
            }
            examined += 1;
            let must_stop = page.entries.len() >= query.limit || examined == MAX_EXAMINED_KEYS || is_last(&newest);
            // Report the end right away if no key follows, to save the client a request for an empty page.
            if must_stop && self.peek().is_some() {
                page.reach = PageEnd::at(newest.key.as_bytes());
                return Ok(());
            }
        }
        page.reach = PageEnd::End;
        Ok(())
    }

    /// Returns whether more than `count` keys remain, without consuming them.
    pub(super) fn has_more_than(&mut self, count: usize) -> Result<bool, KeyFileError> {
        let next = std::iter::from_fn(|| self.next_key().transpose());
        let first = next.take(count).collect::<Result<Vec<_>, _>>()?;
        let has_more = self.peek().is_some();
        self.add_entries(first.into_iter());
        Ok(has_more)
    }

    /// Returns the newest entry of `key` if it is live. Consumes all keys up to and including `key`.
    pub(super) fn find_live(&mut self, key: &[u8]) -> Result<Option<NewestEntry>, KeyFileError> {
        self.skip_to(&Span::only(key).entry(self.direction))?;
        if self.peek().is_none_or(|next| next.as_bytes() != key) {
            return Ok(None);
        }
        Ok(self.next_key()?.filter(|newest| newest.kind.is_live()))
    }

    /// Returns the next key without consuming it.
    pub(super) fn peek(&self) -> Option<&Key> {
        self.heads.peek().map(|head| &head.entry.key)
    }

    /// Returns the newest entry of the next key.
    pub(super) fn next_key(&mut self) -> Result<Option<NewestEntry>, KeyFileError> {
        let Some(mut newest) = self.take_first()? else { return Ok(None) };
        while self.peek().is_some_and(|next| next.as_bytes() == newest.key.as_bytes()) {
            // The newest entry comes first and wins, unless it is a hint.
            let Some(next) = self.take_first()? else { break };
            if newest.kind == EntryKind::Hint {
                newest = next;
            }
        }
        Ok(Some(newest))
    }

    fn skip_to(&mut self, bound: &[u8]) -> Result<(), KeyFileError> {
        while let Some(head) = self.heads.peek()
            && self.direction.has_passed(bound, head.entry.key.as_bytes())
        {
            if let Some(cursor) = head.cursor.and_then(|number| self.cursors.get_mut(number)) {
                cursor.skip_to(bound);
            }
            self.take_first()?;
        }
        Ok(())
    }

    fn take_first(&mut self) -> Result<Option<NewestEntry>, KeyFileError> {
        let Some(mut first) = self.heads.peek_mut() else { return Ok(None) };
        let next = match first.cursor {
            Some(number) => self.cursors.get_mut(number).expect("a head refers to an existing cursor").next()?,
            None => None,
        };
        match next {
            Some(entry) => Ok(Some(mem::replace(&mut first.entry, entry))),
            None => Ok(Some(PeekMut::pop(first).entry)),
        }
    }
}

/// Reversed, because `BinaryHeap` is a max-heap.
impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |head: &Head| (Reverse(head.entry.sequence), head.cursor);
        let order = self.direction.compare(self.entry.key.as_bytes(), other.entry.key.as_bytes());
        order.then_with(|| rank(self).cmp(&rank(other))).reverse()
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
