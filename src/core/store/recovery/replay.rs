//! Executes a recovery plan: replays the unsealed segments, rebuilds the tables and writes the new manifest.

use super::checkpoint::checkpoint_name;
use super::checkpoint::is_checkpoint;
use super::codec::Codec;
use super::compaction::Compacted;
use super::frame::EncodedRecord;
use super::gather::IndexBuilder;
use super::identity::{
    InitialState, Manifest, genesis_name, poison_marker_name, put_marker, sync_directory, verify_marker_name,
};
use super::job::{JobTiming, Jobs};
use super::key_file::segment_of_key_file;
use super::log::{Phase, Settings, poisoned_by};
use super::next_segment::Haste;
use super::reader::OpenSegment;
use super::scan::{FrameRef, Window};
use super::segment::{is_unfinished, quarantine_name, segment_name};
use super::setback::RecoveryError;
use super::survey::{DirectoryScan, SegmentDefect};
use super::tail::TailSegment;
use super::tracker::MetaState;
use super::verdict::{RecoveryPlan, Trust, VerifyLevel, lost_of};
use super::{
    AppendError, Body, Disk, DiskError, Finding, FindingKind, Log, OpenError, OpenOptions, Opened, PartitionTable,
    PreviousEntry, ReadError, Reader, Record, RecordLocation, Recovered, RecoveredHint, Sequence,
};
use crate::base::{Mutation, NodeId, broken};
use crate::causal::DotSet;
use crate::ring::PartitionId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Batch size for rewriting records that may not be durable. Bounds memory use.
const COPY_BYTES: usize = 8 << 20;

/// Minimum segment size: a header and a few records.
const MIN_SEGMENT_BYTES: u32 = 4096;

/// A recovery attempt in progress.
pub(super) struct Recovery<D: Disk> {
    log: Log<D>,
    dir_scan: DirectoryScan,
    plan: RecoveryPlan,
    level: VerifyLevel,
    /// Holds only the recent dots until the indexes are rebuilt.
    tables: BTreeMap<PartitionId, PartitionTable>,
    findings: Vec<Finding>,
}

/// The partition metadata and the indexes as of the end of the log.
struct Rebuilt {
    meta_state: MetaState,
    indexes: IndexBuilder,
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
        let needs_verification =
            if dir_scan.needs_verification || plan.restores() { VerifyLevel::AllRecords } else { VerifyLevel::Minimal };
        let level = if plan.resets() { VerifyLevel::ResetClocks } else { level.max(needs_verification) };
        match plan.outcome {
            _ if plan.resets() => put_marker(&*disk, &poison_marker_name())?,
            // Write nothing yet, so that an interrupted restore leaves a valid backup.
            _ if plan.restores() => {}
            super::OpenOutcome::NewActor { .. } => manifest.replace(&*disk)?,
            super::OpenOutcome::New | super::OpenOutcome::SameActor => {}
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
        let settings = Settings {
            segment_bytes: options.segment_bytes.max(MIN_SEGMENT_BYTES),
            durability: options.durability,
            // Each attempt needs its own generations, so that it cannot accept frames written by the previous one.
            nonce: (options.fresh_actor.0 ^ options.boot.rotate_left(32)).wrapping_add(level as u64),
        };
        let mut meta_state = match &dir_scan.sealed {
            Some((_, Some(checkpoint))) => checkpoint.meta_state(manifest.actor, manifest.initial_state),
            _ => MetaState::new(manifest.actor, manifest.initial_state),
        };
        let lost = lost_of(&manifest);
        meta_state.hints.retain(|hint, _| !lost.contains(hint.0));
        let listed = manifest.sealed.segments.last().map_or(0, |sealed| sealed.segment);
        let log = Log {
            disk,
            reader,
            settings,
            phase: Phase::Recovering,
            active: None,
            finished,
            meta_state: Arc::new(meta_state),
            ahead: None,
            jobs: Jobs::Free,
            haste: Haste::default(),
            pace: JobTiming::JobsKeepUp,
            next_segment: dir_scan.highest.max(manifest.newest).max(listed).max(manifest.sealed.first_tail) + 1,
            last: plan.last,
            written_bytes: 0,
            durable: plan.durable,
            predecessor: plan.end,
            compacted: Compacted::default(),
            failed: None,
            manifest,
        };
        let findings = plan.findings.clone();
        Ok(Recovery { log, dir_scan, plan, level, tables: BTreeMap::new(), findings })
    }

    pub(super) fn run(mut self) -> Result<Opened<D>, RecoveryError> {
        self.remove_unused_segments()?;
        let findings = self.log.verify_sealed(self.level)?;
        self.findings.extend(findings);
        self.replay_tail()?;
        let Rebuilt { meta_state, mut indexes } = self.rebuild()?;
        for (partition, meta) in meta_state.partitions {
            indexes.tables.entry(partition).or_default().set_meta(meta);
        }
        let IndexBuilder { mut tables, residuals, hints, recent, .. } = indexes;
        self.restore_residuals(&mut tables, residuals)?;
        let hints = self.recover_hints(meta_state.hints, &hints)?;
        self.count_from_hints_if_broken(&mut tables, &hints);
        self.cut_torn_tail()?;
        self.commit()?;
        // Seal any backlog left by repeated crashes or a lost manifest, so that the next startup is fast.
        self.log.catch_up().map_err(append_failed)?;
        if !self.plan.resets() {
            recent.restore_dots(&self.log.reader, &mut tables);
        }
        let recovered = Recovered {
            actor: self.log.manifest.actor,
            outcome: self.plan.outcome,
            tables,
            hints,
            complete_by_default: self.log.manifest.initial_state == InitialState::Complete,
            findings: self.findings,
        };
        Ok(Opened { reader: self.log.reader.clone(), log: self.log, recovered })
    }

    /// Deletes segments that never held an acknowledged record.
    fn remove_unused_segments(&mut self) -> Result<(), DiskError> {
        let unused = self.dir_scan.unsealed_after(self.log.manifest.newest);
        for segment in &unused {
            self.log.disk.remove(&segment_name(*segment))?;
        }
        if unused.is_empty() { Ok(()) } else { sync_directory(&*self.log.disk) }
    }

    /// Replays the unsealed records and rewrites those that may not be durable.
    fn replay_tail(&mut self) -> Result<(), RecoveryError> {
        let accepted = std::mem::take(&mut self.plan.accepted);
        self.log.durable = self.durable_in_place(&accepted);
        let durable_frames = accepted.partition_point(|frame_ref| frame_ref.sequence <= self.log.durable);
        let (durable_frames, unsynced) = accepted.split_at(durable_frames);
        // Read by location, because records in a compacted segment are not in sequence order.
        let mut durable_frames = durable_frames.to_vec();
        durable_frames.sort_by_key(|frame_ref| frame_ref.location);
        self.sync_originals(&durable_frames)?;
        self.replay_in_place(&durable_frames)?;
        self.copy_tail(unsynced)?;
        Ok(())
    }

    /// Returns the last sequence number that can stay where it is. Later records are rewritten.
    fn durable_in_place(&self, accepted: &[FrameRef]) -> Sequence {
        if self.dir_scan.compacted_through() > Sequence(0) {
            // A compacted log is out of order anyway, and all of its segments are sealed together.
            return self.plan.durable;
        }
        let in_order = first_out_of_order(accepted).map(|first| Sequence(first.0.saturating_sub(1)));
        // Without a manifest, segments from an interrupted recovery are valid too, and only their own durable markers
        // show how much of them was synced.
        let last_segment = self.dir_scan.segments.values().next_back().filter(|_| self.plan.trust == Trust::Absent);
        let synced = last_segment.map(|found| found.scan.durable);
        in_order.into_iter().chain(synced).fold(self.plan.durable, Sequence::min)
    }

    /// Syncs segments whose records are used because the copies made by an earlier recovery are corrupt. The durable
    /// markers refer to the copies, so the originals may exist only in the page cache (fsync rule).
    fn sync_originals(&mut self, frames: &[FrameRef]) -> Result<(), OpenError> {
        for run in frames.chunk_by(|a, b| a.location.segment == b.location.segment) {
            let Some(FrameRef { sequence, location }) = run.last() else { continue };
            if location.segment != self.log.manifest.newest
                && *sequence > self.dir_scan.synced_through(location.segment)
                && let Some(OpenSegment { file, .. }) = self.log.reader.file(location.segment)?
            {
                self.log.disk.sync(&file).map_err(|error| append_failed(self.log.poison(error)))?;
            }
        }
        Ok(())
    }

    /// Replays records that are durable at their current location.
    fn replay_in_place(&mut self, frames: &[FrameRef]) -> Result<(), OpenError> {
        let actor = self.log.manifest.actor;
        for run in frames.chunk_by(|a, b| a.location.segment == b.location.segment) {
            let Some(FrameRef { location: RecordLocation { segment, .. }, .. }) = run.first() else { continue };
            let Some(OpenSegment { file, generation }) = self.log.reader.file(*segment)? else { continue };
            let Some(tail) = self.log.finished.iter_mut().find(|tail| tail.segment == *segment) else { continue };
            let tail = Arc::get_mut(tail).expect("no job shares a segment during recovery");
            let mut window = Window::new(&*self.log.disk, &file, FrameRef::end(run));
            for frame_ref in run {
                let FrameRef { sequence, location } = *frame_ref;
                let record = window.record(self.log.reader.codec(), frame_ref, generation)?;
                let record = record.ok_or(OpenError::UndecodableRecord { sequence, location })?;
                tail.add_record(actor, sequence, &record, location);
                remember(&mut self.tables, &record);
            }
        }
        Ok(())
    }

    /// Rewrites the records after the last durable marker, keeping their sequence numbers. They may exist only in the
    /// page cache, and after an earlier sync failure another sync would falsely report success (fsync rule).
    fn copy_tail(&mut self, tail: &[FrameRef]) -> Result<(), OpenError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for FrameRef { sequence, location } in tail.iter().copied() {
            let record = self.log.reader.read_frame(location, |frame, codec| frame.record(codec))?;
            bytes += location.length as usize;
            batch.push((sequence, record.map_err(|_| OpenError::UndecodableRecord { sequence, location })?));
            if bytes >= COPY_BYTES {
                self.copy_batch(&batch)?;
                batch.clear();
                bytes = 0;
            }
        }
        self.copy_batch(&batch)
    }

    fn copy_batch(&mut self, batch: &[(Sequence, Record)]) -> Result<(), OpenError> {
        batch.iter().for_each(|(_, record)| remember(&mut self.tables, record));
        let codec = self.log.reader.codec();
        let entries: Vec<EncodedRecord<'_>> =
            batch.iter().map(|(sequence, record)| EncodedRecord::of(codec, *sequence, record)).collect();
        self.log.write(&entries).map_err(append_failed)?;
        Ok(())
    }

    /// Rebuilds the indexes and the partition metadata. After corruption, also resets the clocks (clock-reset rule).
    fn rebuild(&mut self) -> Result<Rebuilt, RecoveryError> {
        let before = self.meta_state_at_end();
        let tables = std::mem::take(&mut self.tables);
        let indexes = IndexBuilder::from_log(&self.log, tables, &before).map_err(RecoveryError::key_file)?;
        let clocks = match self.plan.outcome {
            _ if self.plan.resets() => self.reset_clocks(&before, &indexes)?,
            _ if self.plan.restores() => clocks_of(&before),
            _ => return Ok(Rebuilt { meta_state: before, indexes }),
        };
        self.write_resets(clocks)?;
        Ok(Rebuilt { meta_state: self.meta_state_at_end(), indexes })
    }

    /// Starts a new segment, whose header records where the valid part of the torn one ends.
    fn cut_torn_tail(&mut self) -> Result<(), OpenError> {
        let torn = self.plan.findings.iter().any(|finding| finding.kind == FindingKind::TornTail);
        if torn && self.log.active.is_none() {
            self.log.roll(Sequence(self.plan.last.0 + 1), 0).map_err(append_failed)?;
        }
        Ok(())
    }

    /// Returns the checkpointed state with the unsealed segments applied.
    fn meta_state_at_end(&self) -> MetaState {
        let mut meta_state = MetaState::clone(&self.log.meta_state);
        self.log.tails().for_each(|tail| meta_state.apply(&tail.delta));
        meta_state
    }

    /// Returns each partition's clock reduced to the dots of its intact live versions (clock-reset rule).
    fn reset_clocks(
        &self,
        before: &MetaState,
        indexes: &IndexBuilder,
    ) -> Result<BTreeMap<PartitionId, DotSet>, RecoveryError> {
        if broken(Mutation::DamageKeepClock) || broken(Mutation::DamageSubtractLive) {
            return Ok(clocks_of(before));
        }
        let mut clocks: BTreeMap<PartitionId, DotSet> =
            before.partitions.keys().map(|partition| (*partition, DotSet::EMPTY)).collect();
        clocks.extend(indexes.live_dots(&self.log)?);
        Ok(clocks)
    }

    /// Writes a `Reset` record for each partition, which sets its clock and makes it bootstrap.
    fn write_resets(&mut self, clocks: BTreeMap<PartitionId, DotSet>) -> Result<(), OpenError> {
        let records: Vec<Record> =
            clocks.into_iter().map(|(partition, clock)| Record { partition, body: Body::Reset { clock } }).collect();
        let entries = EncodedRecord::all_after(self.log.reader.codec(), self.log.last, &records);
        self.log.write(&entries).map_err(append_failed)?;
        Ok(())
    }

    /// Reloads the residual contexts of keys whose context exceeds the clock (log-ordering rule).
    fn restore_residuals(
        &self,
        tables: &mut BTreeMap<PartitionId, PartitionTable>,
        mut residuals: Vec<(RecordLocation, PreviousEntry)>,
    ) -> Result<(), RecoveryError> {
        residuals.sort_by_key(|(location, _)| *location);
        for (location, before) in residuals {
            let Record { partition, body } = self.log.reader.read(location).map_err(RecoveryError::record)?;
            if let (Some(table), Body::Object { key, object, .. }) = (tables.get_mut(&partition), &body) {
                table.restore_residual(key, location, object, &before);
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
            match self.log.reader.read(location) {
                Ok(Record { partition, body: Body::Hint(body) }) => {
                    let outline = body.state.outline();
                    let (key, dots) = (body.key, body.dots);
                    hints.insert(sequence, RecoveredHint { partition, targets, key, dots, outline, location });
                }
                Ok(_) => return Err(OpenError::UndecodableRecord { sequence, location }.into()),
                Err(ReadError::Corrupt { .. }) if self.level == VerifyLevel::ResetClocks => {
                    self.mark_hint_lost(sequence)
                }
                Err(error) => return Err(RecoveryError::record(error)),
            }
        }
        Ok(hints)
    }

    fn mark_hint_lost(&mut self, sequence: Sequence) {
        let mut lost = lost_of(&self.log.manifest);
        lost.insert(sequence.0);
        self.log.manifest.lost = lost.ranges().collect();
        Arc::make_mut(&mut self.log.meta_state).hints.remove(&sequence);
    }

    fn count_from_hints_if_broken(
        &self,
        tables: &mut BTreeMap<PartitionId, PartitionTable>,
        hints: &BTreeMap<Sequence, RecoveredHint>,
    ) {
        if !broken(Mutation::CounterFromHints) {
            return;
        }
        let actor = self.log.manifest.actor;
        for (partition, table) in tables {
            let held = hints.values().filter(|hint| hint.partition == *partition);
            table.allocated = held.filter_map(|hint| hint.dots.of(actor)).map(|own| own.highest()).max().unwrap_or(0);
        }
    }

    /// Makes the recovered state durable, writes the new manifest, and deletes obsolete files and markers.
    fn commit(&mut self) -> Result<(), RecoveryError> {
        self.log.sync().map_err(append_failed)?;
        if self.dir_scan.compacted_through() > Sequence(0) {
            self.log.seal_found()?;
        }
        let log = &mut self.log;
        let sealed = self
            .dir_scan
            .defects
            .iter()
            .filter(|(_, defect)| **defect == SegmentDefect::BadHeader)
            .map(|(segment, _)| segment);
        let tail = self.dir_scan.bad_headers.iter().filter(|segment| **segment <= log.manifest.newest);
        for segment in sealed.chain(tail) {
            log.disk.rename(&segment_name(*segment), &quarantine_name(*segment))?;
        }
        log.phase = Phase::Serving;
        log.durable = log.last;
        log.manifest.durable = log.last;
        log.manifest.newest = log.newest().max(log.manifest.newest);
        sync_directory(&*log.disk)?;
        log.manifest.replace(&*log.disk)?;
        self.remove_obsolete()?;
        let disk = &*self.log.disk;
        let obsolete = [genesis_name(), verify_marker_name(), poison_marker_name()];
        for name in obsolete.iter().filter(|name| disk.open(name).is_ok()) {
            disk.remove(name)?;
            sync_directory(disk)?;
        }
        Ok(())
    }

    /// Deletes the files that the manifest does not refer to.
    fn remove_obsolete(&self) -> Result<(), DiskError> {
        let (disk, sealed) = (&*self.log.disk, &self.log.manifest.sealed);
        for segment in &self.dir_scan.obsolete {
            disk.remove(&segment_name(*segment))?;
        }
        let checkpoint = sealed.checkpoint.map(|stamp| checkpoint_name(stamp.sequence));
        for name in disk.list()? {
            let key_file = segment_of_key_file(&name).is_some_and(|segment| sealed.get(segment).is_none());
            let unfinished = is_unfinished(&name);
            if key_file || unfinished || (is_checkpoint(&name) && checkpoint.as_ref() != Some(&name)) {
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
    let (mut oldest_later, mut first) = (u32::MAX, None);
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
        Body::Drop => tables.entry(record.partition).or_default().clear_recent(),
        _ => {}
    }
}

fn append_failed(error: AppendError) -> OpenError {
    OpenError::Disk(poisoned_by(error))
}
