//! The snapshot of the sealed segments that a compaction works on.

use super::CompactionError;
use crate::ring::PartitionId;
use crate::store::key_file::{EntryKind, KeyEntry, KeyFile, KeyFileError};
use crate::store::sealed::SealedSegment;
use crate::store::{Disk, LostRecord, Reader, RecordLocation, RecordOwner, Sequence};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The sealed segments at the start of a compaction. Segments sealed later hold only newer records.
pub(super) struct Source<D: Disk> {
    pub(super) disk: Arc<D>,
    pub(super) reader: Reader<D>,
    /// Sorted by segment number.
    pub(super) sealed: Vec<SealedSegment>,
    /// All records up to this one are sealed.
    pub(super) through: Sequence,
    /// The hints that the checkpoint lists as pending. Recovery needs their records.
    pub(super) hints: BTreeSet<Sequence>,
    /// Segments to skip because they are corrupt.
    pub(super) excluded: BTreeSet<u32>,
    /// Segments to compact first, because they hold corrupt records that are no longer needed.
    pub(super) prioritized: BTreeSet<u32>,
    /// The configured segment size.
    pub(super) segment_bytes: u64,
    /// A cache of open key files.
    pub(super) key_files: BTreeMap<u32, KeyFile<D>>,
}

/// Identifies a record so that the node can check whether it is still current.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordRef {
    /// The record's partition.
    pub partition: PartitionId,
    /// The key or hint that the record belongs to.
    pub owner: RecordOwner,
    /// The record's location.
    pub location: RecordLocation,
}

impl RecordRef {
    pub(super) fn about(segment: u32, entry: &KeyEntry) -> RecordRef {
        RecordRef {
            partition: entry.partition,
            owner: RecordOwner::Key(entry.key.clone()),
            location: location_of(segment, entry),
        }
    }
}

impl From<&LostRecord> for RecordRef {
    fn from(lost: &LostRecord) -> RecordRef {
        RecordRef { partition: lost.partition, owner: lost.owner.clone(), location: lost.location }
    }
}

impl<D: Disk> Source<D> {
    /// Opens a sealed segment's key file and checks it against the manifest.
    pub(super) fn key_file(&mut self, segment: u32) -> Result<KeyFile<D>, CompactionError> {
        if let Some(file) = self.key_files.get(&segment) {
            return Ok(file.clone());
        }
        let corrupt = |error| CompactionError::of_key_file(segment, error);
        let another = || corrupt(KeyFileError::Corrupt { segment, reason: "does not match the manifest" });
        let sealed = self.sealed.iter().find(|sealed| sealed.segment == segment).ok_or_else(another)?;
        let segment_key = self.reader.codec().keys().segment_key(sealed.data_key);
        let file = KeyFile::open(self.disk.clone(), segment, sealed.generation, segment_key).map_err(corrupt)?;
        if sealed.key_file != file.summary().into() {
            return Err(another());
        }
        self.key_files.insert(segment, file.clone());
        Ok(file)
    }
}

/// Where the record of an entry lies.
pub(super) fn location_of(segment: u32, entry: &KeyEntry) -> RecordLocation {
    RecordLocation { segment, offset: entry.offset, length: entry.length }
}

/// May a slot say a record of this kind?
pub(in crate::store) fn may_be_indexed(kind: EntryKind) -> bool {
    matches!(kind, EntryKind::Live | EntryKind::LiveWithResidual | EntryKind::TombstoneWithResidual)
}
