//! Checks a history with the simulator's search for a serial order, and with the invariant of each workload.

use super::history::{Group, History, MIN_WRITES, Operation};
use super::{bank, counter};
use dunlin_model::base::Time;
use dunlin_sim::checkers::{ObservedTransaction, StrongHistory, check_serializable};
use serde::Serialize;
use std::fmt;

/// Maximum number of violations that a report lists.
const MAX_VIOLATIONS: usize = 20;

/// The results of the clients of strong keys.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct StrongReport {
    /// Number of registers, banks and counters that were checked.
    pub(crate) groups: usize,
    /// Completed operations that wrote nothing, including failed comparisons.
    pub(crate) reads: u64,
    /// Acknowledged writes and transfers.
    pub(crate) writes: u64,
    /// Writes and transfers with an unknown outcome.
    pub(crate) unknown: u64,
    /// Writes and transfers that were refused or abandoned.
    pub(crate) refused: u64,
    /// The final count. `None` if the workload has no counter.
    pub(crate) counter: Option<u64>,
    /// Number of keys that have a value at the end.
    pub(crate) live_keys: u64,
    /// Whether the run had enough acknowledged writes to be meaningful.
    pub(crate) conclusive: bool,
}

impl StrongReport {
    /// Adds the numbers of groups and operations of another history.
    pub(crate) fn add(&mut self, other: &StrongReport) {
        self.groups += other.groups;
        self.reads += other.reads;
        self.writes += other.writes;
        self.unknown += other.unknown;
        self.refused += other.refused;
        self.conclusive = self.writes >= MIN_WRITES as u64;
    }
}

impl fmt::Display for StrongReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StrongReport { reads, writes, unknown, refused, .. } = self;
        write!(f, "strong keys: {writes} writes, {reads} reads, {unknown} unknown outcomes, {refused} refused")?;
        self.counter.map_or(Ok(()), |count| write!(f, ", counter at {count}"))
    }
}

/// Returns the counts and the violations of a history. The last operation on the counter must be its final read.
pub(super) fn check(history: &History) -> (StrongReport, Vec<String>) {
    let mut report = StrongReport { groups: history.groups.len(), refused: history.refused, ..StrongReport::default() };
    report.conclusive = history.is_conclusive();
    let mut violations = history.violations.clone();
    for operation in history.groups.values().flatten() {
        match operation.end_us {
            None => report.unknown += 1,
            Some(_) if operation.writes.is_empty() => report.reads += 1,
            Some(_) => report.writes += 1,
        }
    }
    for (group, operations) in &history.groups {
        let checked = match group {
            Group::Register(_) => check_order(operations),
            Group::Bank(_) => bank::check_total(operations).and_then(|()| check_order(operations)),
            // The counter is never replaced, so its history can be too long for the search.
            Group::Counter => counter::check(operations).map(|count| report.counter = Some(count)),
        };
        violations.extend(checked.err().map(|why| format!("{why} (in {group})")));
    }
    violations.truncate(MAX_VIOLATIONS);
    (report, violations)
}

fn check_order(operations: &[Operation]) -> Result<(), String> {
    let observed = |operation: &Operation| ObservedTransaction {
        start: Time(operation.start_us),
        end: operation.end_us.map(Time),
        reads: operation.reads.clone(),
        writes: operation.writes.iter().map(|(key, value)| (*key, *value, operation.revision)).collect(),
    };
    // The search cannot express a failed comparison. Porcupine checks those.
    let transactions = operations.iter().filter(|operation| operation.mismatch.is_none()).map(observed).collect();
    let violation = check_serializable(&StrongHistory { transactions, ..StrongHistory::default() });
    violation.map_or(Ok(()), |violation| Err(violation.to_string()))
}

#[cfg(test)]
mod tests {
    use super::super::history::Entry;
    use super::*;

    /// Returns the violations of acknowledged operations, given as reads and writes, that run one after another.
    fn violations(group: Group, operations: &[(&[Entry], &[Entry])]) -> String {
        let mut history = History::new();
        for ((reads, writes), start_us) in operations.iter().zip((0..).step_by(2)) {
            let (reads, writes, end_us) = (reads.to_vec(), writes.to_vec(), Some(start_us + 1));
            history.record(Operation { reads, writes, end_us, ..Operation::new(group, 1, start_us) });
        }
        check(&history).1.join("\n")
    }

    const NONE: &[Entry] = &[(0, None)];
    const ONE: &[Entry] = &[(0, Some(1))];
    const TWO: &[Entry] = &[(0, Some(2))];

    #[test]
    fn stale_read_of_a_register_is_reported() {
        let read = |last| violations(Group::Register(0), &[(&[], ONE), (ONE, TWO), (last, &[])]);
        assert_eq!(read(TWO), "");
        assert!(read(ONE).contains("no order explains"));
    }

    #[test]
    fn lost_and_refused_increments_are_reported() {
        assert_eq!(violations(Group::Counter, &[(NONE, ONE), (ONE, TWO), (TWO, &[])]), "");
        assert!(violations(Group::Counter, &[(NONE, ONE), (NONE, TWO), (TWO, &[])]).contains("is lost"));
        assert!(violations(Group::Counter, &[(NONE, ONE), (TWO, &[])]).contains("was refused"));
    }

    #[test]
    fn partial_and_lost_transfers_are_reported() {
        let audit = |found: [Option<u64>; 2]| {
            let all: Vec<Entry> = (0..bank::ACCOUNTS).map(|key| (key, found.get(key).copied().flatten())).collect();
            violations(Group::Bank(0), &[(&[(0, None), (1, None)], &[(0, Some(70)), (1, Some(130))]), (&all, &[])])
        };
        assert_eq!(audit([Some(70), Some(130)]), "");
        assert!(audit([Some(70), None]).contains("a total of 970"));
        assert!(audit([None, None]).contains("no order explains"));
    }
}
