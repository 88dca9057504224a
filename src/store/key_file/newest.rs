//! Iteration over the distinct keys of a segment.

use super::{EntryKind, KeyCursor, KeyEntry, KeyFileError, Summary};
use crate::{Disk, RecordLocation, Sequence};
use bytes::Bytes;
use dunlin_model::base::{Direction, Key, PartitionKey, Span, successor};
use dunlin_model::ring::PartitionId;
use std::sync::Arc;

/// Number of older entries of one key to skip linearly before seeking through the block index.
const MAX_LINEAR_SKIPS: usize = 64;

/// The newest entry of one key in a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewestEntry {
    /// The key.
    pub key: Key,
    /// The partition of the key.
    pub partition: PartitionId,
    pub(crate) sequence: Sequence,
    /// The kind of the key's newest object. `Hint` only if the source has no valid object for the key.
    pub(crate) kind: EntryKind,
    /// The location of that object.
    pub(crate) location: RecordLocation,
    /// The hash of the key and its live dots. It is 0 if there are none, and in an index.
    pub(crate) entry_hash: u64,
    /// The uncompressed size of the record's versions in bytes, including their chunks.
    pub content_bytes: u64,
    pub(crate) summary: Option<Summary>,
}

/// Returns the partition key that an entry with these bytes has unless it is misplaced.
pub(crate) type EntryPlacement = Arc<dyn Fn(&[u8]) -> Option<PartitionKey> + Send + Sync>;

/// The entries that a reader needs from each of its sources.
#[derive(Clone)]
pub(crate) struct Traversal {
    /// The start that all entries have, which is removed from their keys. In an index it ends with a term or a scope.
    prefix: Bytes,
    /// Includes the prefix.
    span: Span,
    direction: Direction,
    placement: EntryPlacement,
}

/// Yields each key of a traversal once.
pub(crate) struct NewestCursor<D: Disk> {
    cursor: KeyCursor<D>,
    /// While descending, its span ends before the keys that have been read.
    traversal: Traversal,
    /// The last key read. Empty before the first.
    last: Vec<u8>,
    /// While descending: the remaining keys of one block, which can only be decoded in ascending order.
    buffered: Vec<NewestEntry>,
}

impl NewestEntry {
    /// Treats `entry`, which belongs to `segment`, as the only entry of its key.
    pub(crate) fn of(entry: KeyEntry, segment: u32) -> Self {
        let location = entry.location(segment);
        let KeyEntry { key, partition, sequence, kind, entry_hash, content_bytes, summary, .. } = entry;
        NewestEntry { key, partition, sequence, kind, location, entry_hash, content_bytes, summary }
    }

    /// Removes the first `bytes` of the key of an index entry.
    pub(crate) fn without_prefix(&self, bytes: usize) -> Self {
        let key = Key::of_entry(self.key.as_bytes().get(bytes..).unwrap_or_default(), self.key.partition_key());
        NewestEntry { key: key.expect("an index entry ends with a key"), summary: self.summary.clone(), ..*self }
    }
}

impl Traversal {
    /// Selects the entries that consist of `prefix` and a byte string in `span`.
    pub(crate) fn new(prefix: &[u8], span: &Span, direction: Direction, placement: EntryPlacement) -> Self {
        let span = Span { start: [prefix, &span.start].concat().into(), end: [prefix, &span.end].concat().into() };
        Traversal { prefix: Bytes::copy_from_slice(prefix), span, direction, placement }
    }

    /// Selects the same entries among those that start with `header`.
    pub(crate) fn within(&self, header: &[u8]) -> Self {
        let prefix = [header, &self.prefix].concat().into();
        Traversal { prefix, ..Traversal::new(header, &self.span, self.direction, Arc::clone(&self.placement)) }
    }

    /// Returns the span of the entries, including the prefix.
    pub(crate) fn span(&self) -> &Span {
        &self.span
    }

    pub(crate) fn direction(&self) -> Direction {
        self.direction
    }

    /// Converts an entry of `segment`. Returns `None` if it is not part of the traversal.
    pub(crate) fn select(&self, entry: &KeyEntry, segment: u32) -> Option<NewestEntry> {
        if !self.span.contains(entry.key.as_bytes()) {
            return None;
        }
        let entry = self.checked(entry.key.as_bytes(), NewestEntry::of(entry.clone(), segment));
        Some(if self.prefix.is_empty() { entry } else { entry.without_prefix(self.prefix.len()) })
    }

    /// Treats a misplaced entry like a hint, so that it is not live and hides no object of the same name (placement rule).
    /// `bytes` includes the prefix.
    fn checked(&self, bytes: &[u8], mut entry: NewestEntry) -> NewestEntry {
        if (self.placement)(bytes) != entry.key.partition_key() {
            entry.kind = EntryKind::Hint;
        }
        entry
    }
}

impl<D: Disk> NewestCursor<D> {
    /// Wraps `cursor`, which must be positioned at the start of the traversal's span, and returns it with an entry of its
    /// first key. Returns `None` if there is no key.
    ///
    /// A chunk may provide that entry without decoding a block. [`Self::next`] then returns the same key again.
    pub(crate) fn open(
        cursor: KeyCursor<D>,
        traversal: &Traversal,
    ) -> Result<Option<(NewestEntry, Self)>, KeyFileError> {
        let mut first = cursor.edge(traversal.direction).and_then(|edge| traversal.select(edge, cursor.segment()));
        let mut cursor = NewestCursor { cursor, traversal: traversal.clone(), last: Vec::new(), buffered: Vec::new() };
        if first.is_none() {
            first = cursor.next()?;
        }
        Ok(first.map(|first| (first, cursor)))
    }

    /// Skips the keys that a reader at `bound` has passed.
    pub(crate) fn skip_to(&mut self, bound: &[u8]) {
        let prefixed = [&self.traversal.prefix, bound].concat();
        if self.traversal.direction == Direction::Ascending {
            return self.cursor.skip_to(&prefixed);
        }
        self.buffered.truncate(self.buffered.partition_point(|entry| entry.key.as_bytes() < bound));
        if prefixed < self.traversal.span.end {
            self.traversal.span.end = prefixed.into();
        }
    }

    /// Returns the next key, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<NewestEntry>, KeyFileError> {
        if self.traversal.direction == Direction::Ascending {
            return self.next_ascending();
        }
        while self.buffered.is_empty() && !self.traversal.span.is_empty() {
            self.buffer_last_block()?;
        }
        Ok(self.buffered.pop())
    }

    /// Moves the keys after the last separator from the span into the buffer. A key that equals the separator remains,
    /// because its newest entry may be in an earlier block.
    fn buffer_last_block(&mut self) -> Result<(), KeyFileError> {
        let Span { start, end } = &self.traversal.span;
        // If `end` is the successor of a separator, no key is between the two.
        let separator = self.cursor.separator_before(end.strip_suffix(&[0]).unwrap_or(end));
        let start = separator.map(successor).unwrap_or_default().max(start.clone());
        self.cursor.seek(&start);
        self.last.clear();
        while let Some(entry) = self.next_ascending()? {
            self.buffered.push(entry);
        }
        self.traversal.span.end = start;
        Ok(())
    }

    fn next_ascending(&mut self) -> Result<Option<NewestEntry>, KeyFileError> {
        let Some(mut newest) = self.next_key()? else { return Ok(None) };
        self.last.clear();
        self.last.extend_from_slice(self.cursor.key());
        // Hints are interleaved with the key's objects. Skip them to find the newest object.
        while newest.kind == EntryKind::Hint {
            match self.cursor.peek()? {
                Some(meta) if self.cursor.key() == self.last => {
                    let next = NewestEntry::of(KeyEntry::new(newest.key.as_bytes(), meta), self.cursor.segment());
                    newest = self.traversal.checked(&self.last, next);
                    self.cursor.consume();
                }
                _ => break,
            }
        }
        Ok(Some(newest))
    }

    /// Returns the first entry of the next key.
    fn next_key(&mut self) -> Result<Option<NewestEntry>, KeyFileError> {
        let mut skipped = 0;
        loop {
            let Some(meta) = self.cursor.peek()? else { return Ok(None) };
            if self.cursor.key() != self.last {
                if self.cursor.key() >= &*self.traversal.span.end {
                    return Ok(None);
                }
                let key = self.cursor.key().get(self.traversal.prefix.len()..).unwrap_or_default();
                let newest = NewestEntry::of(KeyEntry::new(key, meta), self.cursor.segment());
                let newest = self.traversal.checked(self.cursor.key(), newest);
                self.cursor.consume();
                return Ok(Some(newest));
            }
            self.cursor.consume();
            skipped += 1;
            if skipped == MAX_LINEAR_SKIPS {
                self.cursor.seek(&successor(&self.last));
            }
        }
    }
}
