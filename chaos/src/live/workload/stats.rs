//! Statistics of a load: the state of each record, request latencies and failures.

use super::outcome::{FailureClass, WriteEffect};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;

/// Number of unexcused failures that are reported in detail. Further failures are only counted.
const MAX_REPORTED_FAILURES: usize = 200;

/// The state of a record, derived from the responses to its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordState {
    /// No request can have written the record, so it must not exist.
    NotWritten,
    /// A write of the record has an unknown outcome, so the record may or may not exist.
    InDoubt,
    /// A write of the record was acknowledged, so it must exist.
    Acknowledged,
}

/// The latency of a successful request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Latency {
    pub(crate) latency_us: u32,
    /// Index of the node that received the request.
    pub(crate) node: usize,
}

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Failure {
    pub(crate) class: FailureClass,
    /// When the request was sent, in milliseconds since the start of the run.
    pub(crate) at_ms: u64,
    /// Milliseconds from the last fault, or else from the start of the run, until the request was sent.
    pub(crate) since_fault_ms: u64,
    pub(crate) node: String,
    /// The HTTP status and response body, or the transport error.
    pub(crate) what: String,
    pub(crate) record: usize,
}

/// Statistics of one load, shared by its clients.
#[derive(Debug, Default)]
pub(crate) struct LoadStats {
    states: Vec<Option<RecordState>>,
    /// Number of requests sent, including retries.
    pub(crate) attempts: u64,
    /// Number of records with an acknowledged write.
    pub(crate) acknowledged: u64,
    /// Number of records that needed more than one request.
    pub(crate) retried: u64,
    /// Number of records abandoned because a write was rejected or the retry timeout passed.
    pub(crate) given_up: u64,
    /// Latency of each acknowledged request in microseconds, in order of completion.
    pub(crate) latencies_us: Vec<u32>,
    /// The node that received each request in `latencies_us`.
    latency_nodes: Vec<usize>,
    counts: BTreeMap<FailureClass, u64>,
    first_failures: Vec<Failure>,
    /// The longest time between a fault and an unexcused failure after it.
    window_ms: u64,
}

impl LoadStats {
    /// Records a failed request.
    pub(crate) fn record_failure(&mut self, failure: Failure) {
        *self.counts.entry(failure.class).or_default() += 1;
        if failure.class.is_excused() {
            return;
        }
        self.window_ms = self.window_ms.max(failure.since_fault_ms);
        if self.first_failures.len() < MAX_REPORTED_FAILURES {
            self.first_failures.push(failure);
        }
    }

    /// Records the result of writing a record. A record in doubt stays in doubt until a write is acknowledged.
    pub(crate) fn record_outcome(&mut self, record: usize, outcome: Result<Latency, WriteEffect>) {
        if self.states.len() <= record {
            self.states.resize(record + 1, None);
        }
        let before = self.states[record];
        self.states[record] = match outcome {
            Ok(Latency { latency_us, node }) => {
                if before != Some(RecordState::Acknowledged) {
                    self.acknowledged += 1;
                }
                self.latencies_us.push(latency_us);
                self.latency_nodes.push(node);
                Some(RecordState::Acknowledged)
            }
            Err(_) if matches!(before, Some(RecordState::Acknowledged | RecordState::InDoubt)) => before,
            Err(WriteEffect::InDoubt) => Some(RecordState::InDoubt),
            Err(WriteEffect::NothingWritten) => Some(RecordState::NotWritten),
        };
    }

    /// Returns the latencies in the index range `which`, except those of nodes for which `left_out` is true.
    pub(crate) fn latencies_us_without(&self, which: Range<usize>, left_out: impl Fn(usize) -> bool) -> Vec<u32> {
        let samples = self.latencies_us[which.clone()].iter().zip(&self.latency_nodes[which]);
        samples.filter(|(_, node)| !left_out(**node)).map(|(latency_us, _)| *latency_us).collect()
    }

    /// Returns the number and state of every record that a client tried to write.
    pub(crate) fn attempted(&self) -> Vec<(usize, RecordState)> {
        self.states.iter().enumerate().filter_map(|(record, state)| Some((record, (*state)?))).collect()
    }

    /// Returns the number of records in `state`.
    pub(crate) fn count(&self, state: RecordState) -> u64 {
        self.states.iter().filter(|found| **found == Some(state)).count() as u64
    }

    /// Returns the number of failed requests of one class.
    pub(crate) fn failures(&self, class: FailureClass) -> u64 {
        self.counts.get(&class).copied().unwrap_or(0)
    }

    /// Returns the total number of failed requests.
    pub(crate) fn all_failures(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Returns the number of failures not explained by a killed node, a stopping node or a short client timeout.
    pub(crate) fn unexcused_failures(&self) -> u64 {
        self.counts.iter().filter(|(class, _)| !class.is_excused()).map(|(_, count)| count).sum()
    }

    /// Returns the longest time between a fault and an unexcused failure after it, in milliseconds.
    pub(crate) fn window_ms(&self) -> u64 {
        self.window_ms
    }

    /// Returns the first [`MAX_REPORTED_FAILURES`] unexcused failures.
    pub(crate) fn first_failures(&self) -> &[Failure] {
        &self.first_failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATENCY: Latency = Latency { latency_us: 5, node: 0 };

    #[test]
    fn latencies_can_exclude_nodes() {
        let mut stats = LoadStats::default();
        for node in 0..6 {
            stats.record_outcome(node, Ok(Latency { latency_us: node as u32, node: node % 3 }));
        }
        assert_eq!(stats.latencies_us_without(1..6, |node| node == 1), [2, 3, 5]);
    }

    #[test]
    fn record_stays_in_doubt_until_acknowledged() {
        let mut stats = LoadStats::default();
        stats.record_outcome(1, Err(WriteEffect::NothingWritten));
        assert_eq!(stats.attempted(), [(1, RecordState::NotWritten)]);
        stats.record_outcome(1, Err(WriteEffect::InDoubt));
        stats.record_outcome(1, Err(WriteEffect::NothingWritten));
        assert_eq!((stats.attempted(), stats.count(RecordState::InDoubt)), (vec![(1, RecordState::InDoubt)], 1));
        stats.record_outcome(1, Ok(LATENCY));
        stats.record_outcome(1, Err(WriteEffect::InDoubt));
        stats.record_outcome(1, Ok(LATENCY));
        assert_eq!((stats.attempted(), stats.acknowledged), (vec![(1, RecordState::Acknowledged)], 1));
    }

    #[test]
    fn only_unexcused_failures_are_timed_and_listed() {
        let mut stats = LoadStats::default();
        for (class, since_fault_ms) in
            [(FailureClass::AtKilled, 8_000), (FailureClass::Unknown, 700), (FailureClass::NotWritten, 100)]
        {
            let (node, what) = Default::default();
            stats.record_failure(Failure { class, at_ms: 0, since_fault_ms, node, what, record: 0 });
        }
        assert_eq!((stats.unexcused_failures(), stats.window_ms(), stats.first_failures().len()), (2, 700, 2));
        assert_eq!((stats.failures(FailureClass::AtKilled), stats.failures(FailureClass::Rejected)), (1, 0));
    }
}
