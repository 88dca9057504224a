//! Drives the core's protocol for the usage and the quotas of namespaces (docs/internals/quotas.md).

mod charges;
mod exchange;
mod scanner;

pub use charges::{SharedCharges, with_charges};
pub use exchange::{Charge, Usage, UsageExchange};
pub(crate) use scanner::Scanner;
