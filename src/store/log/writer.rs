//! Writes batches to the active segment and rolls over to a new segment when it is full.

use super::allocator::{NextSegment, PAGE_BYTES, Preallocation, SegmentAllocator};
use super::claim::claim_of;
use super::directory::{AppendError, LogDirectory};
use super::manifest::ManifestStore;
use crate::disk::reserve::{SegmentUse, SpaceClaim};
use crate::format::manifest::Durability;
use crate::segment::frame::{EncodedRecord, FramePosition};
use crate::segment::header::{Origin, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::identifiers::IdentifierWriter;
use crate::segment::tail::TailSegment;
use crate::{Disk, RecordLocation, Sequence};
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum size of a batch, because offsets in a segment are 32 bits.
const MAX_BATCH_BYTES: usize = u32::MAX as usize - SEGMENT_HEADER_BYTES - PAGE_BYTES;

/// A larger batch is checked against the free space even if it fits into the active segment.
const MAX_UNCHECKED_BYTES: usize = 256 << 10;

/// Owns the unsealed segments and tracks how much of the log is written and synced.
pub(crate) struct Writer<D: Disk> {
    allocator: SegmentAllocator<D::File>,
    /// False while recovery is writing. New segments are then not added to the manifest yet.
    is_serving: bool,
    active: Option<Active<D::File>>,
    /// Segments waiting to be sealed, oldest first. More than a few accumulate only while the disk is full.
    finished: VecDeque<Arc<TailSegment>>,
    /// The last segment that recovery found, and the end offset of its valid data.
    predecessor: (u32, u32),
    last: Sequence,
    durable: Sequence,
    written_bytes: u64,
}

/// The segment that receives appends.
struct Active<F> {
    tail: TailSegment,
    file: Arc<F>,
    /// The file's length.
    bytes: u32,
    batches: u32,
    identifiers: IdentifierWriter<F>,
}

impl<D: Disk> Writer<D> {
    /// Creates a writer for recovery, which continues after the `finished` segments found on disk.
    pub(crate) fn recovering(
        allocator: SegmentAllocator<D::File>,
        finished: VecDeque<Arc<TailSegment>>,
        predecessor: (u32, u32),
        last: Sequence,
        durable: Sequence,
    ) -> Self {
        Writer { allocator, is_serving: false, active: None, finished, predecessor, last, durable, written_bytes: 0 }
    }

    /// Ends recovery. Everything written so far must be synced.
    pub(crate) fn start_serving(&mut self) {
        self.is_serving = true;
        self.durable = self.last;
    }

    /// Returns the last sequence number written.
    pub(crate) fn last(&self) -> Sequence {
        self.last
    }

    /// Returns the sequence number up to which the log is synced.
    pub(crate) fn durable(&self) -> Sequence {
        self.durable
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.active.as_ref().map_or(0, |active| active.bytes - active.tail.end).into()
    }

    /// Returns the number of the active segment, or 0 if there is none.
    pub(crate) fn active_segment(&self) -> u32 {
        self.active.as_ref().map_or(0, |active| active.tail.segment)
    }

    /// Returns the unsealed segments, oldest first.
    pub(crate) fn tails(&self) -> impl Iterator<Item = &TailSegment> + Clone {
        self.finished.iter().map(|tail| &**tail).chain(self.active.as_ref().map(|active| &active.tail))
    }

    pub(super) fn has_empty_segment(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.tail.records == 0)
    }

    pub(super) fn finished_count(&self) -> usize {
        self.finished.len()
    }

    /// Returns a finished segment so that recovery can add the records that it replays.
    pub(crate) fn finished_mut(&mut self, segment: u32) -> Option<&mut TailSegment> {
        let tail = self.finished.iter_mut().find(|tail| tail.segment == segment)?;
        Some(Arc::get_mut(tail).expect("no job shares a segment during recovery"))
    }

    /// Returns the oldest finished segment, if all its records are durable.
    pub(super) fn next_to_seal(&self) -> Option<&Arc<TailSegment>> {
        self.finished.front().filter(|tail| tail.highest() <= self.durable)
    }

    /// Removes the oldest finished segment.
    pub(crate) fn pop_finished(&mut self) -> Option<Arc<TailSegment>> {
        self.finished.pop_front()
    }

    /// Stops writing to the active segment, and queues it for sealing unless it is empty.
    pub(super) fn finish_active(&mut self) {
        let tail = self.active.take().map(|active| active.tail).filter(|tail| tail.records > 0);
        self.finished.extend(tail.map(Arc::new));
    }

    pub(super) fn allocator(&mut self) -> &mut SegmentAllocator<D::File> {
        &mut self.allocator
    }

    /// Returns whether the next segment should be preallocated. Waiting until the active one is half full leaves
    /// enough time and saves the space on an idle log.
    pub(super) fn needs_preallocation(&self, disk: &D) -> bool {
        let half_full = self.active.as_ref().is_some_and(|active| active.tail.end > active.bytes / 2);
        half_full && self.allocator.wants_spare(disk)
    }

    pub(super) fn begin_preallocation(&mut self) -> Preallocation {
        let batch_bytes = self.active.as_ref().and_then(|active| active.tail.end.checked_div(active.batches));
        self.allocator.begin_preallocation(batch_bytes.unwrap_or(0))
    }

    pub(super) fn expedite_preallocation(&self) {
        self.allocator.expedite();
    }

    /// Writes `records` to one segment with a single call, without syncing. Returns their locations.
    pub(crate) fn write(
        &mut self,
        directory: &mut LogDirectory<D>,
        manifest: &mut ManifestStore,
        records: &[EncodedRecord<'_>],
    ) -> Result<Vec<RecordLocation>, AppendError> {
        directory.check()?;
        let total: usize = records.iter().map(EncodedRecord::frame_bytes).sum();
        if total > MAX_BATCH_BYTES || records.iter().any(EncodedRecord::is_too_long) {
            return Err(AppendError::Full);
        }
        let Some((first, last)) = records.first().zip(records.last()) else { return Ok(Vec::new()) };
        let claim = |writer: &Self, manifest: &ManifestStore| -> SpaceClaim {
            if !writer.is_serving {
                return SegmentUse::Maintenance.into();
            }
            claim_of(records.iter().map(|encoded| encoded.record), manifest.meta_state(), writer.tails())
        };
        if self.active.as_ref().is_none_or(|active| active.bytes - active.tail.end < total as u32) {
            self.roll_over(directory, manifest, first.sequence, total, claim(self, manifest))?;
        } else if total > MAX_UNCHECKED_BYTES && self.allocator.reserve().is_near(directory.disk()) {
            // The segment may have been started for deletes.
            let claim = claim(self, manifest);
            if claim.spared_bytes > 0 && self.allocator.reserve().segment_limit(directory.disk(), claim, 1).is_none() {
                return Err(AppendError::Full);
            }
        }
        let active = self.active.as_mut().expect("a rollover leaves an active segment");
        let TailSegment { segment, generation, end, .. } = active.tail;
        let mut bytes = Vec::with_capacity(total + PAGE_BYTES);
        let mut locations = Vec::with_capacity(records.len());
        for encoded in records {
            let position = FramePosition { segment, generation, offset: end + bytes.len() as u32 };
            locations.push(encoded.put(directory.reader().codec(), &mut bytes, position, self.durable));
        }
        bytes.resize(padded_length(end, bytes.len(), active.bytes), 0);
        directory.disk().write_at(&active.file, u64::from(end), &bytes).map_err(|error| directory.poison(error))?;
        for (encoded, location) in records.iter().zip(&locations) {
            active.tail.add_record(encoded.sequence, encoded.record, *location);
        }
        if manifest.current().durability == Durability::Fsync {
            for encoded in records {
                active.identifiers.add(encoded.sequence, encoded.record);
            }
        }
        active.batches += 1;
        self.last = self.last.max(last.sequence);
        self.written_bytes += total as u64;
        Ok(locations)
    }

    /// Syncs the active segment. A failure poisons the log, because a retry could falsely succeed (fsync rule).
    pub(crate) fn sync(&mut self, directory: &mut LogDirectory<D>) -> Result<(), AppendError> {
        let disk = directory.disk();
        let synced = self.active.as_mut().map_or(Ok(()), |active| {
            disk.sync(&active.file)?;
            active.identifiers.on_synced(disk)
        });
        synced.map_err(|error| directory.poison(error))?;
        // During recovery, records up to `last` may still be waiting to be rewritten.
        if self.is_serving {
            self.durable = self.last;
        }
        Ok(())
    }

    /// Syncs if any record is not durable yet.
    pub(super) fn sync_pending(&mut self, directory: &mut LogDirectory<D>) -> Result<(), AppendError> {
        if self.durable < self.last { self.sync(directory) } else { Ok(()) }
    }

    /// Starts a new, empty segment.
    pub(crate) fn start_segment(
        &mut self,
        directory: &mut LogDirectory<D>,
        manifest: &mut ManifestStore,
    ) -> Result<(), AppendError> {
        self.roll_over(directory, manifest, Sequence(self.last.0 + 1), 0, SegmentUse::Maintenance.into())
    }

    /// Starts a segment with room for `batch` bytes, whose first record will be `first`. Syncs the previous segment
    /// first, so that the durable records always form a prefix of the log (log-ordering rule).
    fn roll_over(
        &mut self,
        directory: &mut LogDirectory<D>,
        manifest: &mut ManifestStore,
        first: Sequence,
        batch: usize,
        claim: SpaceClaim,
    ) -> Result<(), AppendError> {
        let next = self.allocator.take(directory.disk(), batch, claim, self.active_segment());
        let next = next.map_err(|error| directory.poison_unless_full(error))?;
        self.sync_pending(directory)?;
        let NextSegment { segment, ref file, bytes } = next;
        let generation = self.allocator.generation(segment);
        let segment_key = directory.reader().codec().current_key();
        let (predecessor, predecessor_end) =
            self.active.as_ref().map_or(self.predecessor, |active| (active.tail.segment, active.tail.end));
        let header = SegmentHeader {
            segment,
            generation,
            first,
            durable_before: self.durable,
            predecessor,
            predecessor_end,
            cut_after: self.last,
            origin: Origin::Appended,
            data_key: segment_key.number,
        };
        let disk = directory.disk();
        let written = disk.write_at(file, 0, &header.encode()).and_then(|()| disk.sync(file));
        let renamed = written.and_then(|()| next.rename_to_final(disk)).and_then(|()| disk.sync_dir());
        renamed.map_err(|error| directory.poison(error))?;
        // Recovery ignores the new segment until the manifest lists it.
        if self.is_serving
            && let Err(error) = manifest.update(directory.disk(), self.durable, |next| next.newest = segment)
        {
            // After any other error the new manifest may be on disk, so the segment must keep its name.
            if error.is_exhaustion() {
                next.rename_to_temporary(directory.disk()).map_err(|error| directory.poison(error))?;
                self.allocator.put_back(next);
            }
            return Err(directory.poison_unless_full(error));
        }
        directory.reader().register(segment, generation, Some(file.clone()));
        let next = Active {
            tail: TailSegment::new(segment, generation, segment_key),
            file: next.file,
            bytes,
            batches: 0,
            identifiers: IdentifierWriter::new(segment, generation),
        };
        self.finished.extend(self.active.replace(next).map(|active| Arc::new(active.tail)));
        Ok(())
    }
}

/// Returns the length of a write of `batch` bytes at offset `end`, padded to the end of a page or of the segment.
fn padded_length(end: u32, batch: usize, segment_bytes: u32) -> usize {
    let batch_end = end as usize + batch;
    batch_end.next_multiple_of(PAGE_BYTES).min(segment_bytes as usize).max(batch_end) - end as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_padded_to_the_end_of_a_page_or_segment() {
        assert_eq!(padded_length(64, 100, 1 << 16), 4096 - 64);
        assert_eq!(padded_length(8000, 192, 1 << 16), 192);
        assert_eq!(padded_length(8000, 200, 1 << 16), 12288 - 8000);
        assert_eq!(padded_length(8000, 200, 8300), 300);
        assert_eq!(padded_length(8000, 300, 8300), 300);
    }
}
