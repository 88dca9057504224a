//! Writes the output segment of a compaction.

use super::CompactionError;
use super::source::Source;
use crate::codec::{Codec, Stored};
use crate::format::names::{key_file_name, segment_name, unfinished_name};
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyEntry, KeyRun, write_key_file};
use crate::segment::frame::{FrameHeader, FramePosition, put_copy};
use crate::segment::header::{Origin, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::{Disk, FileName, Sequence};
use std::sync::Arc;

/// Maximum bytes written between syncs. Appends queue behind such a sync, for about 10 ms at 100 MiB/s.
pub(super) const MAX_SYNC_BYTES: u32 = 1 << 20;

/// Small segments are synced about this many times, so that crash tests and the simulator also cover partly synced
/// outputs.
const SYNCS_PER_SEGMENT: u64 = 4;

/// Number of buffered writes between syncs.
const WRITES_PER_SYNC: u32 = 4;

/// An output segment being written. It has a temporary name until it is durable, so that recovery can recognize an
/// interrupted output even if its header is torn.
pub(super) struct Output<F> {
    number: u32,
    generation: u64,
    /// The last sealed sequence number when the compaction began.
    through: Sequence,
    file: F,
    end: u32,
    /// The end offset at the last sync.
    synced: u32,
    /// The number of bytes between syncs.
    sync_bytes: u32,
    pending: Vec<u8>,
    run: KeyRun,
    sequences: Option<(Sequence, Sequence)>,
    bytes: u64,
    codec: Arc<Codec>,
}

impl<F> Output<F> {
    pub(super) fn create<D: Disk<File = F>>(
        source: &Source<D>,
        (number, generation): (u32, u64),
    ) -> Result<Self, CompactionError> {
        let file = source.disk.create(&unfinished_name(number)).map_err(CompactionError::of_write)?;
        let codec = source.reader.codec().clone();
        Ok(Output {
            number,
            generation,
            through: source.through,
            file,
            end: SEGMENT_HEADER_BYTES as u32,
            synced: 0,
            sync_bytes: (source.segment_bytes / SYNCS_PER_SEGMENT).min(MAX_SYNC_BYTES.into()) as u32,
            pending: Vec::new(),
            run: KeyRun::new(number, generation, codec.current_key()),
            sequences: None,
            bytes: 0,
            codec,
        })
    }

    /// Appends a verified record, keeping its sequence number.
    pub(super) fn put<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        entry: &KeyEntry,
        header: FrameHeader,
        payload: &Stored,
    ) -> Result<(), CompactionError> {
        let position = FramePosition { segment: self.number, generation: self.generation, offset: self.end };
        let location = put_copy(&self.codec, &mut self.pending, position, &header, payload);
        self.end = self.end.checked_add(location.length).ok_or(CompactionError::Full)?;
        self.bytes += u64::from(location.length);
        let sequence = header.sequence;
        let (lowest, highest) = self.sequences.unwrap_or((sequence, sequence));
        self.sequences = Some((lowest.min(sequence), highest.max(sequence)));
        self.run.push(KeyEntry { sequence, offset: location.offset, length: location.length, ..entry.clone() });
        if self.pending.len() >= (self.sync_bytes / WRITES_PER_SYNC) as usize {
            self.flush(disk)?;
            if self.end - self.synced >= self.sync_bytes {
                disk.sync(&self.file).map_err(CompactionError::of_write)?;
                self.synced = self.end;
            }
        }
        Ok(())
    }

    /// Durably completes the segment and its key file. They become part of the log when the manifest lists them.
    pub(super) fn finish<D: Disk<File = F>>(mut self, disk: &D) -> Result<SealedSegment, CompactionError> {
        self.flush(disk)?;
        let header = SegmentHeader {
            segment: self.number,
            generation: self.generation,
            first: self.sequences.map_or(Sequence(0), |(lowest, _)| lowest),
            durable_before: self.through,
            predecessor: 0,
            predecessor_end: 0,
            cut_after: Sequence(u64::MAX),
            origin: Origin::Compacted,
            data_key: self.run.segment_key().number,
        };
        let written = disk.write_at(&self.file, 0, &header.encode());
        let named = || disk.rename(&unfinished_name(self.number), &segment_name(self.number));
        written.and_then(|()| disk.sync(&self.file)).and_then(|()| named()).map_err(CompactionError::of_write)?;
        let key_file = write_key_file(disk, &self.run).map_err(CompactionError::of_write)?;
        disk.sync_dir().map_err(CompactionError::of_write)?;
        Ok(SealedSegment {
            segment: self.number,
            generation: self.generation,
            end: self.end,
            sequences: self.sequences,
            records: self.run.len() as u64,
            bytes: self.bytes,
            key_file,
            data_key: self.run.segment_key().number,
        })
    }

    fn flush<D: Disk<File = F>>(&mut self, disk: &D) -> Result<(), CompactionError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let at = u64::from(self.end) - self.pending.len() as u64;
        disk.write_at(&self.file, at, &self.pending).map_err(CompactionError::of_write)?;
        self.pending.clear();
        Ok(())
    }
}

/// Deletes an output's files, ignoring errors. Recovery deletes any that remain.
pub(crate) fn remove_output<D: Disk>(disk: &D, number: u32) {
    for name in output_names(number) {
        let _ = disk.remove(&name);
    }
}

/// Returns the names of all files that an output may have created.
pub(super) fn output_names(number: u32) -> [FileName; 3] {
    [unfinished_name(number), segment_name(number), key_file_name(number)]
}
