//! Layout replication: agreeing on the next layout, spreading it, and retiring the previous one.
//!
//! ```text
//!  apply, messages ----> +--------------------+ ----> send (best effort)
//!  persisted ----------> |  LayoutReplicator  | ----> persist
//!  drained, complete --> |                    | ----> live layouts, for the shards
//!  peers, tick --------> +--------------------+ ----> applied, events
//! ```
//!
//! [`LayoutReplicator`] routes inputs to these components, which share one persisted [`LayoutState`]:
//!
//! - `proposer` and `voter` decide each version with single-decree Paxos.
//! - `gossip` spreads decided versions and the progress trackers of all nodes; `update` merges them.
//! - `transition` publishes the live versions to the shards and records the shards' progress.
//!
//! Invariants: each version number has exactly one layout; state is durable before it is sent or published; and no
//! active member reads from a version that has ended on any node. See docs/internals/layout-changes.md.

mod context;
mod durable;
mod effect;
mod freshness;
mod gossip;
mod input;
mod live;
mod paxos;
mod proposer;
mod replicator;
mod state;
mod trackers;
mod transition;
mod update;
mod voter;

#[cfg(test)]
mod tests;

pub use effect::{ApplyError, LayoutEffect, LayoutEvent};
pub use freshness::Confirmation;
pub use input::{LayoutInput, LayoutTimings};
pub use live::{LiveLayouts, MAX_LIVE_LAYOUTS, TransferMode};
pub use replicator::LayoutReplicator;
pub use state::{DiskLoss, LayoutFreshness, LayoutProgress, LayoutState, LayoutStateError};
