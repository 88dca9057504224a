//! Sealing: writes a finished segment's key file and a new checkpoint, so that recovery need not scan the segment.
//!
//! A background job writes and syncs both files and the directory while appends continue. The log then updates the
//! manifest. After a crash at any earlier point, the segment is still unsealed and is sealed again.

use crate::cipher::encrypt_votes;
use crate::format::checkpoint::Checkpoint;
use crate::format::meta_state::MetaState;
use crate::format::sealed::{CheckpointStamp, SealedSegment};
use crate::key_file::write_key_file;
use crate::segment::tail::TailSegment;
use crate::{Disk, DiskError, Durability, Reserve, Sequence};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The inputs for sealing one segment.
pub(super) struct SealTask {
    pub(super) tail: Arc<TailSegment>,
    /// The state before the segment's first record.
    pub(super) before: Arc<MetaState>,
    /// The last sequence number sealed so far.
    pub(super) through: Sequence,
    /// The checkpoint to replace.
    pub(super) checkpoint: Option<CheckpointStamp>,
    pub(super) durability: Durability,
    pub(super) reserve: Reserve,
}

/// The changes to the manifest that complete a seal.
pub(super) struct SealResult {
    pub(super) segment: SealedSegment,
    /// The state after the segment's last record.
    pub(super) after: MetaState,
    pub(super) through: Sequence,
    pub(super) checkpoint: CheckpointStamp,
}

impl SealTask {
    /// Durably writes the key file and the checkpoint.
    pub(super) fn run<D: Disk>(&self, disk: &D) -> Result<SealResult, DiskError> {
        let mut after = MetaState::clone(&self.before);
        after.apply(&self.tail.delta);
        let key_file = write_key_file(disk, &self.tail.run)?;
        let through = self.through.max(self.tail.highest());
        // A store in memory is never recovered, and its votes can hold more data than a segment.
        let votes = if self.durability == Durability::Memory { &BTreeMap::new() } else { &after.votes };
        let checkpoint = match self.checkpoint {
            Some(stamp) if stamp.sequence == through => stamp,
            _ => {
                let votes = encrypt_votes(votes, through, self.tail.run.segment_key());
                self.reserve.check_checkpoint(disk, votes.bytes.len())?;
                Checkpoint::of(&after, through, votes).write(disk)?
            }
        };
        disk.sync_dir()?;
        Ok(SealResult { segment: self.tail.sealed(key_file), after, through, checkpoint })
    }
}
