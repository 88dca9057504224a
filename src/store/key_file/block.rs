//! Blocks of key file entries. Each key is prefix-compressed against the previous one.

use super::entry::EntryMeta;
use super::{EntryKind, KeyEntry, Summary};
use crate::Sequence;
use dunlin_model::base::PartitionKey;
use dunlin_model::base::limits::MAX_ENTRY_KEY_BYTES;
use dunlin_model::base::varint::{put_varint, take_bytes, take_varint};
use dunlin_model::ring::PartitionId;

/// Target block size: one read, and small enough to search linearly.
pub(super) const BLOCK_BYTES: usize = 16 << 10;

/// Flag in the kind byte that indicates an entry hash. Without it the hash is 0.
const HAS_HASH: u8 = 0x80;

/// The same for the size of the contents.
const HAS_SIZE: u8 = 0x40;

/// The same for the segment number, which only the entries of merged files have.
const HAS_SEGMENT: u8 = 0x20;

/// The same for the partition key.
const HAS_PARTITION_KEY: u8 = 0x10;

/// The same for the summary.
const HAS_SUMMARY: u8 = 0x08;

/// Offsets and lengths are multiples of 8. Rotating them right by three bits shortens their varints without losing
/// information.
const ROTATE_BITS: u32 = 3;

/// Builds one block.
#[derive(Debug, Default)]
pub(super) struct BlockBuilder {
    pub(super) bytes: Vec<u8>,
    key: Vec<u8>,
}

/// Iterates over the entries of one block.
#[derive(Debug, Default)]
pub(super) struct Block {
    bytes: Vec<u8>,
    at: usize,
    key: Vec<u8>,
    /// The segment that the last entry read names.
    pub(super) segment: Option<u32>,
}

/// A block has a valid checksum but malformed entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MalformedBlock;

impl BlockBuilder {
    /// Appends the next entry in sort order. Sequence numbers are stored relative to `lowest`.
    pub(super) fn put(&mut self, lowest: Sequence, entry: &KeyEntry, segment: Option<u32>) {
        let key = entry.key.as_bytes();
        let shared = shared_bytes(&self.key, key);
        let suffix = key.get(shared..).unwrap_or_default();
        put_varint(&mut self.bytes, shared as u64);
        put_varint(&mut self.bytes, suffix.len() as u64);
        self.bytes.extend_from_slice(suffix);
        let has_hash = if entry.entry_hash == 0 { 0 } else { HAS_HASH };
        let has_size = if entry.content_bytes == 0 { 0 } else { HAS_SIZE };
        let has_segment = if segment.is_some() { HAS_SEGMENT } else { 0 };
        let has_partition_key = if entry.key.partition_key().is_some() { HAS_PARTITION_KEY } else { 0 };
        let has_summary = if entry.summary.is_some() { HAS_SUMMARY } else { 0 };
        self.bytes.push(entry.kind as u8 | has_hash | has_size | has_segment | has_partition_key | has_summary);
        if let Some(partition_key) = entry.key.partition_key() {
            put_varint(&mut self.bytes, partition_key.encode().into());
        }
        if let Some(segment) = segment {
            put_varint(&mut self.bytes, u64::from(segment));
        }
        put_varint(&mut self.bytes, u64::from(entry.partition.0));
        put_varint(&mut self.bytes, entry.sequence.0.wrapping_sub(lowest.0));
        put_varint(&mut self.bytes, u64::from(entry.offset.rotate_right(ROTATE_BITS)));
        put_varint(&mut self.bytes, u64::from(entry.length.rotate_right(ROTATE_BITS)));
        if entry.entry_hash != 0 {
            self.bytes.extend_from_slice(&entry.entry_hash.to_le_bytes());
        }
        if entry.content_bytes != 0 {
            put_varint(&mut self.bytes, entry.content_bytes);
        }
        if let Some(summary) = &entry.summary {
            put_varint(&mut self.bytes, summary.as_bytes().len() as u64);
            self.bytes.extend_from_slice(summary.as_bytes());
        }
        self.key.truncate(shared);
        self.key.extend_from_slice(suffix);
    }

    /// Resets the builder for the next block.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.key.clear();
    }
}

impl Block {
    /// Wraps the bytes of a verified block.
    pub(super) fn new(bytes: Vec<u8>) -> Block {
        Block { bytes, ..Block::default() }
    }

    /// Returns the key of the last entry read.
    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Reads the next entry, or returns `None` at the end of the block. An error does not advance the position.
    pub(super) fn next(&mut self, lowest: Sequence) -> Result<Option<EntryMeta>, MalformedBlock> {
        let mut rest = self.bytes.get(self.at..).unwrap_or_default();
        if rest.is_empty() {
            return Ok(None);
        }
        let (shared, suffix, meta, segment) = take_entry(&mut rest, lowest).ok_or(MalformedBlock)?;
        let fits = shared <= self.key.len() && (1..=MAX_ENTRY_KEY_BYTES).contains(&(shared + suffix.len()));
        if !fits {
            return Err(MalformedBlock);
        }
        self.key.truncate(shared);
        self.key.extend_from_slice(suffix);
        self.segment = segment;
        self.at = self.bytes.len() - rest.len();
        Ok(Some(meta))
    }
}

/// Returns a block's first key, which is stored in full. Returns an empty slice for an empty block.
pub(super) fn first_key(mut block: &[u8]) -> &[u8] {
    take_entry(&mut block, Sequence(0)).map_or(&[], |(_, key, ..)| key)
}

/// Returns the length of the common prefix of `a` and `b`.
pub(super) fn shared_bytes(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn take_entry<'a>(rest: &mut &'a [u8], lowest: Sequence) -> Option<(usize, &'a [u8], EntryMeta, Option<u32>)> {
    let shared = usize::try_from(take_varint(rest)?).ok().filter(|shared| *shared <= MAX_ENTRY_KEY_BYTES)?;
    let suffix_bytes = usize::try_from(take_varint(rest)?).ok()?;
    let suffix = take_bytes(rest, suffix_bytes)?;
    let kind_byte = *take_bytes(rest, 1)?.first()?;
    let kind = kind_of(kind_byte & !(HAS_HASH | HAS_SIZE | HAS_SEGMENT | HAS_PARTITION_KEY | HAS_SUMMARY))?;
    let partition_key = match kind_byte & HAS_PARTITION_KEY {
        0 => None,
        _ => Some(PartitionKey::decode(take_varint(rest)?.try_into().ok()?)?),
    };
    let segment = if kind_byte & HAS_SEGMENT == 0 { None } else { Some(take_u32(rest)?) };
    let partition = PartitionId(take_u32(rest)?);
    let sequence = Sequence(lowest.0.checked_add(take_varint(rest)?)?);
    let offset = take_u32(rest)?.rotate_left(ROTATE_BITS);
    let length = take_u32(rest)?.rotate_left(ROTATE_BITS);
    let entry_hash = match kind_byte & HAS_HASH {
        0 => 0,
        _ => u64::from_le_bytes(take_bytes(rest, 8)?.try_into().ok()?),
    };
    let content_bytes = if kind_byte & HAS_SIZE == 0 { 0 } else { take_varint(rest)? };
    let mut summary = None;
    if kind_byte & HAS_SUMMARY != 0 {
        let bytes = usize::try_from(take_varint(rest)?).ok()?;
        summary = Some(Summary::from_bytes(take_bytes(rest, bytes)?));
    }
    let meta =
        EntryMeta { partition_key, partition, sequence, offset, length, entry_hash, content_bytes, kind, summary };
    Some((shared, suffix, meta, segment))
}

fn take_u32(rest: &mut &[u8]) -> Option<u32> {
    u32::try_from(take_varint(rest)?).ok()
}

fn kind_of(byte: u8) -> Option<EntryKind> {
    match byte {
        1 => Some(EntryKind::Live),
        2 => Some(EntryKind::LiveWithResidual),
        3 => Some(EntryKind::Tombstone),
        4 => Some(EntryKind::TombstoneWithResidual),
        5 => Some(EntryKind::Hint),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_cause_a_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
            lowest in any::<u64>(),
        ) {
            let mut block = Block::new(bytes);
            while let Ok(Some(_)) = block.next(Sequence(lowest)) {
                prop_assert!((1..=MAX_ENTRY_KEY_BYTES).contains(&block.key().len()));
            }
            let (before, after) = (block.next(Sequence(lowest)), block.next(Sequence(lowest)));
            prop_assert_eq!(before, after);
        }
    }
}
