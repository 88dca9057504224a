//! The in-memory block index of a key file.

use super::layout::HEADER_BYTES;
use crate::format::bytes::u32_at;
use dunlin_model::base::varint::{take_bytes, take_varint};

/// The blocks of a key file in order. Each takes 32 bytes plus its separator key, which is stored in a shared arena.
#[derive(Debug)]
pub(super) struct BlockList {
    separators: Vec<u8>,
    blocks: Vec<BlockLocation>,
}

/// The location of one block. All keys below its separator are in earlier blocks, and one key's entries may span
/// several blocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlockLocation {
    pub(super) offset: u64,
    pub(super) length: usize,
    pub(super) checksum: u32,
    separator_bytes: u16,
    separator_at: usize,
}

impl BlockList {
    /// Parses the block index. Returns `None` if it is malformed or its blocks do not end exactly at `end`.
    pub(super) fn decode(mut bytes: &[u8], end: u64) -> Option<BlockList> {
        let mut list = BlockList { separators: Vec::new(), blocks: Vec::new() };
        let mut offset = HEADER_BYTES as u64;
        while !bytes.is_empty() {
            let separator_bytes = u16::try_from(take_varint(&mut bytes)?).ok()?;
            let separator = take_bytes(&mut bytes, usize::from(separator_bytes))?;
            let length = take_varint(&mut bytes)?;
            let checksum = u32_at(take_bytes(&mut bytes, 4)?, 0)?;
            let separator_at = list.separators.len();
            list.separators.extend_from_slice(separator);
            let block = BlockLocation {
                offset,
                length: usize::try_from(length).ok()?,
                checksum,
                separator_bytes,
                separator_at,
            };
            list.blocks.push(block);
            offset = offset.checked_add(length)?;
        }
        list.separators.shrink_to_fit();
        list.blocks.shrink_to_fit();
        (offset == end).then_some(list)
    }

    /// Returns the number of blocks.
    pub(super) fn len(&self) -> usize {
        self.blocks.len()
    }

    /// Returns the location of block `number`.
    pub(super) fn get(&self, number: usize) -> Option<BlockLocation> {
        self.blocks.get(number).copied()
    }

    /// Returns the first block that may hold `key` or a higher key. If a separator equals `key`, this is the preceding
    /// block, where the key's entries may begin.
    pub(super) fn first_for(&self, key: &[u8]) -> usize {
        self.blocks.partition_point(|block| self.separator(block) < key).saturating_sub(1)
    }

    pub(super) fn separator(&self, block: &BlockLocation) -> &[u8] {
        let range = block.separator_at..block.separator_at + usize::from(block.separator_bytes);
        self.separators.get(range).expect("every block's separator is in the arena")
    }
}
