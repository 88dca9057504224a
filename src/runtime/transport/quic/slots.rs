//! A limit on concurrent work for unauthenticated clients.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// Runs a limited number of futures, and cancels the oldest to make room for a new one. If new ones were refused
/// instead, a client that opens connections and stalls would lock out all others.
#[derive(Debug)]
pub struct Slots {
    capacity: usize,
    /// Oldest first. Dropping a sender cancels its future.
    running: Mutex<VecDeque<oneshot::Sender<()>>>,
}

impl Slots {
    /// Creates `capacity` free slots.
    pub fn new(capacity: usize) -> Slots {
        Slots { capacity, running: Mutex::default() }
    }

    /// Returns the number of futures that hold a slot.
    pub(crate) fn in_use(&self) -> usize {
        self.running().len()
    }

    /// Takes a slot for `work` immediately. The result is `None` if `work` loses the slot before it completes.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = Option<F::Output>> + use<F> {
        let (slot, canceled) = oneshot::channel();
        let mut running = self.running();
        if running.len() >= self.capacity {
            running.pop_front();
        }
        running.push_back(slot);
        async move {
            tokio::select! {
                biased;
                _ = canceled => None,
                output = work => Some(output),
            }
        }
    }

    fn running(&self) -> MutexGuard<'_, VecDeque<oneshot::Sender<()>>> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|slot| !slot.is_closed());
        running
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test]
    async fn oldest_work_is_canceled_for_new_work() {
        let slots = Slots::new(2);
        let (stalled, second, third) = (slots.run(pending::<u8>()), slots.run(ready(2)), slots.run(ready(3)));
        assert_eq!(slots.in_use(), 2);
        assert_eq!([stalled.await, second.await, third.await], [None, Some(2), Some(3)]);
        assert_eq!(slots.in_use(), 0);
    }
}
