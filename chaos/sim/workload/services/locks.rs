//! A client that takes a lock, renews it in time or too late, and releases or abandons it.

use super::lock_keys::{Activity, SimKeys};
use super::shared::Progress;
use crate::checkers::{Holder, Lease};
use crate::config::STRONG_PREFIX;
use crate::workload::bulk::{ClusterIo, NodeIo};
use bytes::Bytes;
use dunlin_core::locks::{AfterWait, Grant, Lock, LockError};
use dunlin_model::base::Time;
use std::time::Duration;

/// The probability that a holder never releases its lock, as if it had crashed.
const ABANDONED: f64 = 0.1;

/// The probability that a holder uses the second of the two locks.
const SECOND_LOCK: f64 = 0.15;

/// One holder's use of one lock.
pub(super) struct Contender<'a> {
    cluster: &'a ClusterIo,
    progress: &'a Progress,
    epoch: usize,
    name: Bytes,
    /// All requests have the same TTL, because a delayed one could otherwise shorten the lease.
    ttl_ms: u64,
    activity: Activity,
    observed: Holder,
}

impl<'a> Contender<'a> {
    /// No other holder may have this `name`.
    pub(super) fn new(cluster: &'a ClusterIo, progress: &'a Progress, name: String) -> Self {
        let epoch = progress.epoch.get();
        let lock = format!("{STRONG_PREFIX}lock-{epoch}-{}", u8::from(cluster.chance(SECOND_LOCK)));
        let observed = Holder { lock, arrived: cluster.now(), ..Holder::default() };
        let ttl_ms = cluster.pick(&[1_000, 5_000]);
        Contender { cluster, progress, epoch, name: name.into(), ttl_ms, activity: Activity::default(), observed }
    }

    /// Makes a few attempts to get the lock, and uses it at random.
    pub(super) async fn run(mut self) -> Holder {
        let mut grant = None;
        for remaining in (0..self.cluster.pick(&[1, 1, 2, 4])).rev() {
            let wait = Duration::from_millis(self.cluster.pick(&[0, 300, 2_000, 6_000]));
            grant = self.acquire(wait, if remaining > 0 { AfterWait::KeepPlace } else { AfterWait::Leave }).await;
            if grant.is_some() {
                break;
            }
        }
        if let Some(grant) = grant {
            self.hold(grant).await;
        }
        if !self.cluster.chance(ABANDONED) {
            self.release().await;
        }
        self.observed
    }

    /// Waits for as long as it takes to get the lock, and releases it.
    pub(super) async fn run_until_granted(mut self) -> Holder {
        while self.acquire(Duration::from_secs(5), AfterWait::KeepPlace).await.is_none() {
            self.cluster.sleep(Duration::from_millis(100)).await;
        }
        self.release().await;
        self.observed
    }

    async fn begin(&self) -> Option<(NodeIo, Lock<SimKeys>)> {
        let node = self.progress.connect(self.cluster, self.epoch).await?;
        let lock = self.activity.lock(&node, &self.observed.lock, self.name.clone());
        Some((node, lock))
    }

    async fn acquire(&mut self, wait: Duration, after_wait: AfterWait) -> Option<Grant> {
        let (node, lock) = self.begin().await?;
        let sent = self.cluster.now();
        let result = node.until_exit(lock.acquire(self.ttl_ms, wait, after_wait, std::future::pending())).await;
        let grant = result.as_ref().and_then(|result| result.as_ref().ok().copied());
        let mut course = self.activity.course();
        course.is_disturbed |= result.is_none();
        // After its wait, a request may be leaving the queue.
        let until = course.undisturbed_until.map(|until| until.min(sent + wait));
        self.observed.queued = course.joined.zip(until);
        self.observed.was_disturbed = course.is_disturbed;
        self.cluster.count(match (grant, course.joined) {
            (Some(_), Some(_)) if !course.is_disturbed => "lock: granted in turn",
            (Some(_), _) => "lock: granted",
            (None, _) => "lock: not granted",
        });
        drop(course);
        self.record(sent, grant?);
        grant
    }

    async fn hold(&mut self, grant: Grant) {
        for _ in 0..self.cluster.pick(&[0, 1, 1, 3]) {
            let pause_ms = self.cluster.pick(&[10, 10, 200, grant.renew_after_ms, grant.ttl_ms + 500]);
            self.cluster.sleep(Duration::from_millis(pause_ms)).await;
            let Some((node, lock)) = self.begin().await else { return };
            let sent = self.cluster.now();
            match node.until_exit(lock.renew(self.ttl_ms)).await {
                Some(Ok(grant)) => {
                    self.cluster.count("lock: renewed");
                    self.record(sent, grant);
                }
                Some(Err(LockError::Lost)) => {
                    self.cluster.count("lock: lost");
                    self.observed.lost = Some(self.cluster.now());
                    return;
                }
                _ => {}
            }
        }
    }

    /// A client also releases a lock that it has lost or never had. That must not affect the holder.
    async fn release(&mut self) {
        let Some((node, lock)) = self.begin().await else { return };
        self.observed.released = Some(self.cluster.now());
        node.until_exit(lock.release()).await;
    }

    fn record(&mut self, sent: Time, grant: Grant) {
        let start = sent + Duration::from_millis(grant.waited_ms);
        let end = start + Duration::from_millis(grant.ttl_ms);
        self.observed.leases.push(Lease { revision: grant.revision, start, end, received: self.cluster.now() });
    }
}
