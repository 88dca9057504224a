//! Latency histograms and counters for one stage.

use crate::protocol::{Outcome, RequestError};
use crate::workload::operation::Operation;
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::time::Duration;

/// Histogram precision. Three digits give an error of at most 0.1%.
const SIGNIFICANT_DIGITS: u8 = 3;

/// Precision of the per-second histogram, which is only used for progress output and charts.
const SIGNIFICANT_DIGITS_OF_A_SECOND: u8 = 2;

/// Latencies are capped at one hour.
const LONGEST_NANOSECONDS: u64 = 3_600_000_000_000;

/// The length of an [`Interval`] in milliseconds.
const INTERVAL_MS: u64 = 100;

/// A histogram of latencies in nanoseconds.
pub(crate) type Latencies = Histogram<u64>;

/// The measurements of one stage.
#[derive(Debug, Default)]
pub(crate) struct StageStats {
    pub(crate) operations: BTreeMap<Operation, Latencies>,
    /// Reads that found no value. They count as successful.
    pub(crate) misses: u64,
    /// Reads that returned siblings. They count as successful.
    pub(crate) siblings: u64,
    /// Failed requests by cause. Their latency is not recorded.
    pub(crate) failures: BTreeMap<String, u64>,
    /// Delay between the scheduled and the actual send time when a connection was idle. This is the load generator's
    /// own contribution to open-loop latencies.
    pub(crate) lateness: Option<Latencies>,
    pub(crate) seconds: Vec<Second>,
    pub(crate) timeline: BTreeMap<u64, Interval>,
    running: Option<Latencies>,
    running_failures: u64,
}

/// The measurements of one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Second {
    pub(crate) done: u64,
    pub(crate) failed: u64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

/// The requests of an open loop that were due within the same [`INTERVAL_MS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Interval {
    failed: u64,
    /// The highest latency, including that of failed requests.
    max_us: u64,
}

impl StageStats {
    pub(crate) fn record(&mut self, operation: Operation, latency: Duration, outcome: Result<Outcome, RequestError>) {
        match outcome {
            Err(error) => {
                *self.failures.entry(error.to_string()).or_default() += 1;
                self.running_failures += 1;
                return;
            }
            Ok(Outcome::Miss) => self.misses += 1,
            Ok(Outcome::Siblings) => self.siblings += 1,
            Ok(Outcome::Done) => {}
        }
        let latencies = self.operations.entry(operation).or_insert_with(|| latencies(SIGNIFICANT_DIGITS));
        latencies.saturating_record(nanoseconds(latency));
        let running = self.running.get_or_insert_with(latencies_of_a_second);
        running.saturating_record(nanoseconds(latency));
    }

    /// Records a request that was scheduled for the time `due` since the Unix epoch.
    pub(crate) fn record_in_timeline(
        &mut self,
        due: Duration,
        latency: Duration,
        outcome: &Result<Outcome, RequestError>,
    ) {
        let interval = self.timeline.entry(due.as_millis() as u64 / INTERVAL_MS * INTERVAL_MS).or_default();
        interval.failed += u64::from(outcome.is_err());
        interval.max_us = interval.max_us.max(nanoseconds(latency) / 1000);
    }

    pub(crate) fn late(&mut self, by: Duration) {
        let lateness = self.lateness.get_or_insert_with(|| latencies(SIGNIFICANT_DIGITS));
        lateness.saturating_record(nanoseconds(by));
    }

    /// Closes the current one-second interval and returns its measurements.
    pub(crate) fn second(&mut self) -> Second {
        let running = self.running.get_or_insert_with(latencies_of_a_second);
        let microseconds = |quantile| running.value_at_quantile(quantile) / 1000;
        let second = Second {
            done: running.len(),
            failed: std::mem::take(&mut self.running_failures),
            p50_us: microseconds(0.5),
            p99_us: microseconds(0.99),
        };
        running.reset();
        self.seconds.push(second);
        second
    }

    /// Returns the number of successful operations.
    pub(crate) fn done(&self) -> u64 {
        self.operations.values().map(Latencies::len).sum()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failures.values().sum()
    }

    /// Returns the combined histogram of all operations.
    pub(crate) fn all(&self) -> Latencies {
        let mut all = latencies(SIGNIFICANT_DIGITS);
        for latencies in self.operations.values() {
            // Both histograms have the same bounds, so adding cannot fail.
            let _ = all.add(latencies);
        }
        all
    }
}

fn latencies_of_a_second() -> Latencies {
    latencies(SIGNIFICANT_DIGITS_OF_A_SECOND)
}

fn latencies(significant_digits: u8) -> Latencies {
    Latencies::new_with_bounds(1, LONGEST_NANOSECONDS, significant_digits)
        .expect("the histogram parameters are valid constants")
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeline_groups_requests_by_scheduled_time_and_includes_failures() {
        let mut stats = StageStats::default();
        let ms = Duration::from_millis;
        stats.record_in_timeline(ms(100), ms(900), &Err(RequestError::Status(504)));
        stats.record_in_timeline(ms(199), ms(2), &Ok(Outcome::Done));
        stats.record_in_timeline(ms(200), ms(3), &Ok(Outcome::Done));
        let expected = [(100, Interval { failed: 1, max_us: 900_000 }), (200, Interval { failed: 0, max_us: 3_000 })];
        assert_eq!(stats.timeline, BTreeMap::from(expected));
    }

    #[test]
    fn failures_are_counted_by_cause_and_excluded_from_latency() {
        let mut stats = StageStats::default();
        stats.record(Operation::Read, Duration::from_micros(100), Ok(Outcome::Done));
        stats.record(Operation::Read, Duration::from_micros(300), Ok(Outcome::Miss));
        stats.record(Operation::Update, Duration::from_secs(9), Err(RequestError::Status(503)));
        assert_eq!((stats.done(), stats.failed(), stats.misses), (2, 1, 1));
        assert!(stats.all().max() < 301_000);
        let second = stats.second();
        assert_eq!((second.done, second.failed), (2, 1));
        assert!((298..=302).contains(&second.p99_us), "{}", second.p99_us);
        assert_eq!(stats.second(), Second::default());
    }
}
