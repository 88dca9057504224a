//! Creates, renews and deletes the key of a lock. Mutual exclusion depends only on this key.

use super::keys::{State, StrongKey};
use crate::kv::{Operation, ServiceError, Update};
use bytes::Bytes;
use dunlin_api::LockLease;
use dunlin_core::replication::Comparison;
use tokio::time::Instant;

/// A lease is renewed this many times per TTL.
const RENEWALS_PER_TTL: u64 = 5;

/// The shortest time between two renewals.
const MIN_INTERVAL_MS: u64 = 200;

/// How long the failure of one node can block the writes of a key. Every lease is long enough to outlast it.
const FAILOVER_MS: u64 = 3_000;

/// The key of a lock, and the value that identifies one holder.
#[derive(Debug)]
pub(super) struct Lease<'a> {
    pub(super) key: StrongKey<'a>,
    pub(super) holder: Bytes,
    /// When the request arrived.
    pub(super) started: Instant,
}

/// What the key of a lock contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Own(LockLease),
    Nothing,
    OtherHolder,
    /// A value that never expires, which is probably data.
    Permanent,
}

impl Lease<'_> {
    /// Creates the key unless it has a value.
    pub(super) async fn take(&self, ttl_ms: u64) -> Result<Found, ServiceError> {
        let terms = self.terms(ttl_ms);
        match self.key.write_if(Comparison::Revision(0), self.key.put(self.holder.clone(), terms.ttl_ms)).await? {
            (true, state) => granted(terms, state).map(Found::Own),
            (false, state) => self.resume(state, ttl_ms).await,
        }
    }

    /// Renews the lock if `state` shows that an earlier request of this holder has taken it.
    pub(super) async fn resume(&self, state: State, ttl_ms: u64) -> Result<Found, ServiceError> {
        Ok(match state.stored {
            None => Found::Nothing,
            Some(stored) if stored.expires_at.is_none() => Found::Permanent,
            Some(stored) if stored.is_lock && stored.value == self.holder => {
                self.renew(ttl_ms).await?.map_or(Found::Nothing, Found::Own)
            }
            Some(_) => Found::OtherHolder,
        })
    }

    /// Returns `None` if the key does not have this holder.
    pub(super) async fn renew(&self, ttl_ms: u64) -> Result<Option<LockLease>, ServiceError> {
        let terms = self.terms(ttl_ms);
        let touch = Operation::Update(self.key.key.clone(), self.key.options, Update::Touch(Some(terms.ttl_ms)));
        match self.key.write_if(Comparison::Value(self.holder.clone()), touch).await? {
            (true, state) => granted(terms, state).map(Some),
            (false, _) => Ok(None),
        }
    }

    /// Deletes the key if it has this holder, and returns whether it had.
    pub(super) async fn release(&self) -> Result<bool, ServiceError> {
        Ok(self.key.write_if(Comparison::Value(self.holder.clone()), self.key.delete()).await?.0)
    }

    /// Returns a lease that starts now, without its revision.
    fn terms(&self, ttl_ms: u64) -> LockLease {
        let renew_after_ms = (ttl_ms / RENEWALS_PER_TTL).max(MIN_INTERVAL_MS);
        // One interval passes before a renewal starts, and the last one leaves the holder time to stop.
        let ttl_ms = ttl_ms.max(FAILOVER_MS + 2 * renew_after_ms);
        LockLease { revision: 0, waited_ms: self.started.elapsed().as_millis() as u64, ttl_ms, renew_after_ms }
    }
}

fn granted(terms: LockLease, state: State) -> Result<LockLease, ServiceError> {
    let stored = state.stored.ok_or(ServiceError::UnexpectedOutcome { in_doubt: true })?;
    Ok(LockLease { revision: stored.revision, ..terms })
}
