//! Measures the bytes under key prefixes, and enforces their quotas (docs/internals/quotas.md).

mod cache;
mod largest;
mod quotas;
mod scan;

pub use cache::{OpenUpload, PartitionBytes, UsageCache};
pub use largest::{LargestPartitionKeys, PartitionKeySize};
pub use quotas::{QuotaDecision, QuotaEffect, QuotaInput, QuotaNode, ScanId};
pub use scan::{UsageScan, local_share};
