//! The delay before a hedged request: the 95th percentile of a peer's recent latencies (Dean and Barroso, "The Tail at
//! Scale", 2013).

use dunlin_model::base::Time;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::time::Duration;

/// Number of samples kept: enough for a 95th percentile, and few enough to follow changes.
const MAX_SAMPLES: usize = 32;

/// The percentile is recomputed after this many samples. Computing it costs about a fifth of a read.
const SAMPLES_PER_UPDATE: usize = 8;

/// The hedge delay for one peer and one kind of read.
#[derive(Debug, Default)]
pub(super) struct HedgeDelay {
    /// The highest latency in each batch of responses, oldest first. A busy node receives about twenty responses per
    /// batch, so individual samples would cover only two batches.
    slowest: VecDeque<Duration>,
    /// The time of the last batch.
    last_batch_at: Time,
    percentile: Option<Duration>,
    /// Samples since the percentile was computed.
    new_samples: usize,
}

impl HedgeDelay {
    /// Records the latency of a response.
    pub(super) fn record(&mut self, sent_at: Time, now: Time) {
        let latency = now.since(sent_at);
        if let Some(slowest) = self.slowest.back_mut()
            && self.last_batch_at == now
        {
            *slowest = latency.max(*slowest);
            return;
        }
        self.slowest.push_back(latency);
        self.last_batch_at = now;
        self.new_samples += 1;
        if self.slowest.len() > MAX_SAMPLES {
            self.slowest.pop_front();
            if self.new_samples < SAMPLES_PER_UPDATE {
                return;
            }
        }
        self.percentile = percentile(&self.slowest);
        self.new_samples = 0;
    }

    /// Returns the delay, or `None` before the first sample.
    pub(super) fn get(&self) -> Option<Duration> {
        self.percentile
    }
}

fn percentile(times: &VecDeque<Duration>) -> Option<Duration> {
    let mut times: SmallVec<[Duration; MAX_SAMPLES]> = times.iter().copied().collect();
    let at = (times.len() * 95).div_ceil(100).checked_sub(1)?;
    Some(*times.select_nth_unstable(at).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time(ms * 1000)
    }

    #[test]
    fn delay_is_the_95th_percentile() {
        let mut delay = HedgeDelay::default();
        assert_eq!(delay.get(), None);
        (1..=20).for_each(|ms| delay.record(at(0), at(ms)));
        assert_eq!(delay.get(), Some(Duration::from_millis(19)));
        (100..164).for_each(|ms| delay.record(at(ms), at(ms + 3)));
        assert_eq!(delay.get(), Some(Duration::from_millis(3)), "the delay follows a change in latency");
    }

    #[test]
    fn batch_is_represented_by_its_slowest_response() {
        let mut delay = HedgeDelay::default();
        for now in (1..=64).map(|batch| batch * 100) {
            (0..40).for_each(|response| delay.record(at(now - if response == 20 { 8 } else { 1 }), at(now)));
        }
        assert_eq!(delay.get(), Some(Duration::from_millis(8)));
    }
}
