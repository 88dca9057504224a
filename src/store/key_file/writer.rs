//! Writes key files.

use super::block::{BLOCK_BYTES, BlockBuilder, shared_bytes};
use super::filter::{Filter, key_hash};
use super::layout::{FileKind, Footer, PartPosition, encode_header};
use super::{KeyEntry, KeyRun};
use crate::cipher::SegmentKey;
use crate::disk::files::remove_if_exists;
use crate::format::sealed::KeyFileStamp;
use crate::{Disk, DiskError, Sequence};
use dunlin_model::base::Key;
use dunlin_model::base::varint::put_varint;

/// Size of the write buffer.
const WRITE_BYTES: usize = 256 << 10;

/// Target block size of a merged file. Every page of a listing reads and searches one block.
const MERGED_BLOCK_BYTES: usize = 4 << 10;

/// Writes a file in the key file format from sorted entries. Only the block index stays in memory.
pub(crate) struct KeyFileWriter<D: Disk> {
    file: D::File,
    segment_key: SegmentKey,
    /// The position of the first byte of `pending`.
    written: PartPosition,
    pending: Vec<u8>,
    header_checksum: u32,
    footer: Footer,
    index: Vec<u8>,
    block: BlockBuilder,
    block_bytes: usize,
    /// The last key of the previous block.
    before: Option<Key>,
}

/// Writes and syncs the key file of the run's segment, replacing any existing one. The caller must sync the directory.
/// On failure, the incomplete file is deleted.
pub(crate) fn write_key_file<D: Disk>(disk: &D, run: &KeyRun) -> Result<KeyFileStamp, DiskError> {
    write_run(disk, run, Vec::new())
}

/// Like [`write_key_file`] for the run of an index, but without a sync. `id_list` is stored without being interpreted.
pub(crate) fn write_index_file<D: Disk>(disk: &D, run: &KeyRun, id_list: &[u8]) -> Result<KeyFileStamp, DiskError> {
    write_run(disk, run, with_length(id_list))
}

fn with_length(list: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_varint(&mut bytes, list.len() as u64);
    bytes.extend_from_slice(list);
    bytes
}

/// `list` precedes the block index.
fn write_run<D: Disk>(disk: &D, run: &KeyRun, list: Vec<u8>) -> Result<KeyFileStamp, DiskError> {
    let name = run.kind().name(run.segment(), run.generation());
    remove_if_exists(disk, &name)?;
    let file = disk.create(&name)?;
    let written = write_parts(disk, file, run, list);
    if written.is_err() {
        // Free the space if possible. Nothing refers to the file, and the first error is the one to report.
        let _ = disk.remove(&name);
    }
    written
}

fn write_parts<D: Disk>(disk: &D, file: D::File, run: &KeyRun, list: Vec<u8>) -> Result<KeyFileStamp, DiskError> {
    let (lowest, keys) = statistics(run.entries::<D>());
    let mut writer = KeyFileWriter::new(file, run.segment(), run.generation(), run.segment_key().clone(), lowest);
    writer.index = list;
    let mut filter = Filter::for_keys(keys);
    let mut before = None;
    for entry in run.entries::<D>() {
        if before.as_ref() != Some(&entry.key) {
            filter.insert(key_hash(run.segment_key(), run.kind().filtered(entry.key.as_bytes())));
        }
        writer.put(disk, &entry, None)?;
        before = Some(entry.key);
    }
    let summary = writer.finish_with(disk, filter)?;
    // An index file that a crash has corrupted fails its checksums and is rebuilt.
    if run.kind() == FileKind::Keys {
        writer.sync(disk)?;
    }
    Ok(summary)
}

impl<D: Disk> KeyFileWriter<D> {
    fn new(file: D::File, segment: u32, generation: u64, segment_key: SegmentKey, lowest: Sequence) -> Self {
        let header = encode_header(segment, generation, segment_key.number);
        KeyFileWriter {
            file,
            segment_key,
            written: PartPosition { segment, generation, offset: 0 },
            header_checksum: crc32c::crc32c(&header),
            pending: header,
            footer: Footer { index_at: 0, filter_at: 0, entries: 0, lowest, highest: lowest },
            index: Vec::new(),
            block: BlockBuilder::default(),
            block_bytes: BLOCK_BYTES,
            before: None,
        }
    }

    /// Starts a merged file in the empty `file`. `segment_list` is stored without being interpreted.
    pub(crate) fn merged(file: D::File, stamp: u64, segment_key: SegmentKey, segment_list: &[u8]) -> Self {
        let index = with_length(segment_list);
        KeyFileWriter { index, block_bytes: MERGED_BLOCK_BYTES, ..Self::new(file, 0, stamp, segment_key, Sequence(0)) }
    }

    /// Appends the next entry in sort order. Only the entries of a merged file have a `segment`.
    pub(crate) fn put(&mut self, disk: &D, entry: &KeyEntry, segment: Option<u32>) -> Result<(), DiskError> {
        if self.block.bytes.is_empty() {
            let separator = separator_of(self.before.as_ref().map_or(&[], Key::as_bytes), entry.key.as_bytes());
            put_varint(&mut self.index, separator.len() as u64);
            self.index.extend_from_slice(separator);
        }
        self.block.put(self.footer.lowest, entry, segment);
        self.footer.entries += 1;
        self.footer.highest = self.footer.highest.max(entry.sequence);
        if self.block.bytes.len() >= self.block_bytes {
            self.before = Some(entry.key.clone());
            self.end_block();
        }
        if self.pending.len() >= WRITE_BYTES { self.flush(disk) } else { Ok(()) }
    }

    /// Syncs the bytes that have left the write buffer.
    pub(crate) fn sync(&self, disk: &D) -> Result<(), DiskError> {
        disk.sync(&self.file)
    }

    /// Completes a merged file, without syncing it.
    pub(crate) fn finish(mut self, disk: &D) -> Result<KeyFileStamp, DiskError> {
        self.finish_with(disk, Filter::for_keys(0))
    }

    fn finish_with(&mut self, disk: &D, filter: Filter) -> Result<KeyFileStamp, DiskError> {
        if !self.block.bytes.is_empty() {
            self.end_block();
        }
        let position = self.position();
        let start = self.pending.len();
        encrypt_part(&self.segment_key, position, &mut self.index);
        self.pending.append(&mut self.index);
        self.footer.index_at = position.offset;
        self.footer.filter_at = self.position().offset;
        self.pending.extend(filter.into_lines(self.position()).flatten());
        self.pending.extend(self.footer.encode());
        let checksum = crc32c::crc32c_append(self.header_checksum, self.pending.get(start..).unwrap_or_default());
        self.pending.extend(checksum.to_le_bytes());
        self.flush(disk)?;
        Ok(KeyFileStamp { entries: self.footer.entries, bytes: self.written.offset, checksum })
    }

    /// Buffers the current block and completes its entry in the block index.
    fn end_block(&mut self) {
        let position = self.position();
        encrypt_part(&self.segment_key, position, &mut self.block.bytes);
        put_varint(&mut self.index, self.block.bytes.len() as u64);
        self.index.extend(position.checksum(&self.block.bytes).to_le_bytes());
        self.pending.extend_from_slice(&self.block.bytes);
        self.block.clear();
    }

    /// Returns the position of the next byte.
    fn position(&self) -> PartPosition {
        PartPosition { offset: self.written.offset + self.pending.len() as u64, ..self.written }
    }

    fn flush(&mut self, disk: &D) -> Result<(), DiskError> {
        disk.write_at(&self.file, self.written.offset, &self.pending)?;
        self.written = self.position();
        self.pending.clear();
        Ok(())
    }
}

/// Encrypts a part destined for `position`, if the file is encrypted.
fn encrypt_part(segment_key: &SegmentKey, position: PartPosition, part: &mut Vec<u8>) {
    if let Some(key) = &segment_key.key {
        key.encrypt_part(position.cipher_position(&position.associated_data()), part);
    }
}

/// Returns the shortest prefix of `key` that sorts after `before`, or all of `key` if they are equal.
fn separator_of<'a>(before: &[u8], key: &'a [u8]) -> &'a [u8] {
    key.get(..=shared_bytes(before, key)).unwrap_or(key)
}

/// Returns the lowest sequence number and the number of distinct keys of sorted entries.
fn statistics(entries: impl Iterator<Item = KeyEntry>) -> (Sequence, u64) {
    let mut lowest = None;
    let mut keys = 0;
    let mut before = None;
    for KeyEntry { key, sequence, .. } in entries {
        lowest = Some(sequence.min(lowest.unwrap_or(sequence)));
        if before.as_ref() != Some(&key) {
            keys += 1;
        }
        before = Some(key);
    }
    (lowest.unwrap_or_default(), keys)
}
