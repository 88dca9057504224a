//! Estimates the live share of a segment by sampling its key file.

use super::CompactionError;
use super::source::{RecordRef, Source, may_be_indexed};
use super::work::CurrentCheck;
use crate::base::Random;
use crate::store::Disk;
use crate::store::key_file::{EntryKind, KeyEntry};
use crate::store::segment::segment_name;
use std::collections::BTreeSet;

/// Number of entries sampled per segment. The standard error is about six percentage points.
const SAMPLED_ENTRIES: usize = 64;

/// The estimated contents of a segment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Estimate {
    pub(super) segment: u32,
    /// The total size of the records that compaction would keep.
    pub(super) live_bytes: f64,
    /// The size of the segment file.
    pub(super) file_bytes: f64,
    pub(super) encrypted: Encrypted,
}

/// Whether a segment uses the current data key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Encrypted {
    WithCurrentKey,
    WithOtherKey,
}

impl Estimate {
    pub(super) fn live_share(&self) -> f64 {
        if self.file_bytes > 0.0 { self.live_bytes / self.file_bytes } else { 1.0 }
    }

    /// Samples the segment's key file and checks which sampled records are current.
    pub(super) fn of<D: Disk>(
        source: &mut Source<D>,
        segment: u32,
        random: &mut Random,
        is_current: CurrentCheck<'_>,
    ) -> Result<Estimate, CompactionError> {
        let file = source.key_file(segment)?;
        let sampled = file.sample(random, SAMPLED_ENTRIES);
        let sampled = sampled.map_err(|error| CompactionError::of_key_file(segment, error))?;
        let to_check = sampled.iter().filter(|entry| may_be_indexed(entry.kind));
        let records: Vec<RecordRef> = to_check.map(|entry| RecordRef::about(segment, entry)).collect();
        let results = if records.is_empty() { Vec::new() } else { is_current(&records) };
        let (mut results, mut live) = (results.into_iter(), 0);
        for entry in &sampled {
            let current = may_be_indexed(entry.kind) && results.next().unwrap_or(true);
            live += if current || source.is_kept_unindexed(segment, entry) { u64::from(entry.length) } else { 0 };
        }
        let each = live as f64 / sampled.len().max(1) as f64;
        let live_bytes = each * file.summary().entries as f64;
        let file_bytes = source.file_bytes(segment)? as f64;
        Ok(Estimate { segment, live_bytes, file_bytes, encrypted: source.encrypted(segment) })
    }
}

impl<D: Disk> Source<D> {
    /// Returns whether compacting only this segment would keep a record that the index does not point to. Such records
    /// must count as live, or the segment would be compacted over and over.
    fn is_kept_unindexed(&mut self, segment: u32, entry: &KeyEntry) -> bool {
        match entry.kind {
            EntryKind::Live | EntryKind::LiveWithResidual => false,
            EntryKind::Tombstone | EntryKind::TombstoneWithResidual => {
                self.is_older_elsewhere(entry, &BTreeSet::from([segment]))
            }
            EntryKind::Hint => self.hints.contains(&entry.sequence),
        }
    }

    fn encrypted(&self, segment: u32) -> Encrypted {
        let current = self.reader.codec().keys().current();
        let own = self.sealed.iter().find(|sealed| sealed.segment == segment).map(|sealed| sealed.data_key);
        if own == Some(current) { Encrypted::WithCurrentKey } else { Encrypted::WithOtherKey }
    }

    fn file_bytes(&self, segment: u32) -> Result<u64, CompactionError> {
        let length = self.disk.open(&segment_name(segment)).and_then(|file| self.disk.len(&file));
        length.map_err(|error| CompactionError::of_read(segment, crate::store::ReadError::Disk(error)))
    }
}
