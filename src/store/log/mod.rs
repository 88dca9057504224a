//! The write path: appends, segment rollover, sealing and changes to the manifest.
//!
//! [`Log`] is a facade over five components:
//!
//! | Component | Responsibility |
//! |---|---|
//! | [`LogDirectory`] | The disk, and poisoning the log after an I/O error |
//! | [`Writer`] | The unsealed segments and the sequence numbers |
//! | [`ManifestStore`] | The manifest and the checkpointed state |
//! | [`JobScheduler`] | Background preallocation and sealing of segments |
//! | [`CompactionState`] | Installing compaction outputs and deleting their inputs |
//!
//! A segment is *active* while it receives appends, *finished* once the next one has started, and *sealed* once it
//! has a key file and the manifest lists it. The active and finished segments form the *tail* of the log.

pub(crate) mod allocator;
mod claim;
mod compactions;
pub(crate) mod directory;
pub(crate) mod jobs;
pub(crate) mod manifest;
pub(crate) mod pending;
mod saved_changes;
mod seal;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use crate::format::manifest::{DirectoryKind, Shutdown};
use crate::segment::frame::EncodedRecord;
use crate::{
    Body, Compaction, CompactionError, CompactionOptions, CorruptRecords, Disk, DiskError, Durability, KeySnapshot,
    Record, RecordLocation, SegmentScrub, Sequence,
};
use compactions::CompactionState;
use directory::{AppendError, LogDirectory};
use dunlin_model::causal::Actor;
use jobs::{Job, JobScheduler, MAX_UNSEALED};
use manifest::ManifestStore;
use pending::{PendingRecord, RecordEncoder};
use writer::Writer;

/// The single writer of a data directory.
pub struct Log<D: Disk> {
    directory: LogDirectory<D>,
    writer: Writer<D>,
    manifest: ManifestStore,
    jobs: JobScheduler,
    compactions: CompactionState,
}

impl<D: Disk> Log<D> {
    /// Assembles the log from the components that recovery has prepared.
    pub(crate) fn new(directory: LogDirectory<D>, writer: Writer<D>, manifest: ManifestStore) -> Self {
        Log { directory, writer, manifest, jobs: JobScheduler::default(), compactions: CompactionState::default() }
    }

    /// Appends a batch with one write and, under [`Durability::Fsync`], one sync. Returns the location and sequence
    /// number of each record, in order.
    ///
    /// The caller should run background jobs (see [`Log::next_job`]). Otherwise an append that starts a new segment
    /// runs them itself when too many segments are waiting to be sealed.
    pub fn append(&mut self, records: &[Record]) -> Result<Vec<(RecordLocation, Sequence)>, AppendError> {
        self.append_pending(&Vec::from_iter(records.iter().cloned().map(PendingRecord::from)))
    }

    /// Returns the encoder for the records of [`Log::append_pending`].
    pub fn encoder(&self) -> RecordEncoder {
        RecordEncoder::new(self.directory.reader().codec().clone())
    }

    /// Like [`Log::append`], for records that this log's [encoder](Log::encoder) may have encoded.
    pub fn append_pending(
        &mut self,
        records: &[PendingRecord],
    ) -> Result<Vec<(RecordLocation, Sequence)>, AppendError> {
        let codec = self.directory.reader().codec();
        let numbered = records.iter().zip(self.writer.last().0 + 1..);
        let encoded: Vec<EncodedRecord<'_>> =
            numbered.map(|(record, sequence)| record.encoded(codec, Sequence(sequence))).collect();
        let before = self.writer.active_segment();
        let locations = self.writer.write(&mut self.directory, &mut self.manifest, &encoded)?;
        let needs_sync = match self.manifest.current().durability {
            Durability::Fsync => true,
            // A vote that a power loss can undo would let a condition have two winners.
            Durability::Os => encoded.iter().any(|encoded| matches!(encoded.record.body, Body::Vote(_))),
            Durability::Memory => false,
        };
        if needs_sync {
            self.writer.sync(&mut self.directory)?;
        }
        if self.writer.active_segment() != before {
            self.seal_backlog()?;
        }
        Ok(locations.into_iter().zip(encoded.iter().map(|record| record.sequence)).collect())
    }

    /// Returns the error that poisoned the log, if any. The process must then exit.
    pub fn failure(&self) -> Option<&DiskError> {
        self.directory.failure()
    }

    /// Returns the total size of the frames written since the store was opened, excluding compaction.
    pub fn written_bytes(&self) -> u64 {
        self.writer.written_bytes()
    }

    /// Returns the space that is left in the active segment.
    pub fn unwritten_bytes(&self) -> u64 {
        self.writer.unwritten_bytes()
    }

    /// Syncs and seals all segments and records a clean shutdown in the manifest. If the disk is full or a job is
    /// still in flight, some segments stay unsealed and the next recovery scans them.
    pub fn close(mut self) -> Result<(), DiskError> {
        self.directory.check().map_err(AppendError::into_disk_error)?;
        self.writer.sync_pending(&mut self.directory).map_err(AppendError::into_disk_error)?;
        self.writer.finish_active();
        self.run_jobs().map_err(AppendError::into_disk_error)?;
        self.writer.allocator().discard_spare(self.directory.disk());
        self.manifest.update(self.directory.disk(), self.writer.last(), |next| next.shutdown = Shutdown::Clean)
    }

    /// Like [`Log::close`], but leaves a backup: a node that opens it treats its contents as restored.
    pub fn close_as_backup(mut self) -> Result<(), DiskError> {
        self.manifest.update(self.directory.disk(), self.writer.durable(), |next| next.kind = DirectoryKind::Backup)?;
        self.close()
    }

    /// Saves the node's change log, encrypted like the records. The next run finds it in [`crate::Recovered::change_log`]
    /// unless a record is appended or the actor changes before that. An error does not affect the log.
    pub fn save_change_log(&self, contents: Vec<u8>) -> Result<(), DiskError> {
        saved_changes::save(&self.directory, (self.actor(), self.last_sequence()), contents)
    }

    pub(crate) fn take_change_log(&self) -> Option<Vec<u8>> {
        saved_changes::take(&self.directory, (self.actor(), self.last_sequence()))
    }

    /// Returns the sequence number of the last record, or 0 if the log has never had one.
    pub fn last_sequence(&self) -> Sequence {
        self.writer.last()
    }

    /// Returns the actor under which dots are allocated.
    pub fn actor(&self) -> Actor {
        self.manifest.current().actor
    }

    /// Durably switches to `actor`, which must never have been used (unique-dot rule). Clocks and records are unchanged.
    ///
    /// Dots allocated under the old actor must not be appended afterwards. After [`AppendError::Full`] nothing has
    /// changed and the call can be retried.
    pub fn rotate_actor(&mut self, actor: Actor) -> Result<(), AppendError> {
        self.manifest.commit(&mut self.directory, self.writer.durable(), |next| next.actor = actor)
    }

    /// Returns a snapshot for listing keys. It includes every acknowledged append.
    pub fn key_snapshot(&self) -> KeySnapshot {
        let sealed = self.manifest.shared_segments();
        let codec = self.directory.reader().codec();
        KeySnapshot::new(sealed, self.manifest.meta_state().clone(), self.writer.tails(), codec.clone())
    }

    /// Returns the next background job, if any. No other is returned until it is passed to [`Log::finish_job`].
    pub fn next_job(&mut self) -> Option<Job<D>> {
        self.jobs.next(&self.directory, &mut self.writer, &self.manifest)
    }

    /// Applies the result of a job. A job that was not run is scheduled again.
    ///
    /// If the job ran out of disk space or file descriptors, jobs pause until the next segment starts. Any other
    /// error poisons the log.
    pub fn finish_job(&mut self, job: Job<D>) -> Result<(), AppendError> {
        self.jobs.finish(job, &mut self.directory, &mut self.writer, &mut self.manifest)
    }

    /// Poisons the log after the thread running a job has panicked, because the job's effects are unknown.
    pub fn report_job_panic(&mut self) -> AppendError {
        self.directory.poison(jobs::panic_error())
    }

    /// Makes the job in flight skip optional work, because the caller is waiting for it.
    pub fn expedite_job(&self) {
        self.writer.expedite_preallocation();
    }

    /// Returns whether so many segments are unsealed that the job in flight should finish before the next append.
    pub fn is_behind(&self) -> bool {
        self.jobs.is_running() && self.writer.finished_count() > MAX_UNSEALED
    }

    /// Runs all pending jobs on the calling thread.
    pub fn run_jobs(&mut self) -> Result<(), AppendError> {
        while let Some(job) = self.next_job() {
            self.run_job(job)?;
        }
        Ok(())
    }

    /// Runs jobs until at most [`MAX_UNSEALED`] segments are waiting. Does nothing while a job is in flight.
    pub(crate) fn seal_backlog(&mut self) -> Result<(), AppendError> {
        while self.writer.finished_count() > MAX_UNSEALED {
            let Some(job) = self.next_job() else { break };
            self.run_job(job)?;
        }
        Ok(())
    }

    fn run_job(&mut self, mut job: Job<D>) -> Result<(), AppendError> {
        job.run();
        self.finish_job(job)
    }

    /// Starts a compaction of the sealed segments and deletes the inputs of the previous one. Only one compaction
    /// may run at a time.
    pub fn begin_compaction(&mut self, options: CompactionOptions) -> Compaction<D> {
        self.compactions.begin(options, &mut self.directory, &mut self.writer, &self.manifest)
    }

    /// Adds the compaction's output to the manifest, next to its inputs. Does nothing until the copy is complete.
    /// After [`AppendError::Full`], retry later or abandon the compaction.
    pub fn install(&mut self, compaction: &Compaction<D>) -> Result<(), AppendError> {
        self.compactions.install(compaction, &mut self.directory, self.writer.durable(), &mut self.manifest)
    }

    /// Removes the compaction's inputs from the manifest. Does nothing unless the output is installed. After
    /// [`AppendError::Full`], retry later; inputs that are never retired are compacted again.
    pub fn retire(&mut self, compaction: &Compaction<D>) -> Result<(), AppendError> {
        self.compactions.retire(compaction, &mut self.directory, &mut self.writer, &mut self.manifest)
    }

    /// Ends a failed compaction and deletes its output unless it is installed. [`CompactionError::Failed`] poisons
    /// the log.
    pub fn abandon(&mut self, compaction: Compaction<D>, error: CompactionError) -> Result<(), AppendError> {
        self.compactions.abandon(compaction, error, &mut self.directory, &self.manifest)
    }

    /// Starts a new segment, so that the next jobs seal all records and compaction can reach their garbage. Call it when
    /// space is short and compaction can do nothing. The segment may use the space of compaction, because only further
    /// deletes can help then.
    pub fn seal_tail(&mut self) -> Result<(), AppendError> {
        self.directory.check()?;
        self.jobs.resume();
        self.writer.allocator().discard_spare(self.directory.disk());
        if self.writer.has_empty_segment() {
            return Ok(());
        }
        self.writer.start_segment(&mut self.directory, &mut self.manifest)
    }

    /// Makes the next compaction take `segment` first. Its corrupt records must already be superseded.
    pub fn prioritize_compaction(&mut self, segment: u32) {
        self.compactions.prioritize(segment);
    }

    /// Starts a scrub of `segment`. Returns `None` if the segment is not sealed, or if it is a compaction output
    /// whose relocations the node has not finished applying, because its records would appear superseded.
    pub fn begin_scrub(&self, segment: u32) -> Option<SegmentScrub<D>> {
        if self.compactions.is_relocating(segment) {
            return None;
        }
        let sealed = self.manifest.sealed().get(segment)?.clone();
        let lost = self.manifest.current().lost_sequences();
        Some(SegmentScrub::new(self.directory.shared_disk(), self.directory.reader().clone(), sealed, lost))
    }

    /// Returns the lowest sealed segment number above `segment`.
    pub fn next_sealed_after(&self, segment: u32) -> Option<u32> {
        let numbers = self.manifest.sealed().segments.iter().map(|sealed| sealed.segment);
        numbers.filter(|number| *number > segment).min()
    }

    /// Seals a suspect segment as soon as possible, because a scrub needs its key file. If compaction has already
    /// removed the segment, clears its suspects instead.
    pub fn force_seal(&mut self, segment: u32) -> Result<(), AppendError> {
        if self.manifest.sealed().get(segment).is_some() {
            return Ok(());
        }
        if !self.writer.tails().any(|tail| tail.segment == segment) {
            let reader = self.directory.reader();
            let resolved = reader.resolve_suspects(segment, &reader.suspects_in(segment), std::iter::empty());
            return resolved.map_err(|error| self.directory.poison(error));
        }
        if self.writer.active_segment() == segment {
            self.writer.start_segment(&mut self.directory, &mut self.manifest)?;
        }
        self.run_jobs()
    }

    /// Records that the `corrupt` records found by `scrub` have all been superseded. Syncs the log first, then
    /// removes the verification marker unless other suspects remain.
    pub fn resolve_corruption(&mut self, scrub: &SegmentScrub<D>, corrupt: &CorruptRecords) -> Result<(), AppendError> {
        self.writer.sync_pending(&mut self.directory)?;
        scrub.resolve(corrupt).map_err(|error| self.directory.poison(error))
    }

    #[cfg(test)]
    pub(crate) fn writer(&self) -> &Writer<D> {
        &self.writer
    }

    /// Writes records with arbitrary sequence numbers, without syncing.
    #[cfg(test)]
    pub(crate) fn write_encoded(&mut self, records: &[EncodedRecord<'_>]) -> Result<Vec<RecordLocation>, AppendError> {
        self.writer.write(&mut self.directory, &mut self.manifest, records)
    }
}
