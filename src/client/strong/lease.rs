//! Creates, renews and deletes the key of a lock. Mutual exclusion depends only on this key.
//!
//! Each request uses no other key. A transaction on several keys would lock the key, and would delay the holder's
//! renewals if its coordinator failed.

use crate::operation::{delete, get, if_revision, put_lock, touch};
use crate::request::InvalidResponse;
use crate::{Cluster, RequestError};
use dunlin_api::{Txn, TxnResults};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// A lease is renewed this many times per TTL. It counts as lost one such interval before it can expire, which leaves
/// its holder time to stop.
const RENEWALS_PER_TTL: u32 = 5;

/// While a renewal is overdue, this many attempts start per renewal interval, each on the next node.
const ATTEMPTS_PER_INTERVAL: u32 = 4;

/// The shortest time between two attempts to renew a lease.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

/// How long the failure of one node can block the writes of a key. Every lease is long enough to outlast it.
const FAILOVER_TIME: Duration = Duration::from_secs(3);

/// The key of a lock, and the value that identifies this client.
#[derive(Debug, Clone)]
pub(super) struct Lease {
    cluster: Cluster,
    key: Vec<u8>,
    holder: String,
    /// The TTL of the key.
    duration: Duration,
    /// The time between renewals.
    pub(super) interval: Duration,
}

impl Lease {
    pub(super) fn new(cluster: Cluster, key: &[u8], ttl: Duration) -> Lease {
        let interval = (ttl / RENEWALS_PER_TTL).max(MIN_INTERVAL);
        let holder = format!("{:032x}", rand::random::<u128>());
        let duration = ttl.max(FAILOVER_TIME + 2 * interval);
        Lease { cluster, key: key.into(), holder, duration, interval }
    }

    /// Creates the key unless another client holds it. Returns its revision, and the start of the lease.
    pub(super) async fn take(&self) -> Result<Option<(u64, Instant)>, RequestError> {
        let sent_at = Instant::now();
        let create = if_revision(&self.key, 0, put_lock(&self.key, &self.holder, self.duration));
        let TxnResults { succeeded, mut results } =
            self.cluster.execute(&Txn { otherwise: vec![get(&self.key)], ..create }).await?;
        // The key has this holder if an attempt with an unknown outcome has taken effect.
        let own = results.pop().filter(|result| succeeded || result.value.as_ref() == Some(&self.holder));
        let Some(own) = own else { return Ok(None) };
        let revision = own.revision.ok_or(InvalidResponse::Field("revision"))?;
        if succeeded && sent_at.elapsed() < self.interval {
            return Ok(Some((revision, sent_at)));
        }
        let start = self.renew(self.cluster.clone(), revision).await?;
        Ok(start.filter(|start| Instant::now() < self.deadline(*start)).map(|start| (revision, start)))
    }

    /// Returns when a lease that started at `start` counts as lost.
    pub(super) fn deadline(&self, start: Instant) -> Instant {
        start + (self.duration - self.interval)
    }

    /// Renews the lease until it is lost, and publishes each new deadline. An attempt does not wait for earlier ones,
    /// because their nodes may hang.
    pub(super) async fn keep(self, revision: u64, mut start: Instant, deadline: watch::Sender<Instant>) {
        let mut attempts = FuturesUnordered::new();
        let mut turn = 0;
        let mut retry_at = start;
        loop {
            tokio::select! {
                biased;
                () = sleep_until(self.deadline(start)) => return,
                Some(result) = attempts.next() => match result {
                    Ok(Some(renewed_at)) => {
                        start = start.max(renewed_at);
                        deadline.send_replace(self.deadline(start));
                    }
                    Ok(None) => return,
                    Err(_) => {}
                },
                () = sleep_until(retry_at.max(start + self.interval)) => {
                    attempts.push(self.renew(self.cluster.preferring(turn).without_retries(), revision));
                    turn += 1;
                    retry_at = Instant::now() + (self.interval / ATTEMPTS_PER_INTERVAL).max(MIN_INTERVAL);
                }
            }
        }
    }

    /// Deletes the key if it still has this revision.
    pub(super) async fn release(&self, revision: u64) -> Result<(), RequestError> {
        self.cluster.execute(&if_revision(&self.key, revision, delete(&self.key))).await.map(drop)
    }

    /// Returns the new start of the lease, or `None` if the key no longer has this revision.
    async fn renew(&self, cluster: Cluster, revision: u64) -> Result<Option<Instant>, RequestError> {
        let sent_at = Instant::now();
        let outcome = cluster.execute(&if_revision(&self.key, revision, touch(&self.key, self.duration))).await?;
        Ok(outcome.succeeded.then_some(sent_at))
    }
}
