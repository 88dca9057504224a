//! The manifest of an open log, and all changes to it.

use super::directory::{AppendError, LogDirectory};
use super::seal::{SealResult, SealTask};
use crate::cipher::{SegmentKey, encrypt_votes};
use crate::disk::reserve::Reserve;
use crate::format::checkpoint::Checkpoint;
use crate::format::manifest::Manifest;
use crate::format::meta_state::MetaState;
use crate::format::sealed::{SealedLog, SealedSegment};
use crate::key_file::write_key_file;
use crate::segment::tail::TailSegment;
use crate::{Disk, DiskError, Sequence};
use dunlin_model::causal::Intervals;
use std::sync::{Arc, OnceLock};

/// The current manifest and the state that its checkpoint holds.
///
/// The `stage_*` methods are for recovery. They leave the manifest on disk unchanged until the next
/// [`ManifestStore::update`].
pub(crate) struct ManifestStore {
    current: Manifest,
    /// The state after the last sealed record. Any change replaces the `Arc` that a seal job in flight holds, which
    /// invalidates that job.
    meta_state: Arc<MetaState>,
    /// A copy of the sealed segments that snapshots share. Cleared when the manifest changes.
    shared_segments: OnceLock<Arc<[SealedSegment]>>,
}

impl ManifestStore {
    pub(crate) fn new(current: Manifest, meta_state: MetaState) -> Self {
        ManifestStore { current, meta_state: Arc::new(meta_state), shared_segments: OnceLock::new() }
    }

    pub(crate) fn current(&self) -> &Manifest {
        &self.current
    }

    pub(crate) fn sealed(&self) -> &SealedLog {
        &self.current.sealed
    }

    /// Returns the sealed segments, sorted by number.
    pub(super) fn shared_segments(&self) -> Arc<[SealedSegment]> {
        Arc::clone(self.shared_segments.get_or_init(|| self.sealed().segments.as_slice().into()))
    }

    /// Returns the partition metadata and pending hints as of the last sealed record.
    pub(crate) fn meta_state(&self) -> &Arc<MetaState> {
        &self.meta_state
    }

    /// Durably applies `change` and records that the log is synced up to `durable`. After an error the in-memory
    /// manifest is unchanged.
    pub(crate) fn update<D: Disk>(
        &mut self,
        disk: &D,
        durable: Sequence,
        change: impl FnOnce(&mut Manifest),
    ) -> Result<(), DiskError> {
        let mut next = Manifest { durable, ..self.current.clone() };
        change(&mut next);
        next.replace(disk)?;
        self.current = next;
        self.shared_segments.take();
        Ok(())
    }

    /// Like [`ManifestStore::update`], but fails if the log is poisoned and poisons it after an I/O error.
    pub(super) fn commit<D: Disk>(
        &mut self,
        directory: &mut LogDirectory<D>,
        durable: Sequence,
        change: impl FnOnce(&mut Manifest),
    ) -> Result<(), AppendError> {
        directory.check()?;
        self.update(directory.disk(), durable, change).map_err(|error| directory.poison_unless_full(error))
    }

    /// Returns the task that seals `tail`, which must directly follow the sealed segments.
    pub(super) fn seal_task(&self, tail: Arc<TailSegment>, reserve: Reserve) -> SealTask {
        let SealedLog { through, checkpoint, .. } = self.current.sealed;
        let durability = self.current.durability;
        SealTask { tail, before: self.meta_state.clone(), through, checkpoint, durability, reserve }
    }

    /// Returns whether the state that `task` started from is still current.
    pub(super) fn is_base_of(&self, task: &SealTask) -> bool {
        Arc::ptr_eq(&self.meta_state, &task.before)
    }

    /// Durably adds a sealed segment and its checkpoint to the manifest.
    pub(super) fn install_seal<D: Disk>(
        &mut self,
        disk: &D,
        durable: Sequence,
        result: SealResult,
    ) -> Result<(), DiskError> {
        let SealResult { segment, after, through, checkpoint } = result;
        self.update(disk, durable, |next| {
            next.sealed.first_tail = segment.segment + 1;
            next.sealed.put(segment);
            next.sealed.through = through;
            next.sealed.checkpoint = Some(checkpoint);
        })?;
        self.meta_state = Arc::new(after);
        Ok(())
    }

    /// Adds or replaces the entry of a sealed segment.
    pub(crate) fn stage_segment(&mut self, segment: SealedSegment) {
        self.current.sealed.put(segment);
        self.shared_segments.take();
    }

    /// Records `sequences` as lost.
    pub(crate) fn stage_lost(&mut self, sequences: &Intervals) {
        let mut lost = self.current.lost_sequences();
        lost.union(sequences);
        self.current.lost = lost.ranges().collect();
    }

    /// Records a pending hint as lost.
    pub(crate) fn stage_lost_hint(&mut self, hint: Sequence) {
        let mut sequences = Intervals::default();
        sequences.insert(hint.0);
        self.stage_lost(&sequences);
        Arc::make_mut(&mut self.meta_state).hints.remove(&hint);
    }

    /// Seals `tails` under one checkpoint and makes them the only sealed segments. Used when a compacted log has lost
    /// its manifest: its segments have overlapping sequence ranges and cannot be sealed one at a time.
    pub(crate) fn stage_sealed_log<D: Disk>(
        &mut self,
        disk: &D,
        tails: impl IntoIterator<Item = Arc<TailSegment>>,
    ) -> Result<(), DiskError> {
        let mut sealed = SealedLog::default();
        let mut meta_state = MetaState::clone(&self.meta_state);
        let mut key = SegmentKey::default();
        for tail in tails {
            key = tail.run.segment_key().clone();
            meta_state.apply(&tail.delta);
            sealed.through = sealed.through.max(tail.highest());
            sealed.first_tail = tail.segment + 1;
            let key_file = write_key_file(disk, &tail.run)?;
            sealed.put(tail.sealed(key_file));
        }
        let votes = encrypt_votes(&meta_state.votes, sealed.through, &key);
        sealed.checkpoint = Some(Checkpoint::of(&meta_state, sealed.through, votes).write(disk)?);
        disk.sync_dir()?;
        self.meta_state = Arc::new(meta_state);
        self.current.sealed = sealed;
        self.shared_segments.take();
        Ok(())
    }
}
