//! Interactive transactions: one node keeps a read set and a stack of write buffers in memory. The commit is a one-shot
//! transaction that compares every read (optimistic concurrency control; Kung and Robinson, 1981).
//!
//! An exclusive transaction also locks its prefix, and renews its record until it ends.

use super::coordinator::Coordinator;
use super::exclusive::{Exclusive, PrefixReleaser};
use super::open_transactions::{OpenTransactions, Waiting};
use crate::node::strong::consensus::evaluate::{
    check_condition, content_after, read_result, revision_of, write_result,
};
use crate::node::strong::consensus::executor::Io;
use crate::node::strong::consensus::request::{Request, as_unwritten};
use crate::replication::{
    Comparison, Condition, Failure, IfAbsent, InteractiveOperation, InteractiveRequest, KeyOperation, NewExpiry,
    OpenTransaction, Operation, OtherWriters, Outcome, RecordStep, StrongOutcome, StrongResponse, Transaction,
    TransactionError, WriteResult,
};
use dunlin_model::base::limits::{
    MAX_TRANSACTION_BYTES, MAX_TRANSACTION_DEPTH, MAX_TRANSACTION_KEYS, MAX_TRANSACTION_VALUE_BYTES,
};
use dunlin_model::base::{Key, KeyPrefix, Tenant, WallTime, majority};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Version};
use dunlin_model::register::KeyChange;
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

/// Maximum number of buffered increments and touches. The commit repeats them all.
const MAX_UPDATES: usize = 1000;

/// The memory of a buffered key and of a metadata field, besides their contents.
const ENTRY_BYTES: usize = 2048;
const METADATA_FIELD_BYTES: usize = 128;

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
    /// The writes of each level, outermost first.
    levels: Vec<BTreeMap<Key, Write>>,
    /// The keys to read together with the first read.
    prefetch: Vec<Key>,
    /// Values from one instant.
    snapshot: BTreeMap<Key, Option<Version>>,
    /// Numbers the buffered writes. It starts at a hash of the id, so that entity tags differ between transactions.
    writes: u64,
    sizes: Sizes,
}

/// Whether the sizes with which commits are charged to quotas cover the buffered writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sizes {
    Unlisted,
    Listed,
    /// A value was written after a listing. This is final, because a commit does not say which listing it has used.
    Outdated,
}

struct Read {
    revision: u64,
    /// The value, if it is small or absent.
    cached: Option<Option<Version>>,
}

/// The effect of one level on one key.
struct Write {
    /// The last put or delete of this or an outer level, and the increments and touches after it.
    operations: Vec<KeyOperation>,
    version: Option<Version>,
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
    let levels = vec![BTreeMap::new()];
    let writes = xxh3_64_with_seed(&id.number.to_le_bytes(), id.process) >> 16;
    let mut transaction = Interactive {
        io,
        coordinator,
        table,
        summary,
        ttl,
        exclusive,
        reads: BTreeMap::new(),
        levels,
        prefetch,
        snapshot: BTreeMap::new(),
        writes,
        sizes: Sizes::Unlisted,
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
    let results = match coordinator
        .execute(request, Transaction { comparisons: Vec::new(), then, otherwise: Vec::new() })
        .await
    {
        Err(Failure::Transaction(TransactionError::TooManyBytes)) => Vec::new(),
        outcome => outcome.map_err(as_unwritten)?.into_results(),
    };
    let values = keys.into_iter().zip(results).filter_map(|(key, result)| match result {
        Outcome::Read(mut read) => Some((key, read.state.versions.pop())),
        _ => None,
    });
    Ok(values.collect())
}

/// Attributes count twice, because a write keeps them in its operation and in its version.
fn entry_memory(key: &Key, content: Option<&Content>) -> usize {
    let attributes =
        |content: &Content| content.bytes() - content.value.len() + content.metadata.len() * METADATA_FIELD_BYTES;
    ENTRY_BYTES + key.as_bytes().len() + content.map_or(0, |content| content.value.len() + 2 * attributes(content))
}

fn is_small(version: Option<&Version>) -> bool {
    version.is_none_or(|version| version.content.bytes() <= MAX_CACHED_READ_BYTES)
}

/// Returns the expiry that buffered `operations` give their key. A put that keeps it needs a copy, because the
/// operations that a put replaces are not part of the commit.
fn expiry_after(operations: &[KeyOperation], if_absent: IfAbsent) -> NewExpiry {
    let mut expiry = None;
    let mut is_deleted = false;
    for operation in operations {
        match operation {
            KeyOperation::Put(content) => expiry = Some(content.expiry),
            KeyOperation::Touch(ttl_ms) => expiry = Some(NewExpiry::Ttl(*ttl_ms)),
            // Only the first operation can be a delete.
            KeyOperation::Delete => is_deleted = true,
            KeyOperation::Increment { ttl_ms, .. } if expiry.is_none() => {
                let ttl_ms = *ttl_ms;
                expiry = Some(if is_deleted { NewExpiry::Ttl(ttl_ms) } else { NewExpiry::Keep(IfAbsent { ttl_ms }) });
            }
            KeyOperation::Increment { .. } | KeyOperation::Get | KeyOperation::Patch(_) => {}
        }
    }
    expiry.unwrap_or(NewExpiry::Ttl(if_absent.ttl_ms))
}

fn expiry(io: &Io, ttl: Duration) -> WallTime {
    WallTime(io.now().wall.0.saturating_add(ttl.as_millis() as u64))
}

impl Write {
    fn bytes(&self) -> usize {
        self.version.as_ref().map_or(0, |version| version.content.value.len())
    }
}

impl Interactive {
    /// Executes operations one at a time until the transaction ends or expires.
    async fn run(mut self, mut operations: Receiver<Waiting>) {
        let mut committed = None;
        while !self.levels.is_empty() {
            let Some(Waiting { request, caller, operation }) = self.next(&mut operations).await else { break };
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
        self.summary.bytes = self.levels.iter().flat_map(BTreeMap::values).map(Write::bytes).sum();
        self.summary.depth = self.levels.len();
        self.summary.keys = self.keys().len();
        self.summary.expires_at = expiry(&self.io, self.ttl);
        self.table.update(&self.summary, self.memory_bytes());
    }

    /// Estimates the memory of everything that the transaction buffers.
    fn memory_bytes(&self) -> usize {
        let writes = self.levels.iter().flatten();
        let operations: usize = writes.clone().map(|(_, write)| size_of_val(write.operations.as_slice())).sum();
        let entries = writes
            .map(|(key, write)| (key, write.version.as_ref()))
            .chain(self.reads.iter().map(|(key, read)| (key, read.cached.as_ref().and_then(Option::as_ref))))
            .chain(self.snapshot.iter().map(|(key, version)| (key, version.as_ref())))
            .chain(self.prefetch.iter().map(|key| (key, None)));
        operations
            + entries.map(|(key, version)| entry_memory(key, version.map(|version| &*version.content))).sum::<usize>()
    }

    fn keys(&self) -> BTreeSet<&Key> {
        self.reads.keys().chain(self.levels.iter().flat_map(BTreeMap::keys)).collect()
    }

    /// Returns the latest write of each key over all levels.
    fn buffered(&self) -> BTreeMap<&Key, &Write> {
        self.levels.iter().flatten().collect()
    }

    async fn execute(&mut self, request: &Request, operation: InteractiveOperation) -> Result<Outcome, Failure> {
        let is_ending = matches!(
            operation,
            InteractiveOperation::Abort | InteractiveOperation::ListSizes | InteractiveOperation::Commit { .. }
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
            InteractiveOperation::Validate => self.run_commit(request, Vec::new(), None).await?,
            InteractiveOperation::Key(key, Operation::Get) => {
                return self.apply(request, key, KeyOperation::Get, Condition::Always).await;
            }
            InteractiveOperation::Key(key, Operation::Write { content, condition, .. }) => {
                return self
                    .apply(request, key, content.map_or(KeyOperation::Delete, KeyOperation::Put), condition)
                    .await;
            }
            InteractiveOperation::Key(_, Operation::Counter(_)) => return Err(Failure::NotReady),
            InteractiveOperation::Key(key, Operation::Patch(patch, condition)) => {
                return self.apply(request, key, KeyOperation::Patch(patch), condition).await;
            }
            InteractiveOperation::ListWrites(prefix) => return self.list_writes(&prefix),
            InteractiveOperation::ListSizes => return Ok(self.list_sizes()),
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

    fn list_sizes(&mut self) -> Outcome {
        if self.sizes == Sizes::Unlisted {
            self.sizes = Sizes::Listed;
        }
        let is_touch = |operation: &KeyOperation| matches!(operation, KeyOperation::Touch(_));
        let mut sizes = BTreeMap::<Key, usize>::new();
        // All levels count, because a rollback can arrive between this request and the commit.
        for (key, write) in self.levels.iter().flatten() {
            if let Some(version) = &write.version
                && !write.operations.iter().all(is_touch)
            {
                let largest = sizes.entry(key.clone()).or_default();
                *largest = version.content.bytes().max(*largest);
            }
        }
        Outcome::Strong(StrongOutcome::Sizes(sizes.into_iter().collect()))
    }

    fn list_writes(&self, prefix: &[u8]) -> Result<Outcome, Failure> {
        if !self.summary.exclusive.as_ref().is_some_and(|exclusive| prefix.starts_with(exclusive.as_bytes())) {
            return Err(TransactionError::NotExclusive.into());
        }
        let matching = self.buffered().into_iter().filter(|(key, _)| key.as_bytes().starts_with(prefix));
        let writes =
            matching.map(|(key, write)| (key.clone(), Outcome::Read(read_result(write.version.clone())))).collect();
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
        // The commit validates the read, so it needs only the result of a patch.
        if let KeyOperation::Patch(patch) = &operation {
            operation = KeyOperation::Put(patch.apply(&key, before.as_ref().map(|version| &*version.content))?);
            replaces = true;
        }
        let wall = self.io.now().wall;
        let Some(content) = content_after(&key, &operation, before.as_ref(), wall)? else {
            return Ok(Outcome::Read(read_result(before)));
        };
        self.check_size(&key, content.as_ref().map_or(0, |content| content.value.len()))?;
        self.table.check_memory(&self.summary, entry_memory(&key, content.as_deref()))?;
        let updates: usize =
            self.levels.iter().flat_map(BTreeMap::values).map(|write| write.operations.len() - 1).sum();
        if !replaces && updates >= MAX_UPDATES {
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
            Outcome::Read(read_result(version.clone()))
        } else {
            let live = if version.is_some() { dot.into() } else { DotSet::EMPTY };
            Outcome::Written(WriteResult {
                context: dot.into(),
                live,
                ..write_result(before.as_ref(), &KeyChange { revision: 0, content }, wall)
            })
        };
        self.buffer(key, operation, version);
        Ok(outcome)
    }

    /// Adds a write, which results in `version`, to the innermost level.
    fn buffer(&mut self, key: Key, mut operation: KeyOperation, version: Option<Version>) {
        if self.sizes == Sizes::Listed && matches!(operation, KeyOperation::Put(_) | KeyOperation::Increment { .. }) {
            self.sizes = Sizes::Outdated;
        }
        let replaces = matches!(operation, KeyOperation::Put(_) | KeyOperation::Delete);
        if let KeyOperation::Put(content) = &mut operation
            && let NewExpiry::Keep(if_absent) = content.expiry
            && let Some(replaced) = self.buffered().remove(&key)
        {
            content.expiry = expiry_after(&replaced.operations, if_absent);
        }
        let earlier = match self.buffered().remove(&key) {
            Some(write) if !replaces => Some(write.operations.clone()),
            _ => None,
        };
        let operations = earlier.into_iter().flatten().chain([operation]).collect();
        if let Some(level) = self.levels.last_mut() {
            level.insert(key, Write { operations, version });
        }
    }

    fn check_size(&self, key: &Key, bytes: usize) -> Result<(), TransactionError> {
        let replaced = self.levels.last().and_then(|level| level.get(key));
        let added = bytes.saturating_sub(replaced.map_or(0, Write::bytes));
        if bytes > MAX_TRANSACTION_VALUE_BYTES {
            return Err(TransactionError::ValueTooLarge);
        }
        if self.summary.bytes + added > MAX_TRANSACTION_BYTES {
            return Err(TransactionError::TooManyBytes);
        }
        Ok(())
    }

    fn own_write(&self, key: &Key) -> Option<Option<Version>> {
        let write = self.levels.iter().rev().find_map(|level| level.get(key))?;
        Some(write.version.clone())
    }

    /// Returns the value that the transaction sees, without adding the key to the read set.
    async fn peek(&self, request: &Request, key: &Key) -> Result<Option<Version>, Failure> {
        match self
            .own_write(key)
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
        if self.own_write(key).is_none() && !self.reads.contains_key(key) {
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
    async fn commit(&mut self, request: &Request, writable: &[KeyPrefix]) -> Result<(), Failure> {
        let is_writable = |key: &Key| writable.iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()));
        let is_allowed = self.buffered().into_keys().all(is_writable);
        if !is_allowed || self.sizes == Sizes::Outdated {
            self.levels.clear();
            self.abort_record(request).await;
            let error = if is_allowed { TransactionError::Conflict } else { TransactionError::Forbidden };
            return Err(error.into());
        }
        let operations = |(key, write): (&Key, &Write)| -> Vec<_> {
            write.operations.iter().map(|operation| (key.clone(), operation.clone())).collect()
        };
        let writes = self.buffered().into_iter().flat_map(operations).collect();
        let bytes =
            self.buffered().values().flat_map(|write| &write.version).map(|version| version.content.bytes()).sum();
        let commit = self.run_commit(request, writes, self.exclusive.as_ref());
        let result = match self.table.throttle_commit(request, &self.summary.user, bytes, commit).await {
            Err(Failure::Transaction(TransactionError::Contended | TransactionError::Conflict)) => {
                Err(TransactionError::Conflict.into())
            }
            Err(failure) if failure.nothing_written() && (self.exclusive.is_none() || failure == Failure::DiskFull) => {
                return Err(failure);
            }
            // Without writes, an unknown outcome is as good as an abort.
            Err(failure) if failure.nothing_written() || self.buffered().is_empty() => {
                Err(TransactionError::Conflict.into())
            }
            result => result,
        };
        self.levels.clear();
        result
    }

    /// Executes `writes` if no read has changed (validation rule).
    async fn run_commit(
        &self,
        request: &Request,
        writes: Vec<(Key, KeyOperation)>,
        exclusive: Option<&Exclusive>,
    ) -> Result<(), Failure> {
        if writes.is_empty() && exclusive.is_none() && self.is_within_snapshot() {
            return Ok(());
        }
        // The key has moved to another partition since the transaction used it, so no retry of the commit can succeed.
        if self.keys().into_iter().any(|key| self.io.view().layouts.newest().is_misplaced(key)) {
            return Err(TransactionError::Conflict.into());
        }
        let comparisons = self.reads.iter().map(|(key, read)| (key.clone(), Comparison::Revision(read.revision)));
        let transaction = Transaction { comparisons: comparisons.collect(), then: writes, otherwise: Vec::new() };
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
