//! Request counts of the register and set workload.

use serde::Serialize;

/// The results of the register and set workload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RegisterReport {
    pub(crate) registers: usize,
    /// Acknowledged puts.
    pub(crate) puts: u64,
    pub(crate) deletes: u64,
    /// Acknowledged additions to sets.
    pub(crate) additions: u64,
    /// Successful register reads during the load.
    pub(crate) reads: u64,
    /// Writes reported as not written.
    pub(crate) refused: u64,
    /// Writes with an unknown outcome.
    pub(crate) in_doubt: u64,
    /// Reads that failed.
    pub(crate) unread: u64,
    /// Requests with a sloppy quorum to running nodes during the load.
    pub(crate) sloppy: u64,
    /// Sloppy requests that failed at a running node.
    pub(crate) failed: u64,
    /// The longest time between a fault and such a failure after it.
    pub(crate) window_ms: u64,
    /// Values whose dots the dot checker examined. Zero without the cluster's secret.
    pub(crate) dots: usize,
    /// The largest number of siblings in one read.
    pub(crate) max_siblings: usize,
    /// Registers and sets that had a value at the end.
    pub(crate) live_keys: u64,
    /// Number of violations.
    pub(crate) wrong: usize,
}

impl RegisterReport {
    /// Adds the numbers of registers, requests and violations of another workload.
    pub(crate) fn add(&mut self, other: &RegisterReport) {
        self.registers += other.registers;
        self.puts += other.puts;
        self.deletes += other.deletes;
        self.additions += other.additions;
        self.reads += other.reads;
        self.refused += other.refused;
        self.in_doubt += other.in_doubt;
        self.unread += other.unread;
        self.wrong += other.wrong;
    }

    /// Returns the smallest of the counts of successful puts, deletes, reads and additions.
    pub(crate) fn min_operations(&self) -> u64 {
        self.puts.min(self.deletes).min(self.reads).min(self.additions)
    }
}
