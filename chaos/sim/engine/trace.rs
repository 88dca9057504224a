//! The trace of a run: a hash of all events, and the most recent events for failure reports.

use dunlin_model::base::Time;
use std::collections::VecDeque;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of entries in a failure report. It usually covers the request that led to the violation.
const LAST_EVENTS: usize = 60;

/// One entry of the trace. It is formatted only if it is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TraceEntry {
    /// The virtual time.
    pub at: Time,
    /// The index of the node, or [`NO_NODE`].
    pub node: usize,
    /// A label for display.
    pub kind: &'static str,
    /// A request id, a peer index or a similar number, depending on the kind.
    pub subject: u64,
    /// A hash or a summary of the event's contents.
    pub content: u64,
}

/// The node index of events that affect the whole cluster.
pub(crate) const NO_NODE: usize = usize::MAX;

/// Whether trace entries are printed during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Verbosity {
    /// Nothing is printed.
    #[default]
    Quiet,
    /// Every entry is printed to standard output.
    Verbose,
}

/// The running hash and the most recent entries of a trace.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: u64,
    events: u64,
    last: VecDeque<TraceEntry>,
    verbosity: Verbosity,
}

impl Trace {
    pub(super) fn new(verbosity: Verbosity) -> Self {
        Self { verbosity, ..Self::default() }
    }

    /// Adds an entry. Its label is not hashed, so rewording a label keeps the hash of every seed.
    pub(super) fn record(&mut self, event: TraceEntry) {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&event.at.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&(event.node as u64).to_le_bytes());
        bytes[16..24].copy_from_slice(&event.subject.to_le_bytes());
        bytes[24..].copy_from_slice(&event.content.to_le_bytes());
        self.hash = xxh3_64_with_seed(&bytes, self.hash);
        self.events += 1;
        if self.verbosity == Verbosity::Verbose {
            println!("{}", event.line());
        }
        if self.last.len() == LAST_EVENTS {
            self.last.pop_front();
        }
        self.last.push_back(event);
    }

    /// Returns the hash of all entries so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of entries so far.
    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    /// Returns the most recent entries as lines, oldest first.
    pub(crate) fn last_lines(&self) -> Vec<String> {
        self.last.iter().map(TraceEntry::line).collect()
    }
}

impl TraceEntry {
    fn line(&self) -> String {
        let node = if self.node == NO_NODE { "-".into() } else { self.node.to_string() };
        let seconds = self.at.0 as f64 / 1e6;
        format!("{seconds:12.6} s  node {node:>2}  {:<24} {:>6}  {:016x}", self.kind, self.subject, self.content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at: u64) -> TraceEntry {
        TraceEntry { at: Time(at), node: 1, kind: "tick", subject: 3, content: 4 }
    }

    #[test]
    fn hash_depends_on_every_numeric_field_and_on_order() {
        let hash = |events: &[TraceEntry]| {
            let mut trace = Trace::default();
            events.iter().for_each(|event| trace.record(*event));
            trace.hash()
        };
        let whole = hash(&[event(1), event(2)]);
        assert_eq!(whole, hash(&[event(1), event(2)]));
        assert_ne!(whole, hash(&[event(2), event(1)]));
        for other in [
            TraceEntry { node: 2, ..event(2) },
            TraceEntry { subject: 9, ..event(2) },
            TraceEntry { content: 9, ..event(2) },
        ] {
            assert_ne!(whole, hash(&[event(1), other]));
        }
    }

    #[test]
    fn only_the_last_entries_are_kept() {
        let mut trace = Trace::default();
        (0..500).for_each(|at| trace.record(event(at)));
        assert_eq!(trace.last_lines().len(), LAST_EVENTS);
        assert_eq!(trace.events(), 500);
    }
}
