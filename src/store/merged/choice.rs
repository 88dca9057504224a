//! Selects the inputs of a merge.

use super::family::Family;
use super::files::{MergedSource, SegmentList};
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyCursor, KeyFile};
use crate::{Disk, FileName};
use std::sync::atomic::Ordering;

/// Number of unmerged segments that starts a merge.
const MIN_SEGMENTS: usize = 4;

/// Maximum number of inputs. Each takes one block of memory.
const MAX_INPUTS: usize = 64;

/// Merged files are merged again once the output is this many times as large as the largest input. This is the base of
/// the logarithm in the number of files, and in the number of times that an entry is copied.
const GROWTH_FACTOR: u64 = 3;

/// The inputs of one merge.
pub(super) struct Plan<D: Disk> {
    pub(super) family: u64,
    pub(super) segments: SegmentList,
    pub(super) cursors: Vec<KeyCursor<D>>,
    /// The inputs that are merged files.
    pub(super) replaced: Vec<FileName>,
}

impl<D: Disk> Plan<D> {
    /// Merges the own files of segments. They never join a long merge, which would fail if compaction deleted one.
    pub(super) fn of_segments(
        family: &Family,
        unmerged: Vec<&SealedSegment>,
        open: impl Fn(&SealedSegment) -> Option<KeyFile<D>>,
    ) -> Option<Self> {
        if unmerged.len() < MIN_SEGMENTS {
            return None;
        }
        let input = |sealed: &SealedSegment| {
            let file = open(sealed)?;
            Some(((sealed.segment, (family.stamp(sealed)?, file.summary().bytes)), file.iter_from(&[])))
        };
        let (segments, cursors): (SegmentList, _) = unmerged.into_iter().filter_map(input).take(MAX_INPUTS).unzip();
        (segments.len() >= MIN_SEGMENTS).then_some(Plan {
            family: family.id(),
            segments,
            cursors,
            replaced: Vec::new(),
        })
    }

    /// Merges the smallest merged files, or else rewrites one without its obsolete entries.
    pub(super) fn of_merged(family: u64, mut sources: Vec<&MergedSource<D>>) -> Option<Self> {
        sources.sort_by_key(|source| source.valid_bytes);
        let mut total = 0;
        let mut count = 0;
        for (index, source) in sources.iter().enumerate().take(MAX_INPUTS) {
            total += source.valid_bytes;
            if total >= GROWTH_FACTOR * source.valid_bytes {
                count = index + 1;
            }
        }
        if count == 0 {
            sources = vec![sources.into_iter().find(|source| needs_rewrite(source))?];
        } else {
            sources.truncate(count);
        }
        let mut plan = Plan { family, segments: SegmentList::new(), cursors: Vec::new(), replaced: Vec::new() };
        for source in sources {
            plan.segments
                .extend(source.file.segments.iter().filter(|(segment, _)| source.filter.segments.contains(segment)));
            plan.cursors.push(source.iter_from(&[]));
            plan.replaced.push(source.file.name.clone());
        }
        Some(plan)
    }

    /// Returns the approximate size of the output.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.values().map(|(_, bytes)| bytes).sum()
    }
}

/// Returns whether half of a file is obsolete, or readers have spent as much on obsolete entries as a rewrite costs.
fn needs_rewrite<D: Disk>(MergedSource { file, valid_bytes, obsolete_bytes, .. }: &MergedSource<D>) -> bool {
    let slows_readers = file.feedback.obsolete_reads.load(Ordering::Relaxed) > file.entries.summary().entries;
    obsolete_bytes >= valid_bytes || (*obsolete_bytes > 0 && slows_readers)
}
