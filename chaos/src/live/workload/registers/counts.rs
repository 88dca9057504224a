//! Requests to registers, counted.

use serde::Serialize;

/// What became of the registers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(in crate::live) struct RegisterReport {
    pub(in crate::live) registers: usize,
    /// Acknowledged.
    pub(in crate::live) puts: u64,
    pub(in crate::live) deletes: u64,
    /// Elements added to sets.
    pub(in crate::live) additions: u64,
    /// Answered, while the load ran.
    pub(in crate::live) reads: u64,
    /// Writes answered as not written.
    pub(in crate::live) refused: u64,
    /// Writes that may have happened.
    pub(in crate::live) in_doubt: u64,
    /// Reads without an answer to be judged.
    pub(in crate::live) unread: u64,
    /// Requests that went to whatever nodes there were, while the load ran.
    pub(in crate::live) sloppy: u64,
    /// Of those: failed at a living node, with nothing to excuse it.
    pub(in crate::live) failed: u64,
    /// Values whose dots the exact judge has followed; none without the cluster's secret.
    pub(in crate::live) dots: usize,
    /// The most values that one read showed.
    pub(in crate::live) most_siblings: usize,
    /// Registers and sets that had a value at the end.
    pub(in crate::live) held: u64,
    /// Promises broken.
    pub(in crate::live) wrong: usize,
}

impl RegisterReport {
    /// Of the rarest kind of request, how many were answered as asked for while the load ran.
    pub(in crate::live) fn fewest(&self) -> u64 {
        self.puts.min(self.deletes).min(self.reads).min(self.additions)
    }
}
