//! Two-phase commit over strong keys, in the style of Percolator (Peng and Dabek, "Large-scale Incremental Processing
//! Using Distributed Transactions and Notifications", 2010).
//!
//! ```text
//! open a record -> lock all keys -> decide (the commit) -> respond -> release the locks -> remove the record
//! ```
//!
//! The coordinator has no durable state. If it stops, other requests and the sweep finish its work from the record.

use super::edit::{read_result, stamp, write_result};
use super::executor::Io;
use super::request::{Request, as_unwritten, branch_of};
use crate::node::context::NodeEvent;
use crate::replication::{
    Comparison, Failure, KeyOperation, NewContent, Outcome, RecordStep, Step, StepResult, StrongOutcome, Transaction,
    TransactionError,
};
use dunlin_model::base::limits::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS, MAX_TRANSACTION_VALUE_BYTES};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::Version;
use dunlin_model::register::{Attempt, Branch, KeyChange, KeyLock, KeyUpdate, TransactionRecord};
use dunlin_model::ring::PartitionId;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time limit for releasing the locks of an attempt. The sweep handles any that remain.
const FINISH_TIMEOUT: Duration = Duration::from_secs(4);

/// The value of each key when it was locked, and its lock.
type Locked = BTreeMap<Key, (Option<Version>, KeyLock)>;

/// Executes a transaction atomically. An attempt that is aborted is repeated until the timeout.
pub(super) async fn execute(request: &Request, transaction: &Transaction) -> Result<StrongOutcome, Failure> {
    check(request, transaction)?;
    let mut retry = 0;
    loop {
        let attempt = open(request).await?;
        match run_attempt(request, attempt, transaction).await {
            Err(Failure::Transaction(TransactionError::Contended)) if request.pause_for_retry(retry).await => {
                retry += 1
            }
            result => return result,
        }
    }
}

fn keys_of(transaction: &Transaction) -> BTreeSet<&Key> {
    let operations = transaction.then.iter().chain(&transaction.otherwise).map(|(key, _)| key);
    transaction.comparisons.iter().map(|(key, _)| key).chain(operations).collect()
}

/// Checks the size limits, and that all keys are strong.
fn check(request: &Request, transaction: &Transaction) -> Result<(), Failure> {
    let keys = keys_of(transaction);
    if keys.len() > MAX_TRANSACTION_KEYS {
        return Err(TransactionError::TooManyKeys.into());
    }
    let values = transaction.then.iter().chain(&transaction.otherwise).filter_map(|(_, operation)| match operation {
        KeyOperation::Put(content) => Some(content.value.len()),
        KeyOperation::Get | KeyOperation::Delete => None,
    });
    if values.clone().any(|bytes| bytes > MAX_TRANSACTION_VALUE_BYTES) {
        return Err(TransactionError::ValueTooLarge.into());
    }
    if values.sum::<usize>() > MAX_TRANSACTION_BYTES {
        return Err(TransactionError::TooManyBytes.into());
    }
    keys.into_iter().try_for_each(|key| request.check_strong(key.as_bytes()))
}

/// Creates the record of a new attempt. It must exist before any lock, or that lock would count as abandoned (record
/// rule).
pub(super) async fn open(request: &Request) -> Result<Attempt, Failure> {
    let mut retry = 0;
    loop {
        let attempt = request.new_attempt();
        match request.with_half_the_time().record(attempt, RecordStep::Open).await {
            Ok(_) => return Ok(attempt),
            // The next attempt probably has its record in another partition, with another proposer.
            Err(failure) if !failure.nothing_written() && request.pause_for_retry(retry).await => retry += 1,
            Err(failure) => return Err(as_unwritten(failure)),
        }
    }
}

/// Locks, compares and decides. Fails as [`TransactionError::Contended`] if the attempt was aborted.
pub(super) async fn run_attempt(
    request: &Request,
    attempt: Attempt,
    transaction: &Transaction,
) -> Result<StrongOutcome, Failure> {
    let io = request.io();
    let keys: Vec<Key> = keys_of(transaction).into_iter().cloned().collect();
    let result = lock_and_decide(request, attempt, transaction, &keys).await;
    match &result {
        Ok((branch, _)) => {
            io.emit(NodeEvent::TransactionCommitted);
            io.spawn(finish(io.clone(), attempt, Some(*branch), keys));
        }
        Err(failure) if failure.nothing_written() => {
            io.emit(NodeEvent::TransactionAborted);
            io.spawn(finish(io.clone(), attempt, None, keys));
        }
        // The record decides. Other requests and the sweep release the locks accordingly.
        Err(_) => {}
    }
    result.map(|(branch, results)| StrongOutcome::Executed { succeeded: branch == Branch::Then, results })
}

async fn lock_and_decide(
    request: &Request,
    attempt: Attempt,
    transaction: &Transaction,
    keys: &[Key],
) -> Result<(Branch, Vec<Outcome>), Failure> {
    let locks: Vec<_> = keys.iter().map(|key| lock(request, attempt, transaction, key)).collect();
    let locked: Locked = join_all(locks).await.into_iter().collect::<Result<_, _>>()?;
    let value_of = |key: &Key| locked.get(key).and_then(|(version, _)| version.as_ref());
    let succeeded = transaction.comparisons.iter().all(|(key, comparison)| holds(comparison, value_of(key)));
    let (branch, operations) =
        if succeeded { (Branch::Then, &transaction.then) } else { (Branch::Else, &transaction.otherwise) };
    let results = results_of(operations, &locked, branch, request.io().now().wall)?;
    let (mut keys, unwritten): (Vec<Key>, Vec<Key>) =
        keys.iter().cloned().partition(|key| update_of(operations, key) != KeyUpdate::Keep);
    let written = keys.len();
    keys.extend(unwritten);
    decide(request, attempt, RecordStep::Decide { branch, keys, written }).await?;
    Ok((branch, results))
}

/// Locks a key, also if it is only read. A lock with an unknown outcome ends the attempt (lock rule).
async fn lock(
    request: &Request,
    attempt: Attempt,
    transaction: &Transaction,
    key: &Key,
) -> Result<(Key, (Option<Version>, KeyLock)), Failure> {
    let (then, otherwise) = (update_of(&transaction.then, key), update_of(&transaction.otherwise, key));
    let step = Step::Lock { key: key.clone(), attempt, then, otherwise };
    match request.step_past_locks(request.partition_of(key), step).await.map_err(as_unwritten)? {
        StepResult::Key { version, lock: Some(lock) } => Ok((key.clone(), (version, lock))),
        _ => Err(Failure::NotReady),
    }
}

/// Commits if the record is still open. This also proves that all locks were held until now (decision rule).
async fn decide(request: &Request, attempt: Attempt, decision: RecordStep) -> Result<(), Failure> {
    let (partition, step) = (request.record_partition(attempt), Step::Record(attempt, decision));
    let unknown = match request.with_half_the_time().step_past_locks(partition, step).await {
        Ok(StepResult::Record(Some(TransactionRecord::Open { .. }))) => return Ok(()),
        Ok(_) => return Err(TransactionError::Contended.into()),
        Err(failure) if failure.nothing_written() => return Err(as_unwritten(failure)),
        Err(unknown) => unknown,
    };
    match request.record(attempt, RecordStep::Abort).await {
        Ok(Some(TransactionRecord::Decided { .. })) => Ok(()),
        Ok(Some(TransactionRecord::Open { .. })) => Err(TransactionError::Contended.into()),
        // A missing record may have been aborted, or committed and removed. Another attempt could apply twice.
        Ok(None) | Err(_) => Err(unknown),
    }
}

/// Releases the locks of an attempt, then removes its record (release rule).
pub(super) async fn finish(io: Io, attempt: Attempt, branch: Option<Branch>, keys: Vec<Key>) {
    let request = Request::new(&io, FINISH_TIMEOUT);
    let release = |key: Key| request.step(request.partition_of(&key), Step::Release(key, attempt, branch));
    let releases: Vec<_> = keys.into_iter().map(release).collect();
    // Without the record, the remaining locks of a committed attempt would be released as aborted.
    if join_all(releases).await.iter().all(Result::is_ok) || branch.is_none() {
        // After a failure, the sweep removes the record.
        let _ = request.record(attempt, RecordStep::Remove).await;
    }
}

/// Releases locks of an attempt according to its record, unless that is still open. Each lock is given by its
/// partition and its key. A prefix lock has no key.
pub(super) async fn resolve(
    request: &Request,
    attempt: Attempt,
    locks: Vec<(PartitionId, Option<Key>)>,
) -> Result<(), Failure> {
    let record = request.record(attempt, RecordStep::Get).await?;
    if matches!(record, Some(TransactionRecord::Open { .. })) {
        return Ok(());
    }
    let branch = branch_of(record.as_ref());
    let step = |key: Option<Key>| key.map_or(Step::ReleasePrefix(attempt), |key| Step::Release(key, attempt, branch));
    let releases: Vec<_> = locks.into_iter().map(|(partition, key)| request.step(partition, step(key))).collect();
    join_all(releases).await.into_iter().try_for_each(|result| result.map(drop))
}

fn holds(comparison: &Comparison, version: Option<&Version>) -> bool {
    match comparison {
        Comparison::Value(value) => {
            version.is_some_and(|version| !version.content.is_chunked() && version.content.value == *value)
        }
        Comparison::Revision(revision) => version.map_or(0, |version| version.dot.counter) == *revision,
        Comparison::Exists => version.is_some(),
    }
}

/// Returns the combined effect of a branch's operations on one key.
fn update_of(operations: &[(Key, KeyOperation)], key: &Key) -> KeyUpdate<NewContent> {
    let mut updates = operations.iter().rev().filter(|(other, _)| other == key).map(|(_, operation)| match operation {
        KeyOperation::Get => KeyUpdate::Keep,
        KeyOperation::Put(content) => KeyUpdate::Put(content.clone()),
        KeyOperation::Delete => KeyUpdate::Delete,
    });
    updates.find(|update| update.written().is_some()).unwrap_or(KeyUpdate::Keep)
}

/// Returns the result of each operation. All writes of one key have the revision that its lock has reserved.
fn results_of(
    operations: &[(Key, KeyOperation)],
    locked: &Locked,
    branch: Branch,
    wall: WallTime,
) -> Result<Vec<Outcome>, Failure> {
    let (mut written, mut results, mut read_bytes) = (BTreeMap::new(), Vec::new(), 0);
    for (key, operation) in operations {
        let (version, lock) = locked.get(key).ok_or(Failure::NotReady)?;
        let current: Option<Version> = written.get(key).unwrap_or(version).clone();
        let content = match operation {
            KeyOperation::Get => {
                read_bytes += current.as_ref().map_or(0, |version| version.content.value.len());
                results.push(Outcome::Read(read_result(current)));
                continue;
            }
            KeyOperation::Put(content) => {
                // Use the proposer's timestamps, so that the result matches later reads.
                let stamped = lock.change(branch).and_then(|change| change.content);
                Some(stamp(content.clone(), stamped.map_or(wall, |content| content.written_at.wall())))
            }
            KeyOperation::Delete => None,
        };
        let change = KeyChange { revision: lock.revision.unwrap_or_default(), content };
        results.push(Outcome::Written(write_result(current.as_ref(), &change, wall)));
        written.insert(key, change.version());
    }
    if read_bytes > MAX_TRANSACTION_BYTES { Err(TransactionError::TooManyBytes.into()) } else { Ok(results) }
}
