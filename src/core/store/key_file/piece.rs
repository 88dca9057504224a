//! Some entries of a run, sorted and packed as in a key file.

use super::KeyEntry;
use super::block::{Block, BlockBuilder, first_key};
use crate::store::Sequence;

/// A block is ended once it has this many bytes: a listing looks through half a block of every piece.
const BLOCK_BYTES: usize = 1 << 10;

/// Entries that nothing is added to any more, read by several at once. One takes 20 bytes and what its key does not share
/// with its neighbour.
#[derive(Debug)]
pub(super) struct Piece {
    segment: u32,
    lowest: Sequence,
    blocks: Box<[Box<[u8]>]>,
}

impl Piece {
    /// These entries of a segment, which may be in any order.
    pub(super) fn of(segment: u32, entries: &[KeyEntry]) -> Piece {
        let mut sorted: Vec<&KeyEntry> = entries.iter().collect();
        sorted.sort_by(|one, other| one.order(other));
        let lowest = entries.iter().map(|entry| entry.sequence).min().unwrap_or_default();
        let (mut blocks, mut block) = (Vec::new(), BlockBuilder::default());
        for (entry, count) in sorted.into_iter().zip(1..) {
            block.put(lowest, entry);
            if block.bytes.len() >= BLOCK_BYTES || count == entries.len() {
                blocks.push(block.bytes.as_slice().into());
                block.clear();
            }
        }
        Piece { segment, lowest, blocks: blocks.into() }
    }

    pub(super) fn segment(&self) -> u32 {
        self.segment
    }

    /// The lowest sequence, from which those of the entries count.
    pub(super) fn lowest(&self) -> Sequence {
        self.lowest
    }

    /// The first block that may hold `key` or a higher one: the entries of a key may begin in the block before its own.
    pub(super) fn first_block_for(&self, key: &[u8]) -> usize {
        self.blocks.partition_point(|block| first_key(block) < key).saturating_sub(1)
    }

    /// A block; none behind the last.
    pub(super) fn block(&self, number: usize) -> Option<Block> {
        self.blocks.get(number).map(|bytes| Block::new(bytes.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Key;
    use crate::ring::PartitionId;
    use crate::store::key_file::EntryKind;

    /// The memory of a node that is written to (docs/benchmarks.md) rests on this.
    #[test]
    fn an_entry_with_a_usual_key_takes_less_than_half_of_what_it_does_unpacked() {
        let entry = |number: u32| KeyEntry {
            partition: PartitionId(number % 1024),
            key: Key::new(format!("user{:012}", number * 7919 % 100_000)).unwrap(),
            sequence: Sequence(1 << 40 | u64::from(number)),
            offset: (60 << 20) + number * 168,
            length: 168,
            entry_hash: u64::MAX - u64::from(number),
            kind: EntryKind::Live,
        };
        let entries: Vec<KeyEntry> = (0..2048).map(entry).collect();
        let piece = Piece::of(1, &entries);
        let bytes = size_of_val(&*piece.blocks) + piece.blocks.iter().map(|bytes| bytes.len()).sum::<usize>();
        assert!(2 * bytes < size_of_val(entries.as_slice()), "{bytes} bytes");
    }
}
