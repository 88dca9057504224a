//! Transactions and locks, which need strong keys.

mod lease;
mod lock;
mod one_shot;
mod transaction;

pub use lock::Lock;
pub use one_shot::OneShot;
pub use transaction::{Transaction, TransactionOptions};
