//! Acquire, renew and release.

use super::keys::{LockError, LockKeys};
use super::lease::{Found, Grant, Lease};
use super::shared_queue::SharedQueues;
use super::waiter::Waiter;
use crate::client::NodeClient;
use crate::replication::{Failure, TransactionError};
use bytes::Bytes;
use dunlin_model::base::{Key, Time};
use futures_util::future::{Either, join, select};
use std::pin::pin;
use std::time::Duration;

/// The pause between attempts while an exclusive transaction makes the key read-only.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// One request of one holder for a lock. Nodes keep no state between requests, so each can go to any node.
#[derive(Debug)]
pub struct Lock<K> {
    lease: Lease<K>,
    waiter: Waiter<K>,
}

/// What happens to the place in the queue if a request does not get the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterWait {
    /// The next waiter moves up.
    Leave,
    /// The place remains for the next request of the same holder, or expires within seconds.
    KeepPlace,
}

impl<K: LockKeys> Lock<K> {
    /// Begins a request for the lock `key`. Both keys must be strong. `queues` are those of the node.
    pub fn new(keys: K, key: Key, queue_key: Key, holder: Bytes, queues: &SharedQueues) -> Lock<K> {
        let started = keys.node().now().time;
        let waiter = Waiter::new(keys.clone(), key.clone(), queues.open(queue_key), &holder);
        Lock { lease: Lease { keys, key, holder, started }, waiter }
    }

    /// Takes the lock after all earlier waiters, or renews it if the holder has it. Fails with
    /// [`LockError::Interrupted`] if `interrupted` completes during the wait.
    pub async fn acquire(
        mut self,
        ttl_ms: u64,
        wait: Duration,
        after_wait: AfterWait,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Grant, LockError<K::Error>> {
        let result = self.take_in_turn(ttl_ms, self.lease.started + wait, interrupted).await;
        if result.is_ok() || after_wait == AfterWait::Leave {
            self.waiter.leave().await;
        }
        result
    }

    /// Extends the lock to `ttl_ms` from now.
    pub async fn renew(self, ttl_ms: u64) -> Result<Grant, LockError<K::Error>> {
        self.lease.renew(ttl_ms).await?.ok_or(LockError::Lost)
    }

    /// Ends the lock and the place in its queue. Returns whether the holder had the lock.
    pub async fn release(mut self) -> Result<bool, K::Error> {
        let leave = async {
            if self.waiter.has_queue().await {
                self.waiter.leave().await;
            }
        };
        join(self.lease.release(), leave).await.0
    }

    async fn take_in_turn(
        &mut self,
        ttl_ms: u64,
        deadline: Time,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Grant, LockError<K::Error>> {
        let node = self.lease.keys.node();
        let mut interrupted = pin!(interrupted);
        let mut found = if self.waiter.has_queue().await {
            self.lease.resume(self.lease.keys.read(&self.lease.key).await?, ttl_ms).await
        } else {
            self.lease.take(ttl_ms).await
        };
        loop {
            let refusal = if matches!(found, Ok(Found::Permanent)) { LockError::Permanent } else { LockError::Held };
            let is_free = matches!(found, Ok(Found::Nothing));
            match found {
                Ok(Found::Own(lease)) => return Ok(lease),
                Ok(Found::Data) => return Err(LockError::Data),
                Ok(_) if self.waiter.has_data() => return Err(LockError::QueueData),
                Ok(_) => {}
                Err(error)
                    if matches!(K::failure_of(&error), Some(Failure::Transaction(TransactionError::Locked(_)))) =>
                {
                    node.sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error.into()),
            }
            // Even a request that does not wait joins the queue of a free lock, because only writes expire its entries.
            if !is_free && node.now().time >= deadline {
                return Err(refusal);
            }
            let is_turn = match select(interrupted.as_mut(), pin!(self.waiter.await_turn(deadline))).await {
                Either::Left(_) => return Err(LockError::Interrupted),
                Either::Right((is_turn, _)) => is_turn?,
            };
            if !is_turn {
                return Err(refusal);
            }
            found = self.lease.take(ttl_ms).await;
        }
    }
}
