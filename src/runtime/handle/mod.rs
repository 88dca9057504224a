//! The [`CoreHandle`], through which the service submits requests to the shards.

mod consistency;
mod core_handle;

pub use consistency::{ConsistencyMap, KeySchema};
pub use core_handle::{CoreHandle, CoreRequest, PendingOutcome, REQUEST_QUEUE_CAPACITY};
