//! The operations that a lock needs on a strong key.
//!
//! Each uses no other key. A transaction on several keys would lock the key of the lock, and would delay the holder's
//! renewals if its coordinator failed.

use crate::client::{LongPoll, NodeClient};
use crate::replication::{Comparison, Failure};
use bytes::Bytes;
use dunlin_model::base::{Key, Time, WallTime};

/// Reads and writes the keys of a lock for one caller. Unlike the requests of [`Self::node`], these are subject to access
/// checks and quotas.
pub trait LockKeys: Clone + Send + Sync {
    /// Why an operation has failed.
    type Error: Send;

    /// Returns the node that executes the operations.
    fn node(&self) -> &impl NodeClient;

    /// Returns the value of `key`.
    fn read(&self, key: &Key) -> impl Future<Output = Result<Option<Stored>, Self::Error>> + Send;

    /// Executes `write` if `comparison` is true. Returns whether it was, and the value afterwards.
    fn write_if(
        &self,
        key: &Key,
        comparison: Comparison,
        write: Write,
    ) -> impl Future<Output = Result<(bool, Option<Stored>), Self::Error>> + Send;

    /// Returns a guard that counts the caller as waiting for a change.
    fn begin_wait(&self) -> impl Send;

    /// Returns the failure of the node, unless `error` has another cause.
    fn failure_of(error: &Self::Error) -> Option<&Failure>;
}

/// A change of a key. TTLs are in milliseconds.
#[derive(Debug, Clone)]
pub enum Write {
    /// Stores a value with this TTL, and marks it as part of a lock.
    Put(Bytes, u64),
    /// Sets the TTL, and keeps the revision.
    Touch(u64),
    /// Deletes the key.
    Delete,
}

/// The value of a strong key.
#[derive(Debug, Clone)]
pub struct Stored {
    /// The bytes.
    pub value: Bytes,
    /// The revision, which is never 0.
    pub revision: u64,
    /// When the value expires.
    pub expires_at: Option<WallTime>,
    /// Whether [`Write::Put`] has stored the value.
    pub is_lock: bool,
}

/// The reason that a holder does not have a lock.
#[derive(Debug, thiserror::Error)]
pub enum LockError<E> {
    /// The wait has ended.
    #[error("another client holds the lock, or is ahead in its queue")]
    Held,
    /// The wait has ended, and a longer one is unlikely to help.
    #[error("the key has a lock that never expires; delete it if its holder is gone")]
    Permanent,
    /// The key has a value that is not a lock.
    #[error("the key has data, so it cannot be locked; use a separate key for the lock")]
    Data,
    /// The key of the queue has a value that is not a queue.
    #[error("the lock needs its key with the suffix #dunlin-queue for its waiters, but that has data; use another key")]
    QueueData,
    /// A renewal has found another holder or none.
    #[error("the lock has expired or was deleted, so another client may hold it")]
    Lost,
    /// The caller has ended the wait.
    #[error("the wait was interrupted")]
    Interrupted,
    /// An operation on the keys has failed.
    #[error(transparent)]
    Keys(#[from] E),
}

/// Returns the revision of a key, which is 0 if it has no value.
pub(super) fn revision_of(stored: Option<&Stored>) -> u64 {
    stored.map_or(0, |stored| stored.revision)
}

/// Returns the revision of `key` once `is_awaited` is true for it, or else at the `deadline`.
pub(super) async fn await_revision<K: LockKeys>(
    keys: &K,
    key: &Key,
    deadline: Time,
    is_awaited: impl Fn(u64) -> bool,
) -> Result<u64, K::Error> {
    let _counted = keys.begin_wait();
    let node = keys.node();
    let mut poll = LongPoll::new(node.now().time, deadline);
    loop {
        let stored = keys.read(key).await?;
        let revision = revision_of(stored.as_ref());
        if is_awaited(revision) || poll.is_over(node) {
            return Ok(revision);
        }
        let expiry = stored.and_then(|stored| stored.expires_at);
        poll.await_change(node, key.clone(), expiry).await;
    }
}
