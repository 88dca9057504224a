//! Iteration over the distinct keys of a segment.

use super::{EntryKind, KeyCursor, KeyEntry, KeyFileError};
use crate::{Disk, RecordLocation, Sequence};
use dunlin_model::base::Key;
use dunlin_model::filter::Term;
use dunlin_model::ring::PartitionId;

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
}

/// Yields each key once, in ascending order. A key with a partition key hides the same bytes without one.
pub(crate) struct NewestCursor<D: Disk> {
    cursor: KeyCursor<D>,
    /// The last key returned. Empty before the first.
    last: Vec<u8>,
    /// In an index: the cursor ends after the entries of this term, and removes it from their keys.
    term: Option<Term>,
}

impl NewestEntry {
    /// Treats `entry`, which belongs to `segment`, as the only entry of its key.
    pub(crate) fn of(entry: &KeyEntry, segment: u32) -> Self {
        let KeyEntry { partition, sequence, kind, entry_hash, content_bytes, .. } = *entry;
        NewestEntry {
            key: entry.key.clone(),
            partition,
            sequence,
            kind,
            location: entry.location(segment),
            entry_hash,
            content_bytes,
        }
    }

    /// Converts an entry of an index. Returns `None` if it has another term.
    pub(crate) fn of_term(entry: &KeyEntry, segment: u32, term: Term) -> Option<Self> {
        let key =
            Key::from_parts(entry.key.as_bytes().strip_prefix(term.as_bytes())?, entry.key.partition_key()).ok()?;
        Some(NewestEntry { key, ..NewestEntry::of(entry, segment) })
    }
}

impl<D: Disk> NewestCursor<D> {
    /// Wraps `cursor`, continuing from its current position.
    pub(crate) fn new(cursor: KeyCursor<D>) -> Self {
        NewestCursor { cursor, last: Vec::new(), term: None }
    }

    /// Wraps a cursor of an index, which must be positioned within the entries of `term`.
    pub(crate) fn of_term(cursor: KeyCursor<D>, term: Term) -> Self {
        NewestCursor { cursor, last: Vec::new(), term: Some(term) }
    }

    /// Skips the keys below `key`.
    pub(crate) fn skip_to(&mut self, key: &Key) {
        self.cursor.skip_to(&[self.term.as_ref().map_or(&[][..], Term::as_bytes), key.as_bytes()].concat());
    }

    /// Returns the next key, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<NewestEntry>, KeyFileError> {
        let Some(mut newest) = self.next_key()? else { return Ok(None) };
        self.last.clear();
        self.last.extend_from_slice(self.cursor.key());
        // Hints are interleaved with the key's objects. Skip them to find the newest object.
        while newest.kind == EntryKind::Hint {
            match self.cursor.peek()? {
                Some(meta) if self.cursor.key() == self.last => {
                    newest = NewestEntry::of(&KeyEntry::new(newest.key.as_bytes(), meta), self.cursor.segment());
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
                let term = self.term.as_ref().map_or(&[][..], Term::as_bytes);
                let Some(key) = self.cursor.key().strip_prefix(term) else { return Ok(None) };
                let newest = NewestEntry::of(&KeyEntry::new(key, meta), self.cursor.segment());
                self.cursor.consume();
                return Ok(Some(newest));
            }
            self.cursor.consume();
            skipped += 1;
            if skipped == MAX_LINEAR_SKIPS {
                let mut behind = self.last.clone();
                behind.push(0);
                self.cursor.seek(&behind);
            }
        }
    }
}
