//! Two-phase commit over strong keys, in the style of Percolator (Peng and Dabek, "Large-scale Incremental Processing
//! Using Distributed Transactions and Notifications", 2010). One attempt commits a batch of transactions.
//!
//! ```text
//! open a record -> lock all keys -> decide (the commit) -> respond -> release the locks -> remove the record
//! ```
//!
//! The coordinator has no durable state. If it stops, other requests and the sweep finish its work from the record.

use super::queue::{Executed, MAX_BATCH_BYTES, Member, NextBatch};
use crate::node::context::NodeEvent;
use crate::node::strong::consensus::evaluate::{Values, evaluate_once, record_bytes};
use crate::node::strong::consensus::executor::Io;
use crate::node::strong::consensus::recorder::count_changes;
use crate::node::strong::consensus::request::{Request, as_unwritten};
use crate::replication::{Failure, Opening, RecordStep, Step, StepResult, Transaction, TransactionError};
use dunlin_model::base::limits::MAX_TRANSACTION_VALUE_BYTES;
use dunlin_model::base::{Key, KeyPrefix, Time};
use dunlin_model::register::{Attempt, Author, Decision, TransactionRecord, are_several, decided_keys, decision_bytes};
use dunlin_model::ring::PartitionId;
use futures_util::FutureExt;
use futures_util::future::{Either, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time limit for releasing the locks of an attempt. The sweep handles any that remain.
const FINISH_TIMEOUT: Duration = Duration::from_secs(4);

/// The next batch opens its record while a decision up to this size in bytes is released. Its locks would overtake the
/// release of a larger one.
const MAX_OVERLAPPED_BYTES: usize = 64 << 10;

/// The longest time for which an attempt that holds locks waits for a backup. Writers of its keys wait too.
const MAX_PAUSE_WITH_LOCKS: Duration = Duration::from_millis(250);

/// The reaction of an attempt to a key that another attempt has locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnConflict {
    Fail,
    WoundOrWait,
}

/// The result of locking the keys of a batch.
#[derive(Default)]
pub(super) struct Locked {
    values: Values,
    /// The first reserved revision of each key, or the reason that it may not be locked.
    revisions: BTreeMap<Key, Result<u64, Failure>>,
    /// The local prefix locks that cover keys outside the partition of the record, by their holders.
    prefix_locks: BTreeMap<Attempt, KeyPrefix>,
    /// When the locks of those keys were requested.
    requested_at: Time,
}

/// Creates the record of a new attempt. It must exist before any lock, or that lock would count as abandoned (record
/// rule). The record is in `partition`, or in any partition. With `first_lock`, the same step tries to lock that key of
/// `partition` for one write.
pub(super) async fn open(
    request: &Request,
    partition: Option<PartitionId>,
    first_lock: Option<(&Key, Opening)>,
) -> Result<(Attempt, StepResult), Failure> {
    let mut retry = 0;
    loop {
        let attempt = request.new_attempt(partition);
        let step = match first_lock {
            Some((key, opening)) => Step::Lock { key: key.clone(), attempt, writes: 1, opens_record: Some(opening) },
            None => Step::Record(attempt, RecordStep::Open),
        };
        let failure = match request.with_half_the_time().step(request.record_partition(attempt), step).await {
            Ok(result) => return Ok((attempt, result)),
            Err(failure) if failure.nothing_written() => return Err(as_unwritten(failure)),
            Err(failure) => failure,
        };
        end_record(request.io(), attempt, RecordStep::Abort);
        // The next attempt avoids the proposer that has not responded.
        if !request.pause_for_retry(retry).await {
            return Err(as_unwritten(failure));
        }
        retry += 1;
    }
}

/// Returns the key whose partition gets the record.
fn record_key(transaction: &Transaction) -> Option<&Key> {
    transaction.written_keys().pop_first().or_else(|| transaction.keys().pop_first())
}

/// Runs an attempt for one transaction, which fails as contended if it meets a lock.
pub(super) async fn run_alone(request: Request, member: Member, opening: Opening) {
    let key = record_key(member.transaction()).cloned();
    let partition = key.as_ref().map(|key| request.partition_of(key));
    let (attempt, result) = match open(&request, partition, key.as_ref().map(|key| (key, opening))).await {
        Ok(opened) => opened,
        Err(failure) => return member.respond(Err(failure)),
    };
    if let StepResult::KeyLocked(_) = result {
        request.io().emit(NodeEvent::TransactionAborted);
        end_record(request.io(), attempt, RecordStep::Abort);
        return member.respond(Err(TransactionError::Contended.into()));
    }
    let mut locked = Locked::default();
    if let Some(key) = key {
        locked.add(&key, Ok(result));
    }
    run_attempt(request, attempt, locked, vec![member], OnConflict::Fail).await;
}

/// Opens an attempt, and runs it for the transactions that are waiting by then.
pub(super) async fn run_batch(batch: NextBatch) {
    batch.await_previous().await;
    let Some(request) = batch.request() else { return batch.fail(&TransactionError::Contended.into()) };
    let partition = record_key(batch.first()).map(|key| request.partition_of(key));
    // A queued batch is worth the round that keeps its outcome known if the proposer fails.
    let attempt = match open(&request, partition, None).await {
        Ok((attempt, _)) => attempt,
        Err(failure) => return batch.fail(&failure),
    };
    let execute = |request, members| run_attempt(request, attempt, Locked::default(), members, OnConflict::WoundOrWait);
    if !batch.run(execute).await {
        end_record(request.io(), attempt, RecordStep::Abort);
    }
}

/// Executes `members` in order, responds to them, and starts to release their keys. They fail as
/// [`TransactionError::Contended`] if the attempt was aborted. Returns the members that exceed the size of a batch,
/// which never include the first.
pub(super) async fn run_attempt(
    request: Request,
    attempt: Attempt,
    mut locked: Locked,
    mut members: Vec<Member>,
    on_conflict: OnConflict,
) -> Vec<Member> {
    locked.lock_rest(&request.before_last_step(), attempt, &members, on_conflict).await;
    let excess = members.split_off(locked.count_fitting(&members));
    let mut ready = Vec::new();
    for member in members {
        let failure = member.transaction().keys().into_iter().find_map(|key| locked.revisions.get(key)?.clone().err());
        match failure {
            Some(failure) => member.respond(Err(failure)),
            None if member.claim() => ready.push(member),
            // The caller has given up.
            None => {}
        }
    }
    let io = request.io().clone();
    match commit(&request, attempt, &locked, ready).await {
        Ok(mut decision) => {
            decision.retain(|key, _| request.partition_of(key) != request.record_partition(attempt));
            if decision_bytes(&decision) > MAX_OVERLAPPED_BYTES {
                finish(&io, attempt, decision).await;
            } else {
                request.io().spawn(async move { finish(&io, attempt, decision).await });
            }
        }
        Err(failure) if failure.nothing_written() => {
            request.io().emit(NodeEvent::TransactionAborted);
            end_record(request.io(), attempt, RecordStep::Abort);
            // The sweep releases any lock that remains.
            let keys = locked.unchanged();
            request.io().spawn(async move { drop(release(&Request::new(&io, FINISH_TIMEOUT), attempt, keys).await) });
        }
        // The record decides, and other requests and the sweep release the locks accordingly. If it stayed open, they would
        // wait for it.
        Err(_) => end_record(&io, attempt, RecordStep::Abort),
    }
    excess
}

/// Returns all keys of `members`, each with the number of members that may write it.
fn count_writes(members: &[Member]) -> BTreeMap<&Key, u16> {
    let mut writes = BTreeMap::new();
    for transaction in members.iter().map(Member::transaction) {
        let written = transaction.written_keys();
        for key in transaction.keys() {
            let count = writes.entry(key).or_default();
            if written.contains(key) {
                *count += 1;
            }
        }
    }
    writes
}

/// Decides, and responds to the members. Those that an exclusive transaction refuses are left out.
async fn commit(
    request: &Request,
    attempt: Attempt,
    locked: &Locked,
    mut members: Vec<Member>,
) -> Result<Decision, Failure> {
    while !members.is_empty() {
        let (decision, results) = locked.evaluate(request.io(), &members);
        let decided = match locked.resolve_prefixes(request, &decision).await {
            Ok(()) => decide(request, attempt, decision.clone()).await,
            Err(failure) => Err(as_unwritten(failure)),
        };
        let mut remaining = Vec::new();
        for (member, (result, changed)) in members.into_iter().zip(results) {
            match &decided {
                Ok(()) => member.respond(result),
                Err(Failure::Transaction(TransactionError::Locked(prefix)))
                    if !changed.iter().any(|key| key.as_bytes().starts_with(prefix.as_bytes())) =>
                {
                    remaining.push(member)
                }
                Err(failure) => member.respond(Err(failure.clone())),
            }
        }
        if remaining.is_empty() {
            return decided.map(|()| decision);
        }
        members = remaining;
    }
    Err(TransactionError::Contended.into())
}

impl Locked {
    /// Locks all remaining keys, also those that are only read (lock rule).
    async fn lock_rest(&mut self, request: &Request, attempt: Attempt, members: &[Member], on_conflict: OnConflict) {
        let mut writes = count_writes(members);
        writes.retain(|key, _| !self.revisions.contains_key(*key));
        let lock = |(&key, &writes)| {
            let step = Step::Lock { key: Key::clone(key), attempt, writes, opens_record: None };
            match on_conflict {
                OnConflict::Fail => Either::Left(request.step(request.partition_of(key), step)),
                OnConflict::WoundOrWait => Either::Right(request.step_past_locks(key, step)),
            }
        };
        let steps: Vec<_> = writes.iter().map(lock).collect();
        self.requested_at = request.io().now().time;
        let results = join_all(steps).await;
        for (key, result) in writes.into_keys().zip(results) {
            if let Ok(StepResult::Key { prefix_locks, .. }) = &result
                && request.partition_of(key) != request.record_partition(attempt)
            {
                self.prefix_locks.extend(prefix_locks.iter().cloned());
            }
            self.add(key, result);
        }
    }

    /// Fails or waits as the decision would if its partition had the local prefix locks of the others (local-prefix rule).
    async fn resolve_prefixes(&self, request: &Request, decision: &Decision) -> Result<(), Failure> {
        for (holder, prefix) in &self.prefix_locks {
            if decision.iter().any(|(key, change)| change.is_some() && key.as_bytes().starts_with(prefix.as_bytes())) {
                request
                    .resolve_prefix(request.record_partition(*holder), *holder, prefix.clone(), self.requested_at)
                    .await?;
            }
        }
        Ok(())
    }

    fn add(&mut self, key: &Key, result: Result<StepResult, Failure>) {
        let revision = match result {
            Ok(StepResult::Key { version, lock: Some(lock), .. }) => {
                self.values.extend(version.map(|version| (key.clone(), version)));
                Ok(lock.first_revision)
            }
            Ok(StepResult::Siblings(_)) => Err(TransactionError::Siblings(KeyPrefix::new(key.as_bytes())).into()),
            Ok(_) => Err(TransactionError::Contended.into()),
            Err(failure) => Err(as_unwritten(failure)),
        };
        self.revisions.insert(key.clone(), revision);
    }

    /// Returns how many of `members` fit into one batch, now that the sizes of the touched values are known.
    fn count_fitting(&self, members: &[Member]) -> usize {
        let mut bytes = 0;
        let mut touched = BTreeSet::new();
        let mut copying = BTreeSet::new();
        for (index, transaction) in members.iter().map(Member::transaction).enumerate() {
            bytes += transaction.new_bytes().unwrap_or_default();
            for key in transaction.touched_keys() {
                if touched.insert(key) {
                    bytes += self.values.get(key).map_or(0, |version| version.content.bytes());
                }
            }
            copying.extend(transaction.copying_keys());
            if index > 0 && bytes + copying.len() * MAX_TRANSACTION_VALUE_BYTES > MAX_BATCH_BYTES {
                return index;
            }
        }
        members.len()
    }

    fn unchanged(&self) -> Decision {
        self.revisions.keys().map(|key| (key.clone(), None)).collect()
    }

    /// Returns the combined effect of `members`, and the result and the changed keys of each.
    fn evaluate(&self, io: &Io, members: &[Member]) -> (Decision, Vec<(Executed, Vec<Key>)>) {
        let mut values = self.values.clone();
        let mut decision = self.unchanged();
        let mut results = Vec::new();
        let mut recorded_bytes = 0;
        let view = io.view();
        for (position, member) in members.iter().enumerate() {
            let next_revision = |key: &Key| match (decision.get(key), self.revisions.get(key)) {
                (Some(Some(earlier)), _) => earlier.revision.saturating_add(1),
                (_, first) => first.and_then(|first| first.clone().ok()).unwrap_or_default(),
            };
            let (result, changes) = evaluate_once(&view, member.transaction(), &values, next_revision, io.now().wall);
            // The sizes of idempotency records are known only now. The queue repeats the members that do not fit.
            recorded_bytes += record_bytes(member.transaction().idempotency.as_deref(), &changes).unwrap_or_default();
            // A history also needs the values that this member replaces.
            let replaced = changes.keys().filter_map(|key| decision.get(key)?.as_ref());
            for earlier in replaced.filter(|earlier| !earlier.writes.is_empty()) {
                recorded_bytes += earlier.content.as_ref().map_or(0, |content| content.bytes());
            }
            if recorded_bytes > MAX_BATCH_BYTES && !results.is_empty() {
                results.push((Err(Failure::from(TransactionError::Contended)), Vec::new()));
                continue;
            }
            results.push((result.map_err(Failure::from), changes.keys().cloned().collect()));
            let counts = count_changes(&view, &values, &changes);
            for (key, mut change) in changes {
                values.remove(&key);
                values.extend(change.version().map(|version| (key.clone(), version)));
                if let Some(history) = view.history_of(&key) {
                    let counted = |author| Author { changes: counts.get(&history.id).copied(), ..author };
                    let earlier = decision.remove(&key).flatten();
                    change = change.in_batch(earlier, position, member.transaction().author.clone().map(counted));
                }
                decision.insert(key, Some(change));
            }
        }
        (decision, results)
    }
}

/// Commits if the record is still open. This also proves that all locks were held until now (decision rule).
async fn decide(request: &Request, attempt: Attempt, decision: Decision) -> Result<(), Failure> {
    if are_several(decided_keys(&decision)) {
        request.await_end_of_commit_pause(MAX_PAUSE_WITH_LOCKS).await;
    }
    let partition = request.record_partition(attempt);
    let step = Step::Record(attempt, RecordStep::Decide(decision));
    let mut ended_holder = None;
    let unknown = loop {
        let sent_at = request.io().now().time;
        let half = request.with_half_the_time();
        let result = match ended_holder {
            Some(holder) => half.step_after_release(partition, holder, step.clone()).boxed().await,
            None => half.step(partition, step.clone()).await,
        };
        match result {
            Ok(StepResult::PrefixLocked(holder, prefix)) => {
                request.end_prefix_holder(holder, prefix, sent_at).await.map_err(as_unwritten)?;
                ended_holder = Some(holder);
            }
            Ok(StepResult::Record(Some(TransactionRecord::Open { .. }))) => return Ok(()),
            Ok(_) => return Err(TransactionError::Contended.into()),
            Err(failure) if failure.nothing_written() => return Err(as_unwritten(failure)),
            Err(unknown) => break unknown,
        }
    };
    match request.record(attempt, RecordStep::Abort).await {
        Ok(Some(TransactionRecord::Decided(_))) => Ok(()),
        Ok(Some(TransactionRecord::Open { .. })) => Err(TransactionError::Contended.into()),
        // A missing record may have been aborted, or committed and removed. Another attempt could apply twice.
        Ok(None) | Err(_) => Err(unknown),
    }
}

/// Releases the locks of a committed attempt, then starts to remove its record (release rule).
pub(crate) async fn finish(io: &Io, attempt: Attempt, decision: Decision) {
    // Without the record, the remaining locks would be released as aborted.
    if release(&Request::new(io, FINISH_TIMEOUT), attempt, decision).await.is_ok() {
        end_record(io, attempt, RecordStep::Remove);
    }
}

/// Aborts or removes a record in the background. After a failure, the sweep does that.
pub(super) fn end_record(io: &Io, attempt: Attempt, step: RecordStep) {
    let request = Request::new(io, FINISH_TIMEOUT);
    io.spawn(async move { drop(request.record(attempt, step).await) });
}

/// Releases some locks of an attempt that has ended. `changes` must have all its changes in their partitions.
pub(crate) async fn release(request: &Request, attempt: Attempt, changes: Decision) -> Result<(), Failure> {
    let steps = request.release_steps(attempt, changes);
    let releases: Vec<_> = steps.into_iter().map(|(partition, step)| request.step(partition, step)).collect();
    join_all(releases).await.into_iter().try_for_each(|result| result.map(drop))
}
