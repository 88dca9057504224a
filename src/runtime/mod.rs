//! Floor 5: the world around a node: sockets, files, threads, clocks.
//!
//! ```text
//!   http tasks --commands--> +--------+ <--batches-- transport (QUIC)      detector thread (QUIC)
//!              <--outcomes-- | driver | --messages-> transport                 | members
//!   status <-----watch------ | (Node) | <----------- views -------------------+
//!                            +--------+ --appends--> flusher thread --answers--> driver
//!                                |------cold reads--> reader threads --answers--> driver
//!                                |------listings----> listing threads --pages---> driver
//! ```
//!
//! Each shard has a thread with a driver, its HTTP tasks, its readers; the first one has the rest, too (decision 0035).
//!
//! Owns: everything that waits. Must not know: how a node decides, nor the command line. Invariant:
//! nothing here changes what a command means; it carries what the core asks for.

pub mod access;
pub mod cluster;
mod control;
mod data_dir;
mod front_door;
pub mod http;
pub mod join;
pub mod maintenance;
pub mod process;
pub mod server;
pub mod settings;
mod shard;
pub mod storage;
pub mod telemetry;
pub mod tls;
pub mod transport;
