//! Estimates the number of requests for each partition from a random sample.

use dunlin_api::BusyPartition;
use dunlin_model::base::KeyPrefix;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// One in this many requests is counted. The others cost one random number.
const SAMPLE_INTERVAL: u32 = 16;

/// The sampled requests that this node has received. It has at most one entry for each partition.
#[derive(Debug, Default)]
pub(crate) struct RequestSampler(Mutex<BTreeMap<PartitionId, Count>>);

/// Finds the most frequent partition key by majority vote (Boyer and Moore, "MJRTY", 1991).
#[derive(Debug, Default)]
struct Count {
    samples: u64,
    candidate: Vec<u8>,
    /// A lower bound on the samples of the candidate.
    lead: u64,
}

impl RequestSampler {
    /// Returns whether to record the next request.
    pub(crate) fn is_due() -> bool {
        rand::random::<u32>().is_multiple_of(SAMPLE_INTERVAL)
    }

    /// Counts a sampled request. `partition_key` is empty if it is unknown.
    pub(crate) fn record(&self, partition: PartitionId, partition_key: &[u8]) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(partition).or_default();
        count.samples += 1;
        if count.lead == 0 {
            partition_key.clone_into(&mut count.candidate);
        }
        if count.candidate == partition_key {
            count.lead += 1;
        } else {
            count.lead -= 1;
        }
    }

    /// Returns the rates in the time `elapsed` since the last call.
    pub(crate) fn take(&self, elapsed: Duration) -> Vec<BusyPartition> {
        let counts = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let mut rates = Vec::new();
        for (partition, Count { samples, candidate, lead }) in counts {
            let is_dominant = 4 * lead >= samples && !candidate.is_empty();
            rates.push(BusyPartition {
                partition: partition.0,
                requests_per_second: (samples as f64 * f64::from(SAMPLE_INTERVAL) / elapsed.as_secs_f64()).round()
                    as u64,
                partition_key: is_dominant.then(|| KeyPrefix::new(candidate)),
            });
        }
        rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dominant_partition_key_is_named() {
        let sampler = RequestSampler::default();
        for (partition, keys) in [(0, "baacaaadxaa"), (1, "abcdefggx")] {
            keys.bytes().for_each(|key| sampler.record(PartitionId(partition), &[key]));
        }
        let rates = sampler.take(Duration::from_secs(SAMPLE_INTERVAL.into()));
        let found: Vec<_> = rates.into_iter().map(|rate| (rate.requests_per_second, rate.partition_key)).collect();
        assert_eq!(found, [(11, Some(KeyPrefix::new("a"))), (9, None)]);
        assert_eq!(sampler.take(Duration::from_secs(1)), []);
    }
}
