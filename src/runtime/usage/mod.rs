//! The usage and the quotas of namespaces (docs/internals/quotas.md).

mod display;
mod exchange;
mod quotas;
mod scanner;

pub(crate) use exchange::Charge;
pub use exchange::UsageExchange;
pub use quotas::{QuotaError, Quotas, UsageScope};
pub(crate) use scanner::Scanner;
