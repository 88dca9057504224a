//! A Dunlin node as a deterministic state machine: [`Input`]s go in, [`Effect`]s come out.
//!
//! A [`Node`] consists of shards, and each partition belongs to one shard. A shard routes inputs to its components. A
//! folder depends only on the folders below it in this table:
//!
//! | Folder | Responsibility |
//! |---|---|
//! | `watch` | Records and follows the keys that change, and turns them into events |
//! | `strong` | Strong keys and transactions |
//! | `actor_gc` | Removes dead actors from partition clocks |
//! | `anti_entropy` | Compares replicas, pulls missing data and bootstraps replicas |
//! | `rebalance` | Applies layout changes |
//! | `handoff` | Hinted handoff: delivers hints to their targets |
//! | `rate_control` | Adapts the rate of bootstrap, anti-entropy and hinted handoff to client latency |
//! | `replica` | Serves coordinators' requests, expires versions and discards corrupt records |
//! | `coordinator` | Client reads, writes and listings: quorums, forwarding and read repair |
//! | `local` | The shard's view of its log: partition state, hints, appends and reads in flight |
//! | `context` | Types that all components share: time, view, timers, effects and configuration |
//!
//! A node performs no I/O and reads no clock. It reports a write as durable only after the driver has confirmed the
//! append.

mod actor_gc;
mod anti_entropy;
mod context;
mod coordinator;
mod core;
mod handoff;
mod local;
mod partition_health;
mod rate_control;
mod rebalance;
mod replica;
mod replica_sync;
mod shard;
mod sharding;
mod shutdown;
mod strong;
#[cfg(test)]
mod tests;
mod watch;

pub use self::core::{Node, NodeOptions, PartitionReport, WaitTarget};
pub use anti_entropy::{BootstrapProgress, Transfer, TransferError, Volume};
pub use context::{
    ClientActivity, Clients, Effect, Input, NodeConfig, NodeEvent, ReadKind, StoreResponse, transfer_cost,
};
pub use partition_health::NodeStatus;
pub use sharding::{Route, Sharding};
pub use strong::Preview;
pub use watch::{Watch, WatchCursor, WatchEvent, WatchStart, changed_keys};
