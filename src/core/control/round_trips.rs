//! Estimates the network round-trip time to each peer, from the requests that measure its clock.
//!
//! The estimate is the minimum of the recent samples, which excludes queueing (as in RFC 9002, section 5.2).

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_model::base::NodeId;

/// Number of samples per peer. They cover about half a minute with up to 9 nodes, and seven minutes with 100.
const SAMPLES: usize = 16;

/// Estimates are rounded to this many milliseconds, so that equally distant peers share the load.
const RESOLUTION_MS: u64 = 10;

/// A smaller difference from the current estimate is ignored, because each change publishes a new view.
const MIN_CHANGE: Duration = Duration::from_millis(7);

/// The recent round-trip times of each peer.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(BTreeMap<NodeId, [Duration; SAMPLES]>);

impl RoundTrips {
    /// Records a sample. Returns a new estimate if it differs noticeably from the `current` one.
    pub(super) fn record(&mut self, peer: NodeId, sample: Duration, current: Duration) -> Option<Duration> {
        let samples = self.0.entry(peer).or_insert([sample; SAMPLES]);
        samples.rotate_right(1);
        *samples.first_mut()? = sample;
        let lowest = samples.iter().min().filter(|lowest| lowest.abs_diff(current) >= MIN_CHANGE)?;
        Some(Duration::from_millis((lowest.as_millis() as u64 + RESOLUTION_MS / 2) / RESOLUTION_MS * RESOLUTION_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_ignores_jitter_and_follows_a_lasting_change() {
        let (mut round_trips, ms) = (RoundTrips::default(), Duration::from_millis);
        let mut record = |sample, current| round_trips.record(NodeId(1), ms(sample), ms(current));
        assert_eq!(record(63, 0), Some(ms(60)));
        assert_eq!(record(54, 60), None);
        assert!((1..SAMPLES).all(|_| record(200, 60).is_none()));
        assert_eq!(record(200, 60), Some(ms(200)));
        assert_eq!(record(1, 200), Some(ms(0)));
    }
}
