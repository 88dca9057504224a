//! A memory budget for request bodies. When it is exhausted, a tenant's stalled uploads are evicted for its active ones.

use super::problem::Problem;
use dunlin_api::Code;
use dunlin_core::replication::Failure;
use dunlin_model::base::Tenant;
use dunlin_runtime::fairness::{FairSemaphore, Permit, current_tenant};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// If other bodies take the bytes that an eviction has freed, more are evicted after this long, until the body timeout.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);

/// Limits the total size of the buffered request bodies over all connections. Bytes are counted as they arrive, so a
/// large `Content-Length` alone reserves nothing.
#[derive(Debug)]
pub struct BodyBudget {
    available: FairSemaphore,
    parts: Mutex<PartialBodies>,
}

/// A tenant and a sequence number.
type Arrival = (Tenant, u64);

#[derive(Debug, Default)]
struct PartialBodies {
    arrivals: u64,
    /// The incomplete bodies. The first of a tenant has been stalled the longest.
    by_arrival: BTreeMap<Arrival, PartialBody>,
    /// The sizes of the bodies that have been evicted but have not released their bytes yet.
    evicting: BTreeMap<Arrival, usize>,
    /// The bytes that callers are waiting for.
    awaited: BTreeMap<Arrival, usize>,
}

/// Removes an entry of [`PartialBodies`] when it is dropped.
#[derive(Debug)]
struct Registration<'a> {
    budget: &'a BodyBudget,
    arrival: Arrival,
}

#[derive(Debug)]
struct PartialBody {
    bytes: usize,
    evicted: Arc<Notify>,
}

/// Registers an incomplete body as a candidate for eviction until it is dropped.
#[derive(Debug)]
pub(crate) struct PartialBodyGuard<'a> {
    entry: Registration<'a>,
    evicted: Arc<Notify>,
}

impl BodyBudget {
    /// Creates a budget of `bytes` bytes.
    pub fn new(bytes: usize) -> BodyBudget {
        BodyBudget { available: FairSemaphore::new(bytes), parts: Mutex::default() }
    }

    /// Reserves `bytes` that have arrived, evicting the tenant's longest-stalled bodies if necessary. Fails with 503 if
    /// evicting all of them would not free enough.
    pub(crate) async fn acquire(&self, bytes: usize) -> Result<Permit, Problem> {
        loop {
            if let Some(permit) = self.available.try_acquire(bytes) {
                return Ok(permit);
            }
            let _awaited = self.wait_for(bytes).ok_or(Failure::Overloaded)?;
            // Boxed so that it does not enlarge the future of every write.
            if let Ok(permit) = Box::pin(tokio::time::timeout(EVICTION_TIMEOUT, self.available.acquire(bytes))).await {
                return Ok(permit);
            }
        }
    }

    /// Registers an incomplete body of which `bytes` have arrived.
    pub(crate) fn track(&self, bytes: usize) -> PartialBodyGuard<'_> {
        let evicted = Arc::new(Notify::new());
        let arrival = self.parts().push(PartialBody { bytes, evicted: Arc::clone(&evicted) });
        PartialBodyGuard { entry: Registration { budget: self, arrival }, evicted }
    }

    /// Evicts enough bodies to make `bytes` available. Returns `None` if that is impossible.
    fn wait_for(&self, bytes: usize) -> Option<Registration<'_>> {
        let mut parts = self.parts();
        let own = |sizes: &BTreeMap<Arrival, usize>| sizes.range(own_arrivals()).map(|(_, bytes)| bytes).sum::<usize>();
        let shortfall = self.available.shortfall(own(&parts.awaited) + bytes).saturating_sub(own(&parts.evicting));
        if !parts.reclaim(shortfall) {
            return None;
        }
        let arrival = parts.next_arrival();
        parts.awaited.insert(arrival, bytes);
        Some(Registration { budget: self, arrival })
    }

    fn parts(&self) -> MutexGuard<'_, PartialBodies> {
        self.parts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn own_arrivals() -> RangeInclusive<Arrival> {
    (current_tenant(), 0)..=(current_tenant(), u64::MAX)
}

impl PartialBodies {
    fn next_arrival(&mut self) -> Arrival {
        self.arrivals += 1;
        (current_tenant(), self.arrivals)
    }

    /// Adds a body as the most recently active one.
    fn push(&mut self, part: PartialBody) -> Arrival {
        let arrival = self.next_arrival();
        self.by_arrival.insert(arrival, part);
        arrival
    }

    /// Evicts the tenant's longest-stalled bodies that together hold at least `bytes`. If all of them hold less, evicts
    /// none and returns false.
    fn reclaim(&mut self, bytes: usize) -> bool {
        let mut reclaimed = 0;
        let mut chosen = Vec::new();
        for (arrival, part) in self.by_arrival.range(own_arrivals()) {
            if reclaimed >= bytes {
                break;
            }
            reclaimed += part.bytes;
            chosen.push(*arrival);
        }
        if reclaimed < bytes {
            return false;
        }
        for (arrival, part) in chosen.iter().filter_map(|arrival| self.by_arrival.remove_entry(arrival)) {
            self.evicting.insert(arrival, part.bytes);
            part.evicted.notify_one();
        }
        true
    }
}

impl PartialBodyGuard<'_> {
    /// Reserves `bytes` more for this body and marks it as active. This body is not a candidate for the resulting
    /// evictions.
    pub(crate) async fn grow(&mut self, bytes: usize) -> Result<Permit, Problem> {
        let part = self.entry.budget.parts().by_arrival.remove(&self.entry.arrival);
        let permit = self.entry.budget.acquire(bytes).await?;
        // A body that was already evicted is not registered again.
        if let Some(part) = part {
            self.entry.arrival = self.entry.budget.parts().push(PartialBody { bytes: part.bytes + bytes, ..part });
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

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut parts = self.budget.parts();
        parts.by_arrival.remove(&self.arrival);
        parts.evicting.remove(&self.arrival);
        parts.awaited.remove(&self.arrival);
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
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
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
                active.grow(400).await.unwrap();
                assert_eq!(budget.parts().by_arrival.len(), 2, "the growing body should still be registered");
            };
            tokio::join!(first, others);
            drop((reserved, active));
            assert!(budget.parts().by_arrival.is_empty());
        });
    }

    #[test]
    fn nothing_is_evicted_if_that_would_not_free_enough() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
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
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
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
            assert_eq!((parts.awaited.len(), parts.evicting.len()), (0, 0));
        });
    }
}
