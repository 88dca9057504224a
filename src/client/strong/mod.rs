//! Transactions and locks, which need strong keys.

mod held_locks;
mod lease;
mod lock;
mod one_shot;
mod transaction;

pub(super) use held_locks::HeldLocks;
pub use lock::Lock;
pub use one_shot::OneShot;
pub use transaction::{Transaction, TransactionOptions};
