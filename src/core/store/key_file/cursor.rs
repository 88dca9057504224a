//! Reading a key file, or a piece of a run, in order, one block in memory.

use super::block::Block;
use super::entry::Facts;
use super::piece::Piece;
use super::reader::Parts;
use super::{KeyEntry, KeyFileError};
use crate::base::Key;
use crate::store::{Disk, Sequence};
use std::sync::Arc;

/// Entries of one key file or piece in order of key, then the highest sequence first.
pub(crate) struct KeyCursor<D: Disk> {
    blocks: Blocks<D>,
    block: Block,
    next_block: usize,
    /// Keys below this are passed over; empty once one is reached that is not.
    start: Vec<u8>,
    /// An entry that was looked at and not passed.
    peeked: Option<Facts>,
}

/// Where a cursor's blocks come from.
pub(super) enum Blocks<D: Disk> {
    File(Arc<Parts<D>>),
    Piece(Arc<Piece>),
}

impl<D: Disk> KeyCursor<D> {
    pub(super) fn new(blocks: Blocks<D>, start: &[u8]) -> Self {
        let mut cursor = KeyCursor { blocks, block: Block::default(), next_block: 0, start: Vec::new(), peeked: None };
        cursor.seek(start);
        cursor
    }

    /// Goes before the first entry whose key is at least `start`.
    pub(super) fn seek(&mut self, start: &[u8]) {
        (self.block, self.next_block) = (Block::default(), self.blocks.first_for(start));
        (self.start, self.peeked) = (start.to_vec(), None);
    }

    /// The segment that the entries are of.
    pub(crate) fn segment(&self) -> u32 {
        match &self.blocks {
            Blocks::File(file) => file.segment(),
            Blocks::Piece(piece) => piece.segment(),
        }
    }

    /// The next entry, none at the end. After an error the cursor stays where it is: nothing is skipped.
    pub(crate) fn next(&mut self) -> Result<Option<KeyEntry>, KeyFileError> {
        let Some(facts) = self.advance()? else { return Ok(None) };
        let key = Key::new(self.key()).expect("a block refuses what is not as long as a key");
        Ok(Some(KeyEntry::new(key, facts)))
    }

    /// Looks at the next entry, whose key is then [`KeyCursor::key`], and stays before it.
    pub(super) fn peek(&mut self) -> Result<Option<Facts>, KeyFileError> {
        if self.peeked.is_none() {
            self.peeked = self.advance()?;
        }
        Ok(self.peeked)
    }

    /// Goes behind the entry that was looked at.
    pub(super) fn pass(&mut self) {
        self.peeked = None;
    }

    /// Goes to the next entry, whose key is then [`KeyCursor::key`].
    pub(super) fn advance(&mut self) -> Result<Option<Facts>, KeyFileError> {
        loop {
            let read = self.block.next(self.blocks.lowest());
            let what = "a block's checksum fits, its contents are no entries";
            match read.map_err(|_| KeyFileError::Damaged { segment: self.segment(), what })? {
                Some(_) if self.key() < self.start.as_slice() => {}
                Some(facts) => {
                    self.start.clear();
                    return Ok(Some(facts));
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

    /// The key of the entry read last.
    pub(super) fn key(&self) -> &[u8] {
        self.block.key()
    }
}

impl<D: Disk> Blocks<D> {
    fn lowest(&self) -> Sequence {
        match self {
            Blocks::File(file) => file.lowest(),
            Blocks::Piece(piece) => piece.lowest(),
        }
    }

    fn first_for(&self, key: &[u8]) -> usize {
        match self {
            Blocks::File(file) => file.first_block_for(key),
            Blocks::Piece(piece) => piece.first_block_for(key),
        }
    }

    fn get(&self, number: usize) -> Result<Option<Block>, KeyFileError> {
        match self {
            Blocks::File(file) => file.block(number),
            Blocks::Piece(piece) => Ok(piece.block(number)),
        }
    }
}
