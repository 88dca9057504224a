//! Waits for a lock in the order of arrival. See docs/internals/locks.md; the Python client uses the same protocol.

use super::queue::{Queue, RENEWING_WAITERS, Ticket};
use crate::operation::{delete, get, if_revision, put_lock};
use crate::request::{InvalidResponse, Request};
use crate::{Cluster, RequestError, Response, RetryPolicy};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use dunlin_api::Txn;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use hyper::StatusCode;
use hyper::header::{ETAG, IF_NONE_MATCH};
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The queue key is the key of the lock with this suffix.
const QUEUE_SUFFIX: &[u8] = b"#dunlin-queue";

/// The TTL of the queue key.
const QUEUE_TTL: Duration = Duration::from_secs(5);

/// A waiter renews its entry if no other has for this long, and the first waiter after half of this time. No long poll
/// is longer.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(1500);

/// How long a request for the queue is retried, before the waiter tries the lock out of order.
const QUEUE_RETRY_TIME: Duration = Duration::from_secs(2);

/// Before a long poll, a waiter pauses for the time of this many reads for each waiter between it and the first. A change
/// of holder takes longer than that, and so wakes only a few of many waiters.
const READS_PER_POSITION: u32 = 3;

/// The longest random pause after a lost compare-and-set. It starts at the minimum and doubles.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum number of attempts to remove an entry. After that, it expires.
const MAX_LEAVE_ATTEMPTS: usize = 16;

/// One client's position in the queue of a lock. Mutual exclusion does not depend on the queue.
pub(super) struct Waiter<'a> {
    cluster: &'a Cluster,
    /// The same cluster, with [`QUEUE_RETRY_TIME`].
    queue_cluster: Cluster,
    lock_key: &'a [u8],
    queue_key: Vec<u8>,
    started: Instant,
    /// The TTL of the lock, which limits the wait for a value that never expires.
    ttl: Duration,
    queue: Queue,
    ticket: Option<Ticket>,
    /// The time in this waiter's entry when `renew_at` was set.
    renewed: Option<u64>,
    renew_at: Instant,
    /// The duration of the last read of the queue.
    read_time: Duration,
    /// The last entity tags of the lock key and the queue key.
    tags: BTreeMap<Vec<u8>, String>,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(cluster: &'a Cluster, lock_key: &'a [u8], ttl: Duration) -> Self {
        Waiter {
            cluster,
            queue_cluster: cluster
                .with_retry_policy(RetryPolicy { retry_for: QUEUE_RETRY_TIME, ..cluster.retry_policy() }),
            lock_key,
            queue_key: queue_key(lock_key),
            started: Instant::now(),
            ttl,
            queue: Queue::default(),
            ticket: None,
            renewed: None,
            read_time: Duration::ZERO,
            renew_at: Instant::now(),
            tags: BTreeMap::new(),
        }
    }

    /// Returns whether other clients are known to wait.
    pub(super) async fn has_rivals(&self) -> bool {
        self.queue_cluster
            .send(Request::head(&self.queue_key))
            .await
            .is_ok_and(|response| response.status == StatusCode::OK)
    }

    /// Joins the queue if necessary. Returns when all earlier waiters have left it, and the lock has no holder.
    pub(super) async fn await_turn(&mut self) -> Result<(), RequestError> {
        loop {
            match self.await_front().await {
                Ok(()) => {}
                // The partition of the lock may be available although that of the queue is not.
                Err(RequestError::Unavailable(_) | RequestError::OutcomeUnknown(_)) => {
                    self.renew_at = Instant::now() + RENEWAL_INTERVAL;
                }
                Err(refused) => return Err(refused),
            }
            let holder = self.poll(self.cluster, self.lock_key, Some("*")).await?;
            if holder.status == StatusCode::NOT_FOUND {
                return Ok(());
            }
            if holder.header("dunlin-expires-at").is_none() && self.started.elapsed() >= self.ttl {
                return Err(RequestError::invalid_argument(
                    "the key has a value that never expires; use a separate key for the lock",
                ));
            }
        }
    }

    /// Removes the entry. After a failure, it expires.
    pub(super) async fn leave(mut self) {
        let Some(ticket) = self.ticket else { return };
        self.queue_cluster = self.cluster.without_retries();
        for _ in 0..MAX_LEAVE_ATTEMPTS {
            self.queue.remove(ticket);
            if self.write(ticket).await != Ok(false) {
                return;
            }
        }
    }

    /// Returns when no earlier waiter is left.
    async fn await_front(&mut self) -> Result<(), RequestError> {
        loop {
            let ticket = self.refresh().await?;
            let earlier = self.queue.before(ticket);
            if earlier.is_empty() {
                return Ok(());
            }
            // Every renewal changes the queue key, so only the next waiter polls it.
            let key = if earlier.len() == 1 { self.queue_key.clone() } else { self.lock_key.to_vec() };
            let pause = self.read_time * READS_PER_POSITION * (earlier.len() as u32 - 1);
            sleep_until(self.renew_at.min(Instant::now() + pause)).await;
            let response = self.poll(&self.queue_cluster, &key, self.tags.get(&key).map(String::as_str)).await?;
            if let Some(tag) = response.header(ETAG) {
                self.tags.insert(key, tag.to_owned());
            }
        }
    }

    /// Reads the queue, and adds or renews this waiter's entry if necessary. Returns its ticket.
    async fn refresh(&mut self) -> Result<Ticket, RequestError> {
        let is_due = Instant::now() >= self.renew_at;
        let mut backoff = MIN_BACKOFF;
        loop {
            let sent_at = Instant::now();
            self.execute(&Txn { then: vec![get(&self.queue_key)], ..Txn::default() }).await?;
            self.read_time = sent_at.elapsed();
            let ticket = *self.ticket.get_or_insert_with(|| self.queue.new_ticket());
            let is_stale = is_due && self.queue.renewed(ticket) == self.renewed;
            if self.queue.lacks(ticket) || (is_stale && self.queue.before(ticket).len() < RENEWING_WAITERS) {
                self.queue.renew(ticket);
                if !self.write(ticket).await? {
                    sleep(backoff.mul_f64(rand::random())).await;
                    backoff = (2 * backoff).min(MAX_BACKOFF);
                    continue;
                }
            }
            if is_due || self.queue.renewed(ticket) != self.renewed {
                let interval = if self.queue.is_first(ticket) { RENEWAL_INTERVAL / 2 } else { RENEWAL_INTERVAL };
                self.renewed = self.queue.renewed(ticket);
                self.renew_at = Instant::now() + interval;
            }
            return Ok(ticket);
        }
    }

    /// Stores the queue unless another client has changed it, and reads it back. Returns whether it was stored.
    async fn write(&mut self, ticket: Ticket) -> Result<bool, RequestError> {
        let operation = match self.queue.encode(ticket) {
            Some(value) => put_lock(&self.queue_key, &value, QUEUE_TTL),
            None => delete(&self.queue_key),
        };
        let mut txn = if_revision(&self.queue_key, self.queue.revision(), operation);
        txn.then.push(get(&self.queue_key));
        txn.otherwise.push(get(&self.queue_key));
        self.execute(&txn).await
    }

    /// Executes a transaction that ends with a read of the queue. Returns whether its comparison held.
    async fn execute(&mut self, txn: &Txn) -> Result<bool, RequestError> {
        let outcome = self.queue_cluster.execute(txn).await?;
        self.queue.update(outcome.results.last().ok_or(InvalidResponse::Field("results"))?);
        Ok(outcome.succeeded)
    }

    /// Waits until `key` does not match `tag`, or the next renewal is due. Returns at once without a tag.
    async fn poll(&self, cluster: &Cluster, key: &[u8], tag: Option<&str>) -> Result<Response, RequestError> {
        let wait = self.renew_at.saturating_duration_since(Instant::now());
        let mut request = Request::head(key).query("wait", &format!("{}ms", wait.as_millis() + 1));
        if let Some(tag) = tag {
            request = request.header(IF_NONE_MATCH, tag);
        }
        let policy = cluster.retry_policy();
        let attempt_timeout = policy.attempt_timeout.saturating_add(wait);
        cluster.with_retry_policy(RetryPolicy { attempt_timeout, ..policy }).send(request).await
    }
}

/// Returns the key of a lock's queue. A hash replaces the end of a lock key that leaves no room for the suffix.
fn queue_key(lock_key: &[u8]) -> Vec<u8> {
    let room = MAX_KEY_BYTES - QUEUE_SUFFIX.len();
    let mut key = lock_key.to_vec();
    if key.len() > room {
        let hash = URL_SAFE.encode(digest(&SHA256, lock_key));
        key.truncate(room - hash.len());
        key.extend_from_slice(hash.as_bytes());
    }
    key.extend_from_slice(QUEUE_SUFFIX);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lock_key_has_the_same_queue_as_in_python() {
        assert_eq!(queue_key(&[b'k'; 1011]), ("k".repeat(1011) + "#dunlin-queue").into_bytes());
        let hashed = "k".repeat(967) + "pxOWO8VCDhvPXLCdoZokpntlzCy0Y0_jGuTS3f_gS2I=#dunlin-queue";
        assert_eq!(queue_key(&[b'k'; 1012]), hashed.into_bytes());
    }
}
