//! Fair locks, built from the operations on two strong keys. See docs/internals/locks.md.

mod keys;
#[path = "../../core/locks/lease.rs"]
mod lease;
#[path = "../../core/locks/lock.rs"]
mod lock;
#[path = "../../core/locks/queue.rs"]
mod queue;
#[path = "../../core/locks/waiter.rs"]
mod waiter;

pub use lock::{AfterWait, Lock, LockError};
