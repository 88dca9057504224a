//! Decides whether the flusher yields the CPU before it collects a batch.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A yield this long means that a CPU-bound process got the core. Linux gives such a process at least 1.4 ms, whereas
/// each of the node's own threads blocks sooner.
const LONG_YIELD: Duration = Duration::from_millis(1);

/// Acceptable average delay per batch from long yields: a quarter of a fast fsync.
const LOSS_PER_BATCH: Duration = Duration::from_micros(30);

/// Longest pause, a few seconds on a busy node. Limits the effect of a yield during which the process was suspended.
const MAX_PAUSE_BATCHES: u32 = 4096;

/// If this many shards have records in one batch, their work explains a long yield.
const MIN_CONCURRENT_SHARDS: usize = 4;

/// Adaptive yielding before each batch.
///
/// Yielding lets drivers on the same core submit more appends, which then share one fsync. Next to a CPU-bound process,
/// however, every fsync would wait for a full time slice, so yielding pauses after a long yield, unless many shards are writing.
#[derive(Default)]
pub(super) struct BatchYield {
    /// Number of upcoming batches that skip the yield. A time limit would expire between batches when writes are rare.
    pause_batches: u32,
}

impl BatchYield {
    /// Ends the pause if a batch has the records of many `shards`, like `commit_siblings` in PostgreSQL. Each of them
    /// submits only a few records at a time, so the flusher would otherwise preempt them for many small batches.
    pub(super) fn observe_batch(&mut self, shards: impl IntoIterator<Item = usize>) {
        if self.pause_batches == 0 {
            return;
        }
        let mut distinct = BTreeSet::new();
        for shard in shards {
            distinct.insert(shard);
            if distinct.len() == MIN_CONCURRENT_SHARDS {
                self.pause_batches = 0;
                return;
            }
        }
    }

    /// Calls `timed_yield` unless a recent yield took too long.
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

/// Yields the CPU and returns how long the yield took.
pub(super) fn timed_yield() -> Duration {
    let begun = Instant::now();
    std::thread::yield_now();
    begun.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of `batches` batches are preceded by a yield, if every yield takes `each`.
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
    fn short_yields_happen_before_every_batch() {
        assert_eq!(yields(10_000, Duration::from_micros(900)), 10_000);
    }

    #[test]
    fn cpu_bound_process_delays_one_batch_in_a_hundred() {
        assert_eq!(yields(10_000, Duration::from_millis(3)), 100);
    }

    #[test]
    fn pause_after_a_very_long_yield_is_capped() {
        let minute = Duration::from_secs(60);
        assert_eq!((yields(MAX_PAUSE_BATCHES + 1, minute), yields(MAX_PAUSE_BATCHES + 2, minute)), (1, 2));
    }

    #[test]
    fn only_a_batch_of_many_shards_ends_the_pause() {
        let mut batch_yield = BatchYield::default();
        batch_yield.offer(|| LONG_YIELD);
        batch_yield.observe_batch([0, 1, 2, 0, 1, 2]);
        assert_ne!(batch_yield.pause_batches, 0);
        batch_yield.observe_batch([0, 1, 2, 3]);
        assert_eq!(batch_yield.pause_batches, 0);
    }
}
