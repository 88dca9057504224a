//! The usage and the quotas of namespaces (docs/internals/quotas.md).

mod exchange;
mod quotas;
mod scanner;

pub use exchange::UsageExchange;
pub(crate) use quotas::Charge;
pub use quotas::{QuotaError, Quotas};
pub(crate) use scanner::Scanner;
