//! The last hour of measurements of all nodes, and the recent events of the cluster. See docs/internals/console.md.
//!
//! Every node keeps a copy in memory, so the history of a node remains available while that node is down.

mod events;
mod outliers;
mod partition_meter;
mod recorder;
mod samples;

pub use recorder::ClusterHistory;
