//! A memory budget for request bodies. When it is exhausted, stalled uploads are evicted in favor of active ones.

use super::problem::Problem;
use dunlin_api::Code;
use dunlin_core::replication::Failure;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// Limits the total size of the buffered request bodies over all connections. Bytes are counted as they arrive, so a
/// large `Content-Length` alone reserves nothing.
#[derive(Debug)]
pub struct BodyBudget {
    available: Semaphore,
    parts: Mutex<PartialBodies>,
}

/// The incomplete bodies, ordered by when they last received data. The first has been stalled the longest.
#[derive(Debug, Default)]
struct PartialBodies {
    arrivals: u64,
    by_arrival: BTreeMap<u64, PartialBody>,
    /// The sizes of the bodies that have been evicted but have not released their bytes yet.
    evicting: BTreeMap<u64, usize>,
    /// The total bytes that callers are waiting for.
    awaited: usize,
}

/// Counts `bytes` in [`PartialBodies::awaited`] until it is dropped.
struct WaitGuard<'a> {
    budget: &'a BodyBudget,
    bytes: usize,
}

#[derive(Debug)]
struct PartialBody {
    bytes: usize,
    evicted: Arc<Notify>,
}

/// Registers an incomplete body as a candidate for eviction until it is dropped.
#[derive(Debug)]
pub(crate) struct PartialBodyGuard<'a> {
    budget: &'a BodyBudget,
    arrival: u64,
    evicted: Arc<Notify>,
}

impl BodyBudget {
    /// Creates a budget of `bytes` bytes.
    pub fn new(bytes: usize) -> BodyBudget {
        BodyBudget { available: Semaphore::new(bytes.min(Semaphore::MAX_PERMITS)), parts: Mutex::default() }
    }

    /// Reserves `bytes` that have arrived, evicting the longest-stalled bodies if necessary. Fails with 503 if evicting
    /// all of them would not free enough.
    pub(crate) async fn acquire(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Problem> {
        let overloaded = || Problem::from(Failure::Overloaded);
        let count = u32::try_from(bytes).map_err(|_| overloaded())?;
        if let Ok(permit) = self.available.try_acquire_many(count) {
            return Ok(permit);
        }
        let _awaited = self.wait_for(bytes).ok_or_else(overloaded)?;
        self.available.acquire_many(count).await.map_err(|_| overloaded())
    }

    /// Registers an incomplete body of which `bytes` have arrived.
    pub(crate) fn track(&self, bytes: usize) -> PartialBodyGuard<'_> {
        let evicted = Arc::new(Notify::new());
        let arrival = self.parts().push(PartialBody { bytes, evicted: Arc::clone(&evicted) });
        PartialBodyGuard { budget: self, arrival, evicted }
    }

    /// Evicts enough bodies to make `bytes` available. Returns `None` if that is impossible.
    fn wait_for(&self, bytes: usize) -> Option<WaitGuard<'_>> {
        let mut parts = self.parts();
        // Permits that the semaphore has already assigned to a waiter are not counted, so at worst one body too many is
        // evicted.
        let expected = self.available.available_permits() + parts.evicting.values().sum::<usize>();
        let shortfall = (parts.awaited + bytes).saturating_sub(expected);
        parts.reclaim(shortfall).then(|| {
            parts.awaited += bytes;
            WaitGuard { budget: self, bytes }
        })
    }

    fn parts(&self) -> MutexGuard<'_, PartialBodies> {
        self.parts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartialBodies {
    /// Adds a body as the most recently active one, and returns its sequence number.
    fn push(&mut self, part: PartialBody) -> u64 {
        self.arrivals += 1;
        self.by_arrival.insert(self.arrivals, part);
        self.arrivals
    }

    /// Evicts the longest-stalled bodies that together hold at least `bytes`. If all of them hold less, evicts none and
    /// returns false.
    fn reclaim(&mut self, bytes: usize) -> bool {
        let (mut reclaimed, mut count) = (0, 0);
        for part in self.by_arrival.values() {
            if reclaimed >= bytes {
                break;
            }
            reclaimed += part.bytes;
            count += 1;
        }
        if reclaimed < bytes {
            return false;
        }
        for (arrival, part) in std::iter::from_fn(|| self.by_arrival.pop_first()).take(count) {
            self.evicting.insert(arrival, part.bytes);
            part.evicted.notify_one();
        }
        true
    }

    fn remove(&mut self, arrival: u64) {
        self.by_arrival.remove(&arrival);
        self.evicting.remove(&arrival);
    }
}

impl<'a> PartialBodyGuard<'a> {
    /// Reserves `bytes` more for this body and marks it as active. This body is not a candidate for the resulting
    /// evictions.
    pub(crate) async fn grow(&mut self, bytes: usize) -> Result<SemaphorePermit<'a>, Problem> {
        let part = self.budget.parts().by_arrival.remove(&self.arrival);
        let permit = self.budget.acquire(bytes).await?;
        // A body that was already evicted is not registered again.
        if let Some(part) = part {
            self.arrival = self.budget.parts().push(PartialBody { bytes: part.bytes + bytes, ..part });
        }
        Ok(permit)
    }

    /// Resolves to the error for the client when this body is evicted.
    pub(crate) fn evicted(&self) -> impl Future<Output = Problem> + use<> {
        let evicted = Arc::clone(&self.evicted);
        async move {
            evicted.notified().await;
            let detail = "the node has no memory left for request bodies and aborted this stalled upload; nothing was \
                 written";
            Problem::transient(Code::Overloaded, detail)
        }
    }
}

impl Drop for PartialBodyGuard<'_> {
    fn drop(&mut self) {
        self.budget.parts().remove(self.arrival);
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.budget.parts().awaited -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    /// Holds `bytes` until it is evicted.
    async fn stalled(budget: &BodyBudget, bytes: usize) {
        let _permit = budget.acquire(bytes).await.unwrap();
        budget.track(bytes).evicted().await;
    }

    #[test]
    fn longest_stalled_body_is_evicted_first() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let budget = BodyBudget::new(1_000);
            let reserved = budget.acquire(300).await.unwrap();
            let mut active = budget.track(300);
            let first = async {
                stalled(&budget, 400).await;
                assert_eq!(budget.parts().by_arrival.len(), 1, "only one body should be evicted");
            };
            let others = async {
                let _second = budget.track(300);
                // This body was the longest stalled until it grew.
                assert_eq!(active.grow(400).await.unwrap().num_permits(), 400);
                assert_eq!(budget.parts().by_arrival.len(), 2, "the growing body should still be registered");
            };
            tokio::join!(first, others);
            drop((reserved, active));
            assert!(budget.parts().by_arrival.is_empty());
        });
    }

    #[test]
    fn nothing_is_evicted_if_that_would_not_free_enough() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let budget = BodyBudget::new(1_000);
            let _whole = budget.acquire(800).await.unwrap();
            let _part = (budget.acquire(100).await.unwrap(), budget.track(100));
            assert!(budget.acquire(201).await.is_err());
            assert!(budget.acquire(100).await.is_ok());
            assert_eq!(budget.parts().by_arrival.len(), 1);
        });
    }

    #[test]
    fn concurrent_small_bodies_evict_no_more_than_necessary() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let budget = BodyBudget::new(1_000);
            let small = async {
                let taken = join_all((0..10).map(|_| budget.acquire(10))).await;
                assert!(taken.iter().all(Result::is_ok));
                assert_eq!(budget.parts().by_arrival.len(), 1, "evicting 500 bytes is enough for all ten");
            };
            let stalled = [500, 500].map(|bytes| stalled(&budget, bytes));
            let never = async {
                join_all(stalled).await;
                panic!("both bodies were evicted");
            };
            tokio::select! {
                biased;
                () = never => {}
                () = small => {}
            }
            let parts = budget.parts();
            assert_eq!((parts.awaited, parts.evicting.len()), (0, 0));
        });
    }
}
