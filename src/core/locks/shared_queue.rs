//! Lets the waiters of one lock at one node share their reads and writes of its queue. Otherwise each of N waiters would
//! read N entries, and compete with the compare-and-set of all others.

use super::keys::{LockKeys, Stored, Write};
use super::queue::{Queue, Ticket};
use crate::client::NodeClient;
use crate::replication::Comparison;
use dunlin_model::base::{Key, Time};
use futures_channel::oneshot;
use futures_util::future::{Either, select};
use futures_util::lock;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// The TTL of the queue key.
pub(crate) const QUEUE_TTL_MS: u64 = 5_000;

/// How long an operation on the queue is retried, before the waiter tries the lock out of order.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// How long a waiter waits for the operations of others. While the queue is unavailable, they would fail one by one.
const MAX_TURN_WAIT: Duration = Duration::from_millis(400);

/// The queues that the requests at one node are using. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct SharedQueues(Arc<Mutex<BTreeMap<Key, Weak<SharedQueue>>>>);

/// One queue at one node.
#[derive(Debug)]
pub(super) struct SharedQueue {
    pub(super) key: Key,
    all: SharedQueues,
    /// Held during an operation on the key.
    turn: lock::Mutex<()>,
    latest: Mutex<Snapshot>,
    /// At most one change for each request in progress.
    pending: Mutex<Vec<PendingChange>>,
}

/// The result of an operation on the queue.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    pub(super) queue: Arc<Queue>,
    /// The duration of the last read.
    pub(super) read_time: Duration,
    /// When the operation began.
    started: Time,
}

/// A change of one waiter's entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Renew(Ticket),
    Remove(Ticket),
}

#[derive(Debug)]
struct PendingChange {
    change: Change,
    is_stored: oneshot::Sender<bool>,
}

impl SharedQueues {
    pub(super) fn open(&self, key: Key) -> Arc<SharedQueue> {
        let mut queues = locked(&self.0);
        queues.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(SharedQueue {
                key: key.clone(),
                all: self.clone(),
                turn: lock::Mutex::default(),
                latest: Mutex::default(),
                pending: Mutex::default(),
            });
            queues.insert(key, Arc::downgrade(&queue));
            queue
        })
    }
}

impl Drop for SharedQueue {
    fn drop(&mut self) {
        let mut queues = locked(&self.all.0);
        // Another thread may have opened the key again.
        if queues.get(&self.key).is_some_and(|queue| queue.strong_count() == 0) {
            queues.remove(&self.key);
        }
    }
}

impl SharedQueue {
    pub(super) fn latest(&self) -> Snapshot {
        locked(&self.latest).clone()
    }

    /// Makes [`Self::latest`] the result of an operation that began after the time `after`.
    pub(super) async fn read<K: LockKeys>(&self, keys: &K, after: Time) -> Result<(), K::Error> {
        let is_current = || locked(&self.latest).started > after;
        if is_current() {
            return Ok(());
        }
        let _turn = self.await_turn(keys).await;
        if !is_current() {
            let started = keys.node().now().time;
            let stored = with_retries(keys, || keys.read(&self.key)).await?;
            self.publish(stored.as_ref(), started, keys.node().now().time.since(started));
        }
        Ok(())
    }

    /// Stores `change` together with those of the other waiters, and reads the queue back. Returns false if the queue has
    /// changed since [`Self::latest`].
    pub(super) async fn write<K: LockKeys>(&self, keys: &K, change: Change) -> Result<bool, K::Error> {
        let (is_stored, mut result) = oneshot::channel();
        locked(&self.pending).push(PendingChange { change, is_stored });
        let result = match select(&mut result, pin!(self.await_turn(keys))).await {
            Either::Left((result, _)) => result,
            Either::Right((_turn, result)) => {
                let group = self.take_group_of(change);
                if !group.is_empty() {
                    let is_stored = self.store(keys, group.iter().map(|pending| pending.change).collect()).await?;
                    for pending in group {
                        // The request may have ended.
                        let _ = pending.is_stored.send(is_stored);
                    }
                }
                result.await
            }
        };
        match result {
            Ok(is_stored) => Ok(is_stored),
            // The write of another waiter has failed or was interrupted. Errors depend on the caller, so they are not shared.
            Err(oneshot::Canceled) => self.store(keys, vec![change]).await,
        }
    }

    /// Takes all pending changes, unless another waiter has already taken `own`.
    fn take_group_of(&self, own: Change) -> Vec<PendingChange> {
        let mut pending = locked(&self.pending);
        pending.retain(|pending| !pending.is_stored.is_canceled());
        if pending.iter().any(|pending| pending.change == own) { std::mem::take(&mut pending) } else { Vec::new() }
    }

    async fn store<K: LockKeys>(&self, keys: &K, changes: Vec<Change>) -> Result<bool, K::Error> {
        let Snapshot { queue, read_time, .. } = self.latest();
        // Until their requests end, the waiters try the lock out of order.
        if queue.has_data {
            return Ok(true);
        }
        let mut changed = Queue::clone(&queue);
        let writers = changes.into_iter().map(|change| match change {
            Change::Renew(ticket) => {
                changed.renew(ticket);
                ticket
            }
            Change::Remove(ticket) => {
                changed.remove(ticket);
                ticket
            }
        });
        let operation = match writers.min().and_then(|earliest| changed.encode(earliest)) {
            Some(value) => Write::Put(value.into(), QUEUE_TTL_MS),
            None => Write::Delete,
        };
        let started = keys.node().now().time;
        let write = || keys.write_if(&self.key, Comparison::Revision(queue.revision()), operation.clone());
        let (is_stored, stored) = with_retries(keys, write).await?;
        self.publish(stored.as_ref(), started, read_time);
        Ok(is_stored)
    }

    /// Returns `None` after [`MAX_TURN_WAIT`].
    async fn await_turn(&self, keys: &impl LockKeys) -> Option<lock::MutexGuard<'_, ()>> {
        if let Some(turn) = self.turn.try_lock() {
            return Some(turn);
        }
        match select(self.turn.lock(), pin!(keys.node().sleep(MAX_TURN_WAIT))).await {
            Either::Left((turn, _)) => Some(turn),
            Either::Right(_) => None,
        }
    }

    fn publish(&self, stored: Option<&Stored>, started: Time, read_time: Duration) {
        let mut queue = Queue::default();
        queue.update(stored);
        let mut latest = locked(&self.latest);
        // An operation that has not waited for its turn overlaps with others.
        if started >= latest.started {
            *latest = Snapshot { queue: Arc::new(queue), read_time, started };
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn with_retries<K: LockKeys, T, F: Future<Output = Result<T, K::Error>>>(
    keys: &K,
    operation: impl Fn() -> F,
) -> Result<T, K::Error> {
    let node = keys.node();
    let deadline = node.now().time + RETRY_TIME;
    loop {
        match operation().await {
            Err(error) if K::failure_of(&error).is_some() && node.now().time < deadline => {}
            result => return result,
        }
        node.sleep(RETRY_TIME / 10).await;
    }
}
