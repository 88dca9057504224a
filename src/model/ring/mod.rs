//! Data placement: partitions, layouts, and the planner that assigns partitions to nodes.
//!
//! A key's hash selects its partition, and a [`Layout`] lists the primaries and fallbacks of every partition. The
//! placement table is stored data: the node that stages a change plans it once, and all other nodes only validate it.
//! Every row contains distinct nodes, spread over the zones as evenly as possible.
//!
//! The planner sets a `target` per node, fills the `table` in ring `order`, runs `balance`, and picks each `leader`.
//! With static shards, it assigns whole partitions to each replica `group` instead. See docs/internals/placement.md.

mod balance;
mod change;
mod group;
mod hasher;
mod history;
mod layout;
mod leader;
mod order;
mod partition;
mod placement;
mod preference;
mod prefixes;
mod record;
mod spread;
mod table;
mod target;

pub use change::{
    ALL_COPIES, BeforeAfter, Change, ChangeError, ChangePlan, DataAtRisk, Departure, Estimates, FailureImpact, Impact,
    MAX_STAGED, Move, NodePlan, Ownership, StagedChanges, TransferLink, TransferMode, ZonePlan, moves,
};
pub use group::{GroupError, ReplicaGroup};
pub use history::{History, HistoryShard, InvalidShard};
pub use layout::{Layout, LayoutError, LayoutNode, MAX_NODES, MAX_REPLICAS};
pub use partition::{PartitionId, Partitioning, PartitioningError};
pub use placement::{MAX_FALLBACKS, Placement};
pub use preference::{Candidate, Role, preference};
pub use prefixes::{
    CounterKeys, CounterKeysError, KeySchema, PartitionKeys, PartitionRule, PartitionRuleError, SchemaChange,
    StrongKeys,
};
pub use record::LayoutRecord;
