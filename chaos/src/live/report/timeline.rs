//! Samples the load statistics to report throughput, latency and failures over time.

use super::summary::Latencies;
use crate::live::workload::hint_monitor::Hints;
use crate::live::workload::load::Load;
use crate::live::workload::stats::LoadStats;
use serde::Serialize;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Sampling period, which is also the shortest outage that the timeline can show.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Limit on the number of reported intervals, chosen to fit the width of a plot.
const MAX_INTERVALS: usize = 240;

/// Takes samples in the background until it is dropped.
#[derive(Debug)]
pub(crate) struct Timeline {
    samples: Arc<Mutex<Vec<Sample>>>,
    _task: JoinSet<()>,
}

/// Cumulative counts at one point in time.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    at_ms: u64,
    acknowledged: usize,
    excused: u64,
    failed: u64,
    hints: Option<u64>,
}

/// Statistics of one interval of the run.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Interval {
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    pub(crate) puts: Latencies,
    /// Number of excused failures, such as those at killed or stopping nodes.
    pub(crate) excused: u64,
    /// Number of other failures.
    pub(crate) failed: u64,
    /// Hints on all nodes at the end of the interval. `None` if a node did not respond.
    pub(crate) hints: Option<u64>,
}

impl Timeline {
    /// Starts sampling.
    pub(crate) fn start(load: Arc<Load>, hints: watch::Receiver<Hints>) -> Timeline {
        let samples = Arc::new(Mutex::new(vec![Sample::default()]));
        let mut task = JoinSet::new();
        let taken = Arc::clone(&samples);
        task.spawn(async move {
            loop {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                let at_ms = load.tracker.now_ms();
                let hints = hints.borrow().now;
                let sample = load.with_stats(|stats| Sample::of(stats, at_ms, hints));
                taken.lock().unwrap_or_else(PoisonError::into_inner).push(sample);
            }
        });
        Timeline { samples, _task: task }
    }

    /// Returns the run so far as about [`MAX_INTERVALS`] or fewer intervals of similar length.
    pub(crate) fn intervals(&self, stats: &LoadStats) -> Vec<Interval> {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        intervals(&samples, &stats.latencies_us)
    }
}

impl Sample {
    fn of(stats: &LoadStats, at_ms: u64, hints: Option<u64>) -> Sample {
        let all = stats.all_failures();
        let failed = stats.unexcused_failures();
        Sample { at_ms, acknowledged: stats.latencies_us.len(), excused: all - failed, failed, hints }
    }
}

fn intervals(samples: &[Sample], latencies_us: &[u32]) -> Vec<Interval> {
    let together = samples.len().saturating_sub(1).div_ceil(MAX_INTERVALS).max(1);
    let mut ends: Vec<&Sample> = samples.iter().step_by(together).collect();
    // The last interval may be shorter.
    if samples.len() % together != 1 && together > 1 {
        ends.extend(samples.last());
    }
    let interval = |pair: &[&Sample]| {
        let from = pair[0];
        let to = pair[1];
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
    ends.windows(2).map(interval).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_cover_the_whole_run() {
        for count in [1, 2, 3, 240, 241, 242, 500, 721, 1_000] {
            let sample = |at: usize| Sample {
                at_ms: at as u64 * 100,
                acknowledged: at * 2,
                excused: at as u64,
                failed: at as u64 * 3,
                hints: None,
            };
            let samples: Vec<Sample> = (0..count).map(sample).collect();
            let intervals = intervals(&samples, &vec![1_000; count * 2]);
            let last = count - 1;
            assert!(intervals.len() <= MAX_INTERVALS + 1);
            assert_eq!(
                intervals.iter().map(|interval| interval.puts.count).sum::<usize>(),
                last * 2,
                "{count} samples"
            );
            assert_eq!(intervals.iter().map(|interval| interval.failed).sum::<u64>(), last as u64 * 3);
            assert_eq!(intervals.last().map_or(0, |interval| interval.to_ms), last as u64 * 100);
        }
    }
}
