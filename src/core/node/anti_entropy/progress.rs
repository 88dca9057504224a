//! Estimates how much data bootstrap has copied and how much is left.

use crate::replication::ClockReport;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;

/// An amount of data to bootstrap.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Volume {
    /// Number of whole partitions.
    pub partitions: u64,
    /// Number of keys.
    pub keys: u64,
    /// Size of the keys' records on their source, in bytes.
    pub bytes: u64,
}

/// The progress of bootstrap, based on the partition sizes that the sources report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BootstrapProgress {
    /// The data copied since the process started. A key counts once, however many sources sent it.
    pub done: Volume,
    /// The data still to copy. Partitions that no source has reported yet are assumed to have the mean size.
    pub left: Volume,
}

/// One shard's estimate.
#[derive(Debug, Default)]
pub(super) struct ProgressEstimate {
    /// The size of each reported partition, and the number of objects received for it.
    copying: BTreeMap<PartitionId, (Volume, u64)>,
    finished: Volume,
}

impl ProgressEstimate {
    /// Records the size of a bootstrapping partition on one source.
    pub(super) fn on_report(&mut self, report: &ClockReport) {
        let (size, _) = self.copying.entry(report.partition).or_default();
        *size = Volume { partitions: 1, keys: size.keys.max(report.keys), bytes: size.bytes.max(report.bytes) };
    }

    pub(super) fn on_page(&mut self, partition: PartitionId, objects: u64) {
        if let Some((_, received)) = self.copying.get_mut(&partition) {
            *received += objects;
        }
    }

    pub(super) fn forget(&mut self, partition: PartitionId) {
        self.copying.remove(&partition);
    }

    /// Returns the progress. `bootstrapping` must be sorted, and `full_syncs` returns how many a partition needs.
    pub(super) fn summarize(
        &mut self,
        bootstrapping: &[PartitionId],
        full_syncs: impl Fn(PartitionId) -> u64,
    ) -> BootstrapProgress {
        let mut reported = Volume::default();
        let mut copied = Volume::default();
        self.copying.retain(|partition, (size, received)| {
            let is_bootstrapping = bootstrapping.binary_search(partition).is_ok();
            if is_bootstrapping {
                let keys = (*received / full_syncs(*partition)).min(size.keys);
                reported = reported.plus(*size);
                copied = copied.plus(Volume { partitions: 0, ..size.scaled(keys, size.keys) });
            } else {
                self.finished = self.finished.plus(*size);
            }
            is_bootstrapping
        });
        let partitions = bootstrapping.len() as u64;
        let known = reported.plus(self.finished);
        let unreported = known.scaled(partitions - reported.partitions, known.partitions);
        let left = Volume { partitions, ..reported.minus(copied).plus(unreported) };
        BootstrapProgress { done: self.finished.plus(copied), left }
    }
}

impl BootstrapProgress {
    /// Adds another shard's progress.
    pub fn add(&mut self, other: &BootstrapProgress) {
        self.done = self.done.plus(other.done);
        self.left = self.left.plus(other.left);
    }
}

impl Volume {
    /// Returns the sum, saturating each field.
    pub fn plus(self, other: Volume) -> Volume {
        self.zip(other, u64::saturating_add)
    }

    /// Returns the difference, saturating each field at zero.
    pub fn minus(self, other: Volume) -> Volume {
        self.zip(other, u64::saturating_sub)
    }

    /// Multiplies each field by `part / whole`. The result is empty if `whole` is zero.
    fn scaled(self, part: u64, whole: u64) -> Volume {
        self.zip(self, |value, _| value.saturating_mul(part).checked_div(whole).unwrap_or(0))
    }

    fn zip(self, other: Volume, combine: impl Fn(u64, u64) -> u64) -> Volume {
        Volume {
            partitions: combine(self.partitions, other.partitions),
            keys: combine(self.keys, other.keys),
            bytes: combine(self.bytes, other.bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::DotSet;

    #[test]
    fn estimate_counts_partial_copies_and_extrapolates_unreported_partitions() {
        let mut estimate = ProgressEstimate::default();
        let [a, b, c] = [0, 1, 2].map(PartitionId);
        for (partition, keys) in [(a, 100), (b, 300)] {
            let (clock, bytes) = (DotSet::EMPTY, keys * 10);
            let report = ClockReport { partition, clock, complete: true, has_residuals: false, resets: 0, keys, bytes };
            estimate.on_report(&report);
        }
        estimate.on_page(b, 100);
        let volume = |partitions, keys| Volume { partitions, keys, bytes: keys * 10 };
        let expected = BootstrapProgress { done: volume(1, 100 + 50), left: volume(2, 250 + 200) };
        assert_eq!(estimate.summarize(&[b, c], |_| 2), expected);
        assert_eq!(estimate.summarize(&[], |_| 1), BootstrapProgress { done: volume(2, 400), left: volume(0, 0) });
    }
}
