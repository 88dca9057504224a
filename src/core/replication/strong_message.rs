//! The messages that nodes exchange about strong keys. See docs/internals/strong-consistency.md.

use super::history::LogReport;
use super::transaction::{CommitPause, KeyOperation, StrongOutcome, Transaction};
use super::update::KeyUpdate;
use super::{Condition, Explain, Explanation, Failure, Hold, InteractiveRequest, NewContent, Outcome, StoreReply};
use bytes::Bytes;
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::{DotSet, Filled, Version};
use dunlin_model::register::{
    Attempt, Author, Decision, HistoryLog, KeyChange, KeyLock, PrefixLock, Register, RegisterBallot, RegisterHead,
    RegisterVote, StepId, TransactionRecord, VoterId, decision_bytes,
};
use dunlin_model::ring::PartitionId;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A request or its response. `id` is unique on the requesting node and identifies its shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StrongMessage {
    /// A request with its id.
    Request(u64, StrongRequest),
    /// The response to the request with this id.
    Response(u64, StrongResponse),
}

/// A request to an acceptor, to a proposer, or to the node that holds an interactive transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StrongRequest {
    /// Paxos phase 1: requests a promise to reject lower ballots.
    Prepare(PartitionId, RegisterBallot),
    /// Paxos phase 2: requests that the register is accepted.
    Accept(PartitionId, Arc<Register>),
    /// Requests the vote and the stored state of a key.
    Read(Key),
    /// Requests the pending and locked keys with this prefix. Each shard responds for its own partitions.
    ListUnstored(Bytes),
    /// Requests that the receiver applies a step to the register. Transports must deliver it at most once.
    Propose {
        /// The partition of the register.
        partition: PartitionId,
        /// The step.
        step: Step,
        /// The time in milliseconds for which the sender waits.
        timeout_ms: u64,
        /// Whether the response should be [`StrongResponse::Explained`].
        #[serde(default, skip_serializing_if = "super::is_default")]
        explain: Explain,
    },
    /// Continues an interactive transaction. Transports must deliver it at most once.
    Continue {
        /// The request.
        request: Box<InteractiveRequest>,
        /// The time in milliseconds for which the sender waits.
        timeout_ms: u64,
        /// Whether the response should be [`StrongResponse::Explained`].
        #[serde(default, skip_serializing_if = "super::is_default")]
        explain: Explain,
    },
    /// Requests the receiver's open interactive transactions.
    ListOpen,
    /// Like `ListUnstored`, for one partition.
    ReadRegister(PartitionId, Bytes),
    /// Like `ListUnstored`, without the heads of the registers.
    SummarizeUnstored {
        /// The prefix of the keys.
        prefix: Bytes,
        /// The sender's only live layout version.
        layout: u64,
    },
    /// Queues a contended transaction at the receiver. Transports must deliver it at most once.
    Enqueue {
        /// The [`KeyGroup::root`] of the transaction's keys. Its partition selects the shard.
        root: u64,
        /// Whether the response may be [`StrongResponse::Moved`].
        may_move: bool,
        /// The transaction.
        transaction: Transaction,
        /// The time in milliseconds for which the sender waits.
        timeout_ms: u64,
        /// Whether the response should be [`StrongResponse::Explained`].
        explain: Explain,
    },
    /// Moves the key with this hash to a group, unless it is in an older one.
    JoinGroup(u64, KeyGroup),
    /// Like `Propose`, but the register applies only one of the copies with this id.
    ProposeOnce {
        /// The id of the step.
        id: StepId,
        /// The partition of the register.
        partition: PartitionId,
        /// The step.
        step: Box<Step>,
        /// The time in milliseconds for which the sender waits.
        timeout_ms: u64,
        /// Whether the response should be [`StrongResponse::Explained`].
        explain: Explain,
    },
    /// Starts or ends the pause of commits on all shards.
    PauseCommits(CommitPause),
    /// Requests the logs of a history. Each shard responds for its own partitions.
    ReadLogs {
        /// The id of the history.
        history: u64,
        /// The prefix of the keys whose writers are reported.
        prefix: Bytes,
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
}

/// A key's membership in a group of contended keys, whose transactions share a queue (group rule).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyGroup {
    /// The hash of the key whose first owner has the queue.
    pub root: u64,
    /// The cluster time at which the group was created.
    pub created_at: WallTime,
    /// The cluster time at which the key leaves the group.
    pub expires_at: WallTime,
}

/// The response to a [`StrongRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StrongResponse {
    /// The promise is durable.
    Promised {
        /// The acceptor's state.
        vote: RegisterVote,
        /// The revisions in the partition clock, or `None` if a recovery must wait for the replica to complete.
        stored: Option<DotSet>,
    },
    /// The register is durable on this voter.
    Accepted(VoterId),
    /// The acceptor has promised this ballot, or has accepted a later round of it.
    Rejected(RegisterBallot),
    /// The receiver cannot serve the request: it is not an owner, may not vote yet, or has a disk error.
    Unavailable,
    /// The response to [`StrongRequest::Read`].
    Read(Box<VoteReport<KeyReport>>),
    /// One shard's response to [`StrongRequest::ListUnstored`].
    Unstored(Vec<(PartitionId, VoteReport<Vec<Key>>)>),
    /// The response to [`StrongRequest::Propose`].
    Proposed(Result<StepResult, Failure>),
    /// The response to [`StrongRequest::Continue`], [`StrongRequest::Enqueue`] or
    /// [`StrongRequest::ListOpen`].
    Outcome(Outcome),
    /// The response to a [`super::Message::Replicate`] of a pending write.
    Stored(StoreReply),
    /// Another response, with the calls that the receiver of the request made for it.
    Explained(Box<StrongResponse>, Explanation),
    /// The response to [`StrongRequest::ReadRegister`].
    Register(Box<VoteReport<Vec<Key>>>),
    /// One shard's response to [`StrongRequest::SummarizeUnstored`].
    Summary(UnstoredSummary),
    /// The response to [`StrongRequest::Enqueue`] if no other transaction in the queue had one of the keys.
    Uncontended(StrongOutcome),
    /// The group that the key of a [`StrongRequest::JoinGroup`] had before.
    Group(Option<KeyGroup>),
    /// The response to [`StrongRequest::Enqueue`] if the root has joined this other group. Nothing was written.
    Moved(KeyGroup),
    /// One shard's response to [`StrongRequest::ReadLogs`].
    Logs(Vec<(PartitionId, VoteReport<LogReport>)>),
}

/// The registers of all partitions that one shard owns (summary rule).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnstoredSummary {
    /// The index of the shard.
    pub shard: usize,
    /// The number of shards of its node.
    pub shards: usize,
    /// The partitions in which the node does not vote, the voters are not the owners, or the replica lacks a write that has
    /// left the register.
    pub excluded: Vec<PartitionId>,
    /// The pending and locked keys of the other partitions.
    pub keys: Vec<Key>,
}

/// An acceptor's durable vote, with only the details of the register that a reader needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteReport<T> {
    /// `None` if the acceptor may have lost votes.
    pub voter: Option<VoterId>,
    /// The generation of the promised ballot. The report does not count toward quorums of older generations.
    pub generation: u64,
    /// The head of the accepted register. It has no voters if no register was accepted.
    pub head: RegisterHead,
    /// The requested details.
    pub detail: T,
}

/// The state of one key on one owner.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyReport {
    /// The key's pending change in the accepted register, unless `stored` has it. A value is then sent only once.
    pub change: Option<KeyChange>,
    /// The key's lock in the accepted register, unless it is only a read lock.
    pub lock: Option<KeyLock>,
    /// See [`Register::revisions_irrelevant_to`].
    pub irrelevant: DotSet,
    /// The stored state, or `None` if the replica is not complete.
    pub stored: Option<Filled>,
}

/// One atomic operation on a register. It takes effect when a register that includes it is chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Returns [`StepResult::Key`]. Deletes the key if it has expired.
    Get(Key),
    /// Writes or deletes a key if the condition holds.
    Write {
        /// The key.
        key: Key,
        /// The new value, or `None` for a delete.
        content: Option<NewContent>,
        /// The precondition.
        condition: Condition,
        /// Set if the key has a history.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        author: Option<Box<Author>>,
    },
    /// Executes a transaction whose keys are all in this partition. Returns [`StepResult::Written`].
    Execute(Box<Transaction>),
    /// Locks a key, unless this attempt has done so. Returns [`StepResult::Key`] with the lock.
    Lock {
        /// The key.
        key: Key,
        /// The holder.
        attempt: Attempt,
        /// The number of revisions to reserve.
        writes: u16,
        /// Set if the step also creates the record of the attempt, which belongs to this partition.
        opens_record: Option<Opening>,
    },
    /// Removes this attempt's lock on the key, and applies its committed change if it has one.
    Release(Key, Attempt, Option<KeyChange>),
    /// Makes a prefix read-only for other clients.
    LockPrefix(Attempt, PrefixLock),
    /// Removes the prefix locks of these attempts.
    ReleasePrefixes(BTreeSet<Attempt>),
    /// Changes or reads the record of an attempt. Returns [`StepResult::Record`] with the previous record.
    Record(Attempt, RecordStep),
    /// Changes nothing. The round removes the pending writes that are stored.
    Flush,
    /// Like `Flush`, but the proposer also moves the voters toward the newest owners.
    Enroll,
    /// Makes the proposer delay writes (hold rule). Returns [`StepResult::Held`].
    Hold {
        /// The prefix of the keys.
        prefix: Bytes,
        /// After this many milliseconds, a write cancels the hold.
        lease_ms: u16,
    },
    /// Ends the hold with this id. Returns [`StepResult::Done`] if it has lasted until now.
    EndHold(u64),
    /// Updates an eventual key. Returns [`StepResult::Written`] once a quorum has stored the state that the result describes, or
    /// [`StepResult::Done`] if the step had no effect and must be sent again.
    Update(Box<KeyUpdate>),
    /// Like `Release`, for all locks of the attempt. The decision must have all its changes in this partition
    /// (history-order rule).
    ReleaseAll(Attempt, Decision),
    /// Returns [`StepResult::Log`] for the history with this id.
    ReadLog(u64),
}

/// When the proposer responds to the step that opens an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Opening {
    /// Once it is chosen. If the proposer then fails, the record tells the coordinator whether it has committed.
    Chosen,
    /// Possibly without a round (speculative-open rule).
    Speculative,
}

/// An operation on the record of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordStep {
    /// Creates an open record.
    Open,
    /// Changes nothing.
    Get,
    /// Restarts the lease if the record is open.
    Renew,
    /// Removes the record if it is open.
    Abort,
    /// Commits if the record is open and no other attempt has locked a prefix of a written key. Also
    /// releases the keys in this partition.
    Decide(Decision),
    /// Removes a decided record with a later round. The proposer responds at once, without the record.
    Remove,
}

/// The result of a [`Step`] that was chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepResult {
    /// The step has no result.
    Done,
    /// The committed state of a key.
    Key {
        /// The value, unless the key has none.
        version: Option<Version>,
        /// The lock of a transaction that may write the key.
        lock: Option<KeyLock>,
        /// After [`Step::Lock`], the local prefix locks of other attempts that cover the key (local-prefix rule).
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        prefix_locks: Vec<(Attempt, KeyPrefix)>,
    },
    /// The outcome of a write or a transaction, or the refusal of a prefix lock.
    Written(Outcome),
    /// The record of an attempt before the step.
    Record(Option<TransactionRecord>),
    /// A new hold, and the keys under it that a transaction has locked for writing.
    Held(Box<Hold>, Vec<Key>),
    /// The hold was cancelled, or belongs to another ballot.
    HoldLost,
    /// The step had no effect because this attempt has locked the key.
    KeyLocked(Attempt),
    /// The step had no effect because this attempt has locked the prefix.
    PrefixLocked(Attempt, KeyPrefix),
    /// A local prefix lock was granted. These attempts already hold write locks under it (local-prefix rule).
    Writers(BTreeSet<Attempt>),
    /// Another copy of the step was applied, and its result was too large for its receipt.
    AlreadyApplied,
    /// This copy had no effect, because the step is older than the receipts. A new step must exceed this number.
    Expired(u64),
    /// The step had no effect, because the key has kept these siblings since it became strong (adoption rule).
    Siblings(Box<Filled>),
    /// The log of a history.
    Log(HistoryLog),
}

impl StrongRequest {
    /// Returns whether a duplicate of the request could be executed although its sender has received a refusal.
    pub fn is_at_most_once(&self) -> bool {
        matches!(
            self,
            StrongRequest::Propose { .. }
                | StrongRequest::ProposeOnce { .. }
                | StrongRequest::Continue { .. }
                | StrongRequest::Enqueue { .. }
        )
    }
}

impl Step {
    /// Returns the keys whose current values the step needs.
    pub fn keys_to_load(&self) -> SmallVec<[&Key; 1]> {
        match self {
            Step::Get(key) | Step::Write { key, .. } | Step::Lock { key, .. } => [key].into(),
            Step::Execute(transaction) => transaction.keys().into_iter().collect(),
            Step::Update(update) => update.idempotency.iter().map(|each| &each.record).chain([&update.key]).collect(),
            _ => SmallVec::new(),
        }
    }

    /// Returns whether the step may be applied twice, and so needs no [`StepId`] (at-most-once rule).
    pub fn is_repeatable(&self) -> bool {
        match self {
            Step::Execute(transaction) => {
                transaction.operations().all(|(_, operation)| *operation == KeyOperation::Get)
            }
            Step::Write { .. }
            | Step::Update(_)
            | Step::Lock { opens_record: Some(_), .. }
            | Step::Record(_, RecordStep::Open | RecordStep::Decide(_)) => false,
            _ => true,
        }
    }

    /// Returns the number of bytes that the step adds to the register besides touched values, or `None` if it stores no
    /// value.
    pub fn new_bytes(&self) -> Option<usize> {
        match self {
            Step::Write { key, content, .. } => Some(key.as_bytes().len() + content.as_ref()?.bytes()),
            Step::Execute(transaction) => transaction.new_bytes(),
            Step::Update(update) => update.new_bytes(),
            Step::Release(key, _, change) => Some(key.as_bytes().len() + change.as_ref()?.bytes()),
            Step::Record(_, RecordStep::Decide(decision)) | Step::ReleaseAll(_, decision) => {
                Some(decision_bytes(decision))
            }
            _ => None,
        }
    }
}
