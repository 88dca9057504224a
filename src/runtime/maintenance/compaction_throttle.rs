//! Throttles compaction: full speed on an idle node, and only as fast as necessary while clients are active.

use dunlin_core::node::Clients;
use std::time::{Duration, Instant};

/// Bytes compacted per byte written while clients are active. A record is copied about 2.3 times, so this rate keeps
/// ahead of new garbage. Records below 256 bytes are charged more than their size, so they leave more garbage behind.
const COPIED_PER_WRITTEN: u64 = 4;

/// Compaction may always use the maximum rate divided by this, so that old garbage is also reclaimed.
const MIN_RATE_DIVISOR: u64 = 8;

/// Period over which the write rate is measured. It is long because writes come in bursts and each sample ends a
/// flusher batch.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// After freeing a file, compaction pauses for this multiple of the time it took. A write needs two consecutive fsyncs,
/// on two nodes that free the same segments at the same time. At 30 ms per 64 MiB this still frees 500 MiB/s.
const PAUSE_FACTOR_AFTER_FREEING: u32 = 3;

/// Longest pause after freeing a file. A very slow free was probably delayed by something else.
const MAX_PAUSE_AFTER_FREEING: Duration = Duration::from_secs(1);

/// Computes the pauses between compaction steps.
#[derive(Debug)]
pub(super) struct CompactionThrottle {
    max_rate: u64,
    /// Time of the last sample and the total bytes written by then.
    last_sample: (Instant, u64),
    /// Write rate between the last two samples.
    written_per_second: u64,
}

impl CompactionThrottle {
    /// Creates a throttle with the given maximum rate in bytes per second.
    pub(super) fn new(max_rate: u64, now: Instant) -> Self {
        Self { max_rate, last_sample: (now, 0), written_per_second: 0 }
    }

    /// Returns whether it is time to sample the write rate again.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_sample.0) >= SAMPLE_INTERVAL
    }

    /// Records the total number of bytes written to the log so far.
    pub(super) fn record_sample(&mut self, now: Instant, written: u64) {
        let (then, before) = self.last_sample;
        let seconds = now.saturating_duration_since(then).as_secs_f64().max(0.001);
        self.written_per_second = (written.saturating_sub(before) as f64 / seconds) as u64;
        self.last_sample = (now, written);
    }

    /// Returns the pause after a step that cost `spent` bytes.
    pub(super) fn pause(&self, spent: u64, clients: Clients) -> Duration {
        let needed = self.written_per_second.saturating_mul(COPIED_PER_WRITTEN);
        let rate = match clients {
            Clients::Idle => self.max_rate,
            Clients::Active => needed.clamp(self.max_rate / MIN_RATE_DIVISOR, self.max_rate),
        };
        Duration::from_secs_f64(spent as f64 / rate.max(1) as f64)
    }

    /// Returns the pause after freeing a file. The pause also applies on an idle node,
    /// where the first request would otherwise wait for all frees.
    pub(super) fn pause_after_freeing(took: Duration) -> Duration {
        took.saturating_mul(PAUSE_FACTOR_AFTER_FREEING).min(MAX_PAUSE_AFTER_FREEING)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the compaction rate in MB/s after `written` MB were written in ten seconds.
    fn rate_after(written: u64, clients: Clients) -> u64 {
        let begun = Instant::now();
        let mut throttle = CompactionThrottle::new(32_000_000, begun);
        assert!(!throttle.is_due(begun));
        let now = begun + SAMPLE_INTERVAL;
        assert!(throttle.is_due(now));
        throttle.record_sample(now, written * 1_000_000);
        assert!(!throttle.is_due(now));
        (1.0 / throttle.pause(1_000_000, clients).as_secs_f64()).round() as u64
    }

    #[test]
    fn rate_follows_the_write_rate_while_clients_are_active() {
        let rate = |written| rate_after(written, Clients::Active);
        assert_eq!([0, 5, 30, 300].map(rate), [4, 4, 12, 32]);
    }

    #[test]
    fn rate_is_maximal_when_idle() {
        assert_eq!(rate_after(30, Clients::Idle), 32);
    }

    #[test]
    fn freeing_a_file_is_followed_by_a_pause() {
        let pause_ms = |took_ms| CompactionThrottle::pause_after_freeing(Duration::from_millis(took_ms));
        assert_eq!([0, 30, 60_000].map(|took_ms| pause_ms(took_ms).as_millis()), [0, 90, 1_000]);
    }
}
