//! Shard drivers, which connect the sans-IO core to the network and the disk.
//!
//! A node divides its partitions among one or more shards. Each shard runs on its own thread, together with its share
//! of the HTTP connections. The driver of the first shard also performs the node-wide duties.

mod background;
pub mod builder;
mod client_requests;
mod concurrency_limiter;
mod context;
mod deadline_timer;
pub mod driver;
mod housekeeping;
mod loopback;
mod request_cost;
mod request_queue;
mod status;
mod supervisor;
