//! Floor 4: one node, the only thing drivers touch.
//!
//! ```text
//!              Input                                    Effect
//!  command ------------> +---------------------+ ------------> send (best effort)
//!  message ------------> |  Node               | ------------> append, read (one answer each)
//!  store answer -------> |   Shard .. Shard    | ------------> answer a client (exactly once)
//!  view, time ---------> |                     | ------------> notice (logs, metrics, status)
//!                        +---------------------+
//!                                  ^ view
//!  gossip, links, time-> +---------------------+ ------------> gossip (best effort)
//!                        |  Control            | ------------> members (logs, metrics, status)
//!                        +---------------------+
//! ```
//!
//! In production each shard is driven by itself, as a `Node` of one shard (`Node::into_parts`, decision 0035).
//!
//! Owns: shards, routing, what happens when; who is up, the layout and the policies in force. Must not know: sockets, files, threads, clocks. Invariant:
//! whatever claims durability is produced only while a storage answer is handled.

mod appends;
mod change;
mod clock_digests;
mod comparison;
mod core;
mod counting;
mod damage;
mod dating;
mod effect;
mod exchange;
mod expiry;
mod explain;
mod fill;
mod forwards;
mod hash_range;
mod heads;
mod hedge_delay;
mod hint;
mod hints;
mod input;
mod listings;
mod loads;
mod pace;
mod peers;
mod pending_keys;
mod prefetch;
mod presence;
mod pulls;
mod reads;
mod recent_deletes;
mod repair;
mod replica;
mod replicas;
mod rows;
mod seals;
mod serving;
mod shard;
mod shown_clocks;
mod timers;
mod timings;
mod transfer;
mod writes;

#[cfg(test)]
mod tests;

pub use self::core::{Node, NodeOptions, NodeStatus, PartitionReport, Route, Sharding};
pub use crate::control::{
    ActorGcMode, ApplyError, Confirmation, Control, ControlEffect, ControlInput, DiskLoss, LayoutEffect, LayoutEvent,
    LayoutFreshness, LayoutInput, LayoutReplicator, LayoutState, LayoutStateError, LayoutTimings, LiveLayouts,
    MAX_LIVE_LAYOUTS, PeerState, PolicyEffect, PolicyInput, PolicyReplicator, TransferMode, View,
};
pub use effect::{Effect, NodeEvent, Reuse};
pub use input::{DiskSpace, Input, StoreResponse};
pub use pace::transfer_cost;
pub use presence::ClientActivity;
pub use timings::NodeConfig;
pub use transfer::{Transfer, TransferError};
