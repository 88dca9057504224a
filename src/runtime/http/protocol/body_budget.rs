//! Room for bodies. Where it is short, clients that have stopped sending make room for those that go on.

use super::problem::{Code, Problem};
use crate::replication::Failure;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// Bytes of bodies held at once, over all connections: counted as they come, so that a client has to
/// send what it wants to occupy.
#[derive(Debug)]
pub struct BodyBudget {
    available: Semaphore,
    parts: Mutex<PartialBodies>,
}

/// Bodies of which a part is here, by when something last came: the one that has been silent longest is the first.
#[derive(Debug, Default)]
struct PartialBodies {
    arrivals: u64,
    by_arrival: BTreeMap<u64, PartialBody>,
    /// Bytes of those that were told to give up theirs and have not yet.
    evicting: BTreeMap<u64, usize>,
    /// Bytes that are waited for.
    awaited: usize,
}

/// Bytes that somebody waits for, until it is dropped.
struct WaitGuard<'a> {
    budget: &'a BodyBudget,
    bytes: usize,
}

#[derive(Debug)]
struct PartialBody {
    bytes: usize,
    evicted: Arc<Notify>,
}

/// The place of one body among those of which a part is here, until it is dropped.
#[derive(Debug)]
pub(crate) struct PartialBodyGuard<'a> {
    budget: &'a BodyBudget,
    arrival: u64,
    evicted: Arc<Notify>,
}

impl BodyBudget {
    /// A budget of this many bytes.
    pub fn new(bytes: usize) -> BodyBudget {
        BodyBudget { available: Semaphore::new(bytes.min(Semaphore::MAX_PERMITS)), parts: Mutex::default() }
    }

    /// Room for bytes that have come. If there is none, bodies that have been silent longest give up theirs; an error if all
    /// of them together hold too little.
    pub(crate) async fn acquire(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Problem> {
        let overloaded = || Problem::from(Failure::Overloaded);
        let count = u32::try_from(bytes).map_err(|_| overloaded())?;
        if let Ok(permit) = self.available.try_acquire_many(count) {
            return Ok(permit);
        }
        let _awaited = self.wait_for(bytes).ok_or_else(overloaded)?;
        self.available.acquire_many(count).await.map_err(|_| overloaded())
    }

    /// A body of which so many bytes are here, and more are to come.
    pub(crate) fn track(&self, bytes: usize) -> PartialBodyGuard<'_> {
        let wanted = Arc::new(Notify::new());
        let arrival = self.parts().push(PartialBody { bytes, evicted: Arc::clone(&wanted) });
        PartialBodyGuard { budget: self, arrival, evicted: wanted }
    }

    /// Has as much room made as is wanted and not free; none if all parts together do not hold that.
    fn wait_for(&self, bytes: usize) -> Option<WaitGuard<'_>> {
        let mut parts = self.parts();
        // What a waiting body has been given already is in neither: at worst one upload too many makes way.
        let coming = self.available.available_permits() + parts.evicting.values().sum::<usize>();
        let lacking = (parts.awaited + bytes).saturating_sub(coming);
        parts.reclaim(lacking).then(|| {
            parts.awaited += bytes;
            WaitGuard { budget: self, bytes }
        })
    }

    fn parts(&self) -> MutexGuard<'_, PartialBodies> {
        self.parts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartialBodies {
    /// Behind all others: it has just been heard of.
    fn push(&mut self, part: PartialBody) -> u64 {
        self.arrivals += 1;
        self.by_arrival.insert(self.arrivals, part);
        self.arrivals
    }

    /// Tells as many as hold so much to give it up; none if all of them do not.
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
    /// Room for so many more bytes, which have come. It is made by others: this body has just been heard of.
    pub(crate) async fn grow(&mut self, bytes: usize) -> Result<SemaphorePermit<'a>, Problem> {
        let part = self.budget.parts().by_arrival.remove(&self.arrival);
        let room = self.budget.acquire(bytes).await?;
        // One that was to give up its room before stays out.
        if let Some(part) = part {
            self.arrival = self.budget.parts().push(PartialBody { bytes: part.bytes + bytes, ..part });
        }
        Ok(room)
    }

    /// Resolves when others need its room, to what its client is told.
    pub(crate) fn evicted(&self) -> impl Future<Output = Problem> + use<> {
        let wanted = Arc::clone(&self.evicted);
        async move {
            wanted.notified().await;
            let detail =
                "the node has no room for more bodies, and this one came more slowly than others; nothing was written";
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

    /// Gives up its room when it is told to.
    async fn stalled(budget: &BodyBudget, bytes: usize) {
        let _held = budget.acquire(bytes).await.unwrap();
        budget.track(bytes).evicted().await;
    }

    #[test]
    fn whoever_has_been_silent_longest_makes_room() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let budget = BodyBudget::new(1_000);
            let held = budget.acquire(300).await.unwrap();
            let mut goes_on = budget.track(300);
            let first = async {
                stalled(&budget, 400).await;
                assert_eq!(budget.parts().by_arrival.len(), 1, "the other one may stay");
            };
            let others = async {
                let _second = budget.track(300);
                // Until now it was the one that has been silent longest.
                assert_eq!(goes_on.grow(400).await.unwrap().num_permits(), 400);
                assert_eq!(budget.parts().by_arrival.len(), 2, "it has its place");
            };
            tokio::join!(first, others);
            drop((held, goes_on));
            assert!(budget.parts().by_arrival.is_empty());
        });
    }

    #[test]
    fn whole_bodies_stay_and_parts_that_do_not_hold_enough_as_well() {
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
    fn many_small_bodies_displace_no_more_than_they_need() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let budget = BodyBudget::new(1_000);
            let small = async {
                let taken = join_all((0..10).map(|_| budget.acquire(10))).await;
                assert!(taken.iter().all(Result::is_ok));
                assert_eq!(budget.parts().by_arrival.len(), 1, "500 bytes are enough for all of them");
            };
            let stalled = [500, 500].map(|bytes| stalled(&budget, bytes));
            let never = async {
                join_all(stalled).await;
                panic!("one of them is enough");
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
