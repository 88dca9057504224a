//! The production runtime, which connects the sans-IO core to sockets, files, threads and clocks.
//!
//! ```text
//!   HTTP tasks --requests--> +-------------+ <--messages--> transport (QUIC)
//!              <--outcomes-- | ShardDriver | <--snapshots-- control thread (membership, layouts, policies)
//!                            +-------------+ --appends, reads, listings--> storage threads
//! ```
//!
//! Each shard has a thread that runs its driver and a share of the HTTP connections. The runtime makes no replication
//! decisions: it passes inputs to the core and executes the effects that the core returns. `dunlin-server` starts
//! everything. See docs/internals/runtime.md.

pub mod cluster;
pub mod executor;
pub mod fairness;
pub mod handle;
pub mod history;
pub mod maintenance;
pub mod memory;
pub mod shard;
pub mod storage;
pub mod telemetry;
pub mod transport;
pub mod usage;
