//! Configuration of the failure detector.

use dunlin_model::base::Random;
use std::time::Duration;

/// Retry delays are multiplied by the number of members divided by this, rounded up. That keeps the retry traffic per
/// node independent of the cluster size.
const RETRY_SCALE_MEMBERS: usize = 8;

/// Timeouts and fan-outs. With the defaults, a small cluster suspects a killed node within about one second and
/// declares it down within about two.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetectorConfig {
    /// The initial incarnation. It should exceed those of earlier runs, for example by using the wall clock in
    /// milliseconds. Otherwise the node must refute its old records, which costs a few messages.
    pub first_incarnation: u64,
    /// The interval between probe rounds. A shorter one detects failures sooner and sends more messages. The other
    /// durations should be scaled with it.
    pub probe_interval: Duration,
    /// The number of members probed per round, at least 1. With 2, every node of a five-node cluster is probed by every
    /// other node about once per second.
    pub probes_per_round: usize,
    /// The timeout of the direct pings, and then of the indirect ones. It must be well above a round trip, and should
    /// be less than half of `probe_interval`.
    pub ping_timeout: Duration,
    /// The number of relays asked to ping a member that did not respond. 0 disables indirect probes.
    pub indirect_probes: usize,
    /// The minimum suspicion timeout of a small cluster, in probe intervals. A lower value detects failures sooner but
    /// causes more false positives.
    pub suspicion_multiplier: u32,
    /// The interval between full syncs with a random neighbor.
    pub full_sync_interval: Duration,
    /// The initial delay before retrying a down member or an unresponsive seed. It doubles with each attempt.
    pub retry_base: Duration,
    /// The maximum retry delay in a small cluster. Bounds the time to notice that a network partition has healed.
    pub retry_cap: Duration,
}

/// Lower bound on all durations. A zero duration would make the detector spin.
const MIN_DURATION: Duration = Duration::from_millis(1);

impl Default for DetectorConfig {
    fn default() -> Self {
        Self {
            first_incarnation: 1,
            probe_interval: Duration::from_millis(500),
            probes_per_round: 2,
            ping_timeout: Duration::from_millis(200),
            indirect_probes: 3,
            suspicion_multiplier: 2,
            full_sync_interval: Duration::from_secs(10),
            retry_base: Duration::from_millis(500),
            retry_cap: Duration::from_secs(5),
        }
    }
}

impl DetectorConfig {
    /// Returns the configuration with every duration raised to at least one millisecond.
    pub(crate) fn clamped(mut self) -> Self {
        for duration in [
            &mut self.probe_interval,
            &mut self.ping_timeout,
            &mut self.full_sync_interval,
            &mut self.retry_base,
            &mut self.retry_cap,
        ] {
            *duration = (*duration).max(MIN_DURATION);
        }
        self
    }

    /// Returns the delay after `attempt` failed retries in a cluster of `members` nodes. It grows exponentially up to
    /// the cap, and is reduced by up to 25% of jitter.
    pub(crate) fn retry_delay(&self, attempt: u32, members: usize, random: &mut Random) -> Duration {
        let scale = u32::try_from(members.div_ceil(RETRY_SCALE_MEMBERS).max(1)).unwrap_or(u32::MAX);
        let base = self.retry_base.saturating_mul(1 << attempt.min(16)).min(self.retry_cap).saturating_mul(scale);
        let micros = u64::try_from(base.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(random.between(micros - micros / 4, micros))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_doubles_up_to_the_cap() {
        let (config, mut random) = (DetectorConfig::default(), Random::from_seed(1));
        for attempt in [0, 1, 2, 9, u32::MAX] {
            let delay = config.retry_delay(attempt, 5, &mut random);
            let base = config.retry_base.saturating_mul(1 << attempt.min(4)).min(config.retry_cap);
            assert!(delay <= base && delay * 4 >= base * 3, "attempt {attempt}: {delay:?}");
        }
    }

    #[test]
    fn retry_delay_grows_with_the_cluster_size() {
        let (config, mut random) = (DetectorConfig::default(), Random::from_seed(1));
        let delay = config.retry_delay(u32::MAX, 10 * RETRY_SCALE_MEMBERS, &mut random);
        assert!(delay <= config.retry_cap * 10 && delay * 4 >= config.retry_cap * 30, "{delay:?}");
    }
}
