//! Fair locks, built from the operations on two strong keys. See docs/internals/locks.md.

mod keys;
mod lease;
mod lock;
mod queue;
mod shared_queue;
mod waiter;

pub use keys::{LockError, LockKeys, Stored, Write};
pub use lease::Grant;
pub use lock::{AfterWait, Lock};
pub(crate) use shared_queue::QUEUE_TTL_MS;
pub use shared_queue::SharedQueues;
