//! Whether the storage thread lets others run before it gathers a batch (decision 0082).

use std::time::{Duration, Instant};

/// A node's own threads soon wait for something. Who keeps the core for longer computes, and would do so each time: Linux gives
/// it a slice of 1.4 ms or more.
const LONG_YIELD: Duration = Duration::from_millis(1);

/// What long yields may add to a batch on average: a quarter of a quick sync.
const LOSS_PER_BATCH: Duration = Duration::from_micros(30);

/// A process that was stopped during a yield has learnt nothing about its neighbours. Some seconds of a busy node.
const MAX_PAUSE_BATCHES: u32 = 4096;

/// Whoever has more to hand over and waits for this core does so first: one sync for all of it. But the core goes to anybody, so
/// beside a process that computes every sync would wait for the end of its slice.
#[derive(Default)]
pub(super) struct BatchYield {
    /// So many go without. Not a time: where writes are seldom it would be over before each.
    pause_batches: u32,
}

impl BatchYield {
    /// Before a batch: calls `timed_yield`, unless that has taken long of late.
    pub(super) fn offer(&mut self, timed_yield: impl FnOnce() -> Duration) {
        if self.pause_batches > 0 {
            self.pause_batches -= 1;
            return;
        }
        let taken = timed_yield();
        if taken >= LONG_YIELD {
            self.pause_batches = (taken.div_duration_f64(LOSS_PER_BATCH) as u32).min(MAX_PAUSE_BATCHES);
        }
    }
}

/// Lets other threads have this core; returns for how long they took it.
pub(super) fn timed_yield() -> Duration {
    let begun = Instant::now();
    std::thread::yield_now();
    begun.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of so many batches follow a yield, if each yield takes so long.
    fn yields(batches: u32, each: Duration) -> u32 {
        let (mut batch_yield, mut count) = (BatchYield::default(), 0);
        for _ in 0..batches {
            batch_yield.offer(|| {
                count += 1;
                each
            });
        }
        count
    }

    #[test]
    fn short_yields_come_before_every_batch() {
        assert_eq!(yields(10_000, Duration::from_micros(900)), 10_000);
    }

    #[test]
    fn a_neighbour_that_computes_holds_up_one_batch_in_a_hundred() {
        assert_eq!(yields(10_000, Duration::from_millis(3)), 100);
    }

    #[test]
    fn a_standstill_does_not_end_the_yields_for_long() {
        let minute = Duration::from_secs(60);
        assert_eq!((yields(MAX_PAUSE_BATCHES + 1, minute), yields(MAX_PAUSE_BATCHES + 2, minute)), (1, 2));
    }
}
