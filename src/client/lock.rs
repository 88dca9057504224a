//! A lock with a lease, on a strong key.

use super::cluster::{Cluster, RetryPolicy};
use super::request::{Request, Response};
use super::request_error::{Problem, RequestError};
use super::retry::InDoubt;
use dunlin_api::header;
use hyper::StatusCode;
use hyper::header::IF_NONE_MATCH;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

/// Mean pause after a failed attempt to acquire or renew a lock.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The duration of one long poll for the release of a lock. If the node hangs, the client notices after this time.
const RELEASE_WAIT: Duration = Duration::from_secs(5);

/// A lock is renewed this many times per TTL. It counts as lost one such interval before it can expire, which leaves
/// its holder time to stop.
const RENEWALS_PER_TTL: u32 = 5;

/// A held lock. A background task renews it until it is released or dropped; a dropped lock expires after its TTL.
///
/// A paused process can lose its lock without noticing in time. Pass [`Lock::revision`] to the protected resource as a
/// fencing token, and let that reject lower tokens than it has seen.
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    revision: u64,
    renewal: JoinHandle<()>,
    /// Closed when the renewal ends.
    renewal_ended: watch::Receiver<()>,
}

/// The key of a lock, and the value that identifies this holder.
#[derive(Debug, Clone)]
struct Lease {
    cluster: Cluster,
    key: Vec<u8>,
    holder: String,
    ttl: Duration,
}

impl Lock {
    /// Waits until the strong key `key` has no value, and takes it for `ttl` at a time. Waiting clients are not served in
    /// order. If the future is dropped, a lock that was just taken expires.
    ///
    /// Fails with the code `not_strong` for an eventual key, and if the key cannot be read within the retry time.
    pub async fn acquire(cluster: &Cluster, key: &[u8], ttl: Duration) -> Result<Lock, RequestError> {
        let cluster = cluster.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Report, ..cluster.retry_policy() });
        let lease = Lease { cluster, key: key.into(), holder: format!("{:032x}", rand::random::<u128>()), ttl };
        loop {
            let current = lease.read().await?;
            // The key has this holder if a write with an unknown outcome has taken effect.
            if current.status == StatusCode::NOT_FOUND || lease.is_held(&current) {
                match lease.write(&current).await {
                    Ok((revision, lost_at)) if Instant::now() < lost_at => {
                        let (renewing, renewal_ended) = watch::channel(());
                        let renewal = tokio::spawn(lease.clone().renew(lost_at, renewing));
                        return Ok(Lock { lease, revision, renewal, renewal_ended });
                    }
                    Err(RequestError::Refused(problem)) if !matches!(problem.status.as_u16(), 412 | 423) => {
                        return Err(RequestError::Refused(problem));
                    }
                    _ => {}
                }
            } else if lease.await_release().await.is_ok() {
                continue;
            }
            sleep(RETRY_DELAY.mul_f64(rand::random_range(0.5..1.5))).await;
        }
    }

    /// Returns the fencing token. It is higher than that of every earlier holder.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Completes once the key was deleted or overwritten, or could not be renewed. In the last case, no other client can
    /// acquire the lock for another [`Lock::grace_period`].
    pub async fn lost(&self) {
        // No value is ever sent, so this returns when the sender is dropped.
        let _ = self.renewal_ended.clone().changed().await;
    }

    /// Returns the time between a failed renewal and the earliest expiry of the lock.
    pub fn grace_period(&self) -> Duration {
        self.lease.ttl / RENEWALS_PER_TTL
    }

    /// Releases the lock, unless another client holds it by now. After an error, it expires.
    pub async fn release(self) -> Result<(), RequestError> {
        self.renewal.abort();
        loop {
            let current = self.lease.read().await?;
            if !self.lease.is_held(&current) {
                return Ok(());
            }
            match self
                .lease
                .cluster
                .send(Request::delete(&self.lease.key).context(current.context().unwrap_or_default()))
                .await
            {
                // A renewal that was in flight has changed the key.
                Err(RequestError::Refused(problem)) if problem.status == StatusCode::PRECONDITION_FAILED => {}
                result => return result.map(drop),
            }
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

impl Lease {
    async fn read(&self) -> Result<Response, RequestError> {
        let response = self.cluster.send(Request::get(&self.key)).await?;
        if response.header(header::CONSISTENCY) == Some("strong") {
            return Ok(response);
        }
        let detail = "a lock needs a key in a strong namespace; create one with `dunlin namespace set PREFIX --consistency strong`";
        Err(RequestError::Refused(Problem {
            status: StatusCode::BAD_REQUEST,
            code: "not_strong".into(),
            detail: detail.into(),
        }))
    }

    /// Returns when the key has no value, or after [`RELEASE_WAIT`].
    async fn await_release(&self) -> Result<Response, RequestError> {
        let policy = self.cluster.retry_policy();
        let policy = RetryPolicy { attempt_timeout: policy.attempt_timeout.saturating_add(RELEASE_WAIT), ..policy };
        let request = Request::head(&self.key).query("wait", &format!("{}ms", RELEASE_WAIT.as_millis()));
        self.cluster.with_retry_policy(policy).send(request.header(IF_NONE_MATCH, "*")).await
    }

    fn is_held(&self, current: &Response) -> bool {
        current.status == StatusCode::OK && current.body == self.holder
    }

    /// Writes the key if it is still in the state `current`. Returns its revision, and when the lock counts as lost.
    async fn write(&self, current: &Response) -> Result<(u64, Instant), RequestError> {
        let lost_at = Instant::now() + (self.ttl - self.ttl / RENEWALS_PER_TTL);
        let request = Request::put(&self.key, self.holder.clone()).query("ttl", &format!("{}ms", self.ttl.as_millis()));
        let written = self.cluster.send(request.context(current.context().unwrap_or_default())).await?;
        let revision = written.header(header::REVISION).and_then(|text| text.parse().ok());
        Ok((revision.ok_or_else(|| RequestError::OutcomeUnknown("the response has no revision".into()))?, lost_at))
    }

    /// Renews the lock until it is lost, and then drops `_renewing`.
    async fn renew(self, mut lost_at: Instant, _renewing: watch::Sender<()>) {
        while let Ok(Some(later)) = timeout_at(lost_at, self.renew_once()).await {
            lost_at = later;
        }
    }

    /// Waits for the renewal interval, and retries until the lock is renewed. Returns `None` if it has another holder.
    async fn renew_once(&self) -> Option<Instant> {
        sleep(self.ttl / RENEWALS_PER_TTL).await;
        loop {
            if let Ok(current) = self.read().await {
                if !self.is_held(&current) {
                    return None;
                }
                if let Ok((_, lost_at)) = self.write(&current).await {
                    return Some(lost_at);
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
