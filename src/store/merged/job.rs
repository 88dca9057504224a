//! Writes one merged file in steps.

use super::choice::Plan;
use super::files::{MergedFile, MergedFiles, SegmentList};
use crate::cipher::SegmentKey;
use crate::disk::files::remove_if_exists;
use crate::format::names::merged_file_name;
use crate::key_file::{EntryKind, KeyEntry, KeyFileError, KeyFileWriter, Merge};
use crate::{Disk, FileName};
use std::sync::Arc;

/// A merge in progress. Its file has no footer yet, so it cannot be opened after a crash.
pub(super) struct MergeJob<D: Disk> {
    pub(super) family: u64,
    pub(super) segments: SegmentList,
    pub(super) replaced: Vec<FileName>,
    /// The approximate size of the output.
    pub(super) bytes: u64,
    stamp: u64,
    key: SegmentKey,
    inputs: Merge<D>,
    output: KeyFileWriter<D>,
    previous: Option<(u32, KeyEntry)>,
}

impl<D: Disk> MergeJob<D> {
    pub(super) fn begin(disk: &D, plan: Plan<D>, key: SegmentKey) -> Result<Self, KeyFileError> {
        let bytes = plan.bytes();
        let Plan { family, segments, cursors, replaced } = plan;
        let inputs = Merge::new(cursors)?;
        let list = rmp_serde::to_vec(&segments).expect("a map of integers is always serializable");
        let stamp = xxhash_rust::xxh3::xxh3_64(&list);
        let name = merged_file_name(family, stamp);
        remove_if_exists(disk, &name)?;
        let output = KeyFileWriter::merged(disk.create(&name)?, stamp, key.clone(), &list);
        Ok(MergeJob { family, segments, replaced, bytes, stamp, key, inputs, output, previous: None })
    }

    pub(super) fn name(&self) -> FileName {
        merged_file_name(self.family, self.stamp)
    }

    /// Reads up to `entries` entries. Returns the job, or `None` if it has added its output to `files`.
    pub(super) fn step(
        mut self,
        disk: &Arc<D>,
        files: &MergedFiles<D>,
        entries: usize,
    ) -> Result<Option<Self>, KeyFileError> {
        for _ in 0..entries {
            let Some((segment, entry)) = self.inputs.next()? else {
                self.output.finish(disk)?;
                files.insert(MergedFile::open(Arc::clone(disk), self.family, self.stamp, self.key)?, &self.replaced);
                return Ok(None);
            };
            // An older entry of another segment is kept, because it applies again if the newer segment is lost.
            let is_repeated = self.previous.as_ref().is_some_and(|(other, newer)| {
                (*other, newer.partition, newer.kind, &newer.key) == (segment, entry.partition, entry.kind, &entry.key)
            });
            if entry.kind != EntryKind::Hint && !is_repeated {
                self.output.put(disk, &entry, Some(segment))?;
                self.previous = Some((segment, entry));
            }
        }
        // Writing back a large file at once would delay the syncs of the log.
        self.output.sync(disk)?;
        Ok(Some(self))
    }
}
