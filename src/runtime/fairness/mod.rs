//! Shares the resources of a node between tenants. See docs/internals/runtime.md.
//!
//! The tenant is a property of the running task, so all work of a request is charged without the help of its handler.

mod coalescer;
mod keyed_lock;
mod pacer;
mod semaphore;
mod task;

pub use coalescer::Coalescer;
pub use keyed_lock::KeyedLock;
pub use pacer::Pacer;
pub use semaphore::{FairSemaphore, Permit};
pub(crate) use task::TaskTimer;
pub use task::{as_tenant, current_tenant, set_tenant};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex. It cannot be poisoned in production, where a panic ends the process.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
