//! Iteration over the distinct keys of a segment.

use super::{EntryKind, KeyCursor, KeyEntry, KeyFileError};
use crate::base::Key;
use crate::ring::PartitionId;
use crate::store::{Disk, Sequence};

/// Number of older entries of one key to skip linearly before seeking through the block index.
const MAX_LINEAR_SKIPS: usize = 64;

/// The newest entry of one key in a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewestEntry {
    pub(crate) key: Key,
    pub(crate) partition: PartitionId,
    pub(crate) sequence: Sequence,
    /// The kind of the key's newest object. `Hint` only if the segment has no object for the key.
    pub(crate) kind: EntryKind,
}

/// Yields each key once, in ascending order.
pub(crate) struct NewestCursor<D: Disk> {
    cursor: KeyCursor<D>,
    /// The last key returned. Empty before the first.
    last: Vec<u8>,
}

impl From<&KeyEntry> for NewestEntry {
    /// Treats `entry` as the only entry of its key.
    fn from(entry: &KeyEntry) -> Self {
        NewestEntry { key: entry.key.clone(), partition: entry.partition, sequence: entry.sequence, kind: entry.kind }
    }
}

impl<D: Disk> NewestCursor<D> {
    /// Wraps `cursor`, continuing from its current position.
    pub(crate) fn new(cursor: KeyCursor<D>) -> Self {
        NewestCursor { cursor, last: Vec::new() }
    }

    /// Returns the next key, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<NewestEntry>, KeyFileError> {
        let Some(mut newest) = self.next_key()? else { return Ok(None) };
        self.last.clear();
        self.last.extend_from_slice(newest.key.as_bytes());
        // Hints are interleaved with the key's objects. Skip them to find the newest object.
        while newest.kind == EntryKind::Hint {
            match self.cursor.peek()? {
                Some(meta) if self.cursor.key() == self.last => {
                    (newest.sequence, newest.kind) = (meta.sequence, meta.kind);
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
                let (partition, sequence, kind) = (meta.partition, meta.sequence, meta.kind);
                let key = key_of(self.cursor.key());
                self.cursor.consume();
                return Ok(Some(NewestEntry { key, partition, sequence, kind }));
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

fn key_of(bytes: &[u8]) -> Key {
    Key::from_stored(bytes).expect("blocks validate key lengths")
}
