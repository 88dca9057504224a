//! Estimates the live fraction of a segment by sampling its key file.

use super::CompactionError;
use super::source::{RecordRef, Source};
use super::work::CurrentCheck;
use crate::Disk;
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyEntry, KeyFile, KeyFileError};
use crate::segment::header::SEGMENT_HEADER_BYTES;
use dunlin_model::base::Random;
use std::collections::BTreeSet;

/// Number of entries sampled per segment. The standard error is about six percentage points.
const SAMPLED_ENTRIES: usize = 64;

/// If a sample accounts for less than this fraction of a segment, it may have missed a few large records.
const MIN_SAMPLED_FRACTION: f64 = 0.8;

/// The estimated contents of a segment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Estimate {
    pub(super) segment: u32,
    /// The total size of the records that compaction would keep.
    pub(super) live_bytes: f64,
    /// The size of the segment file.
    pub(super) file_bytes: f64,
    pub(super) uses_current_key: bool,
}

impl Estimate {
    pub(super) fn live_fraction(&self) -> f64 {
        if self.file_bytes > 0.0 { self.live_bytes / self.file_bytes } else { 1.0 }
    }

    /// Samples the key files of `segments`, and checks with one call which sampled records are current.
    pub(super) fn of_all<D: Disk>(
        source: &mut Source<D>,
        segments: Vec<u32>,
        random: &mut Random,
        is_current: CurrentCheck<'_>,
    ) -> Result<Vec<Estimate>, CompactionError> {
        let mut samples = Vec::new();
        let mut records = Vec::new();
        for segment in segments {
            let file = source.key_file(segment)?;
            let sealed = source.sealed.iter().find(|sealed| sealed.segment == segment);
            let sampled = sealed.map_or(Ok(Vec::new()), |sealed| sample(&file, sealed, random));
            let sampled = sampled.map_err(|error| CompactionError::of_key_file(segment, error))?;
            let to_check = sampled.iter().map(|(entry, _)| entry).filter(|entry| entry.kind.may_be_indexed());
            records.extend(to_check.map(|entry| RecordRef::about(segment, entry)));
            samples.push((segment, sampled));
        }
        let mut results = if records.is_empty() { Vec::new() } else { is_current(&records) }.into_iter();
        let mut estimates = Vec::new();
        for (segment, sampled) in samples {
            let inputs = BTreeSet::from([segment]);
            let mut live = 0.0;
            for (entry, bytes) in &sampled {
                let current = entry.kind.may_be_indexed() && results.next().unwrap_or(true);
                // All kept records must count as live, or the segment would be compacted over and over.
                live += if current || source.is_kept_unindexed(entry, &inputs) { *bytes } else { 0.0 };
            }
            let live_bytes = if live > 0.0 { live + SEGMENT_HEADER_BYTES as f64 } else { 0.0 };
            let file_bytes = source.file_bytes(segment)? as f64;
            let uses_current_key = source.uses_current_key(segment);
            estimates.push(Estimate { segment, live_bytes, file_bytes, uses_current_key });
        }
        Ok(estimates)
    }
}

/// Returns a sample of a segment's entries, each with the number of bytes that it represents. For the output of a
/// compaction they add up to the exact size, so that it is not compacted again unless it has garbage.
fn sample<D: Disk>(
    file: &KeyFile<D>,
    sealed: &SealedSegment,
    random: &mut Random,
) -> Result<Vec<(KeyEntry, f64)>, KeyFileError> {
    let sampled = file.sample(random, SAMPLED_ENTRIES)?;
    let entries = file.summary().entries;
    let bytes = sealed.bytes as f64;
    let sampled_bytes: f64 = sampled.iter().map(|entry| f64::from(entry.length)).sum();
    let extrapolated = sampled_bytes / sampled.len().max(1) as f64 * entries as f64;
    if extrapolated >= bytes * MIN_SAMPLED_FRACTION {
        let total = if entries == sealed.records { bytes } else { extrapolated.min(bytes) };
        let weighted = |entry: KeyEntry| {
            let fraction = f64::from(entry.length) / sampled_bytes;
            (entry, fraction * total)
        };
        return Ok(sampled.into_iter().map(weighted).collect());
    }
    // Read the whole key file, and choose entries in proportion to their size.
    let mut cursor = file.iter_from(&[]);
    let mut sampled = Vec::new();
    let step = bytes / SAMPLED_ENTRIES as f64;
    let mut position = random.unit();
    while let Some(entry) = cursor.next()? {
        position += f64::from(entry.length) / step;
        if position >= 1.0 {
            sampled.push((entry, position.floor() * step));
            position = position.fract();
        }
    }
    Ok(sampled)
}
