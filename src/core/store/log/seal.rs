//! Sealing: a finished segment gets its key file, and recovery need not scan it any more.
//!
//! In this order, each step durable before the next: key file and checkpoint, their names, the manifest. All but
//! the manifest is written elsewhere, while batches go on. Cut short anywhere, the segment is still tail, and what
//! was written for it is written again.

use super::checkpoint::{Checkpoint, checkpoint_name, remove_if_exists};
use super::identity::{Manifest, sync_directory};
use super::key_file::{KeyFileSummary, write_key_file};
use super::sealed::{CheckpointStamp, KeyFileStamp, SealedLog, SealedSegment};
use super::tail::TailSegment;
use super::tracker::MetaState;
use super::{Disk, DiskError, Log, Sequence};
use std::sync::Arc;

/// The sealing of one segment. The log goes on meanwhile.
pub(super) struct SealTask {
    tail: Arc<TailSegment>,
    /// The state before the segment.
    before: Arc<MetaState>,
    through: Sequence,
    checkpoint: Option<CheckpointStamp>,
}

/// What the manifest is to say once the files are durable.
pub(super) struct SealResult {
    segment: SealedSegment,
    /// The state after the segment.
    after: MetaState,
    through: Sequence,
    checkpoint: CheckpointStamp,
}

impl From<KeyFileSummary> for KeyFileStamp {
    fn from(summary: KeyFileSummary) -> Self {
        KeyFileStamp { entries: summary.entries, bytes: summary.bytes, checksum: summary.checksum }
    }
}

impl SealTask {
    /// Writes key file and checkpoint, and makes them durable, names and all.
    pub(super) fn run<D: Disk>(&self, disk: &D) -> Result<SealResult, DiskError> {
        let mut after = MetaState::clone(&self.before);
        after.apply(&self.tail.delta);
        let key_file = write_key_file(disk, &self.tail.run)?;
        let through = self.through.max(self.tail.highest());
        let checkpoint = match self.checkpoint {
            Some(stamp) if stamp.sequence == through => stamp,
            _ => Checkpoint::of(&after, through).write(disk)?,
        };
        sync_directory(disk)?;
        Ok(SealResult { segment: self.tail.sealed(key_file.into()), after, through, checkpoint })
    }
}

impl<D: Disk> Log<D> {
    /// The sealing of the oldest finished segment, if its records are durable.
    pub(super) fn next_sealing(&self) -> Option<SealTask> {
        let tail = self.finished.front().filter(|tail| tail.highest() <= self.durable)?;
        let SealedLog { through, checkpoint, .. } = self.manifest.sealed;
        Some(SealTask { tail: tail.clone(), before: self.meta_state.clone(), through, checkpoint })
    }

    /// Lets the manifest say what has come of a sealing. Nothing happens if the log is not what the sealing began
    /// with: it is begun again.
    pub(super) fn install_sealing(&mut self, sealing: &SealTask, sealed: SealResult) -> Result<(), DiskError> {
        let is_oldest = self.finished.front().is_some_and(|tail| Arc::ptr_eq(tail, &sealing.tail));
        if !is_oldest || !Arc::ptr_eq(&self.meta_state, &sealing.before) {
            return Ok(());
        }
        let SealResult { segment, after, through, checkpoint } = sealed;
        let mut next = Manifest { durable: self.durable, ..self.manifest.clone() };
        next.sealed.first_tail = segment.segment + 1;
        next.sealed.put(segment);
        next.sealed.through = through;
        next.sealed.checkpoint = Some(checkpoint);
        next.replace(&*self.disk)?;
        self.manifest = next;
        self.meta_state = Arc::new(after);
        self.finished.pop_front();
        match sealing.checkpoint {
            Some(old) if old != checkpoint => remove_if_exists(&*self.disk, &checkpoint_name(old.sequence)),
            _ => Ok(()),
        }
    }

    /// Seals everything that is finished into the identity that is about to be written. For a log whose manifest
    /// was lost and that has been compacted: only together do its segments count.
    pub(super) fn seal_found(&mut self) -> Result<(), DiskError> {
        let mut sealed = SealedLog::default();
        let mut meta_state = MetaState::clone(&self.meta_state);
        while let Some(tail) = self.finished.pop_front() {
            meta_state.apply(&tail.delta);
            sealed.through = sealed.through.max(tail.highest());
            sealed.first_tail = tail.segment + 1;
            let key_file = write_key_file(&*self.disk, &tail.run)?;
            sealed.put(tail.sealed(key_file.into()));
        }
        sealed.checkpoint = Some(Checkpoint::of(&meta_state, sealed.through).write(&*self.disk)?);
        sync_directory(&*self.disk)?;
        self.meta_state = Arc::new(meta_state);
        self.manifest.sealed = sealed;
        Ok(())
    }
}
