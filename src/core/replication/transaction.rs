//! Client requests for transactions on strong keys, and their outcomes.

use super::command::Condition;
use super::history::{HistoryPage, HistoryQuery};
use super::snapshot::{Hold, SnapshotOperation};
use super::transaction_error::TransactionError;
use super::{ContentPatch, Explain, Failure, NewContent, Operation, Outcome};
use bytes::Bytes;
use dunlin_model::base::limits::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS, MAX_TRANSACTION_VALUE_BYTES};
use dunlin_model::base::{Key, KeyPrefix, Keyspace, NodeId, WallTime, majority};
use dunlin_model::causal::{Content, Version};
use dunlin_model::filter::Filter;
use dunlin_model::register::Author;
use dunlin_model::ring::{PartitionId, Partitioning};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// An upper bound on the size of a key with its content type and metadata, in bytes.
const MAX_ATTRIBUTE_BYTES: usize = 8 << 10;

/// An upper bound on the size of one change, in bytes.
pub(crate) const MAX_STORED_VALUE_BYTES: usize = MAX_TRANSACTION_VALUE_BYTES + MAX_ATTRIBUTE_BYTES;

/// An upper bound on the size of all changes of one transaction, in bytes.
pub(crate) const MAX_STORED_BYTES: usize = MAX_TRANSACTION_BYTES + MAX_TRANSACTION_KEYS * MAX_ATTRIBUTE_BYTES;

/// A value of up to this many bytes can be touched on a full disk, as the holder of a lock has.
const MAX_RENEWED_BYTES: usize = 128;

/// The size in bytes of a small idempotency record. The results of the most writes that a transaction can have fit.
pub const SMALL_RECORD_BYTES: usize = 32 << 10;

/// A client request that needs the registers, and is not a [`super::KeyRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StrongCommand {
    /// The operation to perform.
    pub operation: StrongOperation,
    /// The request timeout in milliseconds.
    pub timeout_ms: u64,
    /// Whether the outcome should be [`Outcome::Explained`].
    pub explain: Explain,
}

impl StrongCommand {
    /// Returns a command that is not traced.
    pub fn new(operation: StrongOperation, timeout_ms: u64) -> StrongCommand {
        StrongCommand { operation, timeout_ms, explain: Explain::No }
    }
}

/// The operation of a [`StrongCommand`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StrongOperation {
    /// Executes a one-shot transaction. The outcome is [`StrongOutcome::Executed`].
    Execute(Transaction),
    /// Starts an interactive transaction on this node. The outcome is [`StrongOutcome::Begun`].
    Begin {
        /// The only user who may use the transaction.
        user: String,
        /// See [`OpenTransaction::credential`].
        credential: String,
        /// The transaction is aborted if it is not used for this many milliseconds.
        ttl_ms: u64,
        /// The keys that other clients cannot write until the transaction ends.
        exclusive: Option<(KeyPrefix, OtherWriters)>,
        /// Keys to read at one instant. A transaction that reads no others and writes nothing cannot conflict.
        prefetch: Vec<Key>,
    },
    /// Continues an interactive transaction that any node has started.
    Continue(InteractiveRequest),
    /// Lists the open interactive transactions of all reachable nodes. The outcome is [`StrongOutcome::Open`].
    ListOpen,
    /// Like `ListOpen`, for this node only.
    ListLocal,
    /// Finds the keys whose latest write may not be stored yet. The outcome is [`StrongOutcome::Keys`].
    ///
    /// These keys, together with a listing from a majority that starts afterwards, include every strong key that
    /// existed when this request started.
    ListUnstored {
        /// Only keys with this prefix are returned.
        prefix: Bytes,
    },
    /// Like `ListUnstored`, but also proves that no other write is lost, so that a listing may use the states on which a
    /// majority agrees. Fails with [`super::Failure::NotReady`] if it cannot (summary rule).
    SummarizeUnstored {
        /// Only keys with this prefix are returned.
        prefix: Bytes,
    },
    /// One part of a snapshot of the keys with this prefix, which must share a partition key.
    Snapshot(Bytes, SnapshotOperation),
    /// Reads the commit counts of all partitions. The outcome is [`StrongOutcome::Commits`].
    CountCommits,
    /// Asks all nodes to delay the commits that change several keys, or to continue.
    PauseCommits(CommitPause),
    /// Reads changes from the history of a namespace. The outcome is [`StrongOutcome::History`].
    ReadHistory(Box<HistoryQuery>),
}

/// A change of the pause of commits. The pause guarantees nothing: a commit that runs out of time ignores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommitPause {
    /// Commits wait.
    Start,
    /// Commits continue.
    End,
}

impl CommitPause {
    /// Returns the time after which commits continue without a further request.
    pub fn duration(self) -> Duration {
        match self {
            CommitPause::Start => Duration::from_secs(3),
            CommitPause::End => Duration::ZERO,
        }
    }
}

/// The effect of an exclusive transaction on other clients' writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OtherWriters {
    /// They fail with [`TransactionError::Locked`].
    Fail,
    /// They wait. One that has waited for half of its timeout aborts the transaction.
    Wait,
}

/// Comparisons, and the operations to execute atomically with them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
pub struct Transaction {
    /// The conditions that select the branch.
    pub comparisons: Vec<(Key, Comparison)>,
    /// Executed in order if all comparisons are true.
    pub then: Vec<(Key, KeyOperation)>,
    /// Executed in order if any comparison is false.
    pub otherwise: Vec<(Key, KeyOperation)>,
    /// Makes the transaction safe to repeat.
    #[serde(default)]
    pub idempotency: Option<Box<Idempotency>>,
    /// Set if a key has a history.
    #[serde(default)]
    pub author: Option<Author>,
}

/// Fields are encoded by position, so only empty fields at the end are omitted.
impl Serialize for Transaction {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_author = self.author.is_some();
        let has_idempotency = has_author || self.idempotency.is_some();
        let length = 3 + usize::from(has_idempotency) + usize::from(has_author);
        let mut fields = serializer.serialize_struct("Transaction", length)?;
        fields.serialize_field("comparisons", &self.comparisons)?;
        fields.serialize_field("then", &self.then)?;
        fields.serialize_field("otherwise", &self.otherwise)?;
        if has_idempotency {
            fields.serialize_field("idempotency", &self.idempotency)?;
        }
        if has_author {
            fields.serialize_field("author", &self.author)?;
        }
        fields.end()
    }
}

/// Identifies a request that its client may repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// A cryptographic hash of the caller and of the key that it has chosen.
    pub id: [u8; 32],
    /// A cryptographic hash of the request. It must depend on neither the node nor any setting.
    pub fingerprint: [u8; 32],
    /// Like `fingerprint`, but also of the request's keys. `None` if no other request can have this `id` (claim rule).
    pub claim: Option<[u8; 32]>,
    /// Whether a client library has added the key, without being asked to.
    pub is_automatic: bool,
}

/// The record that a transaction writes together with its changes. If the record exists, the transaction changes nothing
/// and returns the recorded outcome (idempotency rule).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotency {
    /// The key of the record, in [`Keyspace::Idempotency`].
    pub record: Key,
    /// The first half of [`IdempotencyKey::fingerprint`]. MessagePack encodes it as 16 bytes of binary.
    pub fingerprint: u128,
    /// The effect of the transaction if the record does not exist.
    pub first_use: FirstUse,
    /// A larger outcome fails with [`TransactionError::OutcomeTooLarge`].
    pub max_bytes: usize,
}

/// The effect of a transaction that finds no idempotency record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FirstUse {
    /// It executes if these comparisons of its keys are true. Otherwise it fails with [`TransactionError::Conflict`], which
    /// is not recorded.
    ExecuteIf(Vec<(Key, Comparison)>),
    /// It records [`TransactionError::NotFound`], so that a delayed commit cannot take effect.
    Fence,
}

/// A condition on one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// The key has exactly this value.
    Value(Bytes),
    /// The key has this revision. A key without a value has revision 0.
    Revision(u64),
    /// The key has a value.
    Exists,
    /// The precondition of a single write holds.
    Condition(Condition),
    /// The key has a value that matches, as in a query.
    Where(Arc<Filter>),
    /// The key is a lock with this holder. From cluster version 6.
    Holder(Bytes),
}

/// One operation of a one-shot transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOperation {
    /// Reads the key, including earlier writes of the transaction.
    Get,
    /// Stores a value.
    Put(NewContent),
    /// Deletes the key.
    Delete,
    /// Adds to a decimal signed 64-bit value, and keeps its attributes. An absent key counts as 0. The outcome is that of
    /// reading the new value.
    Increment {
        /// The number to add.
        by: i64,
        /// The TTL in milliseconds if the key is created.
        ttl_ms: Option<u64>,
    },
    /// Sets the TTL in milliseconds, or removes it. The key keeps its revision. For an absent key, the outcome is that of
    /// reading it.
    Touch(Option<u64>),
    /// Changes a JSON value. The outcome is that of reading [`Self::returned`].
    Patch(ContentPatch),
}

/// Identifies an interactive transaction, and the process that holds it in memory. Displayed as 48 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionId {
    /// The node that started the transaction.
    pub node: NodeId,
    /// A random id of that node's process.
    pub process: u64,
    /// Increases with each transaction of the process, and identifies its shard. Never 0. It follows
    /// [`dunlin_model::register::revision_at`] the start of the transaction.
    pub number: u64,
}

/// A request within an interactive transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InteractiveRequest {
    /// The transaction.
    pub id: TransactionId,
    /// The authenticated user, or `None` to act on any user's transaction as an admin.
    pub user: Option<String>,
    /// The operation to perform.
    pub operation: InteractiveOperation,
}

/// The operation of an [`InteractiveRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InteractiveOperation {
    /// Reads or writes a key. The outcome is the same as outside a transaction.
    Key(Key, Operation),
    /// Applies an operation as in a one-shot transaction. The outcome is the result of that operation.
    Apply(Key, KeyOperation),
    /// Fails with [`TransactionError::Conflict`] unless the values read so far are consistent. The outcome is
    /// [`StrongOutcome::Depth`].
    Validate,
    /// Returns the transaction's own writes under a prefix, as [`StrongOutcome::Writes`]. The prefix must be within the
    /// exclusive prefix.
    ListWrites(Bytes),
    /// Opens a nested transaction. The outcome is [`StrongOutcome::Depth`].
    Begin,
    /// Discards the innermost transaction. The outcome is [`StrongOutcome::Depth`].
    Rollback,
    /// Commits all levels. The outcome is [`StrongOutcome::Depth`] 0.
    Commit {
        /// The prefixes that the user may write now. A buffered write of any other key ends the transaction with
        /// [`TransactionError::Forbidden`].
        writable: Vec<KeyPrefix>,
        /// Whether the commit writes an idempotency record, so that any node can determine its outcome.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_recorded: bool,
    },
    /// Discards all levels. The outcome is [`StrongOutcome::Depth`] 0.
    Abort,
    /// Returns the keys that a commit would write and the sizes of their new values, as [`StrongOutcome::Sizes`].
    ListSizes,
    /// Like `ListSizes`, before a recorded commit. If the node of the transaction has failed, the outcome is that of the
    /// commit.
    ListSizesOrFence,
}

/// The result of a successful [`StrongCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StrongOutcome {
    /// A one-shot transaction has committed.
    Executed {
        /// Whether all comparisons were true.
        succeeded: bool,
        /// One [`Outcome::Read`] or [`Outcome::Written`] for each operation of the executed branch.
        results: Vec<Outcome>,
    },
    /// An interactive transaction has started.
    Begun(TransactionId),
    /// The number of open levels. The transaction has ended if it is 0.
    Depth(usize),
    /// Open interactive transactions.
    Open(Vec<OpenTransaction>),
    /// Keys in ascending order.
    Keys(Vec<Key>),
    /// The keys that a transaction has written in ascending order, each with the outcome of reading it.
    Writes(Vec<(Key, Outcome)>),
    /// Keys, each with the size of its new value and metadata in bytes.
    Sizes(Vec<(Key, Option<usize>)>),
    /// Writes are being delayed, except those of the transactions that have already locked these keys.
    Held(Box<Hold>, Vec<Key>),
    /// Whether no write has interfered with a snapshot.
    IsSnapshot(bool),
    /// If two requests return the same number, no commit has changed several keys between them. `None` if it is unknown.
    Commits(Option<u64>),
    /// Changes from a history.
    History(Box<HistoryPage>),
}

/// A summary of an open interactive transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransaction {
    /// The transaction.
    pub id: TransactionId,
    /// The user who started it.
    pub user: String,
    /// Identifies the credential that started it, so that the driver can abort it after a revocation.
    pub credential: String,
    /// The number of open levels.
    pub depth: usize,
    /// The number of keys read or written.
    pub keys: usize,
    /// The size of the buffered writes in bytes.
    pub bytes: usize,
    /// The prefix that is read-only for other clients.
    pub exclusive: Option<KeyPrefix>,
    /// When the transaction is aborted unless it is used again.
    pub expires_at: WallTime,
}

impl IdempotencyKey {
    /// Returns the key for the next write of the same key in a batch.
    #[must_use]
    pub fn for_next_write(self) -> IdempotencyKey {
        IdempotencyKey { id: blake3::hash(&self.id).into(), claim: None, ..self }
    }

    /// Returns the transaction that binds the id to this request, or fails with [`TransactionError::IdempotencyKeyReused`].
    pub fn claim_transaction(self, partitioning: Partitioning) -> Option<Transaction> {
        let key = IdempotencyKey { fingerprint: self.claim?, ..self };
        let record = Idempotency::new(key, partitioning, partitioning.partition_of_hash(xxh3_64(&self.id)));
        Some(Transaction { idempotency: Some(Box::new(record)), ..Transaction::default() })
    }

    /// Like [`Self::claim_transaction`], for a request that generates a key. Its last result is a read of the `name` that the
    /// first such request has proposed.
    pub fn naming_transaction(self, partitioning: Partitioning, name: Bytes) -> Option<Transaction> {
        let claim =
            IdempotencyKey { claim: self.claim.or(Some(self.fingerprint)), ..self }.claim_transaction(partitioning)?;
        // The name passes through the key of the record, which then replaces it.
        let record = &claim.idempotency.as_ref()?.record;
        let put = KeyOperation::Put(NewContent { value: name, ..NewContent::default() });
        Some(Transaction { then: vec![(record.clone(), put), (record.clone(), KeyOperation::Get)], ..claim })
    }
}

impl Idempotency {
    /// Places the record of `key` in `partition`.
    pub(crate) fn new(key: IdempotencyKey, partitioning: Partitioning, partition: PartitionId) -> Idempotency {
        // The bits below the partition come from the id, so that the records spread evenly over the hash index.
        let [high, low, ..] = key.id;
        let placement = partitioning.placement_in(partition, u16::from_be_bytes([high, low]));
        let record = Keyspace::Idempotency.key(&[placement.as_slice(), key.id.as_slice()].concat());
        let fingerprint = u128::from_be_bytes(key.fingerprint.first_chunk().copied().unwrap_or_default());
        Idempotency { record, fingerprint, first_use: FirstUse::ExecuteIf(Vec::new()), max_bytes: MAX_STORED_BYTES }
    }

    /// Returns the record of a request that uses `keys`, which are in ascending order. It is in the partition of the first
    /// key, and does not depend on their schemas, so a repeat finds it after a key has become strong.
    pub fn of_keys(key: IdempotencyKey, keys: &[&Key], partitioning: Partitioning) -> Option<Box<Idempotency>> {
        let partition = partitioning.of(keys.first()?);
        let mut hasher = blake3::Hasher::new_keyed(&key.id);
        for name in keys.iter().map(|key| key.as_bytes()) {
            hasher.update(&(name.len() as u64).to_le_bytes()).update(name);
        }
        let key = IdempotencyKey { id: hasher.finalize().into(), ..key };
        Some(Box::new(Idempotency::new(key, partitioning, partition)))
    }

    /// Refuses large values in the recorded outcome. Reads could otherwise fill memory, or store data outside a quota.
    pub fn limit(&mut self) {
        self.max_bytes = SMALL_RECORD_BYTES;
    }

    /// Returns a transaction that returns the recorded outcome, or else fails with [`TransactionError::Conflict`].
    pub fn lookup(&self) -> Transaction {
        self.attach(Transaction::default(), FirstUse::ExecuteIf(vec![(self.record.clone(), Comparison::Exists)]))
    }

    /// Returns `transaction` with this record.
    pub(crate) fn attach(&self, transaction: Transaction, first_use: FirstUse) -> Transaction {
        Transaction { idempotency: Some(Box::new(Idempotency { first_use, ..self.clone() })), ..transaction }
    }
}

impl Transaction {
    /// Returns the operations of both branches.
    pub fn operations(&self) -> impl Iterator<Item = &(Key, KeyOperation)> + Clone {
        self.then.iter().chain(&self.otherwise)
    }

    /// Returns [`Self::client_keys`] and the key of the idempotency record.
    pub fn keys(&self) -> BTreeSet<&Key> {
        self.with_record(self.client_keys())
    }

    fn with_record<'a>(&'a self, mut keys: BTreeSet<&'a Key>) -> BTreeSet<&'a Key> {
        if let Some(idempotency) = &self.idempotency {
            keys.insert(&idempotency.record);
        }
        keys
    }

    /// Returns all keys that are compared, read or written.
    pub fn client_keys(&self) -> BTreeSet<&Key> {
        self.comparisons.iter().map(|(key, _)| key).chain(self.operations().map(|(key, _)| key)).collect()
    }

    /// Returns the keys that either branch may write, and the key of the idempotency record.
    pub fn written_keys(&self) -> BTreeSet<&Key> {
        self.with_record(self.keys_where(|operation| *operation != KeyOperation::Get))
    }

    fn keys_where(&self, is_wanted: impl Fn(&KeyOperation) -> bool) -> BTreeSet<&Key> {
        self.operations().filter(|(_, operation)| is_wanted(operation)).map(|(key, _)| key).collect()
    }

    /// Returns the keys that either branch may touch or patch. Both store the key's whole value again.
    pub fn touched_keys(&self) -> BTreeSet<&Key> {
        self.keys_where(|operation| matches!(operation, KeyOperation::Touch(_) | KeyOperation::Patch(_)))
    }

    /// Returns the keys whose values can grow to the maximum size, because a patch copies parts of them.
    pub fn copying_keys(&self) -> BTreeSet<&Key> {
        self.keys_where(|operation| matches!(operation, KeyOperation::Patch(change) if change.patch.has_copy()))
    }

    /// Returns the keys of the operations that a full disk refuses. That excludes the touch of a value which a comparison shows
    /// to be small, so that a lock can be renewed.
    pub(crate) fn keys_needing_space(&self) -> impl Iterator<Item = &Key> {
        let is_renewal = matches!(
            (self.comparisons.as_slice(), self.then.first()),
            ([(compared, Comparison::Value(value) | Comparison::Holder(value))], Some((key, KeyOperation::Touch(_))))
                if compared == key && value.len() <= MAX_RENEWED_BYTES
        );
        let others = self.operations().skip(usize::from(is_renewal));
        others.filter(|(_, operation)| operation.new_bytes().is_some()).map(|(key, _)| key)
    }

    /// Like [`Self::new_bytes`], but assumes that touched values have the maximum size. A round stores each key once, so
    /// this omits the keys in `counted`. Also returns the keys that later transactions of the round can omit.
    pub(crate) fn max_stored_bytes(&self, counted: &BTreeSet<Key>) -> (Option<usize>, Vec<Key>) {
        let Some(new_bytes) = self.new_bytes() else { return (None, Vec::new()) };
        let keys: Vec<Key> = self.touched_keys().into_iter().filter(|key| !counted.contains(*key)).cloned().collect();
        let bytes = new_bytes + keys.len() * MAX_STORED_VALUE_BYTES;
        if bytes > MAX_STORED_BYTES { (Some(MAX_STORED_BYTES), Vec::new()) } else { (Some(bytes), keys) }
    }

    /// Returns an upper bound in bytes on the keys and values that the transaction stores, or `None` if it stores none.
    /// The values of touched keys are unknown, and not included.
    pub fn new_bytes(&self) -> Option<usize> {
        let sizes =
            self.operations().filter_map(|(key, operation)| Some(key.as_bytes().len() + operation.new_bytes()?));
        sizes.reduce(|sum, bytes| sum + bytes).map(|bytes| bytes.min(MAX_STORED_BYTES))
    }
}

impl StrongOutcome {
    /// Returns the results of a one-shot transaction. Other outcomes have none.
    pub fn into_results(self) -> Vec<Outcome> {
        if let StrongOutcome::Executed { results, .. } = self { results } else { Vec::new() }
    }

    /// Returns the outcome of the write that [`super::KeyRequest::into_transaction`] has converted, with N `replicas`.
    pub fn into_only_result(self, replicas: usize) -> Outcome {
        let is_written = matches!(self, StrongOutcome::Executed { succeeded: true, .. });
        match self.into_results().pop() {
            Some(Outcome::Read(read)) if !is_written => {
                Outcome::PreconditionFailed { live_hash: read.state.live_hash() }
            }
            Some(result) => result.with_copies(majority(replicas), replicas),
            None => Outcome::Failed(Failure::Internal { in_doubt: true }),
        }
    }
}

impl KeyOperation {
    /// Returns what the client gets for the `new` version of a patch or an increment. For a field that is only the sum,
    /// which fits into any idempotency record.
    pub(crate) fn returned(&self, new: Version) -> Version {
        let KeyOperation::Patch(change) = self else { return new };
        let Some(sum) = change.patch.sum(&new.content.value) else { return new };
        let content = Content { value: sum.to_owned().into(), ..Content::clone(&new.content) };
        Version { dot: new.dot, content: content.into() }
    }

    /// Returns an upper bound in bytes on the new data that the operation stores, or `None` if it stores no value.
    pub fn new_bytes(&self) -> Option<usize> {
        match self {
            KeyOperation::Get | KeyOperation::Delete => None,
            KeyOperation::Put(content) => Some(content.bytes()),
            KeyOperation::Increment { .. } => Some(MAX_ATTRIBUTE_BYTES),
            KeyOperation::Touch(_) => Some(0),
            KeyOperation::Patch(change) => Some(change.patch.bytes()),
        }
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:016x}{:016x}", self.node, self.process, self.number)
    }
}

impl FromStr for TransactionId {
    type Err = TransactionError;

    fn from_str(text: &str) -> Result<Self, TransactionError> {
        let is_hex = text.len() == 48 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let field = |at: usize| u64::from_str_radix(text.get(at..at + 16).filter(|_| is_hex)?, 16).ok();
        let id = || Some(TransactionId { node: NodeId(field(0)?), process: field(16)?, number: field(32)? });
        id().ok_or(TransactionError::NotFound)
    }
}
