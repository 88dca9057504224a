//! Point-in-time snapshots for key listing.

use crate::ring::PartitionId;
use crate::store::Sequence;
use crate::store::codec::Codec;
use crate::store::format::meta_state::MetaState;
use crate::store::format::sealed::{SealedLog, SealedSegment};
use crate::store::key_file::KeyRun;
use crate::store::segment::tail::TailSegment;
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
    /// Captures the sealed segments, their checkpointed state and the unsealed `tails`, which must be oldest first.
    pub(crate) fn new<'a>(
        sealed: &SealedLog,
        meta_state: &MetaState,
        tails: impl Iterator<Item = &'a TailSegment> + Clone,
        codec: Arc<Codec>,
    ) -> Self {
        let checkpointed = meta_state.partitions.iter().map(|(partition, meta)| (*partition, meta.dropped));
        let checkpointed = checkpointed.filter(|(_, dropped)| *dropped > Sequence(0));
        // Later drops overwrite earlier ones in the map.
        let dropped = checkpointed.chain(tails.clone().flat_map(|tail| tail.delta.dropped())).collect();
        let runs = tails.map(|tail| tail.run.clone()).collect();
        KeySnapshot { sealed: sealed.segments.clone(), runs, codec, dropped }
    }

    /// Returns whether an object record is newer than the last `Drop` of its partition.
    pub(super) fn keeps(&self, partition: PartitionId, sequence: Sequence) -> bool {
        self.dropped.get(&partition).is_none_or(|dropped| sequence > *dropped)
    }
}
