//! Measures the bytes that one store holds under a key prefix (docs/internals/quotas.md).

mod cache;
mod largest;
mod scan;

pub use cache::{OpenUpload, PartitionBytes, UsageCache};
pub use largest::{LargestPartitionKeys, PartitionKeySize};
pub use scan::UsageScan;
