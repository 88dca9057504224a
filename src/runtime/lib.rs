//! The production runtime, which connects the sans-IO core to sockets, files, threads and clocks.
//!
//! ```text
//!   HTTP tasks --requests--> +-------------+ <--messages--> transport (QUIC)
//!              <--outcomes-- | ShardDriver | <--snapshots-- control thread (membership, layouts, policies)
//!                            +-------------+ --appends, reads, listings--> storage threads
//! ```
//!
//! Each shard has a thread that runs its driver and a share of the HTTP connections. The runtime makes no replication
//! decisions: it passes inputs to the core and executes the effects that the core returns. [`server::run`] starts
//! everything. See docs/internals/runtime.md.

pub mod auth;
pub mod cluster;
mod control;
mod data_dir;
pub mod http;
pub mod join;
pub mod large;
pub mod maintenance;
pub mod memory;
pub mod platform;
pub mod process;
pub mod server;
pub mod service;
pub mod settings;
mod shard;
pub mod storage;
pub mod strong;
pub mod telemetry;
pub mod tls;
pub mod transport;
pub mod watch;
