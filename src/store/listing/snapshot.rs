//! Point-in-time snapshots for key listing.

use crate::Sequence;
use crate::cipher::SegmentKey;
use crate::codec::Codec;
use crate::format::meta_state::MetaState;
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyRun, NewestEntry};
use crate::segment::tail::TailSegment;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The key entries of a log at one instant. A snapshot becomes stale when compaction deletes one of its segments.
#[derive(Debug, Clone)]
pub struct KeySnapshot {
    /// Sorted by segment number.
    pub(super) sealed: Arc<[SealedSegment]>,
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
        sealed: Arc<[SealedSegment]>,
        meta_state: &MetaState,
        tails: impl Iterator<Item = &'a TailSegment> + Clone,
        codec: Arc<Codec>,
    ) -> Self {
        let checkpointed = meta_state.partitions.iter().map(|(partition, meta)| (*partition, meta.dropped));
        let checkpointed = checkpointed.filter(|(_, dropped)| *dropped > Sequence(0));
        // Later drops overwrite earlier ones in the map.
        let dropped = checkpointed.chain(tails.clone().flat_map(|tail| tail.delta.dropped())).collect();
        let runs = tails.map(|tail| tail.run.clone()).collect();
        KeySnapshot { sealed, runs, codec, dropped }
    }

    /// Returns whether an object record is newer than the last `Drop` of its partition.
    pub(super) fn keeps(&self, entry: &NewestEntry) -> bool {
        self.dropped.get(&entry.partition).is_none_or(|dropped| entry.sequence > *dropped)
    }

    /// Returns the sealed and then the unsealed segments.
    pub(super) fn segments(&self) -> impl Iterator<Item = Segment<'_>> {
        self.with_unsealed(&self.sealed)
    }

    /// Returns `sealed` and then the unsealed segments.
    pub(super) fn with_unsealed<'a>(&'a self, sealed: &'a [SealedSegment]) -> impl Iterator<Item = Segment<'a>> {
        sealed.iter().map(Segment::Sealed).chain(self.runs.iter().map(Segment::Unsealed))
    }

    /// Returns the data key of a segment.
    pub(super) fn key_of(&self, segment: Segment<'_>) -> SegmentKey {
        match segment {
            Segment::Sealed(sealed) => self.codec.keys().segment_key(sealed.data_key),
            Segment::Unsealed(run) => run.segment_key().clone(),
        }
    }
}

/// One segment of a snapshot.
#[derive(Debug, Clone, Copy)]
pub(super) enum Segment<'a> {
    Sealed(&'a SealedSegment),
    Unsealed(&'a KeyRun),
}

impl Segment<'_> {
    pub(super) fn number(self) -> u32 {
        match self {
            Segment::Sealed(sealed) => sealed.segment,
            Segment::Unsealed(run) => run.segment(),
        }
    }

    /// Returns the number of packed chunks in memory.
    pub(super) fn chunks(self) -> usize {
        match self {
            Segment::Sealed(_) => 0,
            Segment::Unsealed(run) => run.chunks(),
        }
    }

    /// Returns the number of records that have a key.
    pub(super) fn entries(self) -> u64 {
        match self {
            Segment::Sealed(sealed) => sealed.key_file.entries,
            Segment::Unsealed(run) => run.len() as u64,
        }
    }
}
