//! Which commands keep a shard busy: all that are under way, but not those that wait for others.

use crate::base::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// Whoever is under way so many times as long as usual waits for something else than the shard, a peer or a disk that hangs, and
/// must not keep the others from beginning.
const STALL_FACTOR: u32 = 10;

/// Nobody waits for others before this: on a busy machine everything takes as long now and then.
const MIN_STALL_TIMEOUT: Duration = Duration::from_millis(100);

/// A longer or shorter time than usual moves the usual one by this part: it follows within a hundred answers.
const MEDIAN_STEP_DIVISOR: u32 = 16;

/// This part of the places is open to all, however long commands take: the shard stays at work, and learns when they get faster.
const BUSY_DIVISOR: usize = 4;

/// A limited number of places, by the numbers of the commands that have them.
#[derive(Debug)]
pub(super) struct ConcurrencyLimiter {
    limit: usize,
    taken: BTreeMap<u64, Time>,
    /// As many take longer as take less.
    median_latency: Duration,
}

impl ConcurrencyLimiter {
    /// So many.
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, taken: BTreeMap::new(), median_latency: Duration::ZERO }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.taken.len() < self.limit
    }

    pub(super) fn is_busy(&self) -> bool {
        self.taken.len() > self.limit / BUSY_DIVISOR
    }

    pub(super) fn taken(&self) -> usize {
        self.taken.len()
    }

    /// How long a command has to be given, so that hardly any is left in doubt: most take a quarter of it at most.
    pub(super) fn min_timeout(&self) -> Duration {
        self.median_latency * 4
    }

    /// A command begins. Numbers ascend.
    pub(super) fn acquire(&mut self, number: u64, now: Time) {
        self.taken.insert(number, now);
    }

    /// A command has ended.
    pub(super) fn release(&mut self, number: u64, now: Time) {
        if let Some(since) = self.taken.remove(&number) {
            self.record_latency(now.since(since));
        }
    }

    /// Gives back the places of those that only wait for others.
    pub(super) fn release_stalled(&mut self, now: Time) {
        while self.next_release().is_some_and(|due| due <= now)
            && let Some((_, since)) = self.taken.pop_first()
        {
            self.record_latency(now.since(since));
        }
    }

    /// When the next place is free, whatever becomes of its command.
    pub(super) fn next_release(&self) -> Option<Time> {
        self.taken.first_key_value().map(|(_, since)| *since + self.stall_timeout())
    }

    fn stall_timeout(&self) -> Duration {
        (self.median_latency * STALL_FACTOR).max(MIN_STALL_TIMEOUT)
    }

    fn record_latency(&mut self, took: Duration) {
        let step = self.median_latency / MEDIAN_STEP_DIVISOR + Duration::from_micros(1);
        self.median_latency = if took > self.median_latency {
            self.median_latency + step
        } else {
            self.median_latency.saturating_sub(step)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;

    /// Each takes so many milliseconds, one after the other. Returns the next number and when it is.
    fn run(places: &mut ConcurrencyLimiter, from: u64, count: u64, took_ms: u64) -> (u64, Time) {
        for number in from..from + count {
            places.acquire(number, Time(number * 1_000 * MS));
            places.release(number, Time((number * 1_000 + took_ms) * MS));
        }
        (from + count, Time((from + count) * 1_000 * MS))
    }

    #[test]
    fn whoever_hangs_gives_its_place_back_before_the_others_would_wait() {
        let mut places = ConcurrencyLimiter::new(1);
        let (next, now) = run(&mut places, 0, 100, 2);
        places.acquire(next, now);
        places.release_stalled(now + Duration::from_millis(99));
        assert!(!places.has_capacity());
        assert_eq!(places.next_release(), Some(now + Duration::from_millis(100)));
        places.release_stalled(now + Duration::from_millis(100));
        assert!(places.has_capacity());
        places.release(next, now + Duration::from_secs(2));
    }

    #[test]
    fn what_all_take_is_not_long() {
        let mut places = ConcurrencyLimiter::new(1);
        let (next, now) = run(&mut places, 0, 400, 90);
        places.acquire(next, now);
        places.release_stalled(now + Duration::from_millis(500));
        assert!(
            !places.has_capacity() && places.min_timeout() > Duration::from_millis(300),
            "{:?}",
            places.median_latency
        );
        // They all become slower at once: it is learned from those that lose their places, too.
        for number in next + 1..next + 400 {
            places.acquire(number, now);
            places.release_stalled(now + Duration::from_secs(2));
        }
        places.acquire(next + 400, now);
        places.release_stalled(now + Duration::from_secs(2));
        assert!(!places.has_capacity(), "{:?}", places.median_latency);
    }
}
