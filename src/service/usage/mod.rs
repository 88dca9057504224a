//! Charges writes to the quotas of namespaces, and shows their usage (docs/internals/quotas.md).

mod display;
mod outcomes;
mod quotas;

pub use quotas::{QuotaError, Quotas, UsageScope};
