//! A lock with a lease, on a strong key.

use super::lease::{Holder, Lease};
use crate::held_locks::{Caller, HeldLock};
use crate::{Cluster, RequestError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// A held lock. A background task renews it until it is released or dropped; a dropped lock expires after its TTL.
///
/// A paused process can lose its lock without noticing in time. Pass [`Lock::revision`] to the protected resource as a
/// fencing token, and let that reject lower tokens than it has seen.
#[derive(Debug)]
pub struct Lock {
    holder: Holder,
    lease: Lease,
    renewal: JoinHandle<()>,
    deadline: watch::Receiver<Instant>,
    held: Option<HeldLock>,
}

impl Lock {
    /// Waits until the strong key `key` has no value, and takes it for `ttl` at a time. A `ttl` below 5 s is extended to
    /// between 3.4 and 5 s, so that the lock survives the failure of a node.
    ///
    /// Clients get the lock in the order of their arrival. If the future is dropped, its position in the queue expires
    /// within 5 s, and a lock that was just taken expires too.
    ///
    /// Fails with the code `not_strong` for an eventual key, `wrong_type` for one with data, and if a request does not succeed within the retry time.
    /// Fails with `parameter_invalid` if it has waited for `ttl`, and the key has a lock that never expires.
    ///
    /// Fails at once with `parameter_invalid` if the calling task has acquired the lock through this client or a clone, and
    /// it is still held. The futures of a `join!` or `join_all` can be one task. To let them compete for a lock, spawn them
    /// or put them in a `FuturesUnordered`.
    pub async fn acquire(cluster: &Cluster, key: &[u8], ttl: Duration) -> Result<Lock, RequestError> {
        Self::acquire_until(cluster, key, ttl, std::future::pending()).await
    }

    /// Like [`Lock::acquire`], but leaves the queue and fails with the output of `cancelled` if that completes first.
    pub async fn acquire_until<E: From<RequestError>>(
        cluster: &Cluster,
        key: &[u8],
        ttl: Duration,
        cancelled: impl Future<Output = E>,
    ) -> Result<Lock, E> {
        if ttl < Duration::from_millis(1) {
            return Err(RequestError::invalid_argument("the ttl of a lock must be at least 1 ms").into());
        }
        let caller = Caller::current().await;
        if cluster.held_locks().is_held_by(key, &caller) {
            let reason = "this task already holds the lock, so it would wait for itself forever";
            return Err(RequestError::invalid_argument(reason).into());
        }
        let holder = Holder::new(cluster, key, ttl);
        let result = tokio::select! {
            lease = holder.acquire() => lease.map_err(E::from),
            error = cancelled => Err(error),
        };
        if result.is_err() {
            holder.give_up().await;
        }
        let lease = result?;
        let (sender, deadline) = watch::channel(lease.deadline);
        let renewal = tokio::spawn(holder.clone().keep(lease, sender));
        let held = Some(cluster.held_locks().insert(key, caller, deadline.clone()));
        Ok(Lock { holder, lease, renewal, deadline, held })
    }

    /// Returns the fencing token. It is higher than that of every earlier holder, and is the revision of the key for as
    /// long as the lock is held.
    pub fn revision(&self) -> u64 {
        self.lease.revision
    }

    /// Returns the random text that identifies this holder. A listing shows it as the value of the key.
    pub fn holder(&self) -> &str {
        self.holder.name()
    }

    /// Completes once the key was deleted, or could not be renewed. In the last case, no other client can
    /// acquire the lock for another [`Lock::grace_period`].
    pub async fn lost(&self) {
        let mut deadline = self.deadline();
        while deadline.changed().await.is_ok() {}
    }

    /// Returns the time at which the lock counts as lost. Each renewal updates it, and the loss closes the channel.
    pub fn deadline(&self) -> watch::Receiver<Instant> {
        self.deadline.clone()
    }

    /// Returns the time between a failed renewal and the earliest expiry of the lock.
    pub fn grace_period(&self) -> Duration {
        self.lease.interval
    }

    /// Releases the lock, unless another client holds it by now. After an error, it expires.
    pub async fn release(mut self) -> Result<(), RequestError> {
        drop(self.held.take());
        self.renewal.abort();
        self.holder.release().await
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}
