//! Client requests and their outcomes.

use super::{
    Changes, Explanation, KeyOperation, Options, Positions, StrongOutcome, TransactionError, Wait, WatchedKeys,
};
use bytes::Bytes;
use dunlin_model::base::{HybridTime, Key, NodeId, WallTime};
use dunlin_model::causal::{ChunkList, Content, DotSet, Filled, WriteMode, bytes_of, has_value};
use dunlin_model::filter::{JSON_CONTENT_TYPE, Patch, PatchError};
use dunlin_store::{KeyPage, KeyQuery};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A read or write of one key that needs neither a record nor a transaction. A coordinator can forward it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The key.
    pub key: Key,
    /// The operation to perform.
    pub operation: Operation,
    /// Quorums and timeout.
    pub options: Options,
}

/// A client request for one page of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListCommand {
    /// The key range and the page size, which is 1 to [`super::MAX_PAGE_KEYS`].
    pub query: KeyQuery,
    /// Only `r` and the timeout apply.
    pub options: Options,
}

/// A read or write of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Reads the live versions.
    Get,
    /// Writes a new version, or deletes the key.
    Write {
        /// The new version, or `None` for a delete.
        content: Option<NewContent>,
        /// The client's context, which selects the versions to supersede. With `None`, the coordinator reads the
        /// context itself.
        seen: Option<DotSet>,
        /// A precondition, checked against a quorum read before anything is written.
        condition: Condition,
    },
    /// Writes a convergent counter. Requires an eventual key.
    Counter(CounterOperation),
    /// Changes the JSON value of the key if the condition holds. The outcome is that of reading the new version, with the
    /// durable copies as `responses`.
    Patch(ContentPatch, Condition),
    /// As [`KeyOperation::Increment`], for a key that is not a counter. It is never sent to a peer.
    Increment {
        /// The number to add.
        by: i64,
        /// The TTL in milliseconds if the key is created.
        ttl_ms: Option<u64>,
    },
    /// As [`KeyOperation::Touch`]. It is never sent to a peer.
    Touch(Option<u64>),
}

/// A write of a convergent counter. All but increments need a complete primary. See docs/internals/counters.md.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CounterOperation {
    /// Adds to the value, and returns [`Outcome::Incremented`]. Fails with [`TransactionError::NotIncrementable`] if the
    /// key has an ordinary value, or if the sum would be outside the range of an `i64` and no nearer to it.
    Increment {
        /// The amount to add.
        by: i64,
        /// The time to live in milliseconds. It applies only if the counter has no value.
        ttl_ms: Option<u64>,
    },
    /// Deletes the key and assigns a value in one step. Of concurrent assignments only the newest counts, so this
    /// operation is safe to repeat.
    Set {
        /// The new value.
        value: i128,
        /// The time to live in milliseconds.
        ttl_ms: Option<u64>,
    },
    /// Removes the increments and ordinary values that the coordinator reads.
    Delete {
        /// The client's context. It has no amounts, so it is a precondition: it must cover the current value.
        seen: Option<DotSet>,
        /// A precondition, as for [`Operation::Write`].
        condition: Condition,
    },
    /// Discards expired increments, and folds old subtotals. Replicas start this operation themselves.
    Expire,
    /// Removes the tombstone of a deleted counter (purge rule). Replicas start this operation themselves.
    Purge {
        /// The hash of the live dots of the tombstone that passed the hint check.
        live_hash: u64,
        /// The layout version of that check.
        layout: u64,
    },
}

/// A write whose content is computed from the current value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentPatch {
    /// The change of the value.
    pub patch: Patch,
    /// When the new value expires.
    pub expiry: NewExpiry,
    /// The maximum size of the new value in bytes.
    pub max_bytes: usize,
}

/// The content of a write, before the coordinator assigns its dot and timestamps.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NewContent {
    /// The value. Empty if it is stored in `chunks`.
    pub value: Bytes,
    /// The content type, as given by the client.
    pub content_type: String,
    /// The `Dunlin-Meta-*` headers as (name, value), sorted by name. A name that starts with `:`
    /// is that of a stored standard header.
    pub metadata: Vec<(String, String)>,
    /// When the value expires.
    pub expiry: NewExpiry,
    /// Where a large value is stored. The write fails unless its upload is open (open-upload rule).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chunks: Option<Box<ChunkList>>,
}

/// How the expiry time of a new version is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum NewExpiry {
    /// A time to live in milliseconds, counted from the write. With `None` the version does not expire.
    Ttl(Option<u64>),
    /// The expiry time of the superseded version, which may have none.
    Keep(IfAbsent),
}

/// Applies instead of [`NewExpiry::Keep`] if the key has no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IfAbsent {
    /// As in [`NewExpiry::Ttl`].
    pub ttl_ms: Option<u64>,
}

impl NewExpiry {
    /// Returns the expiry time of a version that is written at `wall`, and that replaces the unexpired `previous`.
    pub fn time(self, wall: WallTime, previous: Option<&Content>) -> Option<WallTime> {
        match (self, previous) {
            (NewExpiry::Keep(_), Some(previous)) => previous.expires_at,
            (NewExpiry::Keep(IfAbsent { ttl_ms }), None) | (NewExpiry::Ttl(ttl_ms), _) => {
                ttl_ms.map(|ttl| WallTime(wall.0.saturating_add(ttl)))
            }
        }
    }
}

impl Default for NewExpiry {
    fn default() -> Self {
        NewExpiry::Ttl(None)
    }
}

impl From<Option<u64>> for NewExpiry {
    fn from(ttl_ms: Option<u64>) -> Self {
        NewExpiry::Ttl(ttl_ms)
    }
}

impl Operation {
    /// Returns whether this is a write with a precondition. A patch requires that the value which it reads is current.
    pub fn is_conditional(&self) -> bool {
        match self {
            Operation::Write { condition, .. } | Operation::Counter(CounterOperation::Delete { condition, .. }) => {
                *condition != Condition::Always
            }
            Operation::Patch(..) => true,
            Operation::Get | Operation::Counter(_) | Operation::Increment { .. } | Operation::Touch(_) => false,
        }
    }

    /// Returns the operation as a register executes it, with its context and its condition. Of the writes of a counter, that
    /// is possible only for a delete.
    pub fn into_parts(self) -> Option<(KeyOperation, Option<DotSet>, Condition)> {
        Some(match self {
            Operation::Get => (KeyOperation::Get, None, Condition::Always),
            Operation::Write { content, seen, condition } => {
                (content.map_or(KeyOperation::Delete, KeyOperation::Put), seen, condition)
            }
            Operation::Patch(patch, condition) => (KeyOperation::Patch(patch), None, condition),
            Operation::Increment { by, ttl_ms } => (KeyOperation::Increment { by, ttl_ms }, None, Condition::Always),
            Operation::Touch(ttl_ms) => (KeyOperation::Touch(ttl_ms), None, Condition::Always),
            Operation::Counter(CounterOperation::Delete { seen, condition }) => (KeyOperation::Delete, seen, condition),
            Operation::Counter(_) => return None,
        })
    }

    /// Returns whether the operation stores a new value, and so may not use the disk reserve.
    pub fn adds_value(&self) -> bool {
        matches!(
            self,
            Operation::Write { content: Some(_), .. }
                | Operation::Patch(..)
                | Operation::Increment { .. }
                | Operation::Touch(_)
                | Operation::Counter(CounterOperation::Increment { .. } | CounterOperation::Set { .. })
        )
    }
}

impl ContentPatch {
    /// Returns the patched value of `key` with the attributes of `current`. Fails with [`TransactionError::Patch`].
    pub fn apply(&self, key: &Key, current: Option<&Content>) -> Result<NewContent, TransactionError> {
        let refused = |error| TransactionError::of_patch(key, error);
        let too_large = || refused(PatchError::TooLarge(self.max_bytes));
        let value = match current {
            None => self.patch.create().ok_or_else(|| refused(PatchError::Absent))?,
            Some(current) if current.is_encoded() => return Err(refused(self.patch.refusal_of_encoding())),
            Some(current) => self.patch.apply(current.inline_value().ok_or_else(too_large)?).map_err(refused)?,
        };
        if value.len() > self.max_bytes {
            return Err(too_large());
        }
        Ok(NewContent {
            // Caches count only the length of a value, so it must have no spare capacity.
            value: value.into_bytes().into_boxed_slice().into(),
            content_type: current.map_or(JSON_CONTENT_TYPE, |current| &current.content_type).to_owned(),
            metadata: current.map(|current| current.metadata.clone()).unwrap_or_default(),
            expiry: self.expiry,
            chunks: None,
        })
    }
}

impl NewContent {
    /// Returns whether the expiry time depends on the superseded version.
    pub(crate) fn keeps_expiry(&self) -> bool {
        matches!(self.expiry, NewExpiry::Keep(_))
    }

    /// Adds the write timestamp and the absolute expiry time (expiry rule). See [`NewExpiry::time`] for `previous`.
    pub(crate) fn stamp(self, written_at: HybridTime, wall: WallTime, previous: Option<&Content>) -> Content {
        let NewContent { value, content_type, metadata, expiry, chunks } = self;
        let expires_at = expiry.time(wall, previous);
        Content { value, content_type, metadata, written_at, expires_at, mode: WriteMode::WithContext, chunks }
    }

    /// Returns the combined size of the inline value or chunk list, content type and metadata, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(&self.value, &self.content_type, &self.metadata) + self.chunks.as_deref().map_or(0, ChunkList::bytes)
    }
}

/// A precondition on the live versions (RFC 9110).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No precondition.
    Always,
    /// `If-Match: "t", ...`: the hash of the live dots is one of these, which may include [`Condition::NO_VALUE`].
    LiveHashIn(Vec<u64>),
    /// `If-Match: *`: the key has a live version.
    Exists,
    /// `If-None-Match: *`: the key has no live version.
    Absent,
    /// `If-None-Match: "t", ...`: the hash of the live dots is none of these.
    LiveHashNotIn(Vec<u64>),
    /// A strong key keeps its values, and gets the new one as its oldest sibling (sibling rule). Only a single put with this
    /// condition is applied, and it is false for all other writes. Requires cluster version 6.
    AsSibling,
}

impl Condition {
    /// In [`Condition::LiveHashIn`], matches a key without a value. For a binary before cluster version 6, it matches nothing.
    pub const NO_VALUE: u64 = u64::MAX;

    /// Returns the mode of a write that has this condition and the context `seen`, over the state `visible`.
    pub fn write_mode(&self, seen: Option<&DotSet>, visible: &Filled) -> WriteMode {
        let plain = visible.versions.iter().filter(|version| version.content.mode == WriteMode::Plain);
        match (self, seen) {
            (Condition::Always, None) => WriteMode::Plain,
            (Condition::Always, Some(_)) => WriteMode::WithContext,
            // The write has not raced with a value that its context spares, so it must not lose to it (race rule).
            (_, Some(seen)) if plain.clone().any(|version| !seen.contains(version.dot)) => WriteMode::WithContext,
            _ => WriteMode::Conditional,
        }
    }

    /// Returns whether the condition holds. A key whose versions have all expired counts as absent, even before they
    /// are removed.
    pub fn holds(&self, visible: &Filled, wall: WallTime) -> bool {
        let lives = || has_value(&visible.versions, wall);
        match self {
            Condition::Always => true,
            Condition::Exists => lives(),
            Condition::Absent => !lives(),
            Condition::LiveHashIn(hashes) => {
                hashes.contains(&if lives() { visible.live_hash() } else { Condition::NO_VALUE })
            }
            Condition::LiveHashNotIn(hashes) => !lives() || !hashes.contains(&visible.live_hash()),
            Condition::AsSibling => false,
        }
    }
}

/// A request for the keys that have changed on any replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesCommand {
    /// The keys of interest.
    pub keys: WatchedKeys,
    /// The positions of the previous response, or `None` to start at the present.
    pub after: Option<Positions>,
    /// Whether to wait for a change. If none occurs before the timeout, the response has no keys.
    pub wait: Wait,
    /// The timeout in milliseconds, of which at most 20 seconds are used. The request fails if a watched partition then lacks a majority of its owners.
    pub timeout_ms: u64,
    /// The options of a GET under each prefix. If such a GET needs no majority, neither does a request for the eventual keys
    /// of partition keys (single-replica rule). A prefix without an entry always requires a majority.
    pub get_options: BTreeMap<Bytes, Options>,
}

/// The result of a command. Every command gets exactly one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The merged state of a read. [`super::KeyView`] turns it into the values that clients see.
    Read(ReadResult),
    /// The write is durable on a quorum.
    Written(WriteResult),
    /// A page of keys for which some replica has a version. It includes every existing key in its range, and may
    /// include keys that a read would not find.
    Listed(Box<KeyPage>),
    /// The precondition did not hold, and nothing was written.
    PreconditionFailed {
        /// The hash of the current live dots.
        live_hash: u64,
    },
    /// The command failed.
    Failed(Failure),
    /// Another outcome together with its explanation. Returned only if [`Options::explain`] is set.
    Explained(Box<Outcome>, Explanation),
    /// The result of a [`super::StrongCommand`].
    Strong(StrongOutcome),
    /// The result of a [`ChangesCommand`].
    Changes(Changes),
    /// The increment of a convergent counter is durable on a quorum.
    Incremented {
        /// The sum of this increment and those that its coordinator has read.
        // The alignment of an inline `i128` would enlarge every message and effect.
        value: Box<i128>,
        /// The result of the write. Its expiry time is that of this increment.
        written: Box<WriteResult>,
    },
}

impl Outcome {
    /// Sets the number of replicas that have responded, out of `replicas`, if this is the result of a read or write.
    #[must_use]
    pub fn with_copies(self, acks: usize, replicas: usize) -> Outcome {
        match self {
            Outcome::Read(read) => Outcome::Read(ReadResult { responses: acks, replicas, ..read }),
            Outcome::Written(written) => Outcome::Written(WriteResult { acks, replicas, ..written }),
            Outcome::Incremented { value, written } => {
                Outcome::Incremented { value, written: WriteResult { acks, replicas, ..*written }.into() }
            }
            other => other,
        }
    }

    /// Returns the failure of a read whose outcome is not the expected success. Any other success is a bug.
    pub fn into_failure(self) -> Failure {
        if let Outcome::Failed(failure) = self { failure } else { Failure::Internal { in_doubt: false } }
    }

    /// Separates the outcome from its explanation, if it has one.
    pub fn split_explanation(self) -> (Outcome, Option<Explanation>) {
        match self {
            Outcome::Explained(outcome, explanation) => (*outcome, Some(explanation)),
            plain => (plain, None),
        }
    }
}

/// The result of a successful read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadResult {
    /// The live versions and context, merged from all counted responses.
    pub state: Filled,
    /// The number of counted responses.
    pub responses: usize,
    /// The replication factor N.
    pub replicas: usize,
    /// The number of counted responses that came from fallbacks.
    pub hinted: usize,
}

/// The result of a successful write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteResult {
    /// Whether the coordinator saw no live version before the write.
    pub created: bool,
    /// The context for the response's token: the dots that the write superseded, plus its own (write-context rule).
    pub context: DotSet,
    /// The write's own dot, or the empty set after a delete.
    pub live: DotSet,
    /// The number of distinct nodes with a durable copy.
    pub acks: usize,
    /// The replication factor N.
    pub replicas: usize,
    /// The number of copies that are hints.
    pub hinted: usize,
    /// The timestamp of the write.
    pub written_at: HybridTime,
    /// When the new version expires.
    pub expires_at: Option<WallTime>,
}

/// Why a command failed, and whether anything may have been written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// Too few replicas were reachable to start. Nothing was written.
    TooFewReplicas {
        /// The quorum size.
        required: usize,
        /// The number of reachable replicas.
        reachable: usize,
    },
    /// The write started but did not reach a quorum in time. It may or may not take effect.
    OutcomeUnknown {
        /// The quorum size.
        required: usize,
        /// The number of acknowledgements received.
        acks: usize,
        /// The node that the write was forwarded to, if that node failed or did not respond.
        coordinator: Option<NodeId>,
    },
    /// The read did not reach a quorum in time.
    ReadTimeout {
        /// The quorum size.
        required: usize,
        /// The number of responses received.
        responses: usize,
    },
    /// `r` or `w` exceeds the replication factor.
    QuorumTooLarge {
        /// The replication factor N.
        replicas: usize,
    },
    /// The node is shedding load. Nothing was written.
    Overloaded,
    /// The node cannot serve this key yet. Nothing was written.
    NotReady,
    /// Only the disk reserve is left. Nothing was written.
    DiskFull,
    /// The write would leave too many siblings. Nothing was written.
    TooManySiblings {
        /// The maximum number of siblings.
        limit: usize,
    },
    /// The siblings would not fit in one record. Nothing was written.
    SiblingsTooLarge {
        /// The maximum total size of the siblings, in bytes.
        limit: usize,
    },
    /// A transaction, or a write that conflicts with one, was refused. Nothing was written.
    Transaction(TransactionError),
    /// The command has met a state that only a bug can cause. Nodes exchange it from cluster version 6 on.
    Internal {
        /// Whether a write may have been applied.
        in_doubt: bool,
    },
}

impl From<TransactionError> for Failure {
    fn from(error: TransactionError) -> Failure {
        Failure::Transaction(error)
    }
}

impl Failure {
    /// Returns whether a patch has found no value.
    pub fn is_absent_key(&self) -> bool {
        matches!(self, Failure::Transaction(TransactionError::Patch(_, error)) if **error == PatchError::Absent)
    }

    /// Returns whether it is certain that nothing was written, so that another coordinator may be tried (forward-once
    /// rule).
    pub fn nothing_written(&self) -> bool {
        !matches!(self, Failure::OutcomeUnknown { .. } | Failure::Internal { in_doubt: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_encoded_as_an_optional_number_and_keep_is_not() {
        for ttl_ms in [None, Some(1), Some(u64::MAX)] {
            assert_eq!(rmp_serde::to_vec(&NewExpiry::Ttl(ttl_ms)).unwrap(), rmp_serde::to_vec(&ttl_ms).unwrap());
            for expiry in [NewExpiry::Ttl(ttl_ms), NewExpiry::Keep(IfAbsent { ttl_ms })] {
                assert_eq!(rmp_serde::from_slice::<NewExpiry>(&rmp_serde::to_vec(&expiry).unwrap()).unwrap(), expiry);
            }
        }
    }
}
