//! Transactions and locks, which need strong keys.

mod lease;
mod lock;
mod queue;
mod transaction;
mod waiter;

pub use lock::Lock;
pub use transaction::{Transaction, TransactionOptions};
