//! How a run ended, for people.

use crate::checkers::Violation;
use crate::engine::Counters;
use std::fmt;
use std::time::Duration;

/// One run.
#[derive(Debug, Clone)]
pub struct Report {
    /// What it was made from.
    pub seed: u64,
    /// What did not hold; nothing if all did.
    pub violations: Vec<Violation>,
    /// Hash of the whole trace: the same for the same seed and the same program.
    pub trace_hash: u64,
    /// How many events.
    pub events: u64,
    /// Requests that succeeded.
    pub succeeded: u64,
    /// What happened how often.
    pub counters: Counters,
    /// The last events, a line each.
    pub last_events: Vec<String>,
    /// What the run was made of.
    pub config: String,
    /// Virtual time from the first request to the end of the storm, or to the violation.
    pub safety_phase: Duration,
    /// What makes the same run again, behind `chaos sim`.
    pub replay: String,
}

/// How many violations of one run are shown: the first ones tell, the others follow from them.
const SHOWN_VIOLATIONS: usize = 5;

impl Report {
    /// Every promise held.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { seed, events, succeeded, trace_hash, .. } = self;
        if self.passed() {
            return write!(f, "seed {seed}: held; {events} events, {succeeded} successes, trace {trace_hash:016x}");
        }
        writeln!(f, "{}", self.config)?;
        writeln!(f, "last events:")?;
        self.last_events.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        writeln!(f, "seed {seed}: BROKEN after {events} events, trace {trace_hash:016x}")?;
        for violation in self.violations.iter().take(SHOWN_VIOLATIONS) {
            writeln!(f, "  {violation}")?;
        }
        write!(f, "replay: cargo run --release -p chaos -- sim {} --loud", self.replay)
    }
}
