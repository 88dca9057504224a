//! The snapshot of the sealed segments that a compaction works on.

use super::CompactionError;
use crate::disk::reserve::Reserve;
use crate::format::names::segment_name;
use crate::format::sealed::SealedSegment;
use crate::key_file::{Descriptor, EntryKind, KeyCursor, KeyEntry, KeyFile, KeyFileError};
use crate::merged::Sources;
use crate::{Disk, LostRecord, ReadError, Reader, RecordLocation, RecordOwner, Sequence};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of key files that a compaction opens to check tombstones. Segments in merged files need none.
pub const MAX_COMPACTION_KEY_FILES: usize = 256;

/// The sealed segments at the start of a compaction. Segments sealed later hold only newer records.
pub(crate) struct Source<D: Disk> {
    pub(crate) disk: Arc<D>,
    pub(crate) reader: Reader<D>,
    /// Sorted by segment number.
    pub(crate) sealed: Arc<[SealedSegment]>,
    /// The merged key files of those segments, if the caller has provided them.
    pub(crate) merged: Option<Arc<Sources<D>>>,
    /// All records up to this one are sealed.
    pub(crate) through: Sequence,
    /// The hints that the checkpoint lists as pending. Recovery needs their records.
    pub(crate) hints: BTreeSet<Sequence>,
    /// Segments to skip because they are corrupt.
    pub(crate) excluded: BTreeSet<u32>,
    /// Segments to compact first, because they hold corrupt records that are no longer needed.
    pub(crate) prioritized: BTreeSet<u32>,
    /// The configured segment size.
    pub(crate) segment_bytes: u64,
    pub(crate) reserve: Reserve,
    /// A cache of open key files.
    pub(crate) key_files: BTreeMap<u32, KeyFile<D>>,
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
            location: entry.location(segment),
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
        let has_descriptor = self.key_files.len() < self.reader.max_open_segments();
        let descriptor = if has_descriptor { Descriptor::Kept } else { Descriptor::PerRead };
        let file = KeyFile::open_sealed(self.disk.clone(), self.reader.codec().keys(), sealed, descriptor);
        let file = file.map_err(corrupt)?;
        self.key_files.insert(segment, file.clone());
        Ok(file)
    }

    /// Returns whether a sealed segment outside `inputs` may hold an older record of the tombstone's key. Dropping the
    /// tombstone would resurrect that record at the next recovery (log-ordering rule).
    ///
    /// Unsealed segments hold only newer records. A segment that cannot be checked is assumed to hold an older one.
    pub(super) fn is_older_elsewhere(&mut self, delete: &KeyEntry, inputs: &BTreeSet<u32>) -> bool {
        let begins_before = |lowest| lowest < delete.sequence;
        let may_have_older = |cursor| has_older(cursor, delete, inputs).unwrap_or(true);
        if self.merged.iter().flat_map(|sources| sources.merged_from(delete.key.as_bytes())).any(may_have_older) {
            return true;
        }
        let unmerged = self.merged.as_ref().map_or(&*self.sealed, |sources| &sources.unmerged);
        let others: Vec<u32> = unmerged
            .iter()
            .filter(|sealed| sealed.sequences.is_some_and(|(lowest, _)| begins_before(lowest)))
            .map(|sealed| sealed.segment)
            .filter(|segment| !inputs.contains(segment))
            .collect();
        others.into_iter().any(|segment| self.may_hold_older(segment, delete))
    }

    fn may_hold_older(&mut self, segment: u32, delete: &KeyEntry) -> bool {
        if !self.key_files.contains_key(&segment) && self.key_files.len() >= MAX_COMPACTION_KEY_FILES {
            return true;
        }
        let Ok(file) = self.key_file(segment) else { return true };
        file.may_contain(delete.key.as_bytes())
            && file.get(&delete.key).map_or(true, |found| found.iter().any(|entry| is_older(entry, delete)))
    }

    /// Returns whether compacting `inputs` must keep a record although the index does not point to it (log-ordering rule).
    ///
    /// - A superseded object is dropped: its replacement is durable and the checkpoint covers its dots.
    /// - The newest tombstone of a key is kept while another segment holds an older record of that key.
    /// - A hint is kept while the checkpoint lists it as pending.
    pub(super) fn is_kept_unindexed(&mut self, entry: &KeyEntry, inputs: &BTreeSet<u32>) -> bool {
        match entry.kind {
            EntryKind::Live | EntryKind::LiveWithResidual => false,
            EntryKind::Tombstone | EntryKind::TombstoneWithResidual => self.is_older_elsewhere(entry, inputs),
            EntryKind::Hint => self.hints.contains(&entry.sequence),
        }
    }

    pub(super) fn file_bytes(&self, segment: u32) -> Result<u64, CompactionError> {
        let length = self.disk.open(&segment_name(segment)).and_then(|file| self.disk.len(&file));
        length.map_err(|error| CompactionError::of_read(segment, ReadError::Disk(error)))
    }

    pub(super) fn uses_current_key(&self, segment: u32) -> bool {
        let current = self.reader.codec().keys().current();
        self.sealed.iter().any(|sealed| sealed.segment == segment && sealed.data_key == current)
    }
}

fn is_older(entry: &KeyEntry, delete: &KeyEntry) -> bool {
    entry.partition == delete.partition && entry.sequence < delete.sequence && entry.kind.may_be_indexed()
}

/// Returns whether a cursor that is positioned at the key of `delete` has an older record outside `inputs`.
fn has_older<D: Disk>(
    mut cursor: KeyCursor<D>,
    delete: &KeyEntry,
    inputs: &BTreeSet<u32>,
) -> Result<bool, KeyFileError> {
    while let Some(entry) = cursor.next()?.filter(|entry| entry.key <= delete.key) {
        if entry.key == delete.key && is_older(&entry, delete) && !inputs.contains(&cursor.segment()) {
            return Ok(true);
        }
    }
    Ok(false)
}
