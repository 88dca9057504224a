//! Interactive transactions: one node keeps a read set and a stack of write buffers in memory. The commit is a one-shot
//! transaction that compares every read (optimistic concurrency control; Kung and Robinson, 1981).
//!
//! An exclusive transaction also locks its prefix, and renews its record until it ends.

use super::coordinator::Coordinator;
use super::exclusive::{Exclusive, PrefixReleaser};
use super::open_transactions::{OpenTransactions, Waiting};
use super::recorded_commit::record_of;
use super::write_buffer::{WriteBuffer, entry_memory};
use crate::node::strong::consensus::evaluate::{check_condition, content_after, read_result, write_result};
use crate::node::strong::consensus::executor::Io;
use crate::node::strong::consensus::request::{Request, as_unwritten};
use crate::replication::{
    Comparison, Condition, Failure, Idempotency, InteractiveOperation, InteractiveRequest, KeyOperation,
    OpenTransaction, OtherWriters, Outcome, RecordStep, StrongOutcome, StrongResponse, Transaction, TransactionError,
    WriteResult,
};
use dunlin_model::base::limits::MAX_TRANSACTION_KEYS;
use dunlin_model::base::{Key, KeyPrefix, Tenant, WallTime, majority};
use dunlin_model::causal::{Actor, Dot, DotSet, Version};
use dunlin_model::register::{Author, KeyChange, revision_of};
use futures_channel::mpsc::Receiver;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A value up to this size in bytes is kept with the read set, so that reading it again returns the same value. A
/// larger one is read again, and the commit fails if it has changed.
const MAX_CACHED_READ_BYTES: usize = 16 << 10;

/// Maximum size of the values in a snapshot, in bytes. Larger ones are left to ordinary reads.
const MAX_SNAPSHOT_BYTES: usize = 2 << 20;

/// How often an idle exclusive transaction checks whether it has lost its prefix.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The components that all transactions of a shard share. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Services {
    pub(crate) coordinator: Coordinator,
    pub(crate) table: OpenTransactions,
    pub(crate) releaser: PrefixReleaser,
}

struct Interactive {
    io: Io,
    coordinator: Coordinator,
    table: OpenTransactions,
    summary: OpenTransaction,
    ttl: Duration,
    exclusive: Option<Exclusive>,
    /// All reads, including those of levels that were rolled back, because the client has seen them (validation rule).
    reads: BTreeMap<Key, Read>,
    buffer: WriteBuffer,
    /// The keys to read together with the first read.
    prefetch: Vec<Key>,
    /// Values from one instant.
    snapshot: BTreeMap<Key, Option<Version>>,
    /// Numbers the buffered writes. It starts at a hash of the id, so that entity tags differ between transactions.
    writes: u64,
}

struct Read {
    revision: u64,
    /// The value, if it is small or absent.
    cached: Option<Option<Version>>,
}

/// Starts an interactive transaction on this node.
pub(crate) async fn begin(
    request: &Request,
    Services { coordinator, table, releaser }: Services,
    (user, credential): (String, String),
    ttl: Duration,
    prefix: Option<(KeyPrefix, OtherWriters)>,
    prefetch: Vec<Key>,
) -> Result<Outcome, Failure> {
    let io = request.io().clone();
    check_reachable(&io)?;
    if prefetch.len() > MAX_TRANSACTION_KEYS {
        return Err(TransactionError::TooManyKeys.into());
    }
    prefetch.iter().try_for_each(|key| request.check_key(key))?;
    let exclusive = match &prefix {
        Some((prefix, writers)) => {
            Some(Exclusive::acquire(request, releaser, Tenant::named(&user), prefix, *writers).await?)
        }
        None => None,
    };
    let expires_at = expiry(&io, ttl);
    let prefix = prefix.map(|(prefix, _)| prefix);
    let (summary, operations) = table.add(&io, |id| OpenTransaction {
        id,
        user,
        credential,
        depth: 1,
        keys: 0,
        bytes: 0,
        exclusive: prefix,
        expires_at,
    })?;
    let id = summary.id;
    let writes = xxh3_64_with_seed(&id.number.to_le_bytes(), id.process) >> 16;
    let mut transaction = Interactive {
        io,
        coordinator,
        table,
        summary,
        ttl,
        exclusive,
        reads: BTreeMap::new(),
        buffer: WriteBuffer::new(),
        prefetch,
        snapshot: BTreeMap::new(),
        writes,
    };
    transaction.update_summary();
    request.io().spawn(transaction.run(operations));
    Ok(Outcome::Strong(StrongOutcome::Begun(id)))
}

/// Fails if this node reaches no partition's majority, so that the client tries another node.
pub(crate) fn check_reachable(io: &Io) -> Result<(), Failure> {
    let view = io.view();
    let mut reachable = 0;
    for partition in view.layout().partitioning.all() {
        let owners = view.owners(partition);
        let up = owners.primaries().iter().filter(|node| view.is_up(**node)).count();
        if up >= owners.majority_size(owners.primaries()).max(1) {
            return Ok(());
        }
        reachable = reachable.max(up);
    }
    Err(Failure::TooFewReplicas { required: majority(view.layout().copies()), reachable })
}

/// Reads `keys` at one instant. Returns nothing if the values exceed the size limit of a transaction.
async fn read_snapshot(
    request: &Request,
    coordinator: &Coordinator,
    keys: Vec<Key>,
) -> Result<BTreeMap<Key, Option<Version>>, Failure> {
    let then = keys.iter().map(|key| (key.clone(), KeyOperation::Get)).collect();
    let results = match coordinator.execute(request, Transaction { then, ..Transaction::default() }).await {
        Err(Failure::Transaction(TransactionError::TooManyBytes)) => Vec::new(),
        outcome => outcome.map_err(as_unwritten)?.into_results(),
    };
    let values = keys.into_iter().zip(results).filter_map(|(key, result)| match result {
        Outcome::Read(mut read) => Some((key, read.state.versions.pop())),
        _ => None,
    });
    Ok(values.collect())
}

fn is_small(version: Option<&Version>) -> bool {
    version.is_none_or(|version| version.content.bytes() <= MAX_CACHED_READ_BYTES)
}

fn expiry(io: &Io, ttl: Duration) -> WallTime {
    WallTime(io.now().wall.0.saturating_add(ttl.as_millis() as u64))
}

impl Interactive {
    /// Executes operations one at a time until the transaction ends or expires.
    async fn run(mut self, mut operations: Receiver<Waiting>) {
        let mut committed = None;
        while !self.buffer.has_ended() {
            let Some(Waiting { request, caller, operation }) = self.next(&mut operations).await else { break };
            let is_commit = matches!(operation, InteractiveOperation::Commit { .. });
            let outcome = self.execute(&request, operation).await.unwrap_or_else(Outcome::Failed);
            if self.buffer.has_ended() && is_commit {
                committed = Some(outcome.clone());
            } else if self.buffer.has_ended() {
                self.abort_record(&request).await;
            }
            self.update_summary();
            self.io.reply(caller, StrongResponse::Outcome(outcome));
        }
        if self.has_lost_prefix() {
            committed.get_or_insert(Outcome::Failed(TransactionError::Conflict.into()));
        }
        let id = self.summary.id;
        let user = self.summary.user.clone();
        self.table.end(id, committed);
        // The table no longer holds the sender, so the queue ends after the operations that are already in it.
        while let Some(Waiting { request, caller, operation }) = operations.next().await {
            self.table.submit(request, caller, InteractiveRequest { id, user: Some(user.clone()), operation });
        }
    }

    /// Waits for an operation. Returns `None` if the transaction expires or loses its prefix first.
    async fn next(&self, operations: &mut Receiver<Waiting>) -> Option<Waiting> {
        let expires_at = self.io.after(self.ttl);
        while self.io.now().time < expires_at && !self.has_lost_prefix() {
            let check_at =
                self.exclusive.as_ref().map_or(expires_at, |_| self.io.after(LEASE_CHECK_INTERVAL).min(expires_at));
            if let Either::Left((next, _)) = select(operations.next(), pin!(self.io.sleep_until(check_at))).await {
                return next;
            }
        }
        None
    }

    fn has_lost_prefix(&self) -> bool {
        self.exclusive.as_ref().is_some_and(|exclusive| exclusive.is_lost(&self.io))
    }

    /// Ends an exclusive transaction's claim before the client gets its response, so that its next write succeeds.
    async fn abort_record(&self, request: &Request) {
        if let Some(exclusive) = &self.exclusive {
            // After a failure, dropping the lock tries again.
            let _ = request.record(exclusive.attempt(), RecordStep::Abort).await;
        }
    }

    fn update_summary(&mut self) {
        self.summary.bytes = self.buffer.value_bytes();
        self.summary.depth = self.buffer.depth();
        self.summary.keys = self.keys().len();
        self.summary.expires_at = expiry(&self.io, self.ttl);
        self.table.update(&self.summary, self.memory_bytes());
    }

    /// Estimates the memory of everything that the transaction buffers.
    fn memory_bytes(&self) -> usize {
        let entries = self
            .reads
            .iter()
            .map(|(key, read)| (key, read.cached.as_ref().and_then(Option::as_ref)))
            .chain(self.snapshot.iter().map(|(key, version)| (key, version.as_ref())))
            .chain(self.prefetch.iter().map(|key| (key, None)));
        self.buffer.memory_bytes()
            + entries.map(|(key, version)| entry_memory(key, version.map(|version| &*version.content))).sum::<usize>()
    }

    fn keys(&self) -> BTreeSet<&Key> {
        self.reads.keys().chain(self.buffer.keys()).collect()
    }

    async fn execute(&mut self, request: &Request, operation: InteractiveOperation) -> Result<Outcome, Failure> {
        let is_ending = matches!(
            operation,
            InteractiveOperation::Abort
                | InteractiveOperation::ListSizes
                | InteractiveOperation::ListSizesOrFence
                | InteractiveOperation::Commit { .. }
        );
        if let Some(exclusive) = &self.exclusive
            && !is_ending
        {
            exclusive.confirm(request).await?;
        }
        match operation {
            InteractiveOperation::Apply(key, operation) => {
                return self.apply(request, key, operation, Condition::Always).await;
            }
            InteractiveOperation::Validate => self.run_commit(request, Vec::new(), None, None).await?,
            InteractiveOperation::Key(key, operation) => {
                let (operation, _, condition) = operation.into_parts().ok_or_else(|| self.io.internal_error())?;
                return self.apply(request, key, operation, condition).await;
            }
            InteractiveOperation::ListWrites(prefix) => return self.list_writes(&prefix),
            InteractiveOperation::ListSizes | InteractiveOperation::ListSizesOrFence => {
                return Ok(Outcome::Strong(StrongOutcome::Sizes(self.buffer.list_sizes())));
            }
            InteractiveOperation::Begin => self.buffer.begin_level()?,
            InteractiveOperation::Rollback => self.buffer.roll_back_level(),
            InteractiveOperation::Abort => self.buffer.end(),
            InteractiveOperation::Commit { writable, is_recorded } => {
                let record = is_recorded.then(|| record_of(request, self.summary.id, &self.summary.user));
                self.commit(request, &writable, record).await?
            }
        }
        Ok(Outcome::Strong(StrongOutcome::Depth(self.buffer.depth())))
    }

    fn list_writes(&self, prefix: &[u8]) -> Result<Outcome, Failure> {
        if !self.summary.exclusive.as_ref().is_some_and(|exclusive| prefix.starts_with(exclusive.as_bytes())) {
            return Err(TransactionError::NotExclusive.into());
        }
        let matching = self.buffer.latest().into_iter().filter(|(key, _)| key.as_bytes().starts_with(prefix));
        let writes =
            matching.map(|(key, version)| (key.clone(), Outcome::Read(read_result(version.cloned())))).collect();
        Ok(Outcome::Strong(StrongOutcome::Writes(writes)))
    }

    async fn apply(
        &mut self,
        request: &Request,
        key: Key,
        mut operation: KeyOperation,
        condition: Condition,
    ) -> Result<Outcome, Failure> {
        request.check_key(&key)?;
        if self.summary.keys >= MAX_TRANSACTION_KEYS && !self.keys().contains(&key) {
            return Err(TransactionError::TooManyKeys.into());
        }
        let mut replaces = matches!(operation, KeyOperation::Put(_) | KeyOperation::Delete);
        // An unconditional write reads the key only to report whether it is new, so that read is not validated.
        let before = match condition {
            Condition::Always if replaces => self.peek(request, &key).await?,
            _ => self.read(request, &key).await?,
        };
        if let Some(failed) = check_condition(&condition, before.clone()) {
            return Ok(failed);
        }
        let returns_value = matches!(operation, KeyOperation::Increment { .. } | KeyOperation::Patch(_));
        let requested = operation.clone();
        // The commit validates the read, so it needs only the result of a patch.
        if let KeyOperation::Patch(patch) = &requested {
            operation = KeyOperation::Put(patch.apply(&key, before.as_ref().map(|version| &*version.content))?);
            replaces = true;
        }
        let wall = self.io.now().wall;
        let Some(content) = content_after(&key, &operation, before.as_ref(), wall)? else {
            return Ok(Outcome::Read(read_result(before)));
        };
        self.buffer.check_size(&key, content.as_ref().map_or(0, |content| content.value.len()))?;
        self.table.check_memory(&self.summary, entry_memory(&key, content.as_deref()))?;
        if !replaces && !self.buffer.has_room_for_update() {
            return Err(TransactionError::TooManyBytes.into());
        }
        // A buffered write has no revision yet. This dot only gives it a distinct entity tag.
        self.writes += 1;
        let dot = match (&operation, &before) {
            (KeyOperation::Touch(_), Some(version)) => Dot { counter: revision_of(Some(version)), ..version.dot },
            _ => Dot { actor: Actor::UNCOMMITTED, counter: self.writes },
        };
        let version = content.clone().map(|content| Version { dot, content });
        let outcome = if returns_value {
            Outcome::Read(read_result(version.clone().map(|new| requested.returned(new))))
        } else {
            let live = if version.is_some() { dot.into() } else { DotSet::EMPTY };
            Outcome::Written(WriteResult {
                context: dot.into(),
                live,
                ..write_result(before.as_ref(), &KeyChange::new(0, content), wall)
            })
        };
        self.buffer.add(key, operation, before.as_ref(), version);
        Ok(outcome)
    }

    /// Returns the value that the transaction sees, without adding the key to the read set.
    async fn peek(&self, request: &Request, key: &Key) -> Result<Option<Version>, Failure> {
        match self
            .buffer
            .get(key)
            .or_else(|| self.reads.get(key)?.cached.clone())
            .or_else(|| self.snapshot.get(key).cloned())
        {
            Some(version) => Ok(version),
            None => Ok(request.get(key).await?.version),
        }
    }

    async fn read(&mut self, request: &Request, key: &Key) -> Result<Option<Version>, Failure> {
        if !self.prefetch.is_empty() && self.is_within_snapshot() && !self.snapshot.contains_key(key) {
            self.extend_snapshot(request, key).await?;
        }
        let version = self.peek(request, key).await?;
        if self.buffer.get(key).is_none() && !self.reads.contains_key(key) {
            self.table.check_memory(&self.summary, MAX_CACHED_READ_BYTES)?;
            let revision = revision_of(version.as_ref());
            self.reads
                .insert(key.clone(), Read { revision, cached: is_small(version.as_ref()).then(|| version.clone()) });
        }
        Ok(version)
    }

    fn is_within_snapshot(&self) -> bool {
        self.reads.keys().all(|key| self.snapshot.contains_key(key))
    }

    /// Moves the snapshot to the present and adds `key`, unless an earlier read has changed.
    async fn extend_snapshot(&mut self, request: &Request, key: &Key) -> Result<(), Failure> {
        let mut keys: BTreeSet<_> = self.reads.keys().chain([key]).collect();
        for key in &self.prefetch {
            if keys.len() < MAX_TRANSACTION_KEYS {
                keys.insert(key);
            }
        }
        let snapshot = read_snapshot(request, &self.coordinator, keys.into_iter().cloned().collect()).await?;
        let is_unchanged = |(key, read): (&Key, &Read)| {
            snapshot.get(key).is_some_and(|now| revision_of(now.as_ref()) == read.revision)
        };
        let bytes: usize = snapshot.values().flatten().map(|version| version.content.bytes()).sum();
        self.table.check_memory(&self.summary, bytes)?;
        if bytes <= MAX_SNAPSHOT_BYTES && self.reads.iter().all(is_unchanged) {
            self.snapshot = snapshot;
        }
        Ok(())
    }

    /// Commits all levels. The transaction stays open only after a failure that the client may simply retry.
    async fn commit(
        &mut self,
        request: &Request,
        writable: &[KeyPrefix],
        record: Option<Idempotency>,
    ) -> Result<(), Failure> {
        let is_writable = |key: &Key| writable.iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()));
        let is_allowed = self.buffer.latest().into_keys().all(is_writable);
        if !is_allowed || self.buffer.has_outdated_sizes() {
            self.buffer.end();
            self.abort_record(request).await;
            let error = if is_allowed { TransactionError::Conflict } else { TransactionError::Forbidden };
            return Err(error.into());
        }
        let writes = self.buffer.operations();
        let bytes = self.buffer.latest().into_values().flatten().map(|version| version.content.bytes()).sum();
        let commit = self.run_commit(request, writes, self.exclusive.as_ref(), record);
        let result = match self.table.throttle_commit(request, &self.summary.user, bytes, commit).await {
            Err(Failure::Transaction(TransactionError::Contended | TransactionError::Conflict)) => {
                Err(TransactionError::Conflict.into())
            }
            // Another node has fenced the commit.
            Err(fenced @ Failure::Transaction(TransactionError::NotFound)) => Err(fenced),
            Err(failure) if failure.nothing_written() && (self.exclusive.is_none() || failure == Failure::DiskFull) => {
                return Err(failure);
            }
            // Another attempt would fail too.
            Err(refused @ Failure::Transaction(TransactionError::IsLock(_))) => Err(refused),
            // Without writes, an unknown outcome is as good as an abort.
            Err(failure) if failure.nothing_written() || self.buffer.latest().is_empty() => {
                Err(TransactionError::Conflict.into())
            }
            result => result,
        };
        self.buffer.end();
        result
    }

    /// Executes `writes` if no read has changed (validation rule).
    async fn run_commit(
        &self,
        request: &Request,
        writes: Vec<(Key, KeyOperation)>,
        exclusive: Option<&Exclusive>,
        record: Option<Idempotency>,
    ) -> Result<(), Failure> {
        if writes.is_empty() && exclusive.is_none() && self.is_within_snapshot() {
            return Ok(());
        }
        // The key has moved to another partition since the transaction used it, so no retry of the commit can succeed.
        if self.keys().into_iter().any(|key| self.io.view().layouts.newest().is_misplaced(key)) {
            return Err(TransactionError::Conflict.into());
        }
        let comparisons = self.reads.iter().map(|(key, read)| (key.clone(), Comparison::Revision(read.revision)));
        let mut transaction = Transaction { comparisons: comparisons.collect(), then: writes, ..Default::default() };
        let view = request.io().view();
        if transaction.then.iter().any(|(key, _)| view.history_of(key).is_some()) {
            let caller = self.summary.user.as_str().into();
            transaction.author =
                Some(Author { caller, transaction: request.io().random(), is_restore: false, changes: None });
        }
        if let Some(record) = record {
            transaction.idempotency = (!transaction.then.is_empty()).then(|| record.into());
        }
        let outcome = match exclusive {
            Some(exclusive) => Coordinator::execute_as(request, exclusive.attempt(), transaction).await?,
            None => self.coordinator.execute_here(request, transaction).await?,
        };
        if matches!(outcome, StrongOutcome::Executed { succeeded: true, .. }) {
            Ok(())
        } else {
            Err(TransactionError::Conflict.into())
        }
    }
}
