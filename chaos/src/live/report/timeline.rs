//! How the load went from moment to moment.

use super::summary::Latencies;
use crate::live::workload::hint_monitor::Hints;
use crate::live::workload::load::Load;
use crate::live::workload::stats::LoadStats;
use serde::Serialize;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Between two samples of the accounts: as short as the shortest failure worth seeing.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Most moments that are told: what fits a screen.
const MAX_INTERVALS: usize = 240;

/// Takes samples until it goes.
#[derive(Debug)]
pub(crate) struct Timeline {
    samples: Arc<Mutex<Vec<Sample>>>,
    _task: JoinSet<()>,
}

/// The accounts at one time: everything since the run began.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    at_ms: u64,
    acknowledged: usize,
    excused: u64,
    failed: u64,
    hints: Option<u64>,
}

/// A short stretch of the run.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Interval {
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    pub(crate) puts: Latencies,
    /// Requests that failed because their node was killed or stopped.
    pub(crate) excused: u64,
    /// Requests that failed otherwise.
    pub(crate) failed: u64,
    /// Hints on all nodes at its end; none if some node did not tell.
    pub(crate) hints: Option<u64>,
}

impl Timeline {
    /// Starts to take samples.
    pub(crate) fn start(load: Arc<Load>, hints: watch::Receiver<Hints>) -> Timeline {
        let (samples, mut task) = (Arc::new(Mutex::new(vec![Sample::default()])), JoinSet::new());
        let taken = Arc::clone(&samples);
        task.spawn(async move {
            loop {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                let (at_ms, hints) = (load.tracker.now_ms(), hints.borrow().now);
                let sample = load.with_stats(|book| Sample::of(book, at_ms, hints));
                taken.lock().unwrap_or_else(PoisonError::into_inner).push(sample);
            }
        });
        Timeline { samples, _task: task }
    }

    /// The run so far, in at most [`MAX_MOMENTS`] moments of about the same length.
    pub(crate) fn intervals(&self, book: &LoadStats) -> Vec<Interval> {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        moments(&samples, &book.latencies_us)
    }
}

impl Sample {
    fn of(book: &LoadStats, at_ms: u64, hints: Option<u64>) -> Sample {
        let (all, failed) = (book.all_failures(), book.unexcused_failures());
        Sample { at_ms, acknowledged: book.latencies_us.len(), excused: all - failed, failed, hints }
    }
}

fn moments(samples: &[Sample], latencies_us: &[u32]) -> Vec<Interval> {
    let together = samples.len().saturating_sub(1).div_ceil(MAX_INTERVALS).max(1);
    let mut ends: Vec<&Sample> = samples.iter().step_by(together).collect();
    // The last moment may be shorter.
    ends.extend(samples.last().filter(|_| samples.len() % together != 1 && together > 1));
    let moment = |pair: &[&Sample]| {
        let [from, to] = [pair[0], pair[1]];
        let length = Duration::from_millis(to.at_ms - from.at_ms);
        Interval {
            from_ms: from.at_ms,
            to_ms: to.at_ms,
            puts: Latencies::of(&latencies_us[from.acknowledged..to.acknowledged], length),
            excused: to.excused - from.excused,
            failed: to.failed - from.failed,
            hints: to.hints,
        }
    };
    ends.windows(2).map(moment).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_add_up_to_the_run_however_long_it_was() {
        for count in [1, 2, 3, 240, 241, 242, 500, 721, 1_000] {
            let sample = |at: usize| Sample {
                at_ms: at as u64 * 100,
                acknowledged: at * 2,
                excused: at as u64,
                failed: at as u64 * 3,
                hints: None,
            };
            let samples: Vec<Sample> = (0..count).map(sample).collect();
            let moments = moments(&samples, &vec![1_000; count * 2]);
            let last = count - 1;
            assert!(moments.len() <= MAX_INTERVALS + 1);
            assert_eq!(moments.iter().map(|moment| moment.puts.count).sum::<usize>(), last * 2, "{count} samples");
            assert_eq!(moments.iter().map(|moment| moment.failed).sum::<u64>(), last as u64 * 3);
            assert_eq!(moments.last().map_or(0, |moment| moment.to_ms), last as u64 * 100);
        }
    }
}
