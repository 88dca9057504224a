//! The usage and the quotas of namespaces (docs/internals/quotas.md).

mod charges;
mod display;
mod exchange;
mod quotas;
mod scanner;

pub use charges::SharedCharges;
pub(crate) use charges::with_charges;
pub(crate) use exchange::Charge;
pub use exchange::UsageExchange;
pub use quotas::{QuotaError, Quotas, UsageScope};
pub(crate) use scanner::Scanner;
