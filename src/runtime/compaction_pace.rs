//! How fast compaction copies: as fast as it may while nobody is served, else no faster than it has to.

use crate::node::Space;
use crate::replication::Clients;
use std::time::{Duration, Instant};

/// Bytes copied for each that is written, while clients are served. Each record is copied about 2.3 times
/// (docs/decisions/0024): with this compaction gains on what makes garbage. Records below 256 bytes count for more
/// than that, since each is looked at: there more garbage stays.
const COPIED_PER_WRITTEN: u64 = 4;

/// The part of the highest rate that is taken in any case, so that garbage of the past goes, too.
const LEAST_SHARE: u64 = 8;

/// Over which it is measured what is written: that comes in bursts, and asking ends a batch.
const MEASURED_OVER: Duration = Duration::from_secs(10);

/// The device is left to others so many times as long as it took to free a file: a write needs it for two syncs in a row, on
/// two nodes that free the same segments at the same time. At 30 ms for 64 MiB that still frees 500 MiB/s.
const RESTED_PER_FREEING: u32 = 3;

/// Longest pause behind a freed file: what took longer was held up by something else.
const MAX_PAUSE_AFTER_FREEING: Duration = Duration::from_secs(1);

/// The rate of each step.
#[derive(Debug)]
pub(super) struct CompactionPace {
    most: u64,
    /// When the log was asked last, and what had been written then.
    asked: (Instant, u64),
    /// For each second since the time before that.
    written_per_second: u64,
}

impl CompactionPace {
    /// At most so many bytes a second; nothing is written yet.
    pub(super) fn new(most: u64, now: Instant) -> Self {
        Self { most, asked: (now, 0), written_per_second: 0 }
    }

    /// Is it time to ask the log again?
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.asked.0) >= MEASURED_OVER
    }

    /// So many bytes have been written in all.
    pub(super) fn written(&mut self, now: Instant, written: u64) {
        let (then, before) = self.asked;
        let seconds = now.saturating_duration_since(then).as_secs_f64().max(0.001);
        self.written_per_second = (written.saturating_sub(before) as f64 / seconds) as u64;
        self.asked = (now, written);
    }

    /// How long to wait behind a step that cost so many bytes. Where space is short, puts wait for it.
    pub(super) fn pause(&self, spent: u64, clients: Clients, space: Space) -> Duration {
        let needed = self.written_per_second.saturating_mul(COPIED_PER_WRITTEN);
        let rate = match (clients, space) {
            (Clients::Absent, _) | (_, Space::Reserve) => self.most,
            (Clients::Served, Space::Plenty) => needed.clamp(self.most / LEAST_SHARE, self.most),
        };
        Duration::from_secs_f64(spent as f64 / rate.max(1) as f64)
    }

    /// How long to wait behind a file whose space took so long to free: also without clients, for the first to come would wait for
    /// all of them. Not at all where puts wait for space.
    pub(super) fn pause_after_freeing(took: Duration, space: Space) -> Duration {
        match space {
            Space::Plenty => took.saturating_mul(RESTED_PER_FREEING).min(MAX_PAUSE_AFTER_FREEING),
            Space::Reserve => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Megabytes a second after ten seconds in which so many were written.
    fn rate_after(written: u64, clients: Clients, space: Space) -> u64 {
        let begun = Instant::now();
        let mut pace = CompactionPace::new(32_000_000, begun);
        assert!(!pace.is_due(begun));
        let now = begun + MEASURED_OVER;
        assert!(pace.is_due(now));
        pace.written(now, written * 1_000_000);
        assert!(!pace.is_due(now));
        (1.0 / pace.pause(1_000_000, clients, space).as_secs_f64()).round() as u64
    }

    #[test]
    fn beside_clients_it_follows_what_is_written() {
        let rate = |written| rate_after(written, Clients::Served, Space::Plenty);
        assert_eq!([0, 5, 30, 300].map(rate), [4, 4, 12, 32]);
    }

    #[test]
    fn it_goes_at_full_speed_where_nobody_is_served_or_puts_wait_for_space() {
        assert_eq!(rate_after(30, Clients::Absent, Space::Plenty), 32);
        assert_eq!(rate_after(0, Clients::Served, Space::Reserve), 32);
    }

    #[test]
    fn freeing_leaves_the_device_most_of_the_time_unless_puts_wait_for_space() {
        let pause_ms = |took_ms, space| CompactionPace::pause_after_freeing(Duration::from_millis(took_ms), space);
        assert_eq!([0, 30, 60_000].map(|took_ms| pause_ms(took_ms, Space::Plenty).as_millis()), [0, 90, 1_000]);
        assert_eq!(pause_ms(30, Space::Reserve), Duration::ZERO);
    }
}
