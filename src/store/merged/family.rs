//! The kinds of files that are merged.

use crate::format::sealed::SealedSegment;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The id of [`Family::Keys`].
pub(crate) const KEYS_FAMILY: u64 = 0;

/// The id of [`Family::Indexes`].
const INDEXES_FAMILY: u64 = 1;

/// The own files of the segments that one set of merged files combines.
#[derive(Clone)]
pub(crate) enum Family {
    Keys,
    /// The seed of the stamp of each segment's index file. It changes with the file's definitions, which makes the
    /// segment's entries in a merged file obsolete.
    Indexes(Arc<BTreeMap<u32, u64>>),
}

impl Family {
    /// Returns the number in the names of the merged files.
    pub(super) fn id(&self) -> u64 {
        match self {
            Family::Keys => KEYS_FAMILY,
            Family::Indexes(_) => INDEXES_FAMILY,
        }
    }

    /// Identifies the contents of a segment's own file. Returns `None` if there is no such file.
    pub(super) fn stamp(&self, sealed: &SealedSegment) -> Option<u64> {
        match self {
            Family::Keys => Some(sealed.stamp(KEYS_FAMILY)),
            Family::Indexes(seeds) => seeds.get(&sealed.segment).map(|seed| sealed.stamp(*seed)),
        }
    }

    /// Returns whether `other` is a clone of this value, in constant time.
    pub(crate) fn is_same(&self, other: &Family) -> bool {
        match (self, other) {
            (Family::Indexes(seeds), Family::Indexes(other)) => Arc::ptr_eq(seeds, other),
            _ => self.id() == other.id(),
        }
    }
}
