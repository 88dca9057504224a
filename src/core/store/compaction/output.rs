//! The segment that a compaction writes.

use super::CompactionError;
use super::source::Source;
use crate::base::{Mutation, broken};
use crate::store::codec::{Codec, Stored};
use crate::store::frame::{FrameHeader, FramePosition, put_again};
use crate::store::identity::sync_directory;
use crate::store::key_file::{KeyEntry, KeyRun, key_file_name, write_key_file};
use crate::store::sealed::SealedSegment;
use crate::store::segment::{Origin, SEGMENT_HEADER_BYTES, SegmentHeader, segment_name, unfinished_name};
use crate::store::{Disk, FileName, Sequence};
use std::sync::Arc;

/// Bytes after which a sync is due at the latest. The log's own syncs wait behind them at the device: for 10 ms, if it writes 100 MiB/s.
pub(super) const MAX_SYNC_BYTES: u32 = 1 << 20;

/// A smaller segment is synced about so often: with those of a few KiB, crash states and simulation cut an output between its pieces, too.
const SYNCS_PER_SEGMENT: u64 = 4;

/// Bytes are gathered before they are written: few calls, and little memory.
const WRITES_PER_SYNC: u32 = 4;

/// A segment being written. It has another name until its contents are durable: what a crash leaves of it is
/// told from a segment of the log whatever its header has come to.
pub(super) struct Output<F> {
    number: u32,
    generation: u64,
    /// What was sealed when it was begun.
    through: Sequence,
    file: F,
    end: u32,
    /// Where the end was at the last sync.
    synced: u32,
    /// Written between two syncs.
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

    /// Adds a record, verified at its old place, under its own sequence.
    pub(super) fn put<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        entry: &KeyEntry,
        header: FrameHeader,
        payload: &Stored,
    ) -> Result<(), CompactionError> {
        let mut header = header;
        if broken(Mutation::CompactByPosition) {
            header.sequence = Sequence(self.through.0 + self.run.len() as u64 + 1);
        }
        let seat = FramePosition { segment: self.number, generation: self.generation, offset: self.end };
        let place = put_again(&self.codec, &mut self.pending, seat, &header, payload);
        self.end = self.end.checked_add(place.length).ok_or(CompactionError::Full)?;
        self.bytes += u64::from(place.length);
        let sequence = header.sequence;
        let (lowest, highest) = self.sequences.unwrap_or((sequence, sequence));
        self.sequences = Some((lowest.min(sequence), highest.max(sequence)));
        self.run.push(KeyEntry { sequence, offset: place.offset, length: place.length, ..entry.clone() });
        if self.pending.len() >= (self.sync_bytes / WRITES_PER_SYNC) as usize {
            self.flush(disk)?;
            if self.end - self.synced >= self.sync_bytes {
                disk.sync(&self.file).map_err(CompactionError::of_write)?;
                self.synced = self.end;
            }
        }
        Ok(())
    }

    /// Makes it a segment with a key file, durable as a whole. It counts once the manifest lists it.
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
        let sync = || if broken(Mutation::CompactBeforeDurable) { Ok(()) } else { disk.sync(&self.file) };
        let named = || disk.rename(&unfinished_name(self.number), &segment_name(self.number));
        written.and_then(|()| sync()).and_then(|()| named()).map_err(CompactionError::of_write)?;
        let key_file = write_key_file(disk, &self.run).map_err(CompactionError::of_write)?;
        sync_directory(disk).map_err(CompactionError::of_write)?;
        Ok(SealedSegment {
            segment: self.number,
            generation: self.generation,
            end: self.end,
            sequences: self.sequences,
            records: self.run.len() as u64,
            bytes: self.bytes,
            key_file: key_file.into(),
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

/// Takes away what was written of an output, as far as the disk lets us: an opening removes the rest.
pub(super) fn remove_output<D: Disk>(disk: &D, number: u32) {
    for name in output_names(number) {
        let _ = disk.remove(&name);
    }
}

/// The files that an output may have.
pub(super) fn output_names(number: u32) -> [FileName; 3] {
    [unfinished_name(number), segment_name(number), key_file_name(number)]
}
