//! Read-only consistency check of the manifest, key files, checkpoint and records against each other.

use super::RecordCounts;
use crate::cipher::SegmentKey;
use crate::codec::Codec;
use crate::format::meta_state::MetaState;
use crate::format::names::segment_name;
use crate::format::sealed::SealedSegment;
use crate::key_file::{Descriptor, EntryKind, KeyCursor, KeyEntry, KeyFile, KeyFileError, KeyRun, Merge, SeenObjects};
use crate::recovery::directory_scan::DirectoryScan;
use crate::recovery::plan::RecoveryPlan;
use crate::scrub::verify::{DecodedSegment, SealedFrames, key_file_is_intact};
use crate::segment::header::{Origin, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::reader::OpenSegment;
use crate::segment::scan::{FrameRef, Window};
use crate::segment::tail::TailSegment;
use crate::{Body, Disk, Finding, FindingKind, InitialState, OpenError, Reader, Sequence};
use dunlin_model::base::Key;
use dunlin_model::causal::Dot;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of inconsistencies reported.
pub(crate) const MAX_INCONSISTENCIES: usize = 100;

/// A disagreement between two parts of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Inconsistency {
    /// The record count, byte count or sequence range of a sealed segment differs from its manifest entry.
    Manifest {
        /// The segment number.
        segment: u32,
    },
    /// A key file entry points to no record, or to a record that does not match the entry.
    KeyFileEntry {
        /// The segment that the key file belongs to.
        segment: u32,
        /// The record offset stored in the entry.
        offset: u32,
        /// The key stored in the entry.
        key: Key,
    },
    /// A record has no entry in its segment's key file.
    MissingKeyFileEntry {
        /// The segment number.
        segment: u32,
        /// The record's offset in the segment.
        offset: u32,
        /// The record's key.
        key: Key,
    },
    /// A partition's state in the checkpoint differs from the result of replaying the sealed records.
    Checkpoint {
        /// The affected partition.
        partition: PartitionId,
    },
    /// A complete partition holds a live version whose dot is missing from the partition's clock.
    Clock {
        /// The affected partition.
        partition: PartitionId,
        /// The dot of the live version.
        dot: Dot,
    },
    /// A pending hint has no record, or a hint record is missing from the checkpoint.
    Hint {
        /// The sequence number of the hint.
        sequence: Sequence,
    },
}

/// The state and results of a consistency check.
pub(crate) struct Audit<'a, D: Disk> {
    disk: &'a Arc<D>,
    reader: Reader<D>,
    plan: &'a RecoveryPlan,
    pub(crate) contents: RecordCounts,
    pub(crate) findings: Vec<Finding>,
    pub(crate) inconsistencies: Vec<Inconsistency>,
    /// Bytes of current records per segment. `None` unless all keys could be read.
    pub(crate) current_bytes: Option<BTreeMap<u32, u64>>,
    tails: Vec<TailSegment>,
    /// The state obtained by replaying the sealed records, for comparison with the checkpoint. `None` if some records
    /// are unavailable, for example after compaction.
    replayed: Option<MetaState>,
}

impl<'a, D: Disk> Audit<'a, D> {
    /// Reads and checks every valid record. For segments whose data key `codec` lacks, checks only the unencrypted
    /// parts.
    pub(crate) fn of(
        disk: &'a Arc<D>,
        codec: Arc<Codec>,
        dir_scan: &DirectoryScan,
        plan: &'a RecoveryPlan,
        initial_state: InitialState,
    ) -> Result<Self, OpenError> {
        let reader = Reader::new(disk.clone(), codec);
        for sealed in &plan.sealed.segments {
            reader.register(sealed.segment, sealed.generation, None);
        }
        for (segment, found) in &dir_scan.segments {
            reader.register(*segment, found.header.generation, None);
        }
        let mut audit = Audit {
            disk,
            reader,
            plan,
            contents: RecordCounts::default(),
            findings: Vec::new(),
            inconsistencies: Vec::new(),
            current_bytes: None,
            tails: Vec::new(),
            replayed: plan.lost.is_empty().then(|| MetaState::new(initial_state)),
        };
        let mut has_all_keys = true;
        for sealed in &plan.sealed.segments {
            has_all_keys &= audit.check_sealed(sealed)?;
        }
        has_all_keys &= audit.read_tail(dir_scan)?;
        let checkpoint = dir_scan.sealed.as_ref().and_then(|(_, checkpoint)| checkpoint.as_ref());
        let mut meta_state = match checkpoint {
            Some(checkpoint) => checkpoint.meta_state(initial_state),
            None => MetaState::new(initial_state),
        };
        audit.compare_checkpoint(&meta_state);
        for tail in &audit.tails {
            meta_state.apply(&tail.delta);
        }
        if has_all_keys {
            audit.check_current_records(&meta_state)?;
        }
        Ok(audit)
    }

    fn report(&mut self, inconsistency: Inconsistency) {
        if self.inconsistencies.len() < MAX_INCONSISTENCIES {
            self.inconsistencies.push(inconsistency);
        }
    }

    /// Checks a sealed segment against the manifest and its key file. Returns whether the key file is usable.
    fn check_sealed(&mut self, sealed: &SealedSegment) -> Result<bool, OpenError> {
        if self.segment_key(sealed.data_key).is_locked() {
            return self.check_locked(sealed);
        }
        let contents = &mut self.contents;
        let visit = |record: &_| contents.count(record);
        let decoded = DecodedSegment::read(&**self.disk, &self.reader, sealed, &self.plan.lost, visit)?;
        self.findings.extend(decoded.findings.iter().cloned());
        self.replay(sealed, &decoded.found)?;
        let missing = sealed.missing_records(decoded.found.records);
        let found = decoded.found.sealed(sealed.key_file);
        if missing.is_none() && found != *sealed {
            self.report(Inconsistency::Manifest { segment: sealed.segment });
        }
        let is_complete = missing.is_none();
        self.findings.extend(missing);
        if !key_file_is_intact(self.disk, self.reader.codec().keys(), sealed)? {
            self.findings.push(Finding::of_segment(FindingKind::CorruptKeyFile, sealed.segment));
            return Ok(false);
        }
        if is_complete {
            self.compare_keys(sealed, &decoded.found.run)?;
        }
        Ok(true)
    }

    /// Checks a sealed segment without its data key. This works because checksums cover the ciphertext.
    fn check_locked(&mut self, sealed: &SealedSegment) -> Result<bool, OpenError> {
        self.replayed = None;
        let found = SealedFrames::read(&**self.disk, &self.reader, sealed, &self.plan.lost)?;
        let missing = sealed.missing_records(found.frames.len() as u64);
        if missing.is_none() && !found.match_manifest(sealed) {
            self.report(Inconsistency::Manifest { segment: sealed.segment });
        }
        self.findings.extend(found.findings.into_iter().chain(missing));
        if !key_file_is_intact(self.disk, self.reader.codec().keys(), sealed)? {
            self.findings.push(Finding::of_segment(FindingKind::CorruptKeyFile, sealed.segment));
        }
        Ok(false)
    }

    /// Compares the key file with the segment's records in one pass. Both are sorted by key.
    fn compare_keys(&mut self, sealed: &SealedSegment, run: &KeyRun) -> Result<(), OpenError> {
        let segment = sealed.segment;
        let mut entries = self.key_file(sealed)?.iter_from(&[]);
        let mut records = run.entries::<D>().peekable();
        while let Some(entry) = entries.next().map_err(KeyFileError::into_open_error)? {
            while let Some(KeyEntry { offset, key, .. }) = records.next_if(|record| record.order(&entry).is_lt()) {
                self.report(Inconsistency::MissingKeyFileEntry { segment, offset, key });
            }
            if records.next_if(|record| describes(&entry, record)).is_none() {
                self.report(Inconsistency::KeyFileEntry { segment, offset: entry.offset, key: entry.key });
            }
        }
        for KeyEntry { offset, key, .. } in records {
            self.report(Inconsistency::MissingKeyFileEntry { segment, offset, key });
        }
        Ok(())
    }

    fn key_file(&self, sealed: &SealedSegment) -> Result<KeyFile<D>, OpenError> {
        KeyFile::open_sealed(self.disk.clone(), self.reader.codec().keys(), sealed, Descriptor::Kept)
            .map_err(KeyFileError::into_open_error)
    }

    fn segment_key(&self, data_key: u8) -> SegmentKey {
        self.reader.codec().keys().segment_key(data_key)
    }

    /// Replays a segment's records. Gives up on the replay if the segment is a compaction output or has lost records.
    fn replay(&mut self, sealed: &SealedSegment, found: &TailSegment) -> Result<(), OpenError> {
        let file = self.disk.open(&segment_name(sealed.segment))?;
        let header = SegmentHeader::decode(&self.disk.read_at(&file, 0, SEGMENT_HEADER_BYTES)?, sealed.segment);
        if header.is_ok_and(|header| header.origin == Origin::Appended) && found.records == sealed.records {
            if let Some(meta_state) = &mut self.replayed {
                meta_state.apply(&found.delta);
            }
        } else {
            self.replayed = None;
        }
        Ok(())
    }

    /// Compares the checkpoint with the replayed state, if every sealed record is still present.
    fn compare_checkpoint(&mut self, checkpoint: &MetaState) {
        let records: u64 = self.plan.sealed.segments.iter().map(|sealed| sealed.records).sum();
        let Some(replayed) = self.replayed.take() else { return };
        if records != self.plan.sealed.through.0 {
            return;
        }
        let partitions: BTreeSet<PartitionId> =
            replayed.partitions.keys().chain(checkpoint.partitions.keys()).copied().collect();
        for partition in partitions {
            // A clock reset or restore overwrites the manifest's initial state, so completeness can be compared only
            // while that state is still `Complete`.
            let counts = |complete| complete && replayed.initial_state == InitialState::Complete;
            let state_of = |meta_state: &MetaState| {
                let meta = meta_state.partitions.get(&partition);
                meta.map(|meta| (meta.clock.clone(), counts(meta.complete), meta.dropped))
            };
            if state_of(&replayed) != state_of(checkpoint) {
                self.report(Inconsistency::Checkpoint { partition });
            }
        }
        let hints: Vec<Sequence> =
            replayed.hints.keys().filter(|hint| !checkpoint.hints.contains_key(hint)).copied().collect();
        for sequence in hints {
            self.report(Inconsistency::Hint { sequence });
        }
    }

    /// Reads the unsealed segments. Returns whether all of them could be decrypted.
    fn read_tail(&mut self, dir_scan: &DirectoryScan) -> Result<bool, OpenError> {
        let mut has_all_keys = true;
        let mut accepted = self.plan.accepted.clone();
        // Records in a compacted segment are not in sequence order, so read by location. Otherwise keep sequence order,
        // even where an original replaces its corrupt copy.
        if dir_scan.compacted_through() > Sequence(0) {
            accepted.sort_by_key(|frame_ref| frame_ref.location);
        }
        for run in accepted.chunk_by(|a, b| a.location.segment == b.location.segment) {
            let Some(FrameRef { location, .. }) = run.first() else { continue };
            let segment_key =
                self.segment_key(dir_scan.segments.get(&location.segment).map_or(0, |found| found.header.data_key));
            if segment_key.is_locked() {
                has_all_keys = false;
                continue;
            }
            let Some(OpenSegment { file, generation }) = self.reader.file(location.segment)? else { continue };
            let mut window = Window::new(&**self.disk, &file, FrameRef::end(run));
            let mut tail = TailSegment::new(location.segment, generation, segment_key);
            for frame_ref in run {
                match window.record(self.reader.codec(), frame_ref, generation)? {
                    Some(record) => {
                        self.contents.count(&record);
                        tail.add_record(frame_ref.sequence, &record, frame_ref.location);
                    }
                    None => self.contents.undecodable += 1,
                }
            }
            self.tails.push(tail);
        }
        Ok(has_all_keys)
    }

    /// Finds the current records, totals their sizes and checks their versions against the clocks.
    fn check_current_records(&mut self, meta_state: &MetaState) -> Result<(), OpenError> {
        let mut bytes = BTreeMap::new();
        let mut live = BTreeMap::<u32, Vec<FrameRef>>::new();
        let mut hints: BTreeSet<Sequence> = meta_state.hints.keys().copied().collect();
        let mut merge = Merge::new(self.sources()?).map_err(KeyFileError::into_open_error)?;
        let mut seen = SeenObjects::default();
        while let Some((segment, entry)) = merge.next().map_err(KeyFileError::into_open_error)? {
            let current = match entry.kind {
                EntryKind::Hint => hints.remove(&entry.sequence),
                kind => {
                    let kept = meta_state.keeps(entry.partition, entry.sequence);
                    seen.insert(&entry) && kept && kind.may_be_indexed()
                }
            };
            if !current {
                continue;
            }
            *bytes.entry(segment).or_default() += u64::from(entry.length);
            if matches!(entry.kind, EntryKind::Live | EntryKind::LiveWithResidual) {
                let location = entry.location(segment);
                live.entry(segment).or_default().push(FrameRef { sequence: entry.sequence, location });
            }
        }
        drop(merge);
        for sequence in hints {
            self.report(Inconsistency::Hint { sequence });
        }
        self.current_bytes = Some(bytes);
        live.into_values().try_for_each(|live| self.check_versions(live, meta_state))
    }

    fn sources(&self) -> Result<Vec<KeyCursor<D>>, OpenError> {
        let mut sources = Vec::new();
        for sealed in &self.plan.sealed.segments {
            sources.push(self.key_file(sealed)?.iter_from(&[]));
        }
        sources.extend(self.tails.iter().flat_map(|tail| tail.run.cursors_from(&[])));
        Ok(sources)
    }

    /// Checks the live records of one segment against the clocks. Skips bootstrapping partitions, whose clocks may lag
    /// behind their data (clock-reset rule).
    fn check_versions(&mut self, mut live: Vec<FrameRef>, meta_state: &MetaState) -> Result<(), OpenError> {
        live.sort_by_key(|frame_ref| frame_ref.location);
        let Some(FrameRef { location, .. }) = live.first() else { return Ok(()) };
        let Some(OpenSegment { file, generation }) = self.reader.file(location.segment)? else { return Ok(()) };
        let mut window = Window::new(&**self.disk, &file, FrameRef::end(&live));
        for frame_ref in &live {
            // Unreadable records have already been reported.
            let Some(record) = window.record(self.reader.codec(), frame_ref, generation)? else { continue };
            let meta = meta_state.partitions.get(&record.partition).filter(|meta| meta.complete);
            if let (Some(meta), Body::Object { object, .. }) = (meta, &record.body) {
                let unknown = object.versions.iter().map(|version| version.dot).find(|dot| !meta.clock.contains(*dot));
                let partition = record.partition;
                if let Some(dot) = unknown {
                    self.report(Inconsistency::Clock { partition, dot });
                }
            }
        }
        Ok(())
    }
}

/// Compares a stored entry with the one that is computed from its record. Release 0.2.0 has stored other sizes for deleted
/// counters and for empty contents. Summaries are optional.
fn describes(entry: &KeyEntry, record: &KeyEntry) -> bool {
    let entry = &KeyEntry { summary: record.summary.clone(), ..entry.clone() };
    entry == record
        || (record.content_bytes <= 1 && *entry == KeyEntry { content_bytes: entry.content_bytes, ..record.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::checkpoint::Checkpoint;
    use crate::format::manifest::{Manifest, ManifestState};
    use crate::format::names::quarantine_name;
    use crate::key_file::write_key_file;
    use crate::{HintBody, InspectDepth, Inspection, MemoryDisk, OpenOptions, Record, inspect, open};
    use dunlin_model::base::{HybridTime, NodeId};
    use dunlin_model::causal::{Actor, Content, DotSet, Filled, Object, Version, Versions, WriteMode};

    const PARTITION: PartitionId = PartitionId(3);

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(7), counter }
    }

    /// Builds record number `counter`. Every seventh is a tombstone and every eleventh a hint.
    fn record(counter: u64) -> Record {
        let content = Content {
            value: vec![counter as u8; 40].into(),
            content_type: String::new(),
            metadata: vec![],
            written_at: HybridTime(1),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let versions = if counter.is_multiple_of(7) {
            Versions::new()
        } else {
            [Version { dot: dot(counter), content: content.into() }].into()
        };
        let key = Key::new(format!("key {}", counter % 90)).unwrap();

        let body = if counter.is_multiple_of(11) {
            let state = Filled { versions, context: DotSet::from(dot(counter)) };
            Body::Hint(HintBody { targets: vec![NodeId(1)], key, state, dots: dot(counter).into() })
        } else {
            let object = Object { versions, residual: DotSet::EMPTY };
            Body::Object { key, object, dots: dot(counter).into() }
        };
        Record { partition: PARTITION, body }
    }

    /// Builds a cleanly closed store with several sealed segments.
    fn store() -> Arc<MemoryDisk> {
        let disk = Arc::new(MemoryDisk::default());
        let options = OpenOptions::new(Actor(7), 4096);
        let mut log = open(disk.clone(), options).unwrap().log;
        (1..=200).for_each(|counter| drop(log.append(&[record(counter)]).unwrap()));
        log.close().unwrap();
        disk
    }

    fn inspected(disk: &Arc<MemoryDisk>) -> Inspection {
        inspect(disk, InspectDepth::Records).unwrap()
    }

    fn inconsistencies(disk: &Arc<MemoryDisk>) -> Vec<Inconsistency> {
        let inspection = inspected(disk);
        assert_eq!(inspection.is_corrupt(), !inspection.inconsistencies.is_empty());
        assert_eq!(inspection.findings, []);
        inspection.inconsistencies
    }

    fn change_manifest(disk: &MemoryDisk, change: impl FnOnce(&mut Manifest)) {
        let ManifestState::Known(mut manifest) = Manifest::read(disk).unwrap() else {
            panic!("manifest is unreadable")
        };
        change(&mut manifest);
        manifest.replace(disk).unwrap();
    }

    /// Rewrites a key file with modified entries, keeping its checksums and manifest entry valid.
    fn change_entries(disk: &Arc<MemoryDisk>, change: impl FnOnce(&mut Vec<KeyEntry>)) {
        change_manifest(disk, |manifest| {
            let mut sealed = manifest.sealed.get(2).unwrap().clone();
            let mut entries = Vec::new();
            let mut cursor = KeyFile::open(disk.clone(), 2, sealed.generation, SegmentKey::default(), Descriptor::Kept)
                .unwrap()
                .iter_from(&[]);
            while let Some(entry) = cursor.next().unwrap() {
                entries.push(entry);
            }
            change(&mut entries);
            let mut run = KeyRun::new(2, sealed.generation, SegmentKey::default());
            entries.into_iter().for_each(|entry| run.push(entry));
            sealed.key_file = write_key_file(&**disk, &run).unwrap();
            manifest.sealed.put(sealed);
        });
    }

    /// Rewrites the checkpoint with modified state, keeping its checksum and manifest entry valid.
    fn change_checkpoint(disk: &Arc<MemoryDisk>, change: impl FnOnce(&mut MetaState)) {
        change_manifest(disk, |manifest| {
            let stamp = manifest.sealed.checkpoint.unwrap();
            let found = Checkpoint::read(&**disk, stamp).unwrap().unwrap();
            let mut meta_state = found.meta_state(manifest.initial_state);
            change(&mut meta_state);
            manifest.sealed.checkpoint =
                Some(Checkpoint::of(&meta_state, stamp.sequence, Default::default()).write(&**disk).unwrap());
        });
    }

    #[test]
    fn intact_store_is_consistent_and_reports_current_bytes() {
        let disk = store();
        assert_eq!(inconsistencies(&disk), []);
        let sealed = inspected(&disk).sealed;
        let current: Vec<u64> = sealed.iter().map(|sealed| sealed.current_bytes.unwrap()).collect();
        // The last 90 records fill about two segments and supersede all earlier ones except hints.
        assert!(sealed.len() > 4 && current[0] < sealed[0].bytes / 3, "{current:?}");
        assert!(current[sealed.len() - 1] > sealed[sealed.len() - 1].bytes / 2, "{current:?}");
        assert!(
            inspect(&disk, InspectDepth::Frames).unwrap().sealed.iter().all(|sealed| sealed.current_bytes.is_none())
        );
    }

    #[test]
    fn detects_key_file_entry_with_wrong_key() {
        let disk = store();
        let mut state_of = None;
        change_entries(&disk, |entries| {
            state_of = Some((entries[5].offset, entries[5].key.clone()));
            entries[5].key = Key::new("another").unwrap();
        });
        let (offset, key) = state_of.unwrap();
        let another = Key::new("another").unwrap();
        assert_eq!(
            inconsistencies(&disk),
            [
                Inconsistency::KeyFileEntry { segment: 2, offset, key: another },
                Inconsistency::MissingKeyFileEntry { segment: 2, offset, key }
            ]
        );
    }

    #[test]
    fn detects_record_without_key_file_entry() {
        let disk = store();
        let mut removed = None;
        change_entries(&disk, |entries| removed = Some(entries.pop().unwrap()));
        let KeyEntry { offset, key, .. } = removed.unwrap();
        assert!(inconsistencies(&disk).contains(&Inconsistency::MissingKeyFileEntry { segment: 2, offset, key }));
    }

    #[test]
    fn detects_wrong_counts_in_manifest() {
        let changes: [fn(&mut SealedSegment); 2] = [|sealed| sealed.records -= 1, |sealed| sealed.bytes += 8];
        for change in changes {
            let disk = store();
            change_manifest(&disk, |manifest| {
                let mut sealed = manifest.sealed.get(2).unwrap().clone();
                change(&mut sealed);
                manifest.sealed.put(sealed);
            });
            assert_eq!(inconsistencies(&disk), [Inconsistency::Manifest { segment: 2 }]);
        }
    }

    #[test]
    fn detects_checkpoint_clock_that_differs_from_records() {
        let disk = store();
        let more = Dot { actor: Actor(8), counter: 1 };
        change_checkpoint(&disk, |meta_state| meta_state.partitions.get_mut(&PARTITION).unwrap().clock.insert(more));
        assert_eq!(inconsistencies(&disk), [Inconsistency::Checkpoint { partition: PARTITION }]);
        let disk = store();
        let less = (1..200).map(dot).collect::<DotSet>();
        change_checkpoint(&disk, |meta_state| meta_state.partitions.get_mut(&PARTITION).unwrap().clock = less);
        let unknown = Inconsistency::Clock { partition: PARTITION, dot: dot(200) };
        assert_eq!(inconsistencies(&disk), [Inconsistency::Checkpoint { partition: PARTITION }, unknown]);
    }

    #[test]
    fn detects_extra_and_missing_hints_in_checkpoint() {
        let disk = store();
        change_checkpoint(&disk, |meta_state| drop(meta_state.hints.insert(Sequence(5), vec![NodeId(1)])));
        assert_eq!(inconsistencies(&disk), [Inconsistency::Hint { sequence: Sequence(5) }]);
        let disk = store();
        change_checkpoint(&disk, |meta_state| drop(meta_state.hints.remove(&Sequence(11))));
        assert_eq!(inconsistencies(&disk), [Inconsistency::Hint { sequence: Sequence(11) }]);
    }

    #[test]
    fn lists_quarantined_segments() {
        let disk = store();
        disk.create(&quarantine_name(9)).unwrap();
        assert_eq!(inspected(&disk).quarantined, [quarantine_name(9)]);
    }
}
