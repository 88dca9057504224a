//! Interactive transactions: one node keeps a read set and a stack of write buffers in memory. The commit is a one-shot
//! transaction that compares every read (optimistic concurrency control; Kung and Robinson, 1981).
//!
//! An exclusive transaction also locks its prefix in every partition, and renews its record until it ends.

use super::commit;
use super::edit::{check_condition, read_result, stamp, write_result};
use super::executor::Io;
use super::open_transactions::{OpenTransactions, Waiting};
use super::request::{Request, as_unwritten};
use crate::replication::{
    Comparison, Condition, Failure, InteractiveOperation, InteractiveRequest, KeyOperation, NewContent,
    OpenTransaction, Operation, Outcome, RecordStep, Step, StrongOutcome, StrongResponse, Transaction,
    TransactionError, WriteResult,
};
use dunlin_model::base::limits::{
    MAX_TRANSACTION_BYTES, MAX_TRANSACTION_DEPTH, MAX_TRANSACTION_KEYS, MAX_TRANSACTION_VALUE_BYTES, TRANSACTION_LEASE,
};
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::{Actor, Dot, DotSet, Version};
use dunlin_model::register::{Attempt, KeyChange};
use dunlin_model::ring::PartitionId;
use futures_channel::mpsc::Receiver;
use futures_channel::oneshot;
use futures_util::StreamExt;
use futures_util::future::{Either, join_all, select};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A value up to this size in bytes is kept with the read set, so that reading it again returns the same value. A
/// larger one is read again, and the commit fails if it has changed.
const MAX_CACHED_READ_BYTES: usize = 16 << 10;

/// Number of partitions in which a prefix is locked or released concurrently.
const PREFIX_CONCURRENCY: usize = 256;

/// Time limit for aborting the record of an exclusive transaction, and for releasing its prefix.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

struct Interactive {
    io: Io,
    table: OpenTransactions,
    summary: OpenTransaction,
    ttl: Duration,
    exclusive: Option<Exclusive>,
    /// All reads, including those of levels that were rolled back, because the client has seen them (validation rule).
    reads: BTreeMap<Key, Read>,
    /// The writes of each level, outermost first.
    levels: Vec<BTreeMap<Key, Option<(NewContent, Version)>>>,
    /// Numbers the buffered writes. It starts at a hash of the id, so that entity tags differ between transactions.
    writes: u64,
}

struct Read {
    revision: u64,
    /// The value, if it is small or absent.
    cached: Option<Option<Version>>,
}

/// The prefix lock of an exclusive transaction. Dropping it ends the renewals and releases the prefix.
struct Exclusive {
    attempt: Attempt,
    _release: oneshot::Sender<()>,
}

/// Starts an interactive transaction on this node.
pub(super) async fn begin(
    request: &Request,
    table: OpenTransactions,
    user: String,
    ttl: Duration,
    prefix: Option<KeyPrefix>,
) -> Result<Outcome, Failure> {
    let io = request.io().clone();
    let exclusive = match &prefix {
        Some(prefix) => Some(lock_prefix(&request.with_top_priority(), prefix).await?),
        None => None,
    };
    let expires_at = expiry(&io, ttl);
    let (summary, operations) =
        table.add(|id| OpenTransaction { id, user, depth: 1, keys: 0, bytes: 0, exclusive: prefix, expires_at })?;
    let (id, levels) = (summary.id, vec![BTreeMap::new()]);
    let writes = xxh3_64_with_seed(&id.number.to_le_bytes(), id.process) >> 16;
    let transaction = Interactive { io, table, summary, ttl, exclusive, reads: BTreeMap::new(), levels, writes };
    request.io().spawn(transaction.run(operations));
    Ok(Outcome::Strong(StrongOutcome::Begun(id)))
}

fn expiry(io: &Io, ttl: Duration) -> WallTime {
    WallTime(io.now().wall.0.saturating_add(ttl.as_millis() as u64))
}

fn all_partitions(io: &Io) -> Vec<PartitionId> {
    io.view().layout().partitioning.all().collect()
}

/// Locks a prefix in every partition (exclusive rule). The first partition goes first, so that only one of two
/// competing transactions proceeds.
async fn lock_prefix(request: &Request, prefix: &KeyPrefix) -> Result<Exclusive, Failure> {
    request.check_strong(prefix.as_bytes())?;
    let (io, attempt) = (request.io(), commit::open(request).await?);
    let (release, released) = oneshot::channel();
    io.spawn(hold_prefix(io.clone(), attempt, released));
    let partitions = all_partitions(io);
    let (first, others) = partitions.split_at(1);
    for chunk in [first].into_iter().chain(others.chunks(PREFIX_CONCURRENCY)).collect::<Vec<_>>() {
        let step = Step::LockPrefix(attempt, prefix.clone());
        let locks: Vec<_> = chunk.iter().map(|partition| request.step_past_locks(*partition, step.clone())).collect();
        join_all(locks).await.into_iter().try_for_each(|result| result.map(drop)).map_err(as_unwritten)?;
    }
    Ok(Exclusive { attempt, _release: release })
}

/// Renews the record of an exclusive transaction until `released` completes, then releases its prefix.
async fn hold_prefix(io: Io, attempt: Attempt, mut released: oneshot::Receiver<()>) {
    while let Either::Right(_) = select(&mut released, pin!(io.sleep_until(io.after(TRANSACTION_LEASE / 4)))).await {
        let request = Request::new(&io, TRANSACTION_LEASE);
        // Renewals overlap, so that one lost message does not use up the lease. If the lease ends, the commit fails.
        io.spawn(async move { drop(request.record(attempt, RecordStep::Renew).await) });
    }
    let request = Request::new(&io, RELEASE_TIMEOUT);
    // After a failure, the lease ends and the sweep releases the prefix.
    if request.record(attempt, RecordStep::Abort).await.is_ok() {
        for chunk in all_partitions(&io).chunks(PREFIX_CONCURRENCY) {
            let releases: Vec<_> =
                chunk.iter().map(|partition| request.step(*partition, Step::ReleasePrefix(attempt))).collect();
            join_all(releases).await;
        }
    }
}

impl Interactive {
    /// Executes operations one at a time until the transaction ends or expires.
    async fn run(mut self, mut operations: Receiver<Waiting>) {
        let mut committed = None;
        while !self.levels.is_empty() {
            let io = self.io.clone();
            let next = match select(operations.next(), pin!(io.sleep_until(io.after(self.ttl)))).await {
                Either::Left((next, _)) => next,
                Either::Right(_) => None,
            };
            let Some(Waiting { request, caller, operation }) = next else { break };
            let is_commit = matches!(operation, InteractiveOperation::Commit { .. });
            let outcome = self.execute(&request, operation).await.unwrap_or_else(Outcome::Failed);
            if self.levels.is_empty() && is_commit {
                committed = Some(outcome.clone());
            } else if self.levels.is_empty() {
                self.abort_record(&request).await;
            }
            self.update_summary();
            self.io.reply(caller, StrongResponse::Outcome(outcome));
        }
        let (id, user) = (self.summary.id, self.summary.user.clone());
        self.table.end(id, committed);
        // The table no longer holds the sender, so the queue ends after the operations that are already in it.
        while let Some(Waiting { request, caller, operation }) = operations.next().await {
            self.table.submit(request, caller, InteractiveRequest { id, user: Some(user.clone()), operation });
        }
    }

    /// Ends an exclusive transaction's claim before the client gets its response, so that its next write succeeds.
    async fn abort_record(&self, request: &Request) {
        if let Some(exclusive) = &self.exclusive {
            // After a failure, `hold_prefix` tries again.
            let _ = request.record(exclusive.attempt, RecordStep::Abort).await;
        }
    }

    fn update_summary(&mut self) {
        let values = self.levels.iter().flat_map(BTreeMap::values).flatten();
        self.summary.bytes = values.map(|(content, _)| content.value.len()).sum();
        (self.summary.depth, self.summary.keys) = (self.levels.len(), self.keys().len());
        self.summary.expires_at = expiry(&self.io, self.ttl);
        self.table.update(&self.summary);
    }

    fn keys(&self) -> BTreeSet<&Key> {
        self.reads.keys().chain(self.levels.iter().flat_map(BTreeMap::keys)).collect()
    }

    /// Returns the latest write of each key over all levels.
    fn buffered(&self) -> BTreeMap<&Key, Option<&(NewContent, Version)>> {
        self.levels.iter().flatten().map(|(key, write)| (key, write.as_ref())).collect()
    }

    async fn execute(&mut self, request: &Request, operation: InteractiveOperation) -> Result<Outcome, Failure> {
        match operation {
            InteractiveOperation::Key(key, operation) => return self.execute_key(request, key, operation).await,
            InteractiveOperation::ListWrites(prefix) => return self.list_writes(&prefix),
            InteractiveOperation::Begin if self.levels.len() >= MAX_TRANSACTION_DEPTH => {
                return Err(TransactionError::TooDeep.into());
            }
            InteractiveOperation::Begin => self.levels.push(BTreeMap::new()),
            InteractiveOperation::Rollback => _ = self.levels.pop(),
            InteractiveOperation::Abort => self.levels.clear(),
            InteractiveOperation::Commit { writable } => self.commit(request, &writable).await?,
        }
        Ok(Outcome::Strong(StrongOutcome::Depth(self.levels.len())))
    }

    fn list_writes(&self, prefix: &[u8]) -> Result<Outcome, Failure> {
        if !self.summary.exclusive.as_ref().is_some_and(|exclusive| prefix.starts_with(exclusive.as_bytes())) {
            return Err(TransactionError::NotExclusive.into());
        }
        let matching = self.buffered().into_iter().filter(|(key, _)| key.as_bytes().starts_with(prefix));
        let read = |write: Option<&(NewContent, Version)>| read_result(write.map(|(_, version)| version.clone()));
        let writes = matching.map(|(key, write)| (key.clone(), Outcome::Read(read(write)))).collect();
        Ok(Outcome::Strong(StrongOutcome::Writes(writes)))
    }

    async fn execute_key(&mut self, request: &Request, key: Key, operation: Operation) -> Result<Outcome, Failure> {
        request.check_strong(key.as_bytes())?;
        if self.summary.keys >= MAX_TRANSACTION_KEYS && !self.keys().contains(&key) {
            return Err(TransactionError::TooManyKeys.into());
        }
        let Operation::Write { content, condition, .. } = operation else {
            return Ok(Outcome::Read(read_result(self.read(request, &key).await?)));
        };
        self.check_size(&key, content.as_ref().map_or(0, |content| content.value.len()))?;
        // An unconditional write reads the key only to report whether it is new, so that read is not validated.
        let before = match condition {
            Condition::Always => self.peek(request, &key).await?,
            _ => self.read(request, &key).await?,
        };
        if let Some(failed) = check_condition(&condition, before.clone()) {
            return Ok(failed);
        }
        // A buffered write has no revision yet. This dot only gives it a distinct entity tag.
        self.writes += 1;
        let (dot, wall) = (Dot { actor: Actor::UNCOMMITTED, counter: self.writes }, self.io.now().wall);
        let write = content.map(|content| (content.clone(), Version { dot, content: stamp(content, wall) }));
        let change = KeyChange { revision: 0, content: write.as_ref().map(|(_, version)| version.content.clone()) };
        let live = if write.is_some() { dot.into() } else { DotSet::EMPTY };
        if let Some(level) = self.levels.last_mut() {
            level.insert(key, write);
        }
        Ok(Outcome::Written(WriteResult { context: dot.into(), live, ..write_result(before.as_ref(), &change, wall) }))
    }

    fn check_size(&self, key: &Key, bytes: usize) -> Result<(), TransactionError> {
        let replaced = self.levels.last().and_then(|level| level.get(key)?.as_ref());
        let added = bytes.saturating_sub(replaced.map_or(0, |(content, _)| content.value.len()));
        if bytes > MAX_TRANSACTION_VALUE_BYTES {
            return Err(TransactionError::ValueTooLarge);
        }
        if self.summary.bytes + added > MAX_TRANSACTION_BYTES {
            return Err(TransactionError::TooManyBytes);
        }
        if self.table.has_capacity(added) { Ok(()) } else { Err(TransactionError::TooManyOpen) }
    }

    fn own_write(&self, key: &Key) -> Option<Option<Version>> {
        let write = self.levels.iter().rev().find_map(|level| level.get(key))?;
        Some(write.as_ref().map(|(_, version)| version.clone()))
    }

    /// Returns the value that the transaction sees, without adding the key to the read set.
    async fn peek(&self, request: &Request, key: &Key) -> Result<Option<Version>, Failure> {
        match self.own_write(key).or_else(|| self.reads.get(key)?.cached.clone()) {
            Some(version) => Ok(version),
            None => request.get(key).await,
        }
    }

    async fn read(&mut self, request: &Request, key: &Key) -> Result<Option<Version>, Failure> {
        let version = self.peek(request, key).await?;
        if self.own_write(key).is_none() {
            let revision = version.as_ref().map_or(0, |version| version.dot.counter);
            let is_small = version.as_ref().is_none_or(|version| version.content.bytes() <= MAX_CACHED_READ_BYTES);
            self.reads.entry(key.clone()).or_insert(Read { revision, cached: is_small.then(|| version.clone()) });
        }
        Ok(version)
    }

    /// Commits all levels. The transaction stays open only after a failure that the client may simply retry.
    async fn commit(&mut self, request: &Request, writable: &[KeyPrefix]) -> Result<(), Failure> {
        let is_writable = |key: &Key| writable.iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()));
        if !self.buffered().into_keys().all(is_writable) {
            self.levels.clear();
            self.abort_record(request).await;
            return Err(TransactionError::Forbidden.into());
        }
        let operation = |write: Option<&(NewContent, Version)>| {
            write.map_or(KeyOperation::Delete, |(content, _)| KeyOperation::Put(content.clone()))
        };
        let transaction = Transaction {
            comparisons: self
                .reads
                .iter()
                .map(|(key, read)| (key.clone(), Comparison::Revision(read.revision)))
                .collect(),
            then: self.buffered().into_iter().map(|(key, write)| (key.clone(), operation(write))).collect(),
            otherwise: Vec::new(),
        };
        let result = match &self.exclusive {
            Some(exclusive) => commit::run_attempt(&request.with_top_priority(), exclusive.attempt, &transaction).await,
            None => commit::execute(request, &transaction).await,
        };
        let is_contended = result == Err(TransactionError::Contended.into());
        let result = match result {
            Ok(StrongOutcome::Executed { succeeded: true, .. }) => Ok(()),
            Err(failure) if !failure.nothing_written() => Err(failure),
            Err(failure) if self.exclusive.is_none() && !is_contended => return Err(failure),
            _ => Err(TransactionError::Conflict.into()),
        };
        self.levels.clear();
        result
    }
}
