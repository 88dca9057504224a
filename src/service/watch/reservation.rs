//! Shares the core's memory for watched prefixes between tenants.

use dunlin_core::replication::WatchedPrefixes;
use dunlin_runtime::fairness::{FairSemaphore, Permit};
use std::time::Duration;

/// The bytes of prefixes that tenants share. Twice as many fit into the core's limit on patterns.
pub(super) const MAX_PREFIX_BYTES: usize = 56 << 20;

/// The bytes that the core counts for a prefix in addition to its length.
const PREFIX_OVERHEAD_BYTES: usize = 200;

/// The core keeps a prefix for about this long after its watch has ended.
const RELEASE_DELAY: Duration = Duration::from_secs(60);

/// The memory for the prefixes of one watch. It is released [`RELEASE_DELAY`] after the drop.
#[derive(Debug)]
pub(super) struct Reservation(Option<Permit>);

impl Reservation {
    /// Returns `None` if `prefixes` exceed the current tenant's share of `memory`.
    pub(super) fn new(memory: &FairSemaphore, prefixes: &WatchedPrefixes) -> Option<Reservation> {
        let bytes = prefixes.as_slice().iter().map(|prefix| PREFIX_OVERHEAD_BYTES + prefix.len()).sum();
        Some(Reservation(Some(memory.try_acquire(bytes)?)))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let permit = self.0.take();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                tokio::time::sleep(RELEASE_DELAY).await;
                drop(permit);
            });
        }
    }
}
