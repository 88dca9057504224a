//! Derives the speed and the time left of bootstrap and hinted handoff from successive statuses, and logs them.

use dunlin_api::{BootstrapStatus, HintStatus};
use dunlin_core::node::{BootstrapProgress, NodeStatus, Volume, transfer_cost};
use dunlin_model::base::NodeId;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// Speeds are averages over this time.
const WINDOW: Duration = Duration::from_secs(10);

/// Minimum time between two samples, which limits their number.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Time between two log lines about the same work. Shorter work is not logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Follows one node's bootstrap and hint backlogs.
#[derive(Debug, Default)]
pub(crate) struct ProgressTracker {
    /// The data that earlier bootstraps of this process have copied.
    earlier: Volume,
    bootstrap: Option<History<Volume>>,
    /// The number of hints for each target, since it last started to fall.
    hints: BTreeMap<NodeId, History<u64>>,
}

/// The recent values of a measure of progress.
#[derive(Debug)]
struct History<T> {
    /// Oldest first, and never empty.
    samples: VecDeque<(Instant, T)>,
    started: Instant,
    logged: Option<Instant>,
}

impl ProgressTracker {
    /// Returns the state of the running bootstrap, or `None` if there is none.
    pub(crate) fn bootstrap(&mut self, now: Instant, progress: BootstrapProgress) -> Option<BootstrapStatus> {
        let done = progress.done.minus(self.earlier);
        let left = progress.left;
        if left.partitions == 0 {
            self.earlier = progress.done;
            if let Some(history) = self.bootstrap.take()
                && done.keys > 0
            {
                let seconds = now.duration_since(history.started).as_secs();
                tracing::info!(partitions = done.partitions, keys = done.keys, seconds, "bootstrap finished");
            }
            return None;
        }
        let history = self.bootstrap.get_or_insert_with(|| History::new(now, done));
        let (elapsed, before) = history.record(now, done);
        let recent = done.minus(before);
        let total = done.plus(left);
        let status = BootstrapStatus {
            partitions_done: done.partitions,
            partitions_total: total.partitions,
            keys_done: done.keys,
            keys_total: total.keys,
            bytes_done: done.bytes,
            bytes_total: total.bytes,
            percent: (cost(done).saturating_mul(100) / cost(total)).min(99),
            keys_per_second: per_second(recent.keys, elapsed),
            bytes_per_second: per_second(recent.bytes, elapsed),
            seconds_left: seconds_left(cost(left), cost(recent), elapsed),
        };
        if history.take_log_turn(now) {
            let BootstrapStatus { percent, keys_done, keys_total, keys_per_second, seconds_left, .. } = status;
            tracing::info!(percent, keys_done, keys_total, keys_per_second, seconds_left, "bootstrapping");
        }
        Some(status)
    }

    /// Returns the hint backlog of each target.
    pub(crate) fn hints(
        &mut self,
        now: Instant,
        node: &NodeStatus,
        name_of: impl Fn(NodeId) -> String,
    ) -> Vec<HintStatus> {
        self.hints.retain(|target, _| node.hints.contains_key(target));
        let mut backlogs = Vec::new();
        for (&target, &(count, bytes)) in &node.hints {
            let history = self.hints.entry(target).or_insert_with(|| History::new(now, count));
            let (elapsed, before) = history.record(now, count);
            let name = name_of(target);
            let drained = before.saturating_sub(count);
            let drained_per_second = per_second(drained, elapsed);
            let seconds_left = seconds_left(count, drained, elapsed);
            if drained == 0 {
                *history = History::new(now, count);
            } else if history.take_log_turn(now) {
                tracing::info!(peer = %target, name, count, drained_per_second, seconds_left, "delivering hints");
            }
            backlogs.push(HintStatus { target, name, count, bytes, drained_per_second, seconds_left });
        }
        backlogs
    }
}

impl<T: Copy> History<T> {
    fn new(now: Instant, value: T) -> Self {
        Self { samples: [(now, value)].into(), started: now, logged: None }
    }

    /// Adds a sample, and returns the age and the value of the oldest one.
    fn record(&mut self, now: Instant, value: T) -> (Duration, T) {
        if self.samples.back().is_none_or(|(at, _)| now.duration_since(*at) >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, value));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= WINDOW) {
            self.samples.pop_front();
        }
        self.samples.front().map_or((Duration::ZERO, value), |(at, oldest)| (now.duration_since(*at), *oldest))
    }

    /// Returns whether a log line is due, and if so, records that it is written.
    fn take_log_turn(&mut self, now: Instant) -> bool {
        let is_due = now.duration_since(self.logged.unwrap_or(self.started)) >= LOG_INTERVAL;
        if is_due {
            self.logged = Some(now);
        }
        is_due
    }
}

/// Weighs partitions, keys and bytes by the work that they cause.
fn cost(volume: Volume) -> u64 {
    transfer_cost(volume.keys.saturating_add(volume.partitions), volume.bytes)
}

fn per_second(amount: u64, elapsed: Duration) -> u64 {
    amount.saturating_mul(1_000).checked_div(elapsed.as_millis() as u64).unwrap_or(0)
}

/// Extrapolates from the amount `done` within `elapsed`. Returns `None` if that is zero.
fn seconds_left(left: u64, done: u64, elapsed: Duration) -> Option<u64> {
    (done > 0).then(|| (elapsed.as_secs_f64() * left as f64 / done as f64).ceil() as u64)
}

/// Formats an estimated duration, such as `90 s`, `5 min` or `2.5 h`.
pub fn rounded_time(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds.div_ceil(60)),
        _ => format!("{:.1} h", seconds as f64 / 3_600.0),
    }
}

/// Describes the time left, such as `about 5 min left`.
pub fn time_left(seconds: Option<u64>) -> String {
    seconds.map_or_else(|| "time left unknown".into(), |seconds| format!("about {} left", rounded_time(seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(done: u64, left: u64) -> BootstrapProgress {
        let volume = |partitions| Volume { partitions, keys: 100 * partitions, bytes: 1_000 * partitions };
        BootstrapProgress { done: volume(done), left: volume(left) }
    }

    #[test]
    fn time_left_follows_the_recent_speed_and_each_bootstrap_starts_at_zero() {
        let (mut tracker, start) = (ProgressTracker::default(), Instant::now());
        let mut at = |seconds, done, left| {
            let status = tracker.bootstrap(start + Duration::from_secs(seconds), progress(done, left))?;
            Some((status.percent, status.keys_per_second, status.seconds_left))
        };
        assert_eq!(at(0, 0, 100), Some((0, 0, None)));
        assert_eq!(at(10, 40, 60), Some((40, 400, Some(15))));
        assert_eq!(at(20, 50, 50), Some((50, 100, Some(50))));
        assert_eq!(at(30, 50, 50), Some((50, 0, None)), "the bootstrap has stalled");
        assert_eq!(at(40, 100, 0), None);
        assert_eq!(at(50, 101, 3), Some((25, 0, None)));
    }

    #[test]
    fn hint_backlog_has_a_time_left_only_while_it_shrinks() {
        let (mut tracker, start) = (ProgressTracker::default(), Instant::now());
        let mut at = |seconds, count| {
            let node = NodeStatus { hints: [(NodeId(2), (count, 1))].into(), ..NodeStatus::default() };
            let hint = tracker.hints(start + Duration::from_secs(seconds), &node, |id| id.to_string()).remove(0);
            (hint.drained_per_second, hint.seconds_left)
        };
        assert_eq!([at(0, 500), at(1, 900), at(5, 900)], [(0, None); 3]);
        assert_eq!(at(7, 700), (100, Some(7)));
    }
}
