//! Connects the `async` code of a client to the event queue.

use dunlin_core::replication::Outcome;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// The requests of a future, and their outcomes. A request is identified by its number. Clones share the state.
#[derive(Clone)]
pub(crate) struct Mailbox<R, O = Outcome>(Arc<Mutex<Contents<R, O>>>);

struct Contents<R, O> {
    last_number: u64,
    unsent: Vec<(u64, R)>,
    outcomes: BTreeMap<u64, O>,
    wakers: BTreeMap<u64, Waker>,
}

impl<R, O> Default for Mailbox<R, O> {
    fn default() -> Self {
        let contents =
            Contents { last_number: 0, unsent: Vec::new(), outcomes: BTreeMap::new(), wakers: BTreeMap::new() };
        Mailbox(Arc::new(Mutex::new(contents)))
    }
}

impl<R, O> Mailbox<R, O> {
    fn lock(&self) -> MutexGuard<'_, Contents<R, O>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn take_unsent(&self) -> Vec<(u64, R)> {
        std::mem::take(&mut self.lock().unsent)
    }

    pub(crate) fn deliver(&self, number: u64, outcome: O) {
        self.lock().outcomes.insert(number, outcome);
        let waker = self.lock().wakers.remove(&number);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Adds a request, and waits for its outcome.
    pub(crate) async fn call(&self, request: R) -> O {
        let number = {
            let mut contents = self.lock();
            contents.last_number += 1;
            let number = contents.last_number;
            contents.unsent.push((number, request));
            number
        };
        std::future::poll_fn(|task| {
            let mut contents = self.lock();
            let outcome = contents.outcomes.remove(&number);
            if outcome.is_none() {
                contents.wakers.insert(number, task.waker().clone());
            }
            outcome.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
