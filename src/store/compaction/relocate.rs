//! Lists the old and new locations of the records that a compaction copied.

use super::CompactionError;
use super::copy::key_file_failed;
use super::source::Source;
use crate::format::sealed::SealedSegment;
use crate::key_file::{Descriptor, EntryKind, KeyEntry, KeyFile, Merge};
use crate::{Disk, RecordOwner, Relocation};
use std::collections::BTreeSet;

/// Number of entries examined per batch. Bounds the node's work per batch.
const BATCH_ENTRIES: usize = 1024;

/// Merges the key files of the inputs and the output to pair each original with its copy, without holding all entries
/// in memory.
pub(super) struct Relocations<D: Disk> {
    output: u32,
    merge: Merge<D>,
    copied: Option<KeyEntry>,
}

impl<D: Disk> Relocations<D> {
    pub(super) fn of(
        source: &mut Source<D>,
        inputs: &BTreeSet<u32>,
        output: &SealedSegment,
    ) -> Result<Self, CompactionError> {
        let failed = |error| CompactionError::of_key_file(output.segment, error);
        let keys = source.reader.codec().keys();
        let own = KeyFile::open_sealed(source.disk.clone(), keys, output, Descriptor::Kept).map_err(failed)?;
        let mut sources = vec![own.iter_from(&[])];
        for segment in inputs {
            sources.push(source.key_file(*segment)?.iter_from(&[]));
        }
        let merge = Merge::new(sources).map_err(key_file_failed)?;
        Ok(Relocations { output: output.segment, merge, copied: None })
    }

    /// Returns the next batch, which may be empty, or `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<Vec<Relocation>>, CompactionError> {
        let mut moved = Vec::new();
        for checked in 0..BATCH_ENTRIES {
            let Some((segment, entry)) = self.merge.next().map_err(key_file_failed)? else {
                return Ok((checked > 0).then_some(moved));
            };
            if segment == self.output {
                self.copied = Some(entry);
            } else {
                moved.extend(self.copied.as_ref().and_then(|copy| self.moved(segment, &entry, copy)));
            }
        }
        Ok(Some(moved))
    }

    fn moved(&self, segment: u32, entry: &KeyEntry, copy: &KeyEntry) -> Option<Relocation> {
        let id = |entry: &KeyEntry| (entry.key.clone(), entry.partition, entry.sequence);
        let owner = match entry.kind {
            EntryKind::Hint => RecordOwner::Hint(entry.sequence),
            _ => RecordOwner::Key(entry.key.clone()),
        };
        let from = entry.location(segment);
        let to = copy.location(self.output);
        (id(entry) == id(copy)).then_some(Relocation { partition: entry.partition, owner, from, to })
    }
}
