//! The result of a run.

use crate::checkers::Violation;
use crate::engine::Counters;
use std::fmt;
use std::time::Duration;

/// The result of one run. `Display` prints one line if it passed, and details and a replay command if it failed.
#[derive(Debug, Clone)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// The violations in the order in which they were found. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// The hash of the whole trace. It depends only on the seed, the options and the code.
    pub trace_hash: u64,
    /// The number of trace entries.
    pub events: u64,
    /// The number of successful requests.
    pub succeeded: u64,
    /// The number of times that each notable event occurred.
    pub counters: Counters,
    /// The last trace entries of a failed run, one per line.
    pub last_events: Vec<String>,
    /// The configuration of the run, formatted for display.
    pub config: String,
    /// The virtual time from the first request to the end of the safety phase.
    pub safety_phase: Duration,
    /// The options of `chaos sim` that reproduce the run.
    pub replay: String,
}

/// The number of violations to print. Later ones are usually consequences of the first.
const PRINTED_VIOLATIONS: usize = 5;

impl Report {
    /// Returns whether the run had no violations.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { seed, events, succeeded, trace_hash, .. } = self;
        if self.passed() {
            return write!(
                f,
                "seed {seed}: passed; {events} events, {succeeded} successful requests, trace {trace_hash:016x}"
            );
        }
        writeln!(f, "{}", self.config)?;
        writeln!(f, "last events:")?;
        self.last_events.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        writeln!(f, "seed {seed}: FAILED after {events} events, trace {trace_hash:016x}")?;
        for violation in self.violations.iter().take(PRINTED_VIOLATIONS) {
            writeln!(f, "  {violation}")?;
        }
        write!(f, "replay: cargo run --release -p chaos -- sim {} --verbose", self.replay)
    }
}
