//! The requests of one holder of a lock, and the timing of its renewals.

use crate::operation::base64;
use crate::request::Request;
use crate::request_error::Problem;
use crate::request_limit::CallKind;
use crate::{Cluster, InDoubt, RequestError, RetryPolicy};
use dunlin_api::{AcquireLock, LockLease, ReleaseLock, RenewLock};
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::Method;
use serde::Serialize;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// How long one request waits for the lock. A longer wait would hide a node that hangs.
const WAIT_PER_REQUEST: Duration = Duration::from_secs(2);

/// The time between the attempts of a waiter that may not wait at a node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// While a renewal is overdue, this many attempts start per renewal interval, each on the next node.
const ATTEMPTS_PER_INTERVAL: u32 = 4;

/// The shortest time between two attempts to renew a lease.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

/// The key of a lock, and the text that identifies this client.
#[derive(Debug, Clone)]
pub(super) struct Holder {
    cluster: Cluster,
    key: Vec<u8>,
    name: String,
    ttl: Duration,
}

/// A granted lease, in the time of this process.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    pub(super) revision: u64,
    /// The time between renewals.
    pub(super) interval: Duration,
    renew_at: Instant,
    /// When the lease counts as lost. That is one interval before it can expire, which leaves its holder time to stop.
    pub(super) deadline: Instant,
}

impl Holder {
    pub(super) fn new(cluster: &Cluster, key: &[u8], ttl: Duration) -> Holder {
        // All requests of a lock are safe to repeat.
        let cluster = cluster.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Retry, ..cluster.retry_policy() });
        Holder { cluster, key: key.into(), name: format!("{:032x}", rand::random::<u128>()), ttl }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Waits for the lock. After a failure, the holder can still have the lock or a place in its queue.
    pub(super) async fn acquire(&self) -> Result<Lease, RequestError> {
        let policy = self.cluster.retry_policy();
        let attempt_timeout = policy.attempt_timeout.saturating_add(WAIT_PER_REQUEST);
        let cluster = self.cluster.with_retry_policy(RetryPolicy { attempt_timeout, ..policy });
        let limit = cluster.request_limit();
        let started = Instant::now();
        let mut place = None;
        loop {
            place = place.or_else(|| limit.try_wait());
            let kind = if place.is_some() { CallKind::Waiter } else { CallKind::Limited };
            let admitted = cluster.clone().admitted(None, kind).await?;
            let body = AcquireLock {
                key: None,
                key_b64: base64(&self.key),
                holder: self.name.clone(),
                ttl: Some(self.ttl.into()),
                wait: place.is_some().then(|| WAIT_PER_REQUEST.into()),
                keep_place: place.is_some(),
            };
            let sent_at = Instant::now();
            // For a read, a 409 is a result.
            let response = admitted.send(request("acquire", &body).read_only()).await?;
            drop(admitted);
            if response.status.is_success() {
                let lease = Lease::new(response.parse()?, sent_at);
                // After a slow response, the next request renews the lease.
                if Instant::now() + 2 * lease.interval < lease.deadline {
                    return Ok(lease);
                }
            } else if response.code().as_deref() != Some("lock_held") {
                return Err(RequestError::Refused(Problem::parse(&response)));
            } else if let Some(problem) = response.problem().filter(|problem| problem.retryable == Some(false))
                && started.elapsed() >= self.ttl
            {
                return Err(RequestError::invalid_argument(&problem.detail));
            } else if place.is_none() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Renews the lease until it is lost, and publishes each new deadline. An attempt does not wait for earlier ones,
    /// because their nodes may hang.
    pub(super) async fn keep(self, mut lease: Lease, deadline: watch::Sender<Instant>) {
        let mut attempts = FuturesUnordered::new();
        let mut turn = 0;
        let mut retry_at = lease.renew_at;
        loop {
            tokio::select! {
                biased;
                () = sleep_until(lease.deadline) => return,
                Some(result) = attempts.next() => match result {
                    Ok(Some(renewed @ Lease { revision, .. })) if revision == lease.revision => {
                        lease = std::cmp::max_by_key(lease, renewed, |lease| lease.deadline);
                        deadline.send_replace(lease.deadline);
                    }
                    Ok(_) => return,
                    Err(_) => {}
                },
                () = sleep_until(retry_at.max(lease.renew_at)) => {
                    attempts.push(self.renew(self.cluster.preferring(turn).without_retries()));
                    turn += 1;
                    retry_at = Instant::now() + (lease.interval / ATTEMPTS_PER_INTERVAL).max(MIN_INTERVAL);
                }
            }
        }
    }

    pub(super) async fn release(&self) -> Result<(), RequestError> {
        self.cluster.send(self.release_request()).await.map(drop)
    }

    /// Undoes an acquisition that has failed or was canceled. If this fails too, the lock or the place expires.
    pub(super) async fn give_up(&self) {
        _ = self.cluster.without_retries().send(self.release_request()).await;
    }

    fn release_request(&self) -> Request {
        request("release", &ReleaseLock { key: None, key_b64: base64(&self.key), holder: self.name.clone() })
    }

    /// Returns `None` if the lock is lost.
    async fn renew(&self, cluster: Cluster) -> Result<Option<Lease>, RequestError> {
        let body = RenewLock { key: None, key_b64: base64(&self.key), holder: self.name.clone(), ttl: self.ttl.into() };
        let sent_at = Instant::now();
        match cluster.send(request("renew", &body)).await {
            Ok(response) => Ok(Some(Lease::new(response.parse()?, sent_at))),
            Err(RequestError::Refused(problem)) if problem.code == "lock_lost" => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Lease {
    fn new(granted: LockLease, sent_at: Instant) -> Lease {
        let start = sent_at + Duration::from_millis(granted.waited_ms);
        let interval = Duration::from_millis(granted.renew_after_ms);
        let deadline = start + Duration::from_millis(granted.ttl_ms).saturating_sub(interval);
        Lease { revision: granted.revision, interval, renew_at: start + interval, deadline }
    }
}

fn request(action: &str, body: &impl Serialize) -> Request {
    Request::raw(Method::POST, format!("/locks/{action}")).json(body)
}
