//! Point-in-time snapshots for key listing.

use crate::ring::PartitionId;
use crate::store::codec::Codec;
use crate::store::key_file::KeyRun;
use crate::store::sealed::SealedSegment;
use crate::store::{Disk, Log, Sequence};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The key entries of a log at one instant. A snapshot becomes stale when compaction deletes one of its segments.
#[derive(Debug, Clone)]
pub struct KeySnapshot {
    /// Sorted by segment number.
    pub(super) sealed: Vec<SealedSegment>,
    /// The entries of the unsealed segments.
    pub(super) runs: Vec<KeyRun>,
    /// Supplies the data keys of encrypted key files.
    pub(super) codec: Arc<Codec>,
    /// The sequence number of each dropped partition's last `Drop` record.
    dropped: BTreeMap<PartitionId, Sequence>,
}

impl KeySnapshot {
    /// Returns whether an object record is newer than the last `Drop` of its partition.
    pub(super) fn keeps(&self, partition: PartitionId, sequence: Sequence) -> bool {
        self.dropped.get(&partition).is_none_or(|dropped| sequence > *dropped)
    }
}

impl<D: Disk> Log<D> {
    /// The entries of now. Everything that an append has been answered for is in it.
    pub fn key_snapshot(&self) -> KeySnapshot {
        KeySnapshot {
            sealed: self.manifest.sealed.segments.clone(),
            runs: self.tails().map(|tail| tail.run.clone()).collect(),
            codec: self.reader.codec().clone(),
            dropped: self.dropped(),
        }
    }

    fn dropped(&self) -> BTreeMap<PartitionId, Sequence> {
        let sealed = self.meta_state.partitions.iter().map(|(partition, meta)| (*partition, meta.dropped));
        let tails = self.tails().flat_map(|tail| tail.delta.dropped());
        // What is later in the log comes later here.
        sealed.filter(|(_, dropped)| *dropped > Sequence(0)).chain(tails).collect()
    }
}
