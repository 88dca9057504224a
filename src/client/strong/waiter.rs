//! The queue that orders the clients that wait for a lock. The Python client uses the same keys.
//!
//! A waiter writes the queue key, and takes the revision as its ticket. It then keeps a waiter key alive, and waits until
//! no waiter key has a lower ticket. Waiter keys sort by descending ticket, so a listing starts at the nearest one.

use crate::operation::{delete, get, if_revision, put, touch};
use crate::request::Request;
use crate::{Cluster, RequestError, RetryPolicy};
use dunlin_api::{Item, Page, Txn};
use dunlin_model::base::limits::MAX_KEY_BYTES;
use hyper::header::IF_NONE_MATCH;
use hyper::{Method, StatusCode};
use std::time::{Duration, Instant};

/// The queue key is the key of the lock with this suffix.
const QUEUE_SUFFIX: &[u8] = b"#dunlin-queue";

/// The TTL of the queue key and of waiter keys. A crashed waiter delays its successor for at most this long.
const WAITER_TTL: Duration = Duration::from_secs(5);

/// The duration of one long poll, and the time between the renewals of a waiter key.
const POLL_TIME: Duration = Duration::from_millis(1500);

/// The number of waiter keys in one page of a listing.
const PAGE_KEYS: &str = "32";

/// One client's position in the queue of a lock.
pub(super) struct Waiter<'a> {
    cluster: &'a Cluster,
    lock_key: &'a [u8],
    queue_key: Vec<u8>,
    ticket: Option<u64>,
    renew_at: Instant,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(cluster: &'a Cluster, lock_key: &'a [u8]) -> Self {
        let queue_key = [lock_key, QUEUE_SUFFIX].concat();
        Waiter { cluster, lock_key, queue_key, ticket: None, renew_at: Instant::now() }
    }

    pub(super) async fn is_queue_empty(&self) -> Result<bool, RequestError> {
        Ok(!self.has_queue() || self.cluster.send(Request::head(&self.queue_key)).await?.status != StatusCode::OK)
    }

    /// Joins the queue if necessary. Returns when all earlier waiters have left it, and the lock has no holder.
    pub(super) async fn await_turn(&mut self) -> Result<(), RequestError> {
        if self.ticket.is_none() && self.has_queue() {
            self.ticket = self.cluster.apply(put(&self.queue_key, "", WAITER_TTL)).await?.revision;
        }
        self.renew().await?;
        self.await_predecessors().await?;
        self.await_absence(self.lock_key).await
    }

    /// Deletes the waiter key. After a failure, it expires.
    pub(super) async fn leave(&self) {
        if let Some(ticket) = self.ticket {
            let _ = self.cluster.without_retries().apply(delete(&self.waiter_key(ticket))).await;
        }
    }

    /// Deletes the queue key if no client has joined after this one. After a failure, it expires.
    pub(super) async fn delete_queue_if_last(&self) {
        if let Some(ticket) = self.ticket {
            let txn = if_revision(&self.queue_key, ticket, delete(&self.queue_key));
            let _ = self.cluster.without_retries().execute(&txn).await;
        }
    }

    fn has_queue(&self) -> bool {
        self.waiter_key(0).len() <= MAX_KEY_BYTES
    }

    fn waiter_key(&self, ticket: u64) -> Vec<u8> {
        [&self.queue_key, format!("/{:016x}", u64::MAX - ticket).as_bytes()].concat()
    }

    /// Writes the waiter key if that is due. A waiter whose key has expired thereby returns to its position.
    async fn renew(&mut self) -> Result<(), RequestError> {
        let Some(ticket) = self.ticket else { return Ok(()) };
        if Instant::now() < self.renew_at {
            return Ok(());
        }
        for operation in [put(&self.waiter_key(ticket), "", WAITER_TTL), touch(&self.queue_key, WAITER_TTL)] {
            self.cluster.execute(&Txn { then: vec![operation], ..Txn::default() }).await?;
        }
        self.renew_at = Instant::now() + POLL_TIME;
        Ok(())
    }

    async fn await_predecessors(&mut self) -> Result<(), RequestError> {
        let Some(ticket) = self.ticket else { return Ok(()) };
        let listing = Request::raw(Method::GET, "/kv").query_bytes("prefix", &self.queue_key).query("limit", PAGE_KEYS);
        let mut request = listing.clone().query_bytes("start", &self.waiter_key(ticket.saturating_sub(1)));
        loop {
            let Page { items, next, .. } = self.cluster.send(request).await?.parse()?;
            let mut keys: Vec<_> = items.iter().filter_map(Item::key_bytes).collect();
            while let Some(nearest) = keys.first() {
                self.await_absence(nearest).await?;
                // That waiter may have left before its turn. Reading the keys is much faster than listing them again.
                let reads = Txn { then: keys.iter().map(|key| get(key)).collect(), ..Txn::default() };
                let mut results = self.cluster.execute(&reads).await?.results.into_iter();
                keys.retain(|_| results.next().is_some_and(|result| result.status == StatusCode::OK));
            }
            let Some(cursor) = next else { return Ok(()) };
            request = listing.clone().query("cursor", &cursor);
        }
    }

    async fn await_absence(&mut self, key: &[u8]) -> Result<(), RequestError> {
        let policy = self.cluster.retry_policy();
        let attempt_timeout = policy.attempt_timeout.saturating_add(POLL_TIME);
        let polling = self.cluster.with_retry_policy(RetryPolicy { attempt_timeout, ..policy });
        let poll = Request::head(key).query("wait", &format!("{}ms", POLL_TIME.as_millis())).header(IF_NONE_MATCH, "*");
        loop {
            self.renew().await?;
            if polling.send(poll.clone()).await?.status == StatusCode::NOT_FOUND {
                return Ok(());
            }
        }
    }
}
