//! Acquire, renew and release.

use super::keys::StrongKey;
use super::lease::{Found, Lease};
use super::waiter::Waiter;
use crate::auth::Caller;
use crate::kv::{KeyValueService, RequestOptions, ServiceError};
use bytes::Bytes;
use dunlin_api::{LockLease, Role};
use dunlin_core::replication::{Failure, TransactionError};
use dunlin_model::base::{Key, KeyPrefix};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between attempts while an exclusive transaction makes the key read-only.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// One request of one holder for a lock. Nodes keep no state between requests, so each can go to any node.
#[derive(Debug)]
pub struct Lock<'a> {
    lease: Lease<'a>,
    waiter: Waiter<'a>,
}

/// What happens to the place in the queue if a request does not get the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterWait {
    /// The next waiter moves up.
    Leave,
    /// The place remains for the next request of the same holder, or expires within seconds.
    KeepPlace,
}

/// The reason that a holder does not have a lock.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// The wait has ended.
    #[error("another client holds the lock, or is ahead in its queue")]
    Held,
    /// The wait has ended, and a longer one is unlikely to help.
    #[error("the key has a value that never expires; use a separate key for the lock")]
    Permanent,
    /// A renewal has found another holder or none.
    #[error("the lock has expired or was deleted, so another client may hold it")]
    Lost,
    /// An operation on the keys has failed.
    #[error(transparent)]
    Service(#[from] ServiceError),
}

impl<'a> Lock<'a> {
    /// Requires a strong key, and the `write` role for it and for its queue. Only the option `timeout_ms` applies.
    pub fn new(
        service: &'a KeyValueService,
        caller: &'a Caller,
        options: RequestOptions,
        key: Key,
        holder: Bytes,
    ) -> Result<Lock<'a>, ServiceError> {
        service.authenticator().authorize_key(caller, Role::Write, &key)?;
        if service.is_eventual(&key) {
            let failure = TransactionError::NotStrong(KeyPrefix::new(key.as_bytes())).into();
            return Err(ServiceError::Failed { failure, coordinator: None, context: None });
        }
        let key = StrongKey { service, caller, options, key };
        let waiter = Waiter::new(key.clone(), &holder)?;
        Ok(Lock { lease: Lease { key, holder, started: Instant::now() }, waiter })
    }

    /// Takes the lock after all earlier waiters, or renews it if the holder has it. Fails with
    /// [`ServiceError::ShuttingDown`] if `interrupted` completes during the wait.
    pub async fn acquire(
        mut self,
        ttl_ms: u64,
        wait: Duration,
        after_wait: AfterWait,
        interrupted: impl Future<Output = ()>,
    ) -> Result<LockLease, LockError> {
        let result = self.take_in_turn(ttl_ms, self.lease.started + wait, interrupted).await;
        if result.is_ok() || after_wait == AfterWait::Leave {
            self.waiter.leave().await;
        }
        result
    }

    /// Extends the lock to `ttl_ms` from now.
    pub async fn renew(self, ttl_ms: u64) -> Result<LockLease, LockError> {
        self.lease.renew(ttl_ms).await?.ok_or(LockError::Lost)
    }

    /// Ends the lock and the place in its queue. Returns whether the holder had the lock.
    pub async fn release(mut self) -> Result<bool, ServiceError> {
        let leave = async {
            if self.waiter.has_queue().await {
                self.waiter.leave().await;
            }
        };
        tokio::join!(self.lease.release(), leave).0
    }

    async fn take_in_turn(
        &mut self,
        ttl_ms: u64,
        deadline: Instant,
        interrupted: impl Future<Output = ()>,
    ) -> Result<LockLease, LockError> {
        tokio::pin!(interrupted);
        let mut found = if self.waiter.has_queue().await {
            self.lease.resume(self.lease.key.read().await?, ttl_ms).await
        } else {
            self.lease.take(ttl_ms).await
        };
        loop {
            let refusal = if found == Ok(Found::Permanent) { LockError::Permanent } else { LockError::Held };
            let is_free = found == Ok(Found::Nothing);
            match found {
                Ok(Found::Own(lease)) => return Ok(lease),
                Ok(_) => {}
                Err(ServiceError::Failed { failure: Failure::Transaction(TransactionError::Locked(_)), .. }) => {
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error.into()),
            }
            // Even a request that does not wait joins the queue of a free lock, because only writes expire its entries.
            if !is_free && Instant::now() >= deadline {
                return Err(refusal);
            }
            let is_turn = tokio::select! {
                is_turn = self.waiter.await_turn(deadline) => is_turn?,
                () = &mut interrupted => return Err(ServiceError::ShuttingDown.into()),
            };
            if !is_turn {
                return Err(refusal);
            }
            found = self.lease.take(ttl_ms).await;
        }
    }
}
