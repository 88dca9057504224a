//! Finds the partitions that are far larger or busier than the rest, from the summaries of all nodes.

use dunlin_api::{BusyPartition, LargePartition, PartitionOutliers, PartitionStatus};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// An outlier has at least this many times the average of the other partitions.
const MIN_RATIO: u64 = 10;

/// A partition below these figures is no outlier, however empty or idle the others are.
const MIN_BYTES: u64 = 16 << 20;
const MIN_KEYS: u64 = 10_000;
const MIN_REQUESTS_PER_SECOND: u64 = 50;

/// Maximum number of outliers of each kind. It bounds the size of messages and the number of metric series.
const MAX_OUTLIERS: usize = 8;

/// One node's observations in one interval.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PartitionSummary {
    /// The outliers among the node's replicas.
    large: Vec<LargePartition>,
    /// The partitions for which the node has received the most requests.
    busiest: Vec<BusyPartition>,
    /// Its rate for all partitions.
    requests_per_second: u64,
}

impl PartitionSummary {
    pub(super) fn new(large: Vec<LargePartition>, rates: Vec<BusyPartition>) -> Self {
        let requests_per_second = rates.iter().map(|rate| rate.requests_per_second).sum();
        PartitionSummary { large, busiest: highest(rates, |rate| rate.requests_per_second), requests_per_second }
    }
}

/// Returns the outliers among the replicas of one node, without their partition keys.
pub(super) fn large_partitions(replicas: &[PartitionStatus]) -> Vec<LargePartition> {
    // Replicas that are still being copied would lower the average.
    let complete: Vec<_> = replicas.iter().filter(|replica| replica.complete).collect();
    let count = complete.len() as u64;
    let total_bytes = complete.iter().map(|replica| replica.bytes).sum();
    let total_keys = complete.iter().map(|replica| replica.keys as u64).sum();
    let mut large = Vec::new();
    for &PartitionStatus { partition, bytes, keys, .. } in complete {
        let keys = keys as u64;
        if is_outlier(bytes, MIN_BYTES, total_bytes, count) || is_outlier(keys, MIN_KEYS, total_keys, count) {
            large.push(LargePartition { partition, bytes, keys, partition_key: None });
        }
    }
    highest(large, |large| large.bytes)
}

/// Returns the outliers of a cluster with this number of `partitions`.
pub(super) fn merge(summaries: &[&PartitionSummary], partitions: u32) -> PartitionOutliers {
    let mut large = BTreeMap::new();
    for replica in summaries.iter().flat_map(|summary| &summary.large) {
        if replica.partition_key.is_some() || !large.contains_key(&replica.partition) {
            large.insert(replica.partition, replica.clone());
        }
    }
    // The node with the most requests for a partition comes first, and names the partition key.
    let mut rates: Vec<_> = summaries.iter().flat_map(|summary| &summary.busiest).collect();
    rates.sort_by_key(|rate| Reverse(rate.requests_per_second));
    let mut busy = BTreeMap::new();
    for rate in rates {
        let sum =
            busy.entry(rate.partition).or_insert_with(|| BusyPartition { requests_per_second: 0, ..rate.clone() });
        sum.requests_per_second = sum.requests_per_second.saturating_add(rate.requests_per_second);
    }
    let total = summaries.iter().map(|summary| summary.requests_per_second).fold(0, u64::saturating_add);
    busy.retain(|_, sum| is_outlier(sum.requests_per_second, MIN_REQUESTS_PER_SECOND, total, partitions.into()));
    PartitionOutliers {
        large: highest(large.into_values().collect(), |large| large.bytes),
        busy: highest(busy.into_values().collect(), |busy| busy.requests_per_second),
    }
}

/// Returns whether `value` stands out among `count` values that add up to `total`.
fn is_outlier(value: u64, minimum: u64, total: u64, count: u64) -> bool {
    count > 1 && value >= minimum && value / MIN_RATIO >= total.saturating_sub(value) / (count - 1)
}

fn highest<T>(mut items: Vec<T>, figure: fn(&T) -> u64) -> Vec<T> {
    items.sort_by_key(|item| Reverse(figure(item)));
    items.truncate(MAX_OUTLIERS);
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_partition_exceeds_the_minimum_and_the_other_complete_replicas() {
        let count = |sizes: &[(u64, usize, bool)]| {
            let replica = |&(bytes, keys, complete)| PartitionStatus { bytes, keys, complete, ..Default::default() };
            large_partitions(&Vec::from_iter(sizes.iter().map(replica))).len()
        };
        assert_eq!(count(&[(1 << 20, 9_000, true), (0, 0, true)]), 0);
        assert_eq!(count(&[(9 << 30, 1, true), (1 << 30, 1, true), (0, 0, false)]), 0);
        assert_eq!(count(&[(9 << 30, 1, true)]), 0);
        assert_eq!(count(&[(9 << 30, 1, true), (1, 10_000, true), (1, 1, true)]), 2);
    }

    #[test]
    fn rates_of_all_nodes_add_up() {
        let rate =
            |partition, requests_per_second| BusyPartition { partition, requests_per_second, partition_key: None };
        let skewed = PartitionSummary::new(Vec::new(), vec![rate(1, 2), rate(7, 30)]);
        let uniform = PartitionSummary::new(Vec::new(), (0..64).map(|partition| rate(partition, 500)).collect());
        assert_eq!(merge(&[&skewed], 64).busy, []);
        assert_eq!(merge(&[&skewed, &skewed], 64).busy, [rate(7, 60)]);
        assert_eq!(merge(&[&skewed, &skewed, &uniform], 64).busy, []);
    }
}
