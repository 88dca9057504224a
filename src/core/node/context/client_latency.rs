//! Measures the latency of the reads and writes that clients send to a shard.

use crate::replication::ClientLoad;
use dunlin_model::base::{IdMap, Time};
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of finished requests that are remembered.
const MAX_SAMPLES: usize = 2048;

/// Maximum number of timed requests in flight. The oldest are dropped, since a sample is sufficient.
const MAX_TIMED: usize = 1024;

/// The percentile that is reported. The 99th would rest on too few samples within one period.
const TAIL_PERCENTILE: usize = 97;

/// The latencies of a shard's most recent client requests, from the start of the command to its outcome.
#[derive(Debug, Default)]
pub(crate) struct ClientLatency {
    /// Start times by request id.
    started: IdMap<u64, Time>,
    /// End times and latencies in microseconds, oldest first.
    samples: VecDeque<(Time, u64)>,
}

impl ClientLatency {
    pub(crate) fn on_start(&mut self, request: u64, now: Time) {
        self.started.insert(request, now);
        if self.started.len() > MAX_TIMED
            && let Some(oldest) = self.started.first_id()
        {
            self.started.remove(&oldest);
        }
    }

    pub(crate) fn on_finish(&mut self, request: u64, now: Time) {
        let Some(started) = self.started.remove(&request) else { return };
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back((now, now.0.saturating_sub(started.0)));
    }

    /// Returns whether a request has finished within `period`.
    pub(crate) fn has_finished_within(&self, now: Time, period: Duration) -> bool {
        self.samples.back().is_some_and(|(ended, _)| now.since(*ended) < period)
    }

    /// Summarizes the requests that finished within the last `period`.
    pub(crate) fn summarize(&self, now: Time, period: Duration) -> ClientLoad {
        let recent = self.samples.iter().rev().take_while(|(ended, _)| now.since(*ended) <= period);
        let mut latencies: Vec<u64> = recent.map(|(_, latency)| *latency).collect();
        let covered = match self.samples.front() {
            None => return ClientLoad::default(),
            Some((oldest, _)) if latencies.len() == MAX_SAMPLES => now.since(*oldest),
            Some(_) => period,
        };
        latencies.sort_unstable();
        ClientLoad {
            per_second: (latencies.len() as u128 * 1_000_000 / covered.as_micros().max(1)) as u64,
            tail_us: latencies.get(latencies.len() * TAIL_PERCENTILE / 100).copied().unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_covers_the_period_or_else_the_remembered_requests() {
        let mut latency = ClientLatency::default();
        // One request every 100 µs, which takes between 0 and 99 µs.
        for request in 0..10_000 {
            latency.on_start(request, Time(request * 100 + 100 - request % 100));
            latency.on_finish(request, Time(request * 100 + 100));
        }
        let summary = |now, ms| latency.summarize(Time(now), Duration::from_millis(ms));
        assert_eq!(summary(1_000_001, 100), ClientLoad { per_second: 10_000, tail_us: 97 });
        assert_eq!(summary(1_000_100, 900).per_second, 10_000);
        assert_eq!(summary(2_000_000, 100), ClientLoad::default());
    }
}
