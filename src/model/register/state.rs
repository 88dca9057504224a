//! The value of a register.

use super::history::{Author, HistoryLogs};
use super::transaction::{Attempt, KeyLock, PrefixLock, TransactionRecord, decision_bytes};
use super::vote::{RegisterHead, Stamp};
use crate::base::{Key, WallTime};
use crate::causal::{Actor, Content, Dot, DotSet, Filled, Intervals, Version, WriteMode};
use bytes::Bytes;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The revision of a value that was written before its key became strong. All later ones of that key are higher.
pub const ADOPTED_REVISION: u64 = 1;

/// See [`revision_at`].
const REVISIONS_PER_MS: u64 = 1024;

/// The replicated state of one partition's strong keys and conditional writes, apart from the writes that are already stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
pub struct Register {
    /// The stamp, the last revision and the voters.
    pub head: RegisterHead,
    /// Whether an earlier register with the same voters was chosen.
    pub voters_chosen: bool,
    /// The newest layout version that any proposer has used. A proposer with an older one changes no voters.
    pub layout: u64,
    /// The last stamps of the most recent earlier ballots from which this register descends, oldest first.
    pub ancestry: Vec<Stamp>,
    /// The writes that a majority may not have stored yet.
    pub pending: BTreeMap<Key, PendingWrite>,
    /// The keys that transactions have locked.
    pub locks: BTreeMap<Key, KeyLock>,
    /// The prefixes that exclusive transactions have made read-only for other clients.
    pub prefix_locks: BTreeMap<Attempt, PrefixLock>,
    /// The records of the transactions that are decided in this partition.
    pub records: BTreeMap<Attempt, TransactionRecord>,
    /// The encoded [`super::Receipts`] of recent steps, which only proposers decode.
    #[serde(default)]
    pub receipts: Bytes,
    /// The positions of the changes of the namespaces with a history.
    #[serde(default)]
    pub history: HistoryLogs,
}

/// Fields are encoded by position, so only empty fields at the end are omitted.
impl Serialize for Register {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_history = !self.history.is_default();
        let has_receipts = has_history || !self.receipts.is_empty();
        let length = 8 + usize::from(has_receipts) + usize::from(has_history);
        let mut fields = serializer.serialize_struct("Register", length)?;
        fields.serialize_field("head", &self.head)?;
        fields.serialize_field("voters_chosen", &self.voters_chosen)?;
        fields.serialize_field("layout", &self.layout)?;
        fields.serialize_field("ancestry", &self.ancestry)?;
        fields.serialize_field("pending", &self.pending)?;
        fields.serialize_field("locks", &self.locks)?;
        fields.serialize_field("prefix_locks", &self.prefix_locks)?;
        fields.serialize_field("records", &self.records)?;
        if has_receipts {
            fields.serialize_field("receipts", &self.receipts)?;
        }
        if has_history {
            fields.serialize_field("history", &self.history)?;
        }
        fields.end()
    }
}

/// The revisions of one key that must still be stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PendingWrite {
    /// The latest change, or `None` if the revisions were reserved for a transaction that did not use them.
    pub change: Option<KeyChange>,
    /// The dots of all these revisions, including those that `change` has replaced.
    pub dots: DotSet,
    /// The context of a change of an eventual key, or of a new sibling of a strong key. It is empty if the change supersedes all versions.
    #[serde(default, skip_serializing_if = "DotSet::is_empty")]
    pub context: DotSet,
}

/// One write that a register has decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChange {
    /// The number of the write in its partition.
    pub revision: u64,
    /// The new value, or `None` for a delete.
    pub content: Option<Arc<Content>>,
    /// In a decision on a key with a history: the key's writes in the batch, oldest first. The last one is this change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub writes: Vec<BatchWrite>,
}

/// The write of one transaction of a batch to a key with a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchWrite {
    /// The position of the transaction in its batch.
    pub position: usize,
    /// The author of the transaction.
    pub author: Option<Author>,
    /// The revision and the new value, if a later transaction of the batch has replaced them.
    pub replaced: Option<(u64, Option<Arc<Content>>)>,
}

/// Returns the dot under which the write with this revision is stored.
pub fn revision_dot(revision: u64) -> Dot {
    Dot { actor: Actor::STRONG, counter: revision }
}

/// Returns the revision that clients see of a strong key (touch rule, adoption rule), or 0 if it has no value.
pub fn revision_of(version: Option<&Version>) -> u64 {
    version.map_or(0, |version| match (version.content.mode, version.dot.actor) {
        (WriteMode::Touch(revision), _) => revision,
        (_, Actor::STRONG | Actor::UNCOMMITTED) => version.dot.counter,
        _ => ADOPTED_REVISION,
    })
}

/// Returns the state that clients see of a strong key with this value.
pub fn state_of(mut version: Option<Version>) -> Filled {
    if let Some(version) = &mut version
        && let WriteMode::Touch(revision) = version.content.mode
    {
        version.dot.counter = revision;
    }
    let context = version.as_ref().map_or(DotSet::EMPTY, |version| version.dot.into());
    Filled { versions: version.into_iter().collect(), context }
}

/// Returns the revision at which a recovery at the time `wall` continues. It exceeds all earlier revisions unless a
/// partition has sustained a million writes per second, and stays below 2^53, the limit of JSON parsers, until 2248.
pub fn revision_at(wall: WallTime) -> u64 {
    wall.0.saturating_mul(REVISIONS_PER_MS)
}

/// Returns the dots of the revisions 1 to `revision`.
pub fn revisions_up_to(revision: u64) -> DotSet {
    let mut dots = DotSet::EMPTY;
    dots.insert_all(Actor::STRONG, &Intervals::up_to(revision));
    dots
}

/// Returns the highest revision among `dots`, or 0 if they include none.
pub fn highest_revision(dots: &DotSet) -> u64 {
    dots.of(Actor::STRONG).map_or(0, Intervals::highest)
}

impl Register {
    /// Returns the revisions that the stored state of `key` need not cover: all that are pending or reserved by a lock,
    /// except those of the key's own pending change (coverage rule).
    pub fn revisions_irrelevant_to(&self, key: &Key) -> DotSet {
        // Every read of a busy partition calls this. Sorting is much faster than a union for each pending write.
        let mut ranges = Vec::with_capacity(self.pending.len());
        for dot in self.locks.values().flat_map(KeyLock::reserved) {
            ranges.push((dot.counter, dot.counter));
        }
        let own = self.pending.get(key).filter(|write| write.change.is_some());
        for write in self.pending.values() {
            if own.is_none_or(|own| !std::ptr::eq(own, write))
                && let Some(revisions) = write.dots.of(Actor::STRONG)
            {
                ranges.extend(revisions.ranges());
            }
        }
        let mut dots = DotSet::EMPTY;
        dots.insert_all(Actor::STRONG, &Intervals::of(ranges));
        dots
    }

    /// Returns the revisions that have left the register: all that are neither pending nor reserved by a lock.
    pub fn stored_revisions(&self) -> DotSet {
        let mut unstored: DotSet = self.locks.values().flat_map(KeyLock::reserved).collect();
        for write in self.pending.values() {
            unstored.union(&write.dots);
        }
        revisions_up_to(self.head.revision).difference(&unstored)
    }

    /// Returns the number of pending writes, locks and records. It is zero in an idle partition.
    pub fn entries(&self) -> usize {
        self.pending.len() + self.locks.len() + self.prefix_locks.len() + self.records.len()
    }

    /// Returns the total size of the keys and values in pending writes and records, in bytes.
    pub fn bytes(&self) -> usize {
        let pending = self.pending.iter().map(|(key, write)| key.as_bytes().len() + write.bytes());
        let records = self.records.values().map(|record| match record {
            TransactionRecord::Open { .. } => 0,
            TransactionRecord::Decided(decision) => decision_bytes(decision),
        });
        pending.chain(records).sum()
    }
}

impl PendingWrite {
    /// Returns whether this is a change of a strong key that leaves no sibling.
    pub fn supersedes_all(&self) -> bool {
        self.change.is_some() && self.context.is_empty()
    }

    /// Returns the state to replicate. For a strong key, its context supersedes all earlier revisions.
    pub fn state(&self) -> Filled {
        let mut context = match &self.change {
            Some(change) if self.supersedes_all() => revisions_up_to(change.revision),
            Some(_) => self.context.clone(),
            None => DotSet::EMPTY,
        };
        context.union(&self.dots);
        Filled { versions: self.change.iter().filter_map(KeyChange::version).collect(), context }
    }

    /// Returns whether a result of [`Self::state`] supersedes all earlier revisions without a value. Unused revisions
    /// have no value either, but supersede nothing.
    pub fn is_delete(state: &Filled) -> bool {
        state.versions.is_empty() && state.context.contains(revision_dot(1))
    }

    fn bytes(&self) -> usize {
        self.change.as_ref().map_or(0, KeyChange::bytes)
    }
}

impl KeyChange {
    /// Returns the write of `content`, or a delete if there is none.
    pub fn new(revision: u64, content: Option<Arc<Content>>) -> KeyChange {
        KeyChange { revision, content, writes: Vec::new() }
    }

    /// Returns this change as the write of the transaction at `position` of a batch, after the key's `earlier` change.
    #[must_use]
    pub fn in_batch(mut self, earlier: Option<KeyChange>, position: usize, author: Option<Author>) -> KeyChange {
        if let Some(KeyChange { revision, content, writes }) = earlier {
            self.writes = writes;
            if let Some(last) = self.writes.last_mut() {
                last.replaced = Some((revision, content));
            }
        }
        self.writes.push(BatchWrite { position, author, replaced: None });
        self
    }

    /// Returns the size of the new values with their attributes, in bytes.
    pub fn bytes(&self) -> usize {
        let replaced = self.writes.iter().filter_map(|write| write.replaced.as_ref()?.1.as_ref());
        self.content.iter().chain(replaced).map(|content| content.bytes()).sum()
    }

    /// Returns the version that the key has after this change, or `None` for a delete.
    pub fn version(&self) -> Option<Version> {
        self.content.clone().map(|content| Version { dot: revision_dot(self.revision), content })
    }
}
