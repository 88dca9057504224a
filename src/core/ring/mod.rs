//! Floor 1: who owns what.
//!
//! Owns: partitions of the hash space, the layout (a versioned list of nodes and the placement table
//! that belongs to it), the changes staged for the next one, the rule that plans its table, what that means,
//! and the preference list of a partition.
//! Must not know: who is up (it is told), how a layout travels or comes into force.
//! Invariant: a table is data. It is planned once, by whoever stages a change, and checked by everyone;
//! a row names distinct nodes, in distinct zones when zones allow. docs/placement.md explains the rule.

mod balance;
mod change;
mod hasher;
mod layout;
mod leader;
mod order;
mod partition;
mod placement;
mod preference;
mod quota;
mod record;
mod spread;
mod table;

pub use change::{
    ALL_COPIES, BeforeAfter, Change, ChangeError, ChangePlan, DataAtRisk, Departure, Estimates, FailureImpact, Impact,
    MAX_STAGED, Move, NodePlan, Ownership, StagedChanges, TransferLink, ZonePlan, moves,
};
pub use layout::{Layout, LayoutError, LayoutNode, MAX_NODES, MAX_REPLICAS};
pub use partition::{PartitionId, Partitioning, PartitioningError};
pub use placement::{MAX_FALLBACKS, Placement};
pub use preference::{Candidate, Role, preference};
