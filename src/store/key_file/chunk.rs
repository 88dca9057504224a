//! Sorted, compressed chunks of a [`KeyRun`](super::KeyRun).

use super::KeyEntry;
use super::block::{Block, BlockBuilder, first_key};
use crate::Sequence;
use dunlin_model::base::{Direction, Span};

/// Target block size. Kept small because a key listing scans half a block of every chunk on average.
const BLOCK_BYTES: usize = 1 << 10;

/// The block size for idempotency records. The padding of the first key alone would fill [`BLOCK_BYTES`].
const PADDED_BLOCK_BYTES: usize = 4 << 10;

/// An immutable, shareable batch of entries in key file encoding. An entry takes about 20 bytes plus the suffix that
/// its key does not share with the previous one.
#[derive(Debug)]
pub(super) struct Chunk {
    segment: u32,
    lowest: Sequence,
    blocks: Box<[Box<[u8]>]>,
    /// The first entry of the lowest key, and that of the highest key.
    edges: Option<(KeyEntry, KeyEntry)>,
}

/// Returns the entries in key file order. Most comparisons need only the first 16 bytes of the keys, as one number.
fn sort<'a>(entries: impl IntoIterator<Item = &'a KeyEntry>) -> Vec<&'a KeyEntry> {
    let abbreviate = |entry: &'a KeyEntry| {
        let mut start = [0; 16];
        start.iter_mut().zip(entry.key.as_bytes()).for_each(|(to, from)| *to = *from);
        (u128::from_be_bytes(start), entry)
    };
    let mut sorted: Vec<_> = entries.into_iter().map(abbreviate).collect();
    sorted.sort_by(|one, other| one.0.cmp(&other.0).then_with(|| one.1.order(other.1)));
    sorted.into_iter().map(|(_, entry)| entry).collect()
}

impl Chunk {
    /// Sorts and encodes `entries`.
    pub(super) fn of<'a>(segment: u32, entries: impl IntoIterator<Item = &'a KeyEntry>) -> Chunk {
        let sorted = sort(entries);
        let lowest = sorted.iter().map(|entry| entry.sequence).min().unwrap_or_default();
        let mut blocks = Vec::new();
        let mut block = BlockBuilder::default();
        for (entry, count) in sorted.iter().zip(1..) {
            block.put(lowest, entry, None);
            let is_full = block.bytes.len() >= BLOCK_BYTES
                && (!entry.key.is_strong_record() || block.bytes.len() >= PADDED_BLOCK_BYTES);
            if is_full || count == sorted.len() {
                blocks.push(block.bytes.as_slice().into());
                block.clear();
            }
        }
        let highest = sorted.chunk_by(|one, other| one.key.as_bytes() == other.key.as_bytes()).next_back();
        let edges = sorted.first().zip(highest.and_then(<[_]>::first)).map(|(&low, &high)| (low.clone(), high.clone()));
        Chunk { segment, lowest, blocks: blocks.into(), edges }
    }

    /// Returns the first entry of the first key in `direction`.
    pub(super) fn edge(&self, direction: Direction) -> Option<&KeyEntry> {
        let (low, high) = self.edges.as_ref()?;
        Some(if direction == Direction::Ascending { low } else { high })
    }

    /// Returns whether the chunk may have a key in `span`.
    pub(super) fn overlaps(&self, span: &Span) -> bool {
        self.edges
            .as_ref()
            .is_some_and(|(low, high)| low.key.as_bytes() < &*span.end && high.key.as_bytes() >= &*span.start)
    }

    /// Returns the first key of block `number`.
    pub(super) fn separator(&self, number: usize) -> Option<&[u8]> {
        self.blocks.get(number).map(|block| first_key(block))
    }

    pub(super) fn segment(&self) -> u32 {
        self.segment
    }

    /// Returns the base for the entries' relative sequence numbers.
    pub(super) fn lowest(&self) -> Sequence {
        self.lowest
    }

    /// Returns the first block that may hold `key` or a higher key. A key's entries may begin in the block before the
    /// one that starts with it.
    pub(super) fn first_block_for(&self, key: &[u8]) -> usize {
        self.blocks.partition_point(|block| first_key(block) < key).saturating_sub(1)
    }

    /// Returns block `number`, or `None` past the end.
    pub(super) fn block(&self, number: usize) -> Option<Block> {
        self.blocks.get(number).map(|bytes| Block::new(bytes.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_file::EntryKind;
    use dunlin_model::base::{Key, Keyspace};
    use dunlin_model::ring::PartitionId;

    /// The memory use of a node under write load depends on this.
    #[test]
    fn typical_entry_takes_less_than_half_its_unpacked_size() {
        let entry = |number: u32| KeyEntry {
            partition: PartitionId(number % 1024),
            key: Key::new(format!("user{:012}", number * 7919 % 100_000)).unwrap(),
            sequence: Sequence(1 << 40 | u64::from(number)),
            offset: (60 << 20) + number * 168,
            length: 168,
            content_bytes: 0,
            entry_hash: u64::MAX - u64::from(number),
            kind: EntryKind::Live,
            summary: None,
        };
        let entries: Vec<KeyEntry> = (0..2048).map(entry).collect();
        let chunk = Chunk::of(1, &entries);
        let bytes = size_of_val(&*chunk.blocks) + chunk.blocks.iter().map(|bytes| bytes.len()).sum::<usize>();
        assert!(2 * bytes < size_of_val(entries.as_slice()), "{bytes} bytes");
    }

    #[test]
    fn idempotency_records_share_their_padding() {
        let entry = |number: u8| KeyEntry {
            partition: PartitionId(0),
            key: Keyspace::Idempotency.key(&[number; 34]),
            sequence: Sequence(number.into()),
            offset: 0,
            length: 168,
            content_bytes: 80,
            entry_hash: 1,
            kind: EntryKind::Live,
            summary: None,
        };
        let entries: Vec<KeyEntry> = (0..=u8::MAX).map(entry).collect();
        let bytes: usize = Chunk::of(1, &entries).blocks.iter().map(|bytes| bytes.len()).sum();
        assert!(bytes < 100 * entries.len(), "{bytes} bytes");
    }
}
