//! Whether the storage thread lets others run before it gathers a batch (decision 0082).

use std::time::{Duration, Instant};

/// A node's own threads soon wait for something. Who keeps the core for longer computes, and would do so each time: Linux gives
/// it a slice of 1.4 ms or more.
const LONG_YIELD: Duration = Duration::from_millis(1);

/// After a long yield there is none for so many times as long: that bounds their share of the thread's time to 3 %.
const PAUSE_FACTOR: u32 = 32;

/// A process that was stopped during a yield has learnt nothing about its neighbours.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Whoever has more to hand over and waits for this core does so first: one sync for all of it. But the core goes to anybody, so
/// beside a process that computes every sync would wait for the end of its slice.
pub(super) struct BatchYield {
    /// None before then.
    resumes_at: Instant,
}

impl BatchYield {
    /// One that knows nothing against it.
    pub(super) fn new(now: Instant) -> Self {
        Self { resumes_at: now }
    }

    /// Calls `give_way`, which says when it has the core again, unless that has taken long of late.
    pub(super) fn offer(&mut self, now: Instant, give_way: impl FnOnce() -> Instant) {
        if now < self.resumes_at {
            return;
        }
        let back = give_way();
        let taken = back.saturating_duration_since(now);
        if taken >= LONG_YIELD {
            self.resumes_at = back + taken.saturating_mul(PAUSE_FACTOR).min(LONGEST_PAUSE);
        }
    }
}

/// Lets other threads have this core; returns when it is back.
pub(super) fn give_way() -> Instant {
    std::thread::yield_now();
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC: Duration = Duration::from_micros(500);

    /// How many of so many batches follow a yield, if each yield takes so long.
    fn yields(batches: u32, each: Duration) -> u32 {
        let mut now = Instant::now();
        let (mut batch_yield, mut count) = (BatchYield::new(now), 0);
        for _ in 0..batches {
            batch_yield.offer(now, || {
                (now, count) = (now + each, count + 1);
                now
            });
            now += SYNC;
        }
        count
    }

    #[test]
    fn short_yields_come_before_every_batch() {
        assert_eq!(yields(10_000, Duration::from_micros(900)), 10_000);
    }

    #[test]
    fn a_neighbour_that_computes_takes_three_hundredths_of_the_time() {
        let slice = Duration::from_millis(3);
        let share = (slice * yields(10_000, slice)).div_duration_f64(SYNC * 10_000);
        assert!((0.03..0.035).contains(&share), "{share}");
    }

    #[test]
    fn a_second_after_a_standstill_it_yields_again() {
        let (minute, batches_a_second) = (Duration::from_secs(60), 2_000);
        assert_eq!((yields(batches_a_second, minute), yields(batches_a_second + 1, minute)), (1, 2));
    }
}
