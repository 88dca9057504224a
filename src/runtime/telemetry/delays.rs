//! Finds the peers and the disk that delay requests. The shards sample their open calls periodically, so a request
//! itself does no work for this.

use crate::fairness::lock;
use dunlin_core::node::WaitTarget;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The least time between two samples. A call that is open in both is late.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// When each peer and the disk last had a late call, in any shard of this node.
#[derive(Debug, Default)]
pub struct Delays(Mutex<BTreeMap<WaitTarget, Instant>>);

impl Delays {
    /// Returns the targets that have had a late call since `start`.
    pub fn since(&self, start: Instant) -> Vec<WaitTarget> {
        lock(&self.0).iter().filter(|(_, late_at)| **late_at >= start).map(|(target, _)| *target).collect()
    }
}

/// The previous sample of one shard.
#[derive(Debug, Default)]
pub(crate) struct DelaySampler {
    sampled_at: Option<Instant>,
    /// Sorted.
    calls: Vec<(u64, WaitTarget)>,
}

impl DelaySampler {
    /// Adds the targets of the `calls` that were also in the previous sample to `delays`.
    pub(crate) fn sample(&mut self, mut calls: Vec<(u64, WaitTarget)>, now: Instant, delays: &Delays) {
        if self.sampled_at.is_some_and(|before| now < before + MIN_SAMPLE_INTERVAL) {
            return;
        }
        calls.sort_unstable();
        for (id, target) in &calls {
            if self.calls.binary_search(&(*id, *target)).is_ok() {
                lock(&delays.0).insert(*target, now);
            }
        }
        *self = DelaySampler { sampled_at: Some(now), calls };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::NodeId;

    #[test]
    fn only_a_call_that_stays_open_is_a_delay() {
        let (mut sampler, delays, start) = (DelaySampler::default(), Delays::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let [busy, frozen] = [1, 2].map(|node| WaitTarget::Peer(NodeId(node)));
        for (ms, busy_call) in [(0, 3), (1, 3), (200, 4)] {
            sampler.sample(vec![(busy_call, busy), (1, frozen), (2, WaitTarget::Disk)], at(ms), &delays);
        }
        sampler.sample(Vec::new(), at(400), &delays);
        assert_eq!(delays.since(start), [frozen, WaitTarget::Disk]);
        assert!(delays.since(at(201)).is_empty());
    }
}
