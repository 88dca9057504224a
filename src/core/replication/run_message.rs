//! The message with which nodes detect a data directory that was rolled back. See docs/internals/rollback.md.

use dunlin_model::base::NodeId;
use dunlin_store::Durability;
use serde::{Deserialize, Serialize};

/// How far a node's durable state has advanced. Both counters continue across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskPosition {
    /// The sequence number of the last record in the log.
    pub log: u64,
    /// The number of times that the layout state has been saved.
    pub layouts: u64,
}

impl DiskPosition {
    /// Returns whether a disk at this position has everything that it had at `other`.
    pub fn covers(self, other: DiskPosition) -> bool {
        self.log >= other.log && self.layouts >= other.layouts
    }
}

/// One run of a node, which is the lifetime of one process, and a position that its disk reached during that run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Run {
    /// Higher than the number of every earlier run that the disk knows of. After a rollback, numbers repeat.
    pub number: u64,
    /// The random id of the process, which never repeats.
    pub boot_id: u64,
    /// The position of the disk.
    pub position: DiskPosition,
}

/// The state of the sender's run, and the sender's record of the receiver. Reports may be lost, delayed, duplicated and
/// reordered.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RunReport {
    /// The sender's run and its current position.
    pub sender: Run,
    /// Orders the reports of one run.
    pub serial: u64,
    /// The boot id of the process that the report is meant for. Any other process ignores it.
    pub receiver: u64,
    /// The receiver's latest run that the sender has recorded.
    pub recorded: Option<Run>,
    /// Whether the sender's disk is confirmed and agrees with the receiver's record of it. Only then does the sender
    /// exchange data with the receiver, and only then may `sender` replace that record.
    pub admits: bool,
    /// The members to which a confirmed sender has no connection. The receiver need not wait for their reports.
    pub unreachable: Vec<NodeId>,
    /// Whether the sender's disk is confirmed, so that it serves the cluster.
    pub is_confirmed: bool,
    /// Whether the sender refuses puts for lack of space. It then repeats its report every second.
    pub is_full: bool,
    /// The sender's storage mode. Nodes with incompatible modes do not admit each other.
    pub durability: Durability,
    /// Whether the receiver must respond with a report.
    pub wants_response: bool,
}
