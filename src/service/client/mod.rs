//! Connects the protocols of the core that are clients of a node to the shards of this process.

mod local;
mod pacing;
mod shared_reads;
mod trace;

pub use local::LocalClient;
pub use trace::Trace;
