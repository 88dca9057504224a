//! Locks the prefix of an exclusive transaction in the partitions of its keys, and renews its record (exclusive rule).

use super::commit;
use crate::node::strong::consensus::executor::{Io, lock};
use crate::node::strong::consensus::request::{Request, as_unwritten};
use crate::replication::{Failure, OtherWriters, RecordStep, Step, StepResult, TransactionError};
use dunlin_model::base::limits::TRANSACTION_LEASE;
use dunlin_model::base::{KeyPrefix, Tenant, Time};
use dunlin_model::register::{Attempt, PrefixLock};
use dunlin_model::ring::PartitionId;
use futures_channel::oneshot;
use futures_util::future::{Either, join_all, maybe_done, select};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Number of partitions in which a shard starts to lock or release prefixes at once. More would delay other requests.
const PARTITIONS_PER_GROUP: usize = 64;

/// The next group starts after this long at the latest, so that distant replicas do not multiply the total time.
const GROUP_INTERVAL: Duration = Duration::from_millis(15);

/// Time limit for aborting a record, and for releasing prefixes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(4);

/// A locked prefix. Dropping it ends the renewals and releases the prefix.
pub(super) struct Exclusive {
    attempt: Attempt,
    lease: Arc<Mutex<Lease>>,
    _release: oneshot::Sender<()>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lease {
    /// The last successful renewal began at this time.
    Renewed(Time),
    Lost,
}

/// Removes the prefix locks of ended transactions. One step serves all that are waiting. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct PrefixReleaser(Arc<Mutex<Releases>>);

#[derive(Debug, Default)]
struct Releases {
    /// Bounded by the limit on prefix locks: a partition grants new ones only as fast as it is visited.
    waiting: BTreeMap<PartitionId, BTreeSet<Attempt>>,
    is_running: bool,
}

impl Exclusive {
    /// Locks the first partition before the others, so that only one of two competing transactions proceeds.
    pub(super) async fn acquire(
        request: &Request,
        releaser: PrefixReleaser,
        tenant: Tenant,
        prefix: &KeyPrefix,
        writers: OtherWriters,
    ) -> Result<Exclusive, Failure> {
        let io = request.io();
        let view = request.io().view();
        // A pause may span several strong namespaces. It does not affect the eventual keys between them.
        let inner = view
            .layouts
            .newest()
            .strong
            .prefixes
            .iter()
            .find(|strong| strong.as_bytes().starts_with(prefix.as_bytes()));
        let (started, strong) = match writers {
            OtherWriters::Fail => (Attempt::EXCLUSIVE, prefix),
            OtherWriters::Wait => (Attempt::PAUSING, inner.unwrap_or(prefix)),
        };
        request.check_strong(strong.as_bytes())?;
        let lease = Arc::new(Mutex::new(Lease::Renewed(io.now().time)));
        let local = view.layouts.partition_of_prefix(prefix.as_bytes());
        let (attempt, _) = commit::open(&request.with_priority(started), local, None).await?;
        let (first, first_lock) = match local {
            Some(partition) => (partition, PrefixLock::Local(prefix.clone(), tenant)),
            None => (PartitionId(0), PrefixLock::Full(prefix.clone(), tenant)),
        };
        let granted = match request.step_past_prefixes(first, Step::LockPrefix(attempt, first_lock)).await {
            Ok(granted) => granted,
            Err(failure) => {
                commit::end_record(io, attempt, RecordStep::Abort);
                return Err(as_unwritten(failure));
            }
        };
        let (release, released) = oneshot::channel();
        io.spawn(hold(io.clone(), attempt, local, Arc::clone(&lease), released, releaser));
        let locked = match granted {
            StepResult::Writers(writers) => end_writers(request, first, writers).await,
            _ => lock_other_partitions(request, attempt, prefix).await,
        };
        if let Err(failure) = locked {
            // The locks must not refuse the client's next write. After a failure, `hold` tries again.
            let _ = request.record(attempt, RecordStep::Abort).await;
            return Err(as_unwritten(failure));
        }
        Ok(Exclusive { attempt, lease, _release: release })
    }

    pub(super) fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// Returns whether a renewal has found that other clients can write the prefix again, or none has succeeded for long.
    pub(super) fn is_lost(&self, io: &Io) -> bool {
        !matches!(*lock(&self.lease), Lease::Renewed(at) if io.now().time < at + 2 * TRANSACTION_LEASE)
    }

    /// Fails unless the prefix is still locked. That needs no step while the lease is fresh and no writer may end it.
    pub(super) async fn confirm(&self, request: &Request) -> Result<(), Failure> {
        let is_stale =
            matches!(*lock(&self.lease), Lease::Renewed(at) if at + TRANSACTION_LEASE / 2 < request.io().now().time);
        if is_stale || self.attempt.started == Attempt::PAUSING {
            renew(request, self.attempt, &self.lease).await.map_err(as_unwritten)?;
        }
        if self.is_lost(request.io()) { Err(TransactionError::Conflict.into()) } else { Ok(()) }
    }
}

async fn lock_other_partitions(request: &Request, attempt: Attempt, prefix: &KeyPrefix) -> Result<(), Failure> {
    let others: Vec<_> = request.io().view().layout().partitioning.all().skip(1).collect();
    let step = Step::LockPrefix(attempt, PrefixLock::hashed(attempt, prefix.as_bytes()));
    step_each(request, &others, |_| step.clone()).await
}

/// Ends those of `writers` that could commit without noticing a new local prefix lock in `partition` (local-prefix rule).
async fn end_writers(request: &Request, partition: PartitionId, writers: BTreeSet<Attempt>) -> Result<(), Failure> {
    let mut ends = Vec::new();
    for writer in writers {
        if request.record_partition(writer) != partition {
            let abort_at = if writer.started == Attempt::EXCLUSIVE { Time::NEVER } else { Time(0) };
            ends.push(request.await_end(writer, abort_at));
        }
    }
    join_all(ends).await.into_iter().try_for_each(|result| result.map(drop))
}

/// Runs a step in each of `partitions`, in groups. Returns the first failure after all have ended.
async fn step_each(
    request: &Request,
    partitions: &[PartitionId],
    step: impl Fn(PartitionId) -> Step,
) -> Result<(), Failure> {
    let io = request.io();
    let mut groups = Vec::new();
    for group in partitions.chunks(PARTITIONS_PER_GROUP) {
        let steps: Vec<_> =
            group.iter().map(|partition| request.step_past_prefixes(*partition, step(*partition))).collect();
        let mut steps = Box::pin(maybe_done(join_all(steps)));
        select(&mut steps, pin!(io.sleep_until(io.after(GROUP_INTERVAL)))).await;
        groups.push(steps);
    }
    join_all(groups.iter_mut().collect::<Vec<_>>()).await;
    groups.iter_mut().filter_map(|steps| steps.as_mut().take_output()).flatten().try_for_each(|result| result.map(drop))
}

async fn renew(request: &Request, attempt: Attempt, lease: &Mutex<Lease>) -> Result<(), Failure> {
    let began = request.io().now().time;
    let found = request.record(attempt, RecordStep::Renew).await?.map_or(Lease::Lost, |_| Lease::Renewed(began));
    let mut lease = lock(lease);
    *lease = found.max(*lease);
    Ok(())
}

/// Renews a record until `released` completes, then releases its prefix in the `local` partition or else in all.
async fn hold(
    io: Io,
    attempt: Attempt,
    local: Option<PartitionId>,
    lease: Arc<Mutex<Lease>>,
    mut released: oneshot::Receiver<()>,
    releaser: PrefixReleaser,
) {
    while let Either::Right(_) = select(&mut released, pin!(io.sleep_until(io.after(TRANSACTION_LEASE / 4)))).await {
        let request = Request::new(&io, TRANSACTION_LEASE);
        let lease = Arc::clone(&lease);
        // Renewals overlap, so that one lost message does not use up the lease.
        io.spawn(async move { drop(renew(&request, attempt, &lease).await) });
    }
    // After a failure, the lease ends and the sweep releases the prefix.
    if Request::new(&io, RELEASE_TIMEOUT).record(attempt, RecordStep::Abort).await.is_ok() {
        match local {
            // The releaser may be waiting for unrelated partitions.
            Some(partition) => {
                _ = Request::new(&io, RELEASE_TIMEOUT).step(partition, Step::ReleasePrefixes([attempt].into())).await
            }
            None => releaser.release(&io, attempt, io.view().layout().partitioning.all()),
        }
    }
}

impl PrefixReleaser {
    /// Starts to remove the prefix locks of an attempt that has ended. After a failure, the sweep calls this again.
    pub(crate) fn release(&self, io: &Io, attempt: Attempt, partitions: impl Iterator<Item = PartitionId>) {
        let mut releases = lock(&self.0);
        for partition in partitions {
            releases.waiting.entry(partition).or_default().insert(attempt);
        }
        if !std::mem::replace(&mut releases.is_running, true) {
            io.spawn(self.clone().run(io.clone()));
        }
    }

    async fn run(self, io: Io) {
        loop {
            let partitions: Vec<_> = lock(&self.0).waiting.keys().copied().collect();
            if partitions.is_empty() {
                lock(&self.0).is_running = false;
                return;
            }
            let take = |partition| Step::ReleasePrefixes(lock(&self.0).waiting.remove(&partition).unwrap_or_default());
            // The sweep releases any lock that remains.
            let _ = step_each(&Request::new(&io, RELEASE_TIMEOUT), &partitions, take).await;
        }
    }
}
