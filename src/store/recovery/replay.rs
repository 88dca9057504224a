//! Executes a recovery plan: replays the unsealed segments, rebuilds the tables and writes the new manifest.

use super::damage::Partitions;
use super::directory_scan::{DirectoryScan, SegmentDefect};
use super::error::RecoveryError;
use super::index_builder::{IndexBuilder, LogView};
use super::open::{OpenOptions, Opened};
use super::plan::{RecoveryPlan, VerifyLevel};
use super::recovered::{OpenOutcome, Recovered, RecoveredHint};
use crate::cipher::decrypt_votes;
use crate::codec::Codec;
use crate::disk::files::put_marker;
use crate::format::manifest::Manifest;
use crate::format::meta_state::MetaState;
use crate::format::names::{
    checkpoint_name, genesis_name, is_checkpoint, is_unfinished, poison_marker_name, quarantine_name, segment_name,
    segment_of_identifiers, segment_of_key_file, verify_marker_name,
};
use crate::format::sealed::SealedSegment;
use crate::key_file::{Descriptor, KeyFile, KeyFileError, write_key_file};
use crate::log::allocator::SegmentAllocator;
use crate::log::directory::LogDirectory;
use crate::log::manifest::ManifestStore;
use crate::log::writer::Writer;
use crate::scrub::verify::{DecodedSegment, key_file_is_intact};
use crate::segment::frame::EncodedRecord;
use crate::segment::reader::OpenSegment;
use crate::segment::scan::{FrameRef, Window};
use crate::segment::tail::TailSegment;
use crate::{
    AppendError, Body, Disk, DiskError, DiskErrorKind, Finding, FindingKind, InitialState, Log, OpenError,
    PartitionTable, PreviousEntry, ReadError, Reader, RecentDots, Record, RecordLocation, Sequence,
};
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Batch size for rewriting records that may not be durable. Bounds memory use.
const COPY_BYTES: usize = 8 << 20;

/// Minimum segment size: a header and a few records.
const MIN_SEGMENT_BYTES: u32 = 4096;

/// A recovery attempt in progress.
pub(super) struct Recovery<D: Disk> {
    directory: LogDirectory<D>,
    writer: Writer<D>,
    manifest: ManifestStore,
    dir_scan: DirectoryScan,
    plan: RecoveryPlan,
    level: VerifyLevel,
    /// Holds only the recent dots until the indexes are rebuilt.
    tables: BTreeMap<PartitionId, PartitionTable>,
    findings: Vec<Finding>,
}

impl<D: Disk> Recovery<D> {
    /// Starts recovery under the new `manifest`. First persists the decision to change the actor, so that a crash
    /// during recovery cannot undo it.
    pub(super) fn begin(
        disk: Arc<D>,
        options: &OpenOptions,
        manifest: Manifest,
        dir_scan: DirectoryScan,
        plan: RecoveryPlan,
        level: VerifyLevel,
        codec: &Arc<Codec>,
    ) -> Result<Self, OpenError> {
        // A backup's clocks may be kept only if all of its records are intact.
        let minimum =
            if dir_scan.needs_verification || plan.restores() { VerifyLevel::AllRecords } else { VerifyLevel::Minimal };
        let level = if plan.has_intact_partitions() {
            VerifyLevel::ResetDamaged
        } else if plan.resets() {
            VerifyLevel::ResetClocks
        } else {
            level.max(minimum)
        };
        match plan.outcome {
            // After a crash, the next recovery finds the same records missing.
            _ if plan.has_intact_partitions() => {}
            _ if plan.resets() => put_marker(&*disk, &poison_marker_name())?,
            // Write nothing yet, so that an interrupted restore leaves a valid backup.
            _ if plan.restores() => {}
            OpenOutcome::NewActor { .. } => manifest.replace(&*disk)?,
            OpenOutcome::New | OpenOutcome::SameActor => {}
        }
        let reader = Reader::new(disk.clone(), codec.clone());
        let mut finished = VecDeque::new();
        for sealed in &manifest.sealed.segments {
            reader.register(sealed.segment, sealed.generation, None);
        }
        for (segment, found) in dir_scan.segments.range(..=manifest.newest) {
            reader.register(*segment, found.header.generation, None);
            let segment_key = codec.keys().segment_key(found.header.data_key);
            finished.push_back(Arc::new(TailSegment::new(*segment, found.header.generation, segment_key)));
        }
        let mut meta_state = match &dir_scan.sealed {
            Some((_, Some(checkpoint))) => {
                let (votes, sequence) = checkpoint.votes();
                let votes = decrypt_votes(votes, sequence, codec.keys())?;
                MetaState { votes, ..checkpoint.meta_state(manifest.initial_state) }
            }
            _ => MetaState::new(manifest.initial_state),
        };
        let lost = manifest.lost_sequences();
        meta_state.hints.retain(|hint, _| !lost.contains(hint.0));
        let listed = manifest.sealed.segments.last().map_or(0, |sealed| sealed.segment);
        let highest = dir_scan.highest.max(manifest.newest).max(listed).max(manifest.sealed.first_tail);
        // Each attempt needs its own generations, so that it cannot accept frames written by the previous one.
        let nonce = (options.fresh_actor.0 ^ options.boot.rotate_left(32)).wrapping_add(level as u64);
        let segment_bytes = options.segment_bytes.max(MIN_SEGMENT_BYTES);
        let allocator = SegmentAllocator::new(segment_bytes, options.reserve, options.durability, nonce, highest + 1);
        let writer = Writer::recovering(allocator, finished, plan.end, plan.last, durable_in_place(&dir_scan, &plan));
        let directory = LogDirectory::new(disk, reader);
        let manifest = ManifestStore::new(manifest, meta_state);
        let findings = plan.findings.clone();
        Ok(Recovery { directory, writer, manifest, dir_scan, plan, level, tables: BTreeMap::new(), findings })
    }

    pub(super) fn run(mut self) -> Result<Opened<D>, RecoveryError> {
        self.remove_unused_segments()?;
        self.verify_sealed()?;
        self.replay_tail()?;
        let (meta_state, mut indexes) = self.rebuild()?;
        for (partition, meta) in meta_state.partitions {
            indexes.tables.entry(partition).or_default().set_meta(meta);
        }
        for (partition, vote) in meta_state.votes {
            indexes.tables.entry(partition).or_default().vote = vote;
        }
        let IndexBuilder { mut tables, residuals, hints, recent, .. } = indexes;
        self.restore_residuals(&mut tables, residuals)?;
        let hints = self.recover_hints(meta_state.hints, &hints)?;
        self.cut_torn_tail()?;
        self.commit()?;
        let Manifest { actor, initial_state, .. } = *self.manifest.current();
        let reader = self.directory.reader().clone();
        let mut log = Log::new(self.directory, self.writer, self.manifest);
        // Seal any backlog left by repeated crashes or a lost manifest, so that the next startup is fast.
        log.seal_backlog().map_err(append_failed)?;
        if !self.plan.resets() {
            recent.restore_dots(&reader, &mut tables);
        }
        let outcome = self.plan.outcome;
        let complete_by_default = initial_state == InitialState::Complete;
        let recovered =
            Recovered { actor, outcome, tables, hints, complete_by_default, findings: self.findings, change_log: None };
        Ok(Opened { log, reader, recovered })
    }

    /// Verifies the sealed segments as thoroughly as the level requires. Rebuilds corrupt key files. Missing records
    /// are accepted only if clocks are reset; at lower levels recovery restarts.
    fn verify_sealed(&mut self) -> Result<(), RecoveryError> {
        let level = self.level;
        if level == VerifyLevel::Minimal {
            return Ok(());
        }
        for sealed in self.manifest.sealed().segments.clone() {
            let intact =
                key_file_is_intact(&self.directory.shared_disk(), self.directory.reader().codec().keys(), &sealed)?;
            if intact && level < VerifyLevel::AllRecords {
                continue;
            }
            let lost = self.manifest.current().lost_sequences();
            let decoded = DecodedSegment::read(self.directory.disk(), self.directory.reader(), &sealed, &lost, |_| {})?;
            let missing = sealed.missing_records(decoded.found.records);
            let needed = if intact { VerifyLevel::ResetDamaged } else { VerifyLevel::ResetClocks };
            if missing.is_some() && level < needed {
                return Err(RecoveryError::Retry(needed, OpenError::Disk(incomplete(&sealed))));
            }
            if missing.is_some() && intact {
                self.identify_lost(&sealed, &decoded).map_err(RecoveryError::key_file)?;
            }
            if !intact {
                self.findings.push(Finding::of_segment(FindingKind::CorruptKeyFile, sealed.segment));
            }
            self.findings.extend(decoded.findings.iter().cloned());
            if missing.is_some() {
                self.mark_lost(&sealed, &decoded);
            }
            if !intact || missing.is_some() {
                self.replace_key_file(&decoded.found)?;
            }
            self.findings.extend(missing);
        }
        Ok(())
    }

    /// Adds the partitions of a segment's missing records to the damage. The checkpoint covers those without a key.
    fn identify_lost(&mut self, sealed: &SealedSegment, decoded: &DecodedSegment) -> Result<(), KeyFileError> {
        let keys = self.directory.reader().codec().keys();
        let file = KeyFile::open_sealed(self.directory.shared_disk(), keys, sealed, Descriptor::Kept)?;
        let mut entries = file.iter_from(&[]);
        while let Some(entry) = entries.next()? {
            if !decoded.sequences.contains(entry.sequence.0) {
                self.plan.damage.clocks.insert(entry.partition);
            }
        }
        Ok(())
    }

    /// Records a segment's missing sequence numbers as lost. Skips compacted segments, whose many gaps would bloat the
    /// manifest.
    fn mark_lost(&mut self, sealed: &SealedSegment, decoded: &DecodedSegment) {
        if sealed.sequences.is_some_and(|(lowest, highest)| highest.0 - lowest.0 >= sealed.records) {
            return;
        }
        self.manifest.stage_lost(&self.manifest.sealed().only_in(sealed).difference(&decoded.sequences));
    }

    /// Rebuilds a key file from decoded records. The manifest is written later; until then, the old one matches the new
    /// file only if the contents are identical.
    fn replace_key_file(&mut self, found: &TailSegment) -> Result<(), DiskError> {
        let summary = write_key_file(self.directory.disk(), &found.run)?;
        self.directory.disk().sync_dir()?;
        self.manifest.stage_segment(found.sealed(summary));
        Ok(())
    }

    fn view(&self) -> LogView<'_, D> {
        LogView { directory: &self.directory, sealed: self.manifest.sealed(), writer: &self.writer }
    }

    /// Deletes segments that never held an acknowledged record.
    fn remove_unused_segments(&mut self) -> Result<(), DiskError> {
        let unused = self.dir_scan.unsealed_after(self.manifest.current().newest);
        for segment in &unused {
            self.directory.disk().remove(&segment_name(*segment))?;
        }
        if unused.is_empty() { Ok(()) } else { self.directory.disk().sync_dir() }
    }

    /// Replays the unsealed records and rewrites those that may not be durable.
    fn replay_tail(&mut self) -> Result<(), RecoveryError> {
        let accepted = std::mem::take(&mut self.plan.accepted);
        let durable_count = accepted.partition_point(|frame_ref| frame_ref.sequence <= self.writer.durable());
        let (durable_frames, unsynced) = accepted.split_at(durable_count);
        // Read by location, because records in a compacted segment are not in sequence order.
        let mut durable_frames = durable_frames.to_vec();
        durable_frames.sort_by_key(|frame_ref| frame_ref.location);
        self.sync_originals(&durable_frames)?;
        self.replay_in_place(&durable_frames)?;
        self.copy_tail(unsynced)?;
        Ok(())
    }

    /// Syncs segments whose records are used because the copies made by an earlier recovery are corrupt. The sync
    /// watermarks refer to the copies, so the originals may exist only in the page cache (fsync rule).
    fn sync_originals(&mut self, frames: &[FrameRef]) -> Result<(), OpenError> {
        for run in frames.chunk_by(|a, b| a.location.segment == b.location.segment) {
            let Some(FrameRef { sequence, location }) = run.last() else { continue };
            if location.segment != self.manifest.current().newest
                && *sequence > self.dir_scan.synced_through(location.segment)
                && let Some(OpenSegment { file, .. }) = self.directory.reader().file(location.segment)?
            {
                self.directory.disk().sync(&file).map_err(|error| append_failed(self.directory.poison(error)))?;
            }
        }
        Ok(())
    }

    /// Replays records that are durable at their current location.
    fn replay_in_place(&mut self, frames: &[FrameRef]) -> Result<(), OpenError> {
        for run in frames.chunk_by(|a, b| a.location.segment == b.location.segment) {
            let Some(FrameRef { location: RecordLocation { segment, .. }, .. }) = run.first() else { continue };
            let Some(OpenSegment { file, generation }) = self.directory.reader().file(*segment)? else { continue };
            let Some(tail) = self.writer.finished_mut(*segment) else { continue };
            let mut window = Window::new(self.directory.disk(), &file, FrameRef::end(run));
            for frame_ref in run {
                let FrameRef { sequence, location } = *frame_ref;
                let record = window.record(self.directory.reader().codec(), frame_ref, generation)?;
                let record = record.ok_or(OpenError::UndecodableRecord { sequence, location })?;
                tail.add_record(sequence, &record, location);
                remember(&mut self.tables, &record);
            }
        }
        Ok(())
    }

    /// Rewrites the records after the last sync watermark, keeping their sequence numbers. They may exist only in the
    /// page cache, and after an earlier sync failure another sync would falsely report success (fsync rule).
    fn copy_tail(&mut self, tail: &[FrameRef]) -> Result<(), OpenError> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for FrameRef { sequence, location } in tail.iter().copied() {
            let record = self.directory.reader().read_frame(location, |frame, codec| frame.record(codec))?;
            bytes += location.length as usize;
            batch.push((sequence, record.map_err(|_| OpenError::UndecodableRecord { sequence, location })?));
            if bytes >= COPY_BYTES {
                self.write_batch(&batch)?;
                batch.clear();
                bytes = 0;
            }
        }
        self.write_batch(&batch)
    }

    fn write_batch(&mut self, batch: &[(Sequence, Record)]) -> Result<(), OpenError> {
        for (_, record) in batch {
            remember(&mut self.tables, record);
        }
        let codec = self.directory.reader().codec();
        let entries: Vec<EncodedRecord<'_>> =
            batch.iter().map(|(sequence, record)| EncodedRecord::of(codec, *sequence, record)).collect();
        self.writer.write(&mut self.directory, &mut self.manifest, &entries).map_err(append_failed)?;
        Ok(())
    }

    /// Rebuilds the partition metadata and the indexes as of the end of the log. After corruption, also resets the clocks
    /// (clock-reset rule).
    fn rebuild(&mut self) -> Result<(MetaState, IndexBuilder), RecoveryError> {
        let before = self.meta_state_at_end();
        let tables = std::mem::take(&mut self.tables);
        let indexes = IndexBuilder::from_log(&self.view(), tables, &before).map_err(RecoveryError::key_file)?;
        let clocks = match self.plan.outcome {
            _ if self.plan.resets() => self.reset_clocks(&before, &indexes)?,
            _ if self.plan.restores() => clocks_of(&before),
            _ => return Ok((before, indexes)),
        };
        self.write_resets(clocks, &before)?;
        Ok((self.meta_state_at_end(), indexes))
    }

    /// Starts a new segment, whose header records where the valid part of the torn one ends.
    fn cut_torn_tail(&mut self) -> Result<(), OpenError> {
        let torn = self.plan.findings.iter().any(|finding| finding.kind == FindingKind::TornTail);
        if torn && self.writer.active_segment() == 0 {
            self.writer.start_segment(&mut self.directory, &mut self.manifest).map_err(append_failed)?;
        }
        Ok(())
    }

    /// Returns the checkpointed state with the unsealed segments applied.
    fn meta_state_at_end(&self) -> MetaState {
        let mut meta_state = MetaState::clone(self.manifest.meta_state());
        for tail in self.writer.tails() {
            meta_state.apply(&tail.delta);
        }
        meta_state
    }

    /// Returns each damaged partition's clock reduced to the dots of its intact live versions (clock-reset rule).
    fn reset_clocks(
        &self,
        before: &MetaState,
        indexes: &IndexBuilder,
    ) -> Result<BTreeMap<PartitionId, DotSet>, RecoveryError> {
        let mut clocks: BTreeMap<PartitionId, DotSet> =
            before.partitions.keys().map(|partition| (*partition, DotSet::EMPTY)).collect();
        if let Partitions::Only(damaged) = &self.plan.damage.clocks {
            clocks.extend(damaged.iter().map(|partition| (*partition, DotSet::EMPTY)));
        }
        clocks.extend(indexes.live_dots(&self.view())?);
        clocks.retain(|partition, _| self.plan.damage.clocks.contains(*partition));
        Ok(clocks)
    }

    /// Writes a `Reset` record for each partition, which sets its clock and makes it bootstrap. It also discards the
    /// voter id, so an intact vote is written again.
    fn write_resets(&mut self, clocks: BTreeMap<PartitionId, DotSet>, before: &MetaState) -> Result<(), OpenError> {
        let mut records = Vec::new();
        for (partition, clock) in clocks {
            records.push(Record { partition, body: Body::Reset { clock } });
            let vote = before.votes.get(&partition).filter(|_| !self.plan.damage.votes.contains(partition));
            records.extend(vote.map(|vote| Record { partition, body: Body::Vote(vote.clone()) }));
        }
        let sequences = (self.writer.last().0 + 1..).map(Sequence);
        self.write_batch(&Vec::from_iter(sequences.zip(records)))
    }

    /// Reloads the residual contexts of keys whose context exceeds the clock (log-ordering rule).
    fn restore_residuals(
        &self,
        tables: &mut BTreeMap<PartitionId, PartitionTable>,
        mut residuals: Vec<(RecordLocation, PreviousEntry)>,
    ) -> Result<(), RecoveryError> {
        residuals.sort_by_key(|(location, _)| *location);
        for (location, before) in residuals {
            let Record { partition, body } = self.directory.reader().read(location).map_err(RecoveryError::record)?;
            if let (Some(table), Body::Object { key, object, .. }) = (tables.get_mut(&partition), &body) {
                table.replace_entry(key, location, object, &before);
            }
        }
        Ok(())
    }

    /// Reads the records of the pending hints. A hint with a corrupt record is discarded, but only if the clocks are
    /// being reset.
    fn recover_hints(
        &mut self,
        open: BTreeMap<Sequence, Vec<NodeId>>,
        locations: &BTreeMap<Sequence, RecordLocation>,
    ) -> Result<BTreeMap<Sequence, RecoveredHint>, RecoveryError> {
        let mut hints = BTreeMap::new();
        for (sequence, targets) in open {
            let location =
                locations.get(&sequence).copied().unwrap_or(RecordLocation { segment: 0, offset: 0, length: 0 });
            match self.directory.reader().read(location) {
                Ok(Record { partition, body: Body::Hint(body) }) => {
                    let outline = body.state.outline();
                    let key = body.key;
                    let dots = body.dots;
                    hints.insert(sequence, RecoveredHint { partition, targets, key, dots, outline, location });
                }
                Ok(_) => return Err(OpenError::UndecodableRecord { sequence, location }.into()),
                Err(ReadError::Corrupt { .. }) if self.level >= VerifyLevel::ResetDamaged => {
                    self.manifest.stage_lost_hint(sequence)
                }
                Err(error) => return Err(RecoveryError::record(error)),
            }
        }
        Ok(hints)
    }

    /// Makes the recovered state durable, writes the new manifest, and deletes obsolete files and markers.
    fn commit(&mut self) -> Result<(), RecoveryError> {
        self.writer.sync(&mut self.directory).map_err(append_failed)?;
        if self.dir_scan.compacted_through() > Sequence(0) {
            self.manifest.stage_sealed_log(self.directory.disk(), std::iter::from_fn(|| self.writer.pop_finished()))?;
        }
        let disk = self.directory.disk();
        let newest = self.manifest.current().newest;
        let sealed = self.dir_scan.defects.iter().filter(|(_, defect)| **defect == SegmentDefect::BadHeader);
        let tail = self.dir_scan.bad_headers.iter().filter(|segment| **segment <= newest);
        for segment in sealed.map(|(segment, _)| segment).chain(tail) {
            disk.rename(&segment_name(*segment), &quarantine_name(*segment))?;
        }
        self.writer.start_serving();
        disk.sync_dir()?;
        let newest = self.writer.active_segment().max(newest);
        self.manifest.update(disk, self.writer.last(), |next| next.newest = newest)?;
        self.remove_obsolete()?;
        let markers = [genesis_name(), verify_marker_name(), poison_marker_name()];
        for name in markers.iter().filter(|name| disk.open(name).is_ok()) {
            disk.remove(name)?;
            disk.sync_dir()?;
        }
        Ok(())
    }

    /// Deletes the files that the manifest does not refer to.
    fn remove_obsolete(&self) -> Result<(), DiskError> {
        let disk = self.directory.disk();
        let sealed = self.manifest.sealed();
        for segment in &self.dir_scan.obsolete {
            disk.remove(&segment_name(*segment))?;
        }
        let checkpoint = sealed.checkpoint.map(|stamp| checkpoint_name(stamp.sequence));
        for name in disk.list()? {
            let key_file = segment_of_key_file(&name).is_some_and(|segment| sealed.get(segment).is_none());
            let unfinished = is_unfinished(&name);
            let identifiers = segment_of_identifiers(&name)
                .is_some_and(|segment| self.writer.tails().all(|tail| tail.segment != segment));
            if key_file || identifiers || unfinished || (is_checkpoint(&name) && checkpoint.as_ref() != Some(&name)) {
                disk.remove(&name)?;
            }
        }
        Ok(())
    }
}

/// Returns the first sequence number stored in a newer segment than some later record. This happens when an original
/// replaces its corrupt copy. Everything from there on must be rewritten, because segments are replayed and sealed as
/// consecutive sequence ranges.
fn first_out_of_order(frames: &[FrameRef]) -> Option<Sequence> {
    let mut oldest_later = u32::MAX;
    let mut first = None;
    for FrameRef { sequence, location } in frames.iter().rev() {
        if location.segment > oldest_later {
            first = Some(*sequence);
        }
        oldest_later = oldest_later.min(location.segment);
    }
    first
}

fn clocks_of(meta_state: &MetaState) -> BTreeMap<PartitionId, DotSet> {
    meta_state.partitions.iter().map(|(partition, meta)| (*partition, meta.clock.clone())).collect()
}

/// Adds a record's dots to the recent dots that anti-entropy uses.
fn remember(tables: &mut BTreeMap<PartitionId, PartitionTable>, record: &Record) {
    match &record.body {
        Body::Object { key, dots, .. } => tables.entry(record.partition).or_default().remember(key, dots),
        Body::Drop => tables.entry(record.partition).or_default().recent = RecentDots::default(),
        _ => {}
    }
}

fn append_failed(error: AppendError) -> OpenError {
    OpenError::Disk(error.into_disk_error())
}

/// Returns the last sequence number that can stay where it is. Later records are rewritten.
fn durable_in_place(dir_scan: &DirectoryScan, plan: &RecoveryPlan) -> Sequence {
    if dir_scan.compacted_through() > Sequence(0) {
        // A compacted log is out of order anyway, and all of its segments are sealed together.
        return plan.durable;
    }
    let in_order = first_out_of_order(&plan.accepted).map(|first| Sequence(first.0.saturating_sub(1)));
    // Without a manifest, segments from an interrupted recovery are valid too, and only their own sync watermarks
    // show how much of them was synced.
    let last_segment = if plan.has_manifest { None } else { dir_scan.segments.values().next_back() };
    let synced = last_segment.map(|found| found.scan.durable);
    in_order.into_iter().chain(synced).fold(plan.durable, Sequence::min)
}

fn incomplete(sealed: &SealedSegment) -> DiskError {
    DiskError {
        kind: DiskErrorKind::Failed,
        operation: "read",
        file: segment_name(sealed.segment).0,
        detail: "records of a sealed segment are missing".into(),
    }
}
