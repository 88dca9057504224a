//! Point lookups, sampling and ordered iteration on a key file.

use super::block::Block;
use super::block_list::BlockList;
use super::cursor::Blocks;
use super::filter::{LINE_BYTES, key_hash, line_allows, line_of, line_position};
use super::layout::{FOOTER_BYTES, FOOTER_CHECKSUM_AT, FileKind, Footer, HEADER_BYTES, PartPosition, check_header};
use super::{KeyCursor, KeyEntry, KeyFileError};
use crate::cipher::{DataKeys, SegmentKey};
use crate::format::bytes::u32_at;
use crate::format::names::key_file_name;
use crate::format::sealed::{KeyFileStamp, SealedSegment};
use crate::{Disk, DiskError, Sequence};
use dunlin_model::base::varint::{take_bytes, take_varint};
use dunlin_model::base::{Key, Random};
use std::sync::Arc;

/// Read size for data that is only checksummed.
const VERIFY_BYTES: u64 = 64 << 10;

/// Number of entries sampled per block. Kept low because neighboring keys tend to be overwritten together.
const SAMPLES_PER_BLOCK: usize = 4;

/// An open key file. Clones and cursors share the file descriptor and the block index.
pub(crate) struct KeyFile<D: Disk> {
    parts: Arc<Parts<D>>,
}

/// The shared state of an open key file.
pub(super) struct Parts<D: Disk> {
    bytes: Bytes<D>,
    footer: Footer,
    summary: KeyFileStamp,
    blocks: BlockList,
    /// The segments of a merged file, or the definitions of an index file.
    list: Vec<u8>,
}

/// Whether a key file stays open between reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Descriptor {
    /// The file stays open, so it remains readable after it is deleted.
    Kept,
    /// The file is opened for each read, which saves a file descriptor.
    PerRead,
}

/// The verified parts of a key file, excluding its blocks and its filter.
struct Metadata {
    footer: Footer,
    summary: KeyFileStamp,
    /// The block index as stored, possibly encrypted.
    index: Vec<u8>,
}

/// Raw access to the bytes of a key file.
struct Bytes<D: Disk> {
    disk: Arc<D>,
    /// `None` if the file is opened for each read.
    file: Option<D::File>,
    kind: FileKind,
    segment: u32,
    generation: u64,
    segment_key: SegmentKey,
}

impl<D: Disk> Clone for KeyFile<D> {
    fn clone(&self) -> Self {
        KeyFile { parts: self.parts.clone() }
    }
}

impl<D: Disk> KeyFile<D> {
    /// Opens a segment's key file and verifies everything except the blocks, which are verified when read.
    pub(crate) fn open(
        disk: Arc<D>,
        segment: u32,
        generation: u64,
        segment_key: SegmentKey,
        descriptor: Descriptor,
    ) -> Result<Self, KeyFileError> {
        let file = disk.open(&key_file_name(segment))?;
        let mut parts =
            Parts::read(Bytes { disk, file: Some(file), kind: FileKind::Keys, segment, generation, segment_key })?;
        if descriptor == Descriptor::PerRead {
            parts.bytes.file = None;
        }
        Ok(KeyFile { parts: Arc::new(parts) })
    }

    /// Opens a sealed segment's key file and checks it against the manifest.
    pub(crate) fn open_sealed(
        disk: Arc<D>,
        keys: &DataKeys,
        sealed: &SealedSegment,
        descriptor: Descriptor,
    ) -> Result<Self, KeyFileError> {
        let file = Self::open(disk, sealed.segment, sealed.generation, keys.segment_key(sealed.data_key), descriptor)?;
        if sealed.key_file != file.summary() {
            return Err(file.parts.corrupt("does not match the manifest"));
        }
        Ok(file)
    }

    /// Opens a segment's index file, and returns it with its encoded list of ids. It takes no file descriptor between reads.
    pub(crate) fn open_index(
        disk: Arc<D>,
        segment: u32,
        stamp: u64,
        segment_key: SegmentKey,
    ) -> Result<(Self, Vec<u8>), KeyFileError> {
        Self::open_with_list(Bytes { disk, file: None, kind: FileKind::Index, segment, generation: stamp, segment_key })
    }

    /// Opens a merged file, and returns it with its encoded list of segments. It takes no file descriptor between reads.
    pub(crate) fn open_merged(
        disk: Arc<D>,
        family: u64,
        stamp: u64,
        segment_key: SegmentKey,
    ) -> Result<(Self, Vec<u8>), KeyFileError> {
        let kind = FileKind::Merged { family };
        Self::open_with_list(Bytes { disk, file: None, kind, segment: 0, generation: stamp, segment_key })
    }

    fn open_with_list(bytes: Bytes<D>) -> Result<(Self, Vec<u8>), KeyFileError> {
        let mut parts = Parts::read(bytes)?;
        let list = std::mem::take(&mut parts.list);
        Ok((KeyFile { parts: Arc::new(parts) }, list))
    }

    /// Returns the summary of an encrypted key file whose data key is unavailable. The blocks are not verified, because
    /// their checksums are in the encrypted block index.
    pub(crate) fn summary_of_locked(
        disk: Arc<D>,
        segment: u32,
        generation: u64,
        segment_key: SegmentKey,
    ) -> Result<KeyFileStamp, KeyFileError> {
        let file = Some(disk.open(&key_file_name(segment))?);
        let bytes = Bytes { disk, file, kind: FileKind::Keys, segment, generation, segment_key };
        bytes.read_metadata().map(|metadata| metadata.summary)
    }

    /// Returns the summary to compare with the manifest.
    pub(crate) fn summary(&self) -> KeyFileStamp {
        self.parts.summary
    }

    /// Returns whether the file may hold `key`, which is a term in an index file. `false` is certain. `true` is also
    /// returned for about 1% of absent keys, and when the filter is unreadable.
    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        self.parts.filter_allows(key_hash(&self.parts.bytes.segment_key, key)).unwrap_or(true)
    }

    /// Returns all entries of `key`, newest first.
    pub(crate) fn get(&self, key: &Key) -> Result<Vec<KeyEntry>, KeyFileError> {
        let mut cursor = self.iter_from(key.as_bytes());
        let mut found = Vec::new();
        while let Some(meta) = cursor.advance()? {
            if cursor.key() != key.as_bytes() {
                break;
            }
            if meta.partition_key == key.partition_key() {
                found.push(KeyEntry::new(key.as_bytes(), meta));
            }
        }
        Ok(found)
    }

    /// Returns `count` entries sampled with replacement, or none if the file is empty. Takes several entries per block
    /// to limit reads.
    pub(crate) fn sample(&self, random: &mut Random, count: usize) -> Result<Vec<KeyEntry>, KeyFileError> {
        let blocks = self.parts.blocks.len();
        let mut sampled = Vec::with_capacity(count);
        while blocks > 0 && sampled.len() < count {
            let entries = self.parts.entries_of(random.below(blocks as u64) as usize)?;
            let more = SAMPLES_PER_BLOCK.min(count - sampled.len());
            sampled.extend((0..more).filter_map(|_| random.pick(&entries).cloned()));
            if entries.is_empty() {
                return Err(self.parts.corrupt("a block is empty"));
            }
        }
        Ok(sampled)
    }

    /// Returns a cursor over the entries whose key is at least `start`.
    pub(crate) fn iter_from(&self, start: &[u8]) -> KeyCursor<D> {
        KeyCursor::new(Blocks::File(self.parts.clone()), start)
    }
}

impl<D: Disk> Parts<D> {
    fn read(bytes: Bytes<D>) -> Result<Self, KeyFileError> {
        let Metadata { footer, summary, index } = bytes.read_metadata()?;
        let index = bytes.decrypted(footer.index_at, index)?;
        let mut index = index.as_slice();
        let malformed = || bytes.corrupt("the block index is malformed");
        let list_bytes = if bytes.kind == FileKind::Keys { Some(0) } else { take_varint(&mut index) };
        let list = list_bytes.and_then(|length| take_bytes(&mut index, usize::try_from(length).ok()?));
        let list = list.ok_or_else(malformed)?.to_vec();
        let blocks = BlockList::decode(index, footer.index_at).ok_or_else(malformed)?;
        Ok(Parts { summary, bytes, footer, blocks, list })
    }

    pub(super) fn segment(&self) -> u32 {
        self.bytes.segment
    }

    /// Returns the base for the entries' relative sequence numbers.
    pub(super) fn lowest(&self) -> Sequence {
        self.footer.lowest
    }

    /// Returns the first block that may hold `key` or a higher key.
    pub(super) fn first_block_for(&self, key: &[u8]) -> usize {
        self.blocks.first_for(key)
    }

    /// Returns the separator of block `number`.
    pub(super) fn separator(&self, number: usize) -> Option<&[u8]> {
        Some(self.blocks.separator(&self.blocks.get(number)?))
    }

    /// Reads and verifies block `number`. Returns `None` past the end.
    pub(super) fn block(&self, number: usize) -> Result<Option<Block>, KeyFileError> {
        let Some(location) = self.blocks.get(number) else { return Ok(None) };
        let bytes = self.bytes.read(location.offset, location.length as u64)?;
        if self.bytes.position(location.offset).checksum(&bytes) != location.checksum {
            return Err(self.corrupt("block checksum mismatch"));
        }
        Ok(Some(Block::new(self.bytes.decrypted(location.offset, bytes)?)))
    }

    fn entries_of(&self, number: usize) -> Result<Vec<KeyEntry>, KeyFileError> {
        let mut block = self.block(number)?.unwrap_or_default();
        let mut entries = Vec::new();
        let broken = |_| self.corrupt("a block has a valid checksum but malformed entries");
        while let Some(meta) = block.next(self.lowest()).map_err(broken)? {
            entries.push(KeyEntry::new(block.key(), meta));
        }
        Ok(entries)
    }

    fn corrupt(&self, reason: &'static str) -> KeyFileError {
        self.bytes.corrupt(reason)
    }

    /// Returns whether the filter may contain `hash`, or `None` if the filter is unreadable.
    fn filter_allows(&self, hash: u64) -> Option<bool> {
        let begin = self.footer.filter_at;
        let lines = self.summary.bytes.checked_sub(begin + FOOTER_BYTES as u64)? / LINE_BYTES as u64;
        if lines == 0 {
            return Some(false);
        }
        let position = line_position(self.bytes.position(begin), line_of(hash, lines));
        let line = self.bytes.read(position.offset, LINE_BYTES as u64).ok()?;
        line_allows(position, &line, hash)
    }
}

impl<D: Disk> Bytes<D> {
    /// Reads the header, block index, filter and footer, and verifies their checksum.
    fn read_metadata(&self) -> Result<Metadata, KeyFileError> {
        let header = self.read(0, HEADER_BYTES as u64)?;
        check_header(&header, self.segment, self.generation, self.segment_key.number)?;
        let length = self.with_file(|disk, file| disk.len(file))?;
        let footer_at = length
            .checked_sub(FOOTER_BYTES as u64)
            .ok_or_else(|| self.corrupt("the file is too short for a footer"))?;
        let footer_bytes = self.read(footer_at, FOOTER_BYTES as u64)?;
        let footer = Footer::decode(&footer_bytes)
            .filter(|footer| footer.fits(footer_at))
            .ok_or_else(|| self.corrupt("the footer has invalid offsets"))?;
        let index = self.read(footer.index_at, footer.filter_at - footer.index_at)?;
        let mut checksum = crc32c::crc32c_append(crc32c::crc32c(&header), &index);
        checksum = self.checksum_of(checksum, footer.filter_at, footer_at)?;
        let own = footer_bytes.get(..FOOTER_CHECKSUM_AT).unwrap_or_default();
        checksum = crc32c::crc32c_append(checksum, own);
        if u32_at(&footer_bytes, FOOTER_CHECKSUM_AT) != Some(checksum) {
            return Err(self.corrupt("footer checksum mismatch"));
        }
        Ok(Metadata { footer, summary: KeyFileStamp { entries: footer.entries, bytes: length, checksum }, index })
    }

    /// Reads exactly `length` bytes at `offset`.
    fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>, KeyFileError> {
        let length = usize::try_from(length).map_err(|_| self.corrupt("a part is too large to load"))?;
        let bytes = self.with_file(|disk, file| disk.read_at(file, offset, length))?;
        if bytes.len() == length { Ok(bytes) } else { Err(self.corrupt("the file is truncated")) }
    }

    fn with_file<T>(&self, call: impl FnOnce(&D, &D::File) -> Result<T, DiskError>) -> Result<T, DiskError> {
        match &self.file {
            Some(file) => call(&self.disk, file),
            None => call(&self.disk, &self.disk.open(&self.kind.name(self.segment, self.generation))?),
        }
    }

    /// Decrypts the part read from `offset`, if the file is encrypted.
    fn decrypted(&self, offset: u64, part: Vec<u8>) -> Result<Vec<u8>, KeyFileError> {
        let position = self.position(offset);
        match &self.segment_key {
            SegmentKey { number: 0, .. } => Ok(part),
            SegmentKey { key: None, .. } => Err(self.corrupt("the data key is unavailable")),
            SegmentKey { key: Some(key), .. } => key
                .decrypt_part(position.cipher_position(&position.associated_data()), &part)
                .ok_or_else(|| self.corrupt("the checksum is valid but decryption failed")),
        }
    }

    /// Extends `checksum` over the bytes from `begin` to `end`.
    fn checksum_of(&self, mut checksum: u32, begin: u64, end: u64) -> Result<u32, KeyFileError> {
        let mut at = begin;
        while at < end {
            let bytes = self.read(at, VERIFY_BYTES.min(end - at))?;
            checksum = crc32c::crc32c_append(checksum, &bytes);
            at += bytes.len() as u64;
        }
        Ok(checksum)
    }

    fn position(&self, offset: u64) -> PartPosition {
        PartPosition { segment: self.segment, generation: self.generation, offset }
    }

    fn corrupt(&self, reason: &'static str) -> KeyFileError {
        KeyFileError::Corrupt { segment: self.segment, reason }
    }
}
