//! Point-in-time snapshots for key listing.

use crate::cipher::SegmentKey;
use crate::codec::Codec;
use crate::format::meta_state::{MetaState, PartitionDeltas};
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyRun, NewestEntry};
use crate::segment::tail::TailSegment;
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeSet;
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
    /// The state of the partitions after the sealed segments.
    checkpoint: Arc<MetaState>,
    /// The changes to that state in each unsealed segment, oldest first.
    deltas: Vec<PartitionDeltas>,
}

impl KeySnapshot {
    /// Captures the sealed segments, their checkpointed state and the unsealed `tails`, which must be oldest first.
    pub(crate) fn new<'a>(
        sealed: Arc<[SealedSegment]>,
        checkpoint: Arc<MetaState>,
        tails: impl Iterator<Item = &'a TailSegment> + Clone,
        codec: Arc<Codec>,
    ) -> Self {
        let deltas = tails.clone().map(|tail| tail.delta.partitions().clone()).collect();
        let runs = tails.map(|tail| tail.run.clone()).collect();
        KeySnapshot { sealed, runs, codec, checkpoint, deltas }
    }

    /// Returns whether an object record is newer than the last `Drop` of its partition.
    pub(super) fn keeps(&self, entry: &NewestEntry) -> bool {
        self.checkpoint.keeps(entry.partition, entry.sequence)
            && self.deltas.iter().all(|deltas| deltas.keeps(entry.partition, entry.sequence))
    }

    /// Returns the clock of a partition at the instant of the snapshot.
    pub(super) fn clock(&self, partition: PartitionId) -> DotSet {
        let mut clock = self.checkpoint.partitions.get(&partition).map(|meta| meta.clock.clone()).unwrap_or_default();
        for deltas in &self.deltas {
            deltas.apply_to_clock(partition, &mut clock);
        }
        clock
    }

    /// Returns the clocks of the `wanted` partitions that have any records.
    pub(super) fn clocks(&self, wanted: &dyn Fn(PartitionId) -> bool) -> Vec<(PartitionId, DotSet)> {
        let mut partitions = BTreeSet::from_iter(self.checkpoint.partitions.keys().copied());
        for deltas in &self.deltas {
            partitions.extend(deltas.partitions());
        }
        partitions.retain(|partition| wanted(*partition));
        partitions.into_iter().map(|partition| (partition, self.clock(partition))).collect()
    }

    pub(super) fn sealed_segment(&self, segment: u32) -> Option<&SealedSegment> {
        self.sealed.get(self.sealed.binary_search_by_key(&segment, |sealed| sealed.segment).ok()?)
    }

    pub(super) fn has_segment(&self, segment: u32) -> bool {
        self.sealed_segment(segment).is_some() || self.runs.iter().any(|run| run.segment() == segment)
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
