//! Ordered iteration over a key file or an in-memory chunk, one block at a time.

use super::block::Block;
use super::chunk::Chunk;
use super::entry::EntryMeta;
use super::reader::Parts;
use super::{EntryKind, KeyEntry, KeyFileError};
use crate::{Disk, Sequence};
use dunlin_model::base::Direction;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Iterates over entries by ascending key, then by descending sequence number.
pub(crate) struct KeyCursor<D: Disk> {
    blocks: Blocks<D>,
    block: Block,
    next_block: usize,
    /// Keys below this one are skipped. Cleared once it is reached.
    start: Vec<u8>,
    /// The entry returned by `peek` and not yet consumed.
    peeked: Option<EntryMeta>,
    filter: Option<Arc<SegmentFilter>>,
}

/// Selects the entries of a merged file that are still valid.
pub(crate) struct SegmentFilter {
    /// The entries of other segments are obsolete.
    pub(crate) segments: BTreeSet<u32>,
    pub(crate) feedback: Arc<ReadFeedback>,
}

/// The findings of all cursors of one merged file.
#[derive(Default)]
pub(crate) struct ReadFeedback {
    /// The number of times that an obsolete entry was read.
    pub(crate) obsolete_reads: AtomicU64,
    /// Whether the file is corrupt or missing.
    pub(crate) has_failed: AtomicBool,
}

/// The source of a cursor's blocks.
pub(super) enum Blocks<D: Disk> {
    File(Arc<Parts<D>>),
    Chunk(Arc<Chunk>),
}

impl<D: Disk> KeyCursor<D> {
    pub(super) fn new(blocks: Blocks<D>, start: &[u8]) -> Self {
        let mut cursor =
            KeyCursor { blocks, block: Block::default(), next_block: 0, start: Vec::new(), peeked: None, filter: None };
        cursor.seek(start);
        cursor
    }

    /// Makes the cursor return obsolete entries as hints, which say nothing about the state of their key. Skipping them
    /// here would prevent callers from limiting their work.
    pub(crate) fn with_filter(self, filter: Arc<SegmentFilter>) -> Self {
        KeyCursor { filter: Some(filter), ..self }
    }

    /// Positions the cursor before the first entry whose key is at least `start`.
    pub(super) fn seek(&mut self, start: &[u8]) {
        self.block = Block::default();
        self.next_block = self.blocks.first_for(start);
        self.start = start.to_vec();
        self.peeked = None;
    }

    /// Like [`KeyCursor::seek`], but only forward, and without reading the current block again.
    pub(crate) fn skip_to(&mut self, start: &[u8]) {
        if self.blocks.first_for(start) >= self.next_block {
            return self.seek(start);
        }
        if self.key() < start {
            self.start = start.to_vec();
            self.peeked = None;
        }
    }

    /// Returns the highest separator of a block that sorts before `key`.
    pub(crate) fn separator_before(&self, key: &[u8]) -> Option<&[u8]> {
        let number = self.blocks.first_for(key);
        let separator = match &self.blocks {
            Blocks::File(file) => file.separator(number),
            Blocks::Chunk(chunk) => chunk.separator(number),
        };
        separator.filter(|separator| *separator < key)
    }

    /// Returns the first entry of the source's first key in `direction`, if it is known without reading a block.
    pub(super) fn edge(&self, direction: Direction) -> Option<&KeyEntry> {
        match &self.blocks {
            Blocks::File(_) => None,
            Blocks::Chunk(chunk) => chunk.edge(direction),
        }
    }

    /// Returns the segment of the last entry read.
    pub(crate) fn segment(&self) -> u32 {
        match &self.blocks {
            Blocks::File(file) => self.block.segment.unwrap_or(file.segment()),
            Blocks::Chunk(chunk) => chunk.segment(),
        }
    }

    /// Returns the next entry, or `None` at the end. An error does not advance the cursor, so no entry is skipped.
    pub(crate) fn next(&mut self) -> Result<Option<KeyEntry>, KeyFileError> {
        let Some(meta) = self.advance()? else { return Ok(None) };
        Ok(Some(KeyEntry::new(self.key(), meta)))
    }

    /// Returns the next entry without consuming it. Its key is available from [`KeyCursor::key`].
    pub(super) fn peek(&mut self) -> Result<Option<EntryMeta>, KeyFileError> {
        if self.peeked.is_none() {
            self.peeked = self.advance()?;
        }
        Ok(self.peeked.clone())
    }

    /// Consumes the entry returned by `peek`.
    pub(super) fn consume(&mut self) {
        self.peeked = None;
    }

    /// Reads the next entry. Its key is available from [`KeyCursor::key`].
    pub(super) fn advance(&mut self) -> Result<Option<EntryMeta>, KeyFileError> {
        let mut read = self.read_entry();
        let Some(SegmentFilter { segments, feedback }) = self.filter.as_deref() else { return read };
        match &mut read {
            Ok(Some(meta)) if !segments.contains(&self.segment()) => {
                meta.kind = EntryKind::Hint;
                feedback.obsolete_reads.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) if error.is_corruption() => feedback.has_failed.store(true, Ordering::Relaxed),
            _ => {}
        }
        read
    }

    fn read_entry(&mut self) -> Result<Option<EntryMeta>, KeyFileError> {
        loop {
            let read = self.block.next(self.blocks.lowest());
            let reason = "a block has a valid checksum but malformed entries";
            match read.map_err(|_| KeyFileError::Corrupt { segment: self.segment(), reason })? {
                Some(_) if !self.start.is_empty() && self.key() < self.start.as_slice() => {}
                Some(meta) => {
                    self.start.clear();
                    return Ok(Some(meta));
                }
                None => match self.blocks.get(self.next_block)? {
                    Some(block) => {
                        self.block = block;
                        self.next_block += 1;
                    }
                    None => return Ok(None),
                },
            }
        }
    }

    /// Returns the key of the last entry read.
    pub(super) fn key(&self) -> &[u8] {
        self.block.key()
    }
}

impl<D: Disk> Blocks<D> {
    fn lowest(&self) -> Sequence {
        match self {
            Blocks::File(file) => file.lowest(),
            Blocks::Chunk(chunk) => chunk.lowest(),
        }
    }

    fn first_for(&self, key: &[u8]) -> usize {
        match self {
            Blocks::File(file) => file.first_block_for(key),
            Blocks::Chunk(chunk) => chunk.first_block_for(key),
        }
    }

    fn get(&self, number: usize) -> Result<Option<Block>, KeyFileError> {
        match self {
            Blocks::File(file) => file.block(number),
            Blocks::Chunk(chunk) => Ok(chunk.block(number)),
        }
    }
}
