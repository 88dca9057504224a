//! Remembers who has acquired each lock of a client, so that no caller waits for itself.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::thread::{self, ThreadId};
use tokio::sync::watch;
use tokio::time::Instant;

/// The latest holder of each key, with the [deadline](super::Lock::deadline) of its lock. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct HeldLocks(Arc<Mutex<Holders>>);

type Holders = BTreeMap<Vec<u8>, (Caller, watch::Receiver<Instant>)>;

/// Identifies a task by its waker. Unlike the id of a Tokio task, that tells the futures of a `FuturesUnordered` apart.
#[derive(Debug)]
pub(super) struct Caller {
    waker: Waker,
    /// Is set outside a Tokio task, because the threads that call `block_on` of one runtime can get the same waker.
    thread: Option<ThreadId>,
}

/// Removes an entry of [`HeldLocks`] when it is dropped.
#[derive(Debug)]
pub(super) struct HeldLock {
    locks: HeldLocks,
    key: Vec<u8>,
    deadline: watch::Receiver<Instant>,
}

impl Caller {
    pub(super) async fn current() -> Caller {
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let thread = if tokio::task::try_id().is_none() { Some(thread::current().id()) } else { None };
        Caller { waker, thread }
    }
}

impl HeldLocks {
    /// Returns whether `caller` has acquired the lock of `key`, and has not lost it.
    pub(super) fn is_held_by(&self, key: &[u8], caller: &Caller) -> bool {
        // `Waker::will_wake` may return false for equal wakers.
        self.lock().get(key).is_some_and(|(holder, deadline)| {
            holder.waker.data() == caller.waker.data()
                && holder.thread == caller.thread
                && deadline.has_changed().is_ok()
        })
    }

    pub(super) fn insert(&self, key: &[u8], caller: Caller, deadline: watch::Receiver<Instant>) -> HeldLock {
        self.lock().insert(key.into(), (caller, deadline.clone()));
        HeldLock { locks: self.clone(), key: key.into(), deadline }
    }

    fn lock(&self) -> MutexGuard<'_, Holders> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for HeldLock {
    fn drop(&mut self) {
        let mut holders = self.locks.lock();
        // After the loss of this lock, the entry can be that of a later holder.
        if holders.get(&self.key).is_some_and(|(_, deadline)| deadline.same_channel(&self.deadline)) {
            holders.remove(&self.key);
        }
    }
}
