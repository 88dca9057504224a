//! How fast compaction copies: as fast as it may while nobody is served, else no faster than it has to.

use crate::node::DiskSpace;
use crate::replication::Clients;
use std::time::{Duration, Instant};

/// Bytes copied for each that is written, while clients are served. Each record is copied about 2.3 times
/// (docs/decisions/0024): with this compaction gains on what makes garbage. Records below 256 bytes count for more
/// than that, since each is looked at: there more garbage stays.
const COPIED_PER_WRITTEN: u64 = 4;

/// The part of the highest rate that is taken in any case, so that garbage of the past goes, too.
const MIN_RATE_DIVISOR: u64 = 8;

/// Over which it is measured what is written: that comes in bursts, and asking ends a batch.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The device is left to others so many times as long as it took to free a file: a write needs it for two syncs in a row, on
/// two nodes that free the same segments at the same time. At 30 ms for 64 MiB that still frees 500 MiB/s.
const PAUSE_FACTOR_AFTER_FREEING: u32 = 3;

/// Longest pause behind a freed file: what took longer was held up by something else.
const MAX_PAUSE_AFTER_FREEING: Duration = Duration::from_secs(1);

/// The rate of each step.
#[derive(Debug)]
pub(super) struct CompactionThrottle {
    max_rate: u64,
    /// When the log was asked last, and what had been written then.
    last_sample: (Instant, u64),
    /// For each second since the time before that.
    written_per_second: u64,
}

impl CompactionThrottle {
    /// At most so many bytes a second; nothing is written yet.
    pub(super) fn new(most: u64, now: Instant) -> Self {
        Self { max_rate: most, last_sample: (now, 0), written_per_second: 0 }
    }

    /// Is it time to ask the log again?
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_sample.0) >= SAMPLE_INTERVAL
    }

    /// So many bytes have been written in all.
    pub(super) fn record_sample(&mut self, now: Instant, written: u64) {
        let (then, before) = self.last_sample;
        let seconds = now.saturating_duration_since(then).as_secs_f64().max(0.001);
        self.written_per_second = (written.saturating_sub(before) as f64 / seconds) as u64;
        self.last_sample = (now, written);
    }

    /// How long to wait behind a step that cost so many bytes. Where space is short, puts wait for it.
    pub(super) fn pause(&self, spent: u64, clients: Clients, space: DiskSpace) -> Duration {
        let needed = self.written_per_second.saturating_mul(COPIED_PER_WRITTEN);
        let rate = match (clients, space) {
            (Clients::Idle, _) | (_, DiskSpace::ReserveOnly) => self.max_rate,
            (Clients::Active, DiskSpace::Available) => needed.clamp(self.max_rate / MIN_RATE_DIVISOR, self.max_rate),
        };
        Duration::from_secs_f64(spent as f64 / rate.max(1) as f64)
    }

    /// How long to wait behind a file whose space took so long to free: also without clients, for the first to come would wait for
    /// all of them. Not at all where puts wait for space.
    pub(super) fn pause_after_freeing(took: Duration, space: DiskSpace) -> Duration {
        match space {
            DiskSpace::Available => took.saturating_mul(PAUSE_FACTOR_AFTER_FREEING).min(MAX_PAUSE_AFTER_FREEING),
            DiskSpace::ReserveOnly => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Megabytes a second after ten seconds in which so many were written.
    fn rate_after(written: u64, clients: Clients, space: DiskSpace) -> u64 {
        let begun = Instant::now();
        let mut pace = CompactionThrottle::new(32_000_000, begun);
        assert!(!pace.is_due(begun));
        let now = begun + SAMPLE_INTERVAL;
        assert!(pace.is_due(now));
        pace.record_sample(now, written * 1_000_000);
        assert!(!pace.is_due(now));
        (1.0 / pace.pause(1_000_000, clients, space).as_secs_f64()).round() as u64
    }

    #[test]
    fn beside_clients_it_follows_what_is_written() {
        let rate = |written| rate_after(written, Clients::Active, DiskSpace::Available);
        assert_eq!([0, 5, 30, 300].map(rate), [4, 4, 12, 32]);
    }

    #[test]
    fn it_goes_at_full_speed_where_nobody_is_served_or_puts_wait_for_space() {
        assert_eq!(rate_after(30, Clients::Idle, DiskSpace::Available), 32);
        assert_eq!(rate_after(0, Clients::Active, DiskSpace::ReserveOnly), 32);
    }

    #[test]
    fn freeing_leaves_the_device_most_of_the_time_unless_puts_wait_for_space() {
        let pause_ms = |took_ms, space| CompactionThrottle::pause_after_freeing(Duration::from_millis(took_ms), space);
        assert_eq!([0, 30, 60_000].map(|took_ms| pause_ms(took_ms, DiskSpace::Available).as_millis()), [0, 90, 1_000]);
        assert_eq!(pause_ms(30, DiskSpace::ReserveOnly), Duration::ZERO);
    }
}
