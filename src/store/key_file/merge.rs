//! A k-way merge of key cursors.

use super::{KeyCursor, KeyEntry, KeyFileError};
use crate::Disk;
use dunlin_model::base::Key;
use dunlin_model::ring::PartitionId;
use std::cmp::{Ordering, Reverse};
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeSet, BinaryHeap};
use std::mem;

/// Merges cursors by ascending key, then by descending sequence number. Of two copies of a record, the one in the
/// higher segment comes first. Holds one entry per source in memory.
pub(crate) struct Merge<D: Disk> {
    sources: Vec<KeyCursor<D>>,
    heads: BinaryHeap<Head>,
    failed: Option<KeyFileError>,
}

/// The next entry of one source.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    entry: KeyEntry,
    segment: u32,
    source: usize,
}

/// The partitions in which a merge has returned an object of its current key.
#[derive(Default)]
pub(crate) struct SeenObjects {
    key: Option<Key>,
    partitions: BTreeSet<PartitionId>,
}

impl SeenObjects {
    /// Returns whether `entry` is the newest for its key and partition. Entries must arrive in key file order.
    pub(crate) fn insert(&mut self, entry: &KeyEntry) -> bool {
        if self.key.as_ref() != Some(&entry.key) {
            *self = SeenObjects { key: Some(entry.key.clone()), partitions: BTreeSet::new() };
        }
        self.partitions.insert(entry.partition)
    }
}

impl<D: Disk> Merge<D> {
    /// Creates a merge, reading the first block of every source.
    pub(crate) fn new(mut sources: Vec<KeyCursor<D>>) -> Result<Self, KeyFileError> {
        let mut heads = BinaryHeap::with_capacity(sources.len());
        for (number, source) in sources.iter_mut().enumerate() {
            heads.extend(Head::next_of(source, number)?);
        }
        Ok(Merge { sources, heads, failed: None })
    }

    /// Returns the next entry with its segment, or `None` at the end. After an error, every call returns that error, so
    /// no entry is skipped.
    pub(crate) fn next(&mut self) -> Result<Option<(u32, KeyEntry)>, KeyFileError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.take_first().inspect_err(|error| self.failed = Some(error.clone()))
    }

    fn take_first(&mut self) -> Result<Option<(u32, KeyEntry)>, KeyFileError> {
        let Some(mut first) = self.heads.peek_mut() else { return Ok(None) };
        let source = self.sources.get_mut(first.source).expect("a head refers to an existing source");
        let taken = match Head::next_of(source, first.source)? {
            Some(next) => mem::replace(&mut *first, next),
            None => PeekMut::pop(first),
        };
        Ok(Some((taken.segment, taken.entry)))
    }
}

impl Head {
    fn next_of<D: Disk>(cursor: &mut KeyCursor<D>, source: usize) -> Result<Option<Head>, KeyFileError> {
        Ok(cursor.next()?.map(|entry| Head { entry, segment: cursor.segment(), source }))
    }
}

/// Reversed, because `BinaryHeap` is a max-heap.
impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |head: &Head| {
            let copies = Reverse((head.entry.sequence, head.segment, head.entry.offset));
            (copies, head.source)
        };
        let order = self.entry.key.cmp(&other.entry.key).then_with(|| rank(self).cmp(&rank(other)));
        order.reverse()
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
