//! Whether a delete still has something to hide.

use super::source::{Source, may_be_indexed};
use crate::base::{Mutation, broken};
use crate::store::Disk;
use crate::store::key_file::KeyEntry;
use std::collections::BTreeSet;

/// Maximum number of key files that a compaction opens to check tombstones. They cover 16 GiB of 64 MiB segments and
/// use a quarter of the usual 1,024 file descriptors.
pub const MAX_COMPACTION_KEY_FILES: usize = 256;

impl<D: Disk> Source<D> {
    /// Returns whether a sealed segment outside `inputs` may hold an older record of the tombstone's key. Dropping the
    /// tombstone would resurrect that record at the next recovery (log-ordering rule).
    ///
    /// Unsealed segments hold only newer records. A segment that cannot be checked is assumed to hold an older one.
    pub(super) fn is_older_elsewhere(&mut self, delete: &KeyEntry, inputs: &BTreeSet<u32>) -> bool {
        if broken(Mutation::CompactDropsDeletes) {
            return false;
        }
        let begins_before = |lowest| lowest < delete.sequence;
        let others: Vec<u32> = (self.sealed.iter())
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
        let is_older = |entry: &KeyEntry| {
            entry.partition == delete.partition && entry.sequence < delete.sequence && may_be_indexed(entry.kind)
        };
        file.may_contain(&delete.key) && file.get(&delete.key).map_or(true, |found| found.iter().any(is_older))
    }
}
