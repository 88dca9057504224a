//! Charges writes to the quotas of namespaces, and shows their usage (docs/internals/quotas.md).

mod display;
mod quotas;

pub use quotas::{QuotaError, Quotas, UsageScope};
