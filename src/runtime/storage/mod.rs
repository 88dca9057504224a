//! The threads and caches between the shard drivers and the log.
//!
//! ```text
//!   driver --appends---> flusher thread (owns the log, group commit) --> log job thread (creates and seals segments)
//!          --reads-----> record cache, page cache, read pool
//!          --listings--> listing pool
//! ```

mod append_queue;
pub mod backend;
pub(crate) mod ballast;
mod batch_yield;
pub mod encryption;
pub(crate) mod flusher;
pub(crate) mod handle;
pub(crate) mod listing_pool;
mod log_jobs;
mod node_disk;
pub(crate) mod read_pool;
pub(crate) mod record_cache;
pub(crate) mod space_monitor;
