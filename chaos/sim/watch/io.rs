//! Connects the future of a watcher to the event queue.

use bytes::Bytes;
use dunlin_core::node::{WatchIo, WatchRequest};
use dunlin_core::replication::{Command, ListCommand, MAX_PAGE_KEYS, Operation, Options, Outcome, Sloppiness};
use dunlin_model::base::Key;
use dunlin_model::causal::DotSet;
use dunlin_store::KeyQuery;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// The requests of one call of a watcher, and their outcomes. A request is identified by its number.
#[derive(Clone, Default)]
pub(super) struct Mailbox(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    last_number: u64,
    unsent: Vec<(u64, WatchRequest)>,
    outcomes: BTreeMap<u64, Outcome>,
    wakers: BTreeMap<u64, Waker>,
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn take_unsent(&self) -> Vec<(u64, WatchRequest)> {
        std::mem::take(&mut self.lock().unsent)
    }

    pub(super) fn deliver(&self, number: u64, outcome: Outcome) {
        self.lock().outcomes.insert(number, outcome);
        let waker = self.lock().wakers.remove(&number);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Returns the live dots of all keys with `prefix` by an ordinary listing and ordinary reads, or `None` if one of
    /// these requests fails.
    pub(super) async fn read_store(&self, prefix: Bytes) -> Option<BTreeMap<Key, DotSet>> {
        let options = Options { sloppiness: Sloppiness::Strict, ..Options::default() };
        let mut store = BTreeMap::new();
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let query = KeyQuery {
                tenant: Default::default(),
                prefix: prefix.clone(),
                from,
                limit: MAX_PAGE_KEYS,
                filter: None,
            };
            let listed = self.execute(WatchRequest::List(ListCommand { query, options })).await;
            let Outcome::Listed(page) = listed else { return None };
            next = page.reach.through().map(|last| [last.as_bytes(), &[0]].concat().into());
            for key in page.keys {
                let command = Command { key: key.clone(), operation: Operation::Get, options };
                let Outcome::Read(read) = self.execute(WatchRequest::Read(command)).await else { return None };
                store.extend((!read.state.versions.is_empty()).then(|| (key, read.state.live_dots())));
            }
        }
        Some(store)
    }
}

impl WatchIo for Mailbox {
    async fn execute(&self, request: WatchRequest) -> Outcome {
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
