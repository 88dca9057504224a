//! Estimates the live share of a segment by sampling its key file.

use super::CompactionError;
use super::source::{RecordRef, Source};
use super::work::CurrentCheck;
use crate::store::Disk;
use dunlin_model::base::Random;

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
    pub(super) uses_current_key: bool,
}

impl Estimate {
    pub(super) fn live_share(&self) -> f64 {
        if self.file_bytes > 0.0 { self.live_bytes / self.file_bytes } else { 1.0 }
    }

    /// Samples the key files of `segments`, and checks with one call which sampled records are current.
    pub(super) fn of_all<D: Disk>(
        source: &mut Source<D>,
        segments: Vec<u32>,
        random: &mut Random,
        is_current: CurrentCheck<'_>,
    ) -> Result<Vec<Estimate>, CompactionError> {
        let (mut samples, mut records) = (Vec::new(), Vec::new());
        for segment in segments {
            let file = source.key_file(segment)?;
            let sampled = file.sample(random, SAMPLED_ENTRIES);
            let sampled = sampled.map_err(|error| CompactionError::of_key_file(segment, error))?;
            let to_check = sampled.iter().filter(|entry| entry.kind.may_be_indexed());
            records.extend(to_check.map(|entry| RecordRef::about(segment, entry)));
            samples.push((segment, file.summary().entries, sampled));
        }
        let mut results = if records.is_empty() { Vec::new() } else { is_current(&records) }.into_iter();
        let mut estimates = Vec::new();
        for (segment, entries, sampled) in samples {
            let mut live = 0;
            for entry in &sampled {
                let current = entry.kind.may_be_indexed() && results.next().unwrap_or(true);
                live += if current || source.is_kept_unindexed(segment, entry) { u64::from(entry.length) } else { 0 };
            }
            let live_bytes = live as f64 / sampled.len().max(1) as f64 * entries as f64;
            let (file_bytes, uses_current_key) = (source.file_bytes(segment)? as f64, source.uses_current_key(segment));
            estimates.push(Estimate { segment, live_bytes, file_bytes, uses_current_key });
        }
        Ok(estimates)
    }
}
