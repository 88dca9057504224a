//! Shares the resources of a node between tenants. See docs/internals/runtime.md.
//!
//! The tenant is a property of the running task, so all work of a request is charged without the help of its handler.

mod coalescer;
mod keyed_lock;
mod pacer;
mod semaphore;

pub(crate) use coalescer::Coalescer;
pub(crate) use keyed_lock::KeyedLock;
pub use pacer::Pacer;
pub use semaphore::{FairSemaphore, Permit};

use dunlin_model::base::Tenant;
use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, PoisonError};

tokio::task_local! {
    static TENANT: Cell<Tenant>;
}

/// Runs `work` on behalf of `tenant`. Tasks that it spawns do not inherit the tenant.
pub fn as_tenant<F: Future>(tenant: Tenant, work: F) -> impl Future<Output = F::Output> {
    TENANT.scope(Cell::new(tenant), work)
}

/// Returns the tenant of the running task, which is [`Tenant::SYSTEM`] outside [`as_tenant`].
pub fn current_tenant() -> Tenant {
    TENANT.try_with(Cell::get).unwrap_or_default()
}

/// Changes the tenant of the running task. Does nothing outside [`as_tenant`].
pub fn set_tenant(tenant: Tenant) {
    let _ = TENANT.try_with(|current| current.set(tenant));
}

/// Locks a mutex. It cannot be poisoned in production, where a panic ends the process.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
