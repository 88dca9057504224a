//! Estimates the size and speed of a layout change's data transfer from the partitions on this node.

use dunlin_api::PartitionStatus;
use dunlin_core::node::transfer_cost;
use dunlin_model::ring::Estimates;

/// The assumed transfer cost per second, about 15,000 small keys. The real rate depends on hardware and clients.
const TYPICAL_RATE: u64 = 64 << 20;

/// Estimated partition sizes, and the effective transfer rate in bytes per second.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TransferEstimate {
    bytes: Vec<u64>,
    pace: Option<u64>,
}

impl TransferEstimate {
    /// Creates an estimate. Partitions that are not on this node are assumed to have the mean size. Returns `None` if
    /// this node has no partitions.
    pub(super) fn of(
        local_partitions: &[PartitionStatus],
        partitions: usize,
        max_rate: Option<u64>,
    ) -> Option<TransferEstimate> {
        let local_count = u64::try_from(local_partitions.len()).ok().filter(|local_count| *local_count > 0)?;
        let (keys, total) =
            local_partitions.iter().fold((0, 0), |(keys, bytes), of| (keys + of.keys as u64, bytes + of.bytes));
        let mut bytes = vec![total / local_count; partitions];
        for local in local_partitions {
            if let Some(bytes) = bytes.get_mut(local.partition as usize) {
                *bytes = local.bytes;
            }
        }
        // The per-object overhead uses up part of the rate limit.
        let fraction = |rate: u64| u128::from(rate) * u128::from(total) / u128::from(transfer_cost(keys, total).max(1));
        let rate = max_rate.map_or(TYPICAL_RATE, |rate| rate.min(TYPICAL_RATE));
        let pace = (total > 0).then(|| u64::try_from(fraction(rate)).unwrap_or(u64::MAX));
        Some(TransferEstimate { bytes, pace })
    }

    /// Returns the estimate in the form used for planning.
    pub(super) fn for_plan(&self) -> Estimates<'_> {
        Estimates { bytes: Some(&self.bytes), rate: self.pace, ..Estimates::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(partition: u32, keys: usize, bytes: u64) -> PartitionStatus {
        PartitionStatus { partition, keys, bytes, ..PartitionStatus::default() }
    }

    #[test]
    fn remote_partitions_are_assumed_to_have_the_mean_size() {
        let estimate = TransferEstimate::of(&[status(0, 1, 100), status(2, 1, 300)], 4, None).unwrap();
        assert_eq!(estimate.bytes, [100, 200, 300, 200]);
    }

    #[test]
    fn small_objects_lower_the_effective_rate() {
        let pace = |keys, bytes| TransferEstimate::of(&[status(0, keys, bytes)], 1, Some(8 << 20)).unwrap().pace;
        assert_eq!(pace(0, 0), None);
        let (small, large) = (pace(10_000, 1 << 20).unwrap(), pace(1, 1 << 20).unwrap());
        assert!(small * 10 < large && large < 8 << 20, "{small} {large}");
    }

    #[test]
    fn node_without_partitions_gives_no_estimate() {
        assert_eq!(TransferEstimate::of(&[], 4, None), None);
    }
}
