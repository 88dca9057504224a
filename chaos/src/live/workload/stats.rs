//! The accounts of a load: what became of every record, and every failure.

use super::outcome::{FailureClass, WriteEffect};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;

/// Failures kept in full; beyond, they are only counted. Enough to see a pattern, little enough to read.
const MAX_REPORTED_FAILURES: usize = 200;

/// What is known of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordState {
    /// No request was sent that could have written it: it must not be there.
    NotWritten,
    /// It may or may not be there.
    InDoubt,
    /// It must be there.
    Acknowledged,
}

/// An acknowledged request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Latency {
    pub(crate) latency_us: u32,
    /// The node asked.
    pub(crate) node: usize,
}

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Failure {
    pub(crate) class: FailureClass,
    /// When it was sent, since the run began: until it fails as much time may pass as it has.
    pub(crate) at_ms: u64,
    /// Since the last kill before it; none if there was none.
    pub(crate) after_kill_ms: Option<u64>,
    pub(crate) node: String,
    /// The status or the error, and its detail.
    pub(crate) what: String,
    pub(crate) record: usize,
    /// The primaries of its key. A node that is none of them passes the request on to one.
    pub(crate) primaries: Vec<String>,
}

/// The accounts.
#[derive(Debug, Default)]
pub(crate) struct LoadStats {
    states: Vec<Option<RecordState>>,
    /// Requests sent.
    pub(crate) attempts: u64,
    /// Records acknowledged.
    pub(crate) acknowledged: u64,
    /// Records that needed more than one request.
    pub(crate) retried: u64,
    /// Records whose request was never acknowledged though nothing stood against it.
    pub(crate) given_up: u64,
    /// How long acknowledged requests took, in microseconds.
    pub(crate) latencies_us: Vec<u32>,
    /// The node that each of them was sent to.
    latency_nodes: Vec<usize>,
    counts: BTreeMap<FailureClass, u64>,
    told: Vec<Failure>,
    /// When the scenario last killed something.
    last_fault_ms: Option<u64>,
    /// From a kill to the last request after it that failed without an excuse.
    window_ms: u64,
}

impl LoadStats {
    /// Nodes are being killed: failures may come from it, for a while. No restart excuses any.
    pub(crate) fn note_fault(&mut self, at_ms: u64) {
        self.last_fault_ms = Some(at_ms);
    }

    /// A request failed that was sent at this time.
    pub(crate) fn record_failure(
        &mut self,
        class: FailureClass,
        at_ms: u64,
        node: String,
        what: String,
        record: usize,
    ) {
        let after_kill_ms = self.last_fault_ms.map(|kill_ms| at_ms.saturating_sub(kill_ms));
        *self.counts.entry(class).or_default() += 1;
        if !class.is_excused() {
            // Without any kill there is nothing to excuse it: the window is open from the beginning.
            self.window_ms = self.window_ms.max(after_kill_ms.unwrap_or(at_ms));
        }
        if self.told.len() < MAX_REPORTED_FAILURES {
            self.told.push(Failure { class, at_ms, after_kill_ms, node, what, record, primaries: Vec::new() });
        }
    }

    /// What became of a record. Doubt remains until it is acknowledged.
    pub(crate) fn record_outcome(&mut self, record: usize, outcome: Result<Latency, WriteEffect>) {
        if self.states.len() <= record {
            self.states.resize(record + 1, None);
        }
        let before = self.states[record];
        self.states[record] = match outcome {
            Ok(Latency { latency_us, node }) => {
                self.acknowledged += u64::from(before != Some(RecordState::Acknowledged));
                self.latencies_us.push(latency_us);
                self.latency_nodes.push(node);
                Some(RecordState::Acknowledged)
            }
            Err(_) if matches!(before, Some(RecordState::Acknowledged | RecordState::InDoubt)) => before,
            Err(WriteEffect::InDoubt) => Some(RecordState::InDoubt),
            Err(WriteEffect::NothingWritten) => Some(RecordState::NotWritten),
        };
    }

    /// How long these acknowledged requests took, those left out that were sent to such a node.
    pub(crate) fn latencies_us_without(&self, which: Range<usize>, left_out: impl Fn(usize) -> bool) -> Vec<u32> {
        let asked = self.latencies_us[which.clone()].iter().zip(&self.latency_nodes[which]);
        asked.filter(|(_, node)| !left_out(**node)).map(|(latency_us, _)| *latency_us).collect()
    }

    /// Records that were tried.
    pub(crate) fn attempted(&self) -> Vec<(usize, RecordState)> {
        self.states.iter().enumerate().filter_map(|(record, state)| Some((record, (*state)?))).collect()
    }

    /// How many records are in this state.
    pub(crate) fn count(&self, state: RecordState) -> u64 {
        self.states.iter().filter(|found| **found == Some(state)).count() as u64
    }

    /// How many requests failed in this way.
    pub(crate) fn failures(&self, class: FailureClass) -> u64 {
        self.counts.get(&class).copied().unwrap_or(0)
    }

    /// How many requests failed in any way.
    pub(crate) fn all_failures(&self) -> u64 {
        self.counts.values().sum()
    }

    /// How many requests failed that neither a kill, a restart nor the client alone explains.
    pub(crate) fn unexcused_failures(&self) -> u64 {
        self.counts.iter().filter(|(class, _)| !class.is_excused()).map(|(_, count)| count).sum()
    }

    /// From a kill to the last failure after it that is not excused, in milliseconds.
    pub(crate) fn window_ms(&self) -> u64 {
        self.window_ms
    }

    /// The first failures of a class.
    pub(crate) fn told(&self) -> &[Failure] {
        &self.told
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWERED: Latency = Latency { latency_us: 5, node: 0 };

    #[test]
    fn latencies_at_some_nodes_can_be_left_out() {
        let mut book = LoadStats::default();
        for node in 0..6 {
            book.record_outcome(node, Ok(Latency { latency_us: node as u32, node: node % 3 }));
        }
        assert_eq!(book.latencies_us_without(1..6, |node| node == 1), [2, 3, 5]);
    }

    #[test]
    fn doubt_remains_until_the_record_is_acknowledged() {
        let mut book = LoadStats::default();
        book.record_outcome(1, Err(WriteEffect::NothingWritten));
        assert_eq!(book.attempted(), [(1, RecordState::NotWritten)]);
        book.record_outcome(1, Err(WriteEffect::InDoubt));
        book.record_outcome(1, Err(WriteEffect::NothingWritten));
        assert_eq!((book.attempted(), book.count(RecordState::InDoubt)), (vec![(1, RecordState::InDoubt)], 1));
        book.record_outcome(1, Ok(ANSWERED));
        book.record_outcome(1, Err(WriteEffect::InDoubt));
        book.record_outcome(1, Ok(ANSWERED));
        assert_eq!((book.attempted(), book.acknowledged), (vec![(1, RecordState::Acknowledged)], 1));
    }

    #[test]
    fn failures_are_timed_from_the_last_kill_and_those_at_killed_nodes_apart() {
        let mut book = LoadStats::default();
        let fail = |book: &mut LoadStats, class, at_ms| book.record_failure(class, at_ms, "n".into(), String::new(), 0);
        book.note_fault(1_000);
        fail(&mut book, FailureClass::AtKilled, 9_000);
        fail(&mut book, FailureClass::PassedToKilled, 9_000);
        assert_eq!((book.unexcused_failures(), book.window_ms()), (0, 0));
        fail(&mut book, FailureClass::Unknown, 1_700);
        book.note_fault(5_000);
        fail(&mut book, FailureClass::NotWritten, 5_100);
        assert_eq!((book.unexcused_failures(), book.window_ms()), (2, 700));
        assert_eq!((book.failures(FailureClass::AtKilled), book.failures(FailureClass::Rejected)), (1, 0));
        assert_eq!(book.told().last().and_then(|failure| failure.after_kill_ms), Some(100));
    }

    #[test]
    fn a_failure_before_any_kill_has_no_excuse() {
        let mut book = LoadStats::default();
        book.record_failure(FailureClass::Unknown, 30_000, "n".into(), String::new(), 0);
        assert_eq!(book.window_ms(), 30_000);
    }
}
