//! Requests to registers, counted.

use serde::Serialize;

/// What became of the registers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RegisterReport {
    pub(crate) registers: usize,
    /// Acknowledged.
    pub(crate) puts: u64,
    pub(crate) deletes: u64,
    /// Elements added to sets.
    pub(crate) additions: u64,
    /// Answered, while the load ran.
    pub(crate) reads: u64,
    /// Writes answered as not written.
    pub(crate) refused: u64,
    /// Writes that may have happened.
    pub(crate) in_doubt: u64,
    /// Reads without an answer to be judged.
    pub(crate) unread: u64,
    /// Requests that went to whatever nodes there were, while the load ran.
    pub(crate) sloppy: u64,
    /// Of those: failed at a living node, with nothing to excuse it.
    pub(crate) failed: u64,
    /// Values whose dots the exact judge has followed; none without the cluster's secret.
    pub(crate) dots: usize,
    /// The most values that one read showed.
    pub(crate) most_siblings: usize,
    /// Registers and sets that had a value at the end.
    pub(crate) held: u64,
    /// Promises broken.
    pub(crate) wrong: usize,
}

impl RegisterReport {
    /// Of the rarest kind of request, how many were answered as asked for while the load ran.
    pub(crate) fn fewest(&self) -> u64 {
        self.puts.min(self.deletes).min(self.reads).min(self.additions)
    }
}
