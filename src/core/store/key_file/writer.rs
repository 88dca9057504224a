//! Writes key files.

use super::block::{BLOCK_BYTES, BlockBuilder, shared_bytes};
use super::filter::{Filter, key_hash};
use super::layout::{FileKind, Footer, KeyFileSummary, PartPosition, encode_header};
use super::{KeyEntry, KeyRun};
use crate::store::disk::files::remove_if_exists;
use crate::store::{Disk, DiskError, Sequence};
use dunlin_model::base::Key;
use dunlin_model::base::varint::put_varint;

/// Size of the write buffer.
const WRITE_BYTES: usize = 256 << 10;

/// Writes and syncs the key file of the run's segment, replacing any existing one. The caller must sync the directory.
/// On failure, the incomplete file is deleted.
pub(crate) fn write_key_file<D: Disk>(disk: &D, run: &KeyRun) -> Result<KeyFileSummary, DiskError> {
    let name = run.kind().name(run.segment(), run.generation());
    remove_if_exists(disk, &name)?;
    let file = disk.create(&name)?;
    let written = write_parts(disk, &file, run);
    if written.is_err() {
        // Free the space if possible. Nothing refers to the file, and the first error is the one to report.
        let _ = disk.remove(&name);
    }
    written
}

fn write_parts<D: Disk>(disk: &D, file: &D::File, run: &KeyRun) -> Result<KeyFileSummary, DiskError> {
    let (range, keys) = statistics(run.entries::<D>());
    let mut output = Output { disk, file, written: 0, pending: Vec::new() };
    let header = encode_header(run.segment(), run.generation(), run.segment_key().number);
    output.put(&header)?;
    let (mut index, filter) = write_blocks(&mut output, run, range.0, Filter::for_keys(keys))?;
    let index_at = output.at();
    encrypt_part(run, index_at, &mut index);
    output.put(&index)?;
    let filter_at = output.at();
    let mut checksum = crc32c::crc32c_append(crc32c::crc32c(&header), &index);
    for line in
        filter.into_lines(PartPosition { segment: run.segment(), generation: run.generation(), offset: filter_at })
    {
        checksum = crc32c::crc32c_append(checksum, &line);
        output.put(&line)?;
    }
    let footer = Footer { index_at, filter_at, entries: run.len() as u64, lowest: range.0, highest: range.1 };
    let mut footer_bytes = footer.encode();
    checksum = crc32c::crc32c_append(checksum, &footer_bytes);
    footer_bytes.extend(checksum.to_le_bytes());
    output.put(&footer_bytes)?;
    output.flush()?;
    // An index file that a crash has corrupted fails its checksums and is rebuilt.
    if run.kind() == FileKind::Keys {
        disk.sync(file)?;
    }
    Ok(footer.summary(output.at(), checksum))
}

/// Writes the blocks. Returns the block index and the populated filter.
fn write_blocks<D: Disk>(
    output: &mut Output<'_, D>,
    run: &KeyRun,
    lowest: Sequence,
    mut filter: Filter,
) -> Result<(Vec<u8>, Filter), DiskError> {
    let (mut index, mut block) = (Vec::new(), BlockBuilder::default());
    let (mut before, mut separator) = (None, Vec::new());
    for entry in run.entries::<D>() {
        if before.as_ref() != Some(&entry.key) {
            filter.insert(key_hash(run.segment_key(), run.kind().filtered(entry.key.as_bytes())));
        }
        if block.bytes.is_empty() {
            separator = separator_of(before.as_ref().map_or(&[], Key::as_bytes), entry.key.as_bytes()).to_vec();
        }
        block.put(lowest, &entry);
        before = Some(entry.key);
        if block.bytes.len() >= BLOCK_BYTES {
            end_block(output, run, &mut index, &separator, &mut block)?;
        }
    }
    if !block.bytes.is_empty() {
        end_block(output, run, &mut index, &separator, &mut block)?;
    }
    Ok((index, filter))
}

/// Writes one block and appends its entry to the block index.
fn end_block<D: Disk>(
    output: &mut Output<'_, D>,
    run: &KeyRun,
    index: &mut Vec<u8>,
    separator: &[u8],
    block: &mut BlockBuilder,
) -> Result<(), DiskError> {
    let position = encrypt_part(run, output.at(), &mut block.bytes);
    put_varint(index, separator.len() as u64);
    index.extend_from_slice(separator);
    put_varint(index, block.bytes.len() as u64);
    index.extend(position.checksum(&block.bytes).to_le_bytes());
    output.put(&block.bytes)?;
    block.clear();
    Ok(())
}

/// Encrypts a part destined for `offset`, if the segment is encrypted. Returns the part's position.
fn encrypt_part(run: &KeyRun, offset: u64, part: &mut Vec<u8>) -> PartPosition {
    let position = PartPosition { segment: run.segment(), generation: run.generation(), offset };
    if let Some(key) = &run.segment_key().key {
        key.encrypt_part(position.cipher_position(&position.associated_data()), part);
    }
    position
}

/// Returns the shortest prefix of `key` that sorts after `before`, or all of `key` if they are equal.
fn separator_of<'a>(before: &[u8], key: &'a [u8]) -> &'a [u8] {
    key.get(..=shared_bytes(before, key)).unwrap_or(key)
}

/// Returns the sequence range and the number of distinct keys of sorted entries.
fn statistics(entries: impl Iterator<Item = KeyEntry>) -> ((Sequence, Sequence), u64) {
    let (mut range, mut keys, mut before) = (None, 0, None);
    for KeyEntry { key, sequence, .. } in entries {
        let (low, high) = range.unwrap_or((sequence, sequence));
        range = Some((low.min(sequence), high.max(sequence)));
        keys += u64::from(before.as_ref() != Some(&key));
        before = Some(key);
    }
    (range.unwrap_or_default(), keys)
}

/// A buffered, append-only file writer.
struct Output<'a, D: Disk> {
    disk: &'a D,
    file: &'a D::File,
    written: u64,
    pending: Vec<u8>,
}

impl<D: Disk> Output<'_, D> {
    /// Returns the offset of the next byte.
    fn at(&self) -> u64 {
        self.written + self.pending.len() as u64
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.pending.extend_from_slice(bytes);
        if self.pending.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        self.disk.write_at(self.file, self.written, &self.pending)?;
        self.written = self.at();
        self.pending.clear();
        Ok(())
    }
}
