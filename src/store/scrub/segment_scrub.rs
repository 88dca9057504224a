//! Incremental verification of one sealed segment while the log is open.
//!
//! A sealed segment consists of consecutive frames, so one sequential pass verifies an intact segment. After the first
//! corrupt frame, the key file supplies the locations of the remaining records.

use super::verify::DecodedSegment;
use crate::format::names::segment_name;
use crate::format::sealed::SealedSegment;
use crate::key_file::{Descriptor, EntryKind, KeyCursor, KeyEntry, KeyFile, KeyFileError, write_key_file};
use crate::segment::frame::FramePosition;
use crate::segment::header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::scan::Window;
use crate::{Disk, DiskError, DiskErrorKind, LostRecord, OpenError, ReadError, Reader, RecordLocation, RecordOwner};
use dunlin_model::causal::Intervals;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Approximate size of a key file entry, charged against the step budget.
const ENTRY_BYTES: usize = 40;

/// A scrub of one segment in progress. It may run on any thread and modifies no data except to rebuild a corrupt key
/// file.
pub struct SegmentScrub<D: Disk> {
    disk: Arc<D>,
    reader: Reader<D>,
    sealed: SealedSegment,
    /// Sequence numbers that an earlier recovery recorded as lost.
    lost: Intervals,
    /// Offsets at which reads have failed.
    suspects: BTreeSet<u32>,
    stage: Stage<D>,
    /// All frames that end at or before this offset are intact.
    intact_until: u64,
    corrupt: CorruptRecords,
}

enum Stage<D: Disk> {
    Frames { offset: u64 },
    Keys(KeyCursor<D>),
    Finished,
}

/// The unreadable records that a scrub found in a segment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CorruptRecords {
    /// Objects and hints that may still be current. The node decides which of them need repair.
    pub records: Vec<LostRecord>,
    /// Tombstones. They need no repair, because the key file and the clock hold the same information.
    pub tombstones: Vec<RecordLocation>,
}

impl CorruptRecords {
    /// Returns the number of corrupt records.
    pub fn count(&self) -> usize {
        self.records.len() + self.tombstones.len()
    }
}

/// The result of one scrub step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScrubProgress {
    /// The scrub is not finished. Call [`SegmentScrub::step`] again.
    More,
    /// The segment and its key file are intact.
    Intact,
    /// The key file was corrupt and has been rebuilt from the records.
    KeyFileRebuilt,
    /// The segment has corrupt bytes. The list is empty if no keyed record is affected.
    ///
    /// If it is not empty, a marker file now makes the next recovery verify all records. Once the listed records are
    /// superseded, call `Log::resolve_corruption` and `Log::prioritize_compaction`.
    Corrupt(CorruptRecords),
    /// Both records and the key file are corrupt, so the affected keys are unknown. Only a restart can repair this.
    NeedsRecovery,
}

impl<D: Disk> SegmentScrub<D> {
    pub(crate) fn new(disk: Arc<D>, reader: Reader<D>, sealed: SealedSegment, lost: Intervals) -> Self {
        let suspects = reader.suspects_in(sealed.segment);
        let stage = Stage::Frames { offset: 0 };
        SegmentScrub {
            disk,
            reader,
            sealed,
            lost,
            suspects,
            stage,
            intact_until: 0,
            corrupt: CorruptRecords::default(),
        }
    }

    /// Verifies about `budget_bytes`, and at least one record. Rebuilding a key file takes a single step regardless of
    /// the budget.
    ///
    /// An error does not indicate corruption, and the scrub can be retried later.
    pub fn step(&mut self, budget_bytes: usize) -> Result<ScrubProgress, DiskError> {
        match self.stage {
            Stage::Frames { offset } => self.verify_frames(offset, budget_bytes),
            Stage::Keys(_) => self.verify_entries(budget_bytes),
            Stage::Finished => Ok(ScrubProgress::Intact),
        }
    }

    /// Returns the number of the segment being scrubbed.
    pub fn segment(&self) -> u32 {
        self.sealed.segment
    }

    /// Clears the suspects that this scrub checked, and notes that the `corrupt` records are no longer needed.
    pub(crate) fn resolve(&self, corrupt: &CorruptRecords) -> Result<(), DiskError> {
        let locations = corrupt.records.iter().map(|lost| &lost.location).chain(&corrupt.tombstones);
        self.reader.resolve_suspects(self.segment(), &self.suspects, locations.map(|location| location.offset))
    }

    fn verify_frames(&mut self, mut offset: u64, budget_bytes: usize) -> Result<ScrubProgress, DiskError> {
        let SealedSegment { segment, generation, end, .. } = self.sealed;
        let file = match self.disk.open(&segment_name(segment)) {
            Err(error) if error.is_corruption() => return self.frames_verified(0),
            file => file?,
        };
        if offset == 0 {
            if !self.has_header(&file)? {
                return self.frames_verified(0);
            }
            offset = SEGMENT_HEADER_BYTES as u64;
        }
        let limit = self.disk.len(&file)?.min(u64::from(end));
        let pause = offset + budget_bytes.max(1) as u64;
        let mut window = Window::new(&*self.disk, &file, limit);
        while offset < limit {
            let position = FramePosition { segment, generation, offset: offset as u32 };
            let Ok(header) = window.frame(position)?.map(|frame| frame.header) else { break };
            offset += header.frame_bytes() as u64;
            if offset >= pause && offset < limit {
                self.stage = Stage::Frames { offset };
                return Ok(ScrubProgress::More);
            }
        }
        self.frames_verified(offset)
    }

    /// Moves on to the key file. `intact_until` is 0 if the segment header is corrupt.
    fn frames_verified(&mut self, intact_until: u64) -> Result<ScrubProgress, DiskError> {
        self.intact_until = intact_until;
        match KeyFile::open_sealed(self.disk.clone(), self.reader.codec().keys(), &self.sealed, Descriptor::Kept) {
            Ok(file) => {
                self.stage = Stage::Keys(file.iter_from(&[]));
                Ok(ScrubProgress::More)
            }
            Err(error) => self.key_file_failed(error),
        }
    }

    fn has_header(&self, file: &D::File) -> Result<bool, DiskError> {
        match self.disk.read_at(file, 0, SEGMENT_HEADER_BYTES) {
            Ok(bytes) => {
                let header = SegmentHeader::decode(&bytes, self.sealed.segment);
                Ok(header.is_ok_and(|header| header.generation == self.sealed.generation))
            }
            Err(error) if error.kind == DiskErrorKind::Failed => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn verify_entries(&mut self, budget_bytes: usize) -> Result<ScrubProgress, DiskError> {
        let mut spent = 0;
        while spent < budget_bytes.max(1) {
            let Stage::Keys(cursor) = &mut self.stage else { break };
            let entry = match cursor.next() {
                Ok(Some(entry)) => entry,
                Ok(None) => return self.entries_verified(),
                Err(error) => return self.key_file_failed(error),
            };
            spent += ENTRY_BYTES;
            let end = u64::from(entry.offset) + u64::from(entry.length);
            if end > self.intact_until || self.suspects.contains(&entry.offset) {
                spent += entry.length as usize;
                self.verify_record(entry)?;
            }
        }
        Ok(ScrubProgress::More)
    }

    fn verify_record(&mut self, entry: KeyEntry) -> Result<(), DiskError> {
        let location = entry.location(self.sealed.segment);
        match self.reader.read_untracked(location) {
            Ok(_) => return Ok(()),
            Err(ReadError::Disk(error)) if !error.is_corruption() => return Err(error),
            // Already resolved. The record stays until compaction removes it.
            Err(_) if self.reader.is_resolved(location) => return Ok(()),
            Err(_) => {}
        }
        let KeyEntry { partition, key, entry_hash, sequence, kind, .. } = entry;
        let owner = match kind {
            EntryKind::Hint => RecordOwner::Hint(sequence),
            kind if kind.may_be_indexed() => RecordOwner::Key(key),
            _ => {
                self.corrupt.tombstones.push(location);
                return Ok(());
            }
        };
        self.corrupt.records.push(LostRecord { partition, owner, location, entry_hash });
        Ok(())
    }

    fn entries_verified(&mut self) -> Result<ScrubProgress, DiskError> {
        self.stage = Stage::Finished;
        let all_intact = self.intact_until >= u64::from(self.sealed.end);
        if all_intact && self.corrupt.count() == 0 {
            return Ok(ScrubProgress::Intact);
        }
        if self.corrupt.count() > 0 {
            self.reader.mark_suspect(self.sealed.segment)?;
        }
        Ok(ScrubProgress::Corrupt(std::mem::take(&mut self.corrupt)))
    }

    fn key_file_failed(&mut self, error: KeyFileError) -> Result<ScrubProgress, DiskError> {
        match error {
            KeyFileError::Disk(error) if !error.is_corruption() => Err(error),
            _ => self.rebuild_key_file(),
        }
    }

    /// Rebuilds the key file. If the result matches the manifest, no record was lost.
    fn rebuild_key_file(&mut self) -> Result<ScrubProgress, DiskError> {
        self.stage = Stage::Finished;
        let decoded = match DecodedSegment::read(&*self.disk, &self.reader, &self.sealed, &self.lost, |_| {}) {
            Ok(decoded) => Some(decoded),
            Err(OpenError::Disk(error)) if !error.is_corruption() => return Err(error),
            Err(_) => None,
        };
        if let Some(decoded) = decoded.filter(|decoded| decoded.found.records == self.sealed.records) {
            let mut summary = write_key_file(&*self.disk, &decoded.found.run)?;
            if self.sealed.key_file != summary {
                // The segment may be from before cluster version 5.
                summary = write_key_file(&*self.disk, &decoded.found.run.without_summaries::<D>())?;
            }
            self.disk.sync_dir()?;
            if self.sealed.key_file == summary {
                return Ok(ScrubProgress::KeyFileRebuilt);
            }
        }
        self.reader.mark_suspect(self.sealed.segment)?;
        Ok(ScrubProgress::NeedsRecovery)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::names::{key_file_name, verify_marker_name};
    use crate::{
        Body, Compaction, CompactionOptions, MemoryDisk, OpenOptions, OpenOutcome, Opened, Progress, Record, open,
    };
    use dunlin_model::base::{HybridTime, Key};
    use dunlin_model::causal::{Actor, Content, Dot, DotSet, Object, Version, WriteMode};
    use dunlin_model::ring::PartitionId;

    const PARTITION: PartitionId = PartitionId(0);

    struct Fixture {
        disk: Arc<MemoryDisk>,
        store: Opened<MemoryDisk>,
    }

    fn opened(disk: &Arc<MemoryDisk>, actor: u64) -> Opened<MemoryDisk> {
        open(disk.clone(), OpenOptions::new(Actor(actor), 4096)).unwrap()
    }

    /// Builds a put, or a tombstone if `value` is `None`.
    fn record(key: &str, counter: u64, value: Option<Vec<u8>>) -> Record {
        let dot = Dot { actor: Actor(7), counter };
        let content = |value: Vec<u8>| Content {
            value: value.into(),
            content_type: String::new(),
            metadata: vec![],
            written_at: HybridTime(0),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let versions = value.map(|value| Version { dot, content: content(value).into() }).into_iter().collect();
        let object = Object { versions, residual: DotSet::EMPTY };
        let key = Key::new(key).unwrap();
        Record { partition: PARTITION, body: Body::Object { key, object, dots: dot.into() } }
    }

    /// Builds a log whose first segment is sealed and holds twelve records.
    fn fixture() -> Fixture {
        let disk = Arc::new(MemoryDisk::default());
        let mut store = opened(&disk, 7);
        for counter in 1..=12 {
            let value = (counter % 4 != 0).then(|| vec![counter as u8; 200]);
            store.log.append(&[record(&format!("key {counter}"), counter, value)]).unwrap();
        }
        store.log.force_seal(1).unwrap();
        assert_eq!(store.log.next_sealed_after(0), Some(1));
        Fixture { disk, store }
    }

    impl Fixture {
        fn flip(&self, name: &crate::FileName, at: usize) {
            let file = self.disk.open(name).unwrap();
            let byte = self.disk.read_at(&file, at as u64, 1).unwrap()[0];
            self.disk.write_at(&file, at as u64, &[byte ^ 0x10]).unwrap();
        }

        fn scrub(&self, budget_bytes: usize) -> (SegmentScrub<MemoryDisk>, ScrubProgress) {
            let mut scrub = self.store.log.begin_scrub(1).unwrap();
            loop {
                match scrub.step(budget_bytes).unwrap() {
                    ScrubProgress::More => {}
                    progress => return (scrub, progress),
                }
            }
        }

        fn has_verify_marker(&self) -> bool {
            self.disk.open(&verify_marker_name()).is_ok()
        }

        fn end_of_segment(&self) -> usize {
            self.store.log.begin_scrub(1).unwrap().sealed.end as usize
        }

        /// Compacts the log, treating all records except `lost` as current.
        fn compact(&mut self, lost: &[LostRecord]) {
            let options = CompactionOptions { seed: 1, lowest_live_fraction: 0.0 };
            let mut compaction: Compaction<MemoryDisk> = self.store.log.begin_compaction(options);
            let mut is_current = |records: &[crate::RecordRef]| {
                records.iter().map(|record| lost.iter().all(|lost| lost.location != record.location)).collect()
            };
            while compaction.step(1 << 20, &mut is_current).unwrap() == Progress::More {}
            self.store.log.install(&compaction).unwrap();
            let output = self.store.log.next_sealed_after(1).unwrap();
            assert!(self.store.log.begin_scrub(output).is_none(), "the output must not be scrubbed during relocation");
            self.store.log.retire(&compaction).unwrap();
            assert!(self.store.log.begin_scrub(output).is_some());
        }
    }

    #[test]
    fn intact_segment_passes_with_any_step_size() {
        let fixture = fixture();
        for budget in [0, 1, 100, 4096, 1 << 20] {
            assert_eq!(fixture.scrub(budget).1, ScrubProgress::Intact, "steps of {budget}");
        }
        assert!(!fixture.has_verify_marker());
    }

    #[test]
    fn every_flipped_segment_byte_is_detected_and_affects_at_most_one_record() {
        let fixture = fixture();
        for at in 0..fixture.end_of_segment() {
            fixture.flip(&segment_name(1), at);
            let (scrub, progress) = fixture.scrub(1 << 20);
            let ScrubProgress::Corrupt(corrupt) = progress else { panic!("byte {at}: {progress:?}") };
            assert_eq!(corrupt.count(), usize::from(at >= SEGMENT_HEADER_BYTES), "byte {at}");
            assert_eq!(fixture.has_verify_marker(), corrupt.count() > 0, "byte {at}");
            fixture.flip(&segment_name(1), at);
            fixture.store.reader.resolve_suspects(1, &scrub.suspects, std::iter::empty()).unwrap();
        }
        assert!(!fixture.has_verify_marker());
    }

    #[test]
    fn every_flipped_key_file_byte_is_repaired() {
        let fixture = fixture();
        let name = key_file_name(1);
        let contents = || {
            let file = fixture.disk.open(&name).unwrap();
            fixture.disk.read_at(&file, 0, 1 << 20).unwrap()
        };
        let before = contents();
        // The footer checksum covers the filter too, so every byte of the file is protected.
        for at in 0..before.len() {
            fixture.flip(&name, at);
            assert_eq!(fixture.scrub(1 << 20).1, ScrubProgress::KeyFileRebuilt, "byte {at}");
            assert_eq!(contents(), before, "byte {at}");
        }
    }

    #[test]
    fn corrupt_record_and_key_file_require_recovery() {
        let fixture = fixture();
        fixture.flip(&segment_name(1), 500);
        fixture.flip(&key_file_name(1), 50);
        assert_eq!(fixture.scrub(1 << 20).1, ScrubProgress::NeedsRecovery);
        assert!(fixture.has_verify_marker());
        let OpenOutcome::NewActor { reason } = opened(&fixture.disk, 9).recovered.outcome else { panic!("kept") };
        assert!(reason.resets_clocks());
    }

    #[test]
    fn failed_read_marks_segment_suspect_until_resolved() {
        let mut fixture = fixture();
        let key = Key::new("key 3").unwrap();
        let tables = opened(&Arc::new(fixture.disk.copied()), 8).recovered.tables;
        let location = tables[&PARTITION].index.candidates(key.hash64()).next().unwrap();
        fixture.flip(&segment_name(1), location.offset as usize + 40);
        assert!(fixture.store.reader.read(location).is_err());
        assert_eq!((fixture.store.reader.suspect_segments(), fixture.has_verify_marker()), (vec![1], true));
        let (scrub, progress) = fixture.scrub(1 << 20);
        let ScrubProgress::Corrupt(corrupt) = progress else { panic!("{progress:?}") };
        assert_eq!(corrupt.records.iter().map(|lost| &lost.owner).collect::<Vec<_>>(), [&RecordOwner::Key(key)]);
        fixture.store.log.append(&[record("key 3", 13, None)]).unwrap();
        fixture.store.log.resolve_corruption(&scrub, &corrupt).unwrap();
        assert_eq!((fixture.store.reader.suspect_segments(), fixture.has_verify_marker()), (vec![], false));
        assert!(fixture.store.reader.read(location).is_err());
        assert_eq!((fixture.store.reader.suspect_segments(), fixture.has_verify_marker()), (vec![], false), "known");
        assert_eq!(fixture.scrub(1 << 20).1, ScrubProgress::Corrupt(CorruptRecords::default()), "known");
        assert_eq!(opened(&fixture.disk, 9).recovered.outcome, OpenOutcome::SameActor);
    }

    #[test]
    fn compaction_drops_corrupt_objects_and_rewrites_corrupt_tombstones() {
        let mut fixture = fixture();
        let end = fixture.end_of_segment();
        // Offset 500 is in the second record, a put. The last record is a tombstone.
        for at in [500, end - 20] {
            fixture.flip(&segment_name(1), at);
        }
        let (scrub, progress) = fixture.scrub(1 << 20);
        let ScrubProgress::Corrupt(corrupt) = progress else { panic!("{progress:?}") };
        assert_eq!((corrupt.records.len(), corrupt.tombstones.len()), (1, 1));
        fixture.store.log.append(&[record("key 2", 13, None)]).unwrap();
        fixture.store.log.resolve_corruption(&scrub, &corrupt).unwrap();
        fixture.store.log.prioritize_compaction(1);
        fixture.compact(&corrupt.records);
        assert_eq!(
            fixture.store.log.next_sealed_after(1),
            Some(3),
            "segment 2 is the tail and segment 3 the compaction output"
        );
        assert!(fixture.store.log.begin_scrub(1).is_none());
        let inspected = opened(&fixture.disk, 9).recovered;
        assert_eq!(inspected.outcome, OpenOutcome::SameActor);
        assert_eq!(inspected.tables[&PARTITION].index.len(), 8);
    }
}
