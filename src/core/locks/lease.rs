//! Creates, renews and deletes the key of a lock. Mutual exclusion depends only on this key.

use super::keys::{LockKeys, Stored, Write};
use crate::client::NodeClient;
use crate::replication::Comparison;
use bytes::Bytes;
use dunlin_model::base::{Key, Time};

/// A lease is renewed this many times per TTL.
const RENEWALS_PER_TTL: u64 = 5;

/// The shortest time between two renewals.
const MIN_INTERVAL_MS: u64 = 200;

/// How long the failure of one node can block the writes of a key. Every lease is long enough to outlast it.
const FAILOVER_MS: u64 = 3_000;

/// The key of a lock, and the value that identifies one holder.
#[derive(Debug)]
pub(super) struct Lease<K> {
    pub(super) keys: K,
    pub(super) key: Key,
    pub(super) holder: Bytes,
    /// When the request arrived.
    pub(super) started: Time,
}

/// A held lock. Durations are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The fencing token. It is higher than that of every earlier holder, and renewals do not change it.
    pub revision: u64,
    /// The time between the arrival of the request and the start of the lease.
    pub waited_ms: u64,
    /// The length of the lease.
    pub ttl_ms: u64,
    /// How long after the start of the lease the holder should renew it.
    pub renew_after_ms: u64,
}

/// What the key of a lock contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Own(Grant),
    Nothing,
    OtherHolder,
    /// A lock that never expires.
    Permanent,
    Data,
}

impl<K: LockKeys> Lease<K> {
    /// Creates the key unless it has a value.
    pub(super) async fn take(&self, ttl_ms: u64) -> Result<Found, K::Error> {
        let terms = self.terms(ttl_ms);
        match self
            .keys
            .write_if(&self.key, Comparison::Revision(0), Write::Put(self.holder.clone(), terms.ttl_ms))
            .await?
        {
            (true, Some(stored)) => Ok(Found::Own(Grant { revision: stored.revision, ..terms })),
            (_, stored) => self.resume(stored, ttl_ms).await,
        }
    }

    /// Renews the lock if `stored` shows that an earlier request of this holder has taken it.
    pub(super) async fn resume(&self, stored: Option<Stored>, ttl_ms: u64) -> Result<Found, K::Error> {
        Ok(match stored {
            None => Found::Nothing,
            Some(stored) if !stored.is_lock => Found::Data,
            Some(stored) if stored.expires_at.is_none() => Found::Permanent,
            Some(stored) if stored.value == self.holder => self.renew(ttl_ms).await?.map_or(Found::Nothing, Found::Own),
            Some(_) => Found::OtherHolder,
        })
    }

    /// Returns `None` if the key does not have this holder.
    pub(super) async fn renew(&self, ttl_ms: u64) -> Result<Option<Grant>, K::Error> {
        let terms = self.terms(ttl_ms);
        match self.keys.write_if(&self.key, Comparison::Value(self.holder.clone()), Write::Touch(terms.ttl_ms)).await? {
            (true, Some(stored)) => Ok(Some(Grant { revision: stored.revision, ..terms })),
            _ => Ok(None),
        }
    }

    /// Deletes the key if it has this holder, and returns whether it had.
    pub(super) async fn release(&self) -> Result<bool, K::Error> {
        Ok(self.keys.write_if(&self.key, Comparison::Value(self.holder.clone()), Write::Delete).await?.0)
    }

    /// Returns a lease that starts now, without its revision.
    fn terms(&self, ttl_ms: u64) -> Grant {
        let renew_after_ms = (ttl_ms / RENEWALS_PER_TTL).max(MIN_INTERVAL_MS);
        // One interval passes before a renewal starts, and the last one leaves the holder time to stop.
        let ttl_ms = ttl_ms.max(FAILOVER_MS + 2 * renew_after_ms);
        let waited_ms = self.keys.node().now().time.since(self.started).as_millis() as u64;
        Grant { revision: 0, waited_ms, ttl_ms, renew_after_ms }
    }
}
