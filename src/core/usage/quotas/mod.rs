//! Enforces quotas with leased allowances, and measures namespaces across the cluster (docs/internals/quotas.md).
//!
//! Each node charges its writes to an account. The account obtains its allowance from the ledger of the namespace's
//! quota coordinator, and the ledger measures the namespace with a round of requests to all nodes.

mod account;
mod context;
mod io;
mod ledger;
mod node;
mod rounds;
#[cfg(test)]
mod tests;

pub use io::{QuotaDecision, QuotaEffect, QuotaInput, ScanId};
pub use node::QuotaNode;
