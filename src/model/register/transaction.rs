//! The locks and records of two-phase commit.

use super::{KeyChange, revision_dot};
use crate::base::limits::MAX_KEY_BYTES;
use crate::base::{Key, KeyPrefix, Tenant};
use crate::causal::Dot;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Identifies one attempt to commit a transaction. In a lock conflict, the lower attempt aborts the higher one
/// (wound-wait; Rosenkrantz et al., "System Level Concurrency Control for Distributed Database Systems", 1978).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attempt {
    /// When the first attempt started, in milliseconds since the Unix epoch. [`Self::EXCLUSIVE`] or
    /// [`Self::PAUSING`] for an exclusive transaction.
    pub started: u64,
    /// A mostly random number. Its top bits select the partition that holds the attempt's record.
    pub id: u64,
}

/// A transaction's lock on one key. It has no effect unless the attempt has a [`TransactionRecord`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLock {
    /// The holder.
    pub attempt: Attempt,
    /// The first of the consecutive revisions that are reserved for the writes.
    pub first_revision: u64,
    /// The number of reserved revisions. Zero if the key is only read.
    pub writes: u16,
}

/// The keys that an exclusive transaction has made read-only for other clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrefixLock {
    /// The form in the first partition, which detects overlapping prefixes.
    Full(KeyPrefix, Tenant),
    /// The form in all other partitions. Every round logs it, so its size must not depend on the prefix.
    Hashed {
        /// The length of the prefix in bytes.
        length: usize,
        /// The hash of the prefix, seeded with the id of the attempt.
        hash: u64,
    },
    /// A prefix within one partition key. No other partition has the lock.
    Local(KeyPrefix, Tenant),
}

/// All keys that a committed attempt has locked, each with its change if it has one.
pub type Decision = BTreeMap<Key, Option<KeyChange>>;

/// The state of an attempt. An attempt without a record was aborted, or has released all its locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionRecord {
    /// The attempt may still commit or abort.
    Open {
        /// How often the lease was renewed. Owners abort a record that stays unchanged for a whole lease.
        renewals: u64,
    },
    /// The attempt has committed. Its keys must be released before the record may be removed.
    Decided(Decision),
}

impl Attempt {
    /// The priority of an exclusive transaction that refuses other writers. No other request aborts it.
    pub const EXCLUSIVE: u64 = 0;
    /// The priority of an exclusive transaction that makes other writers wait. They abort it rather than time out.
    pub const PAUSING: u64 = u64::MAX;
}

impl KeyLock {
    /// Returns the dots of the reserved revisions.
    pub fn reserved(&self) -> impl Iterator<Item = Dot> + use<> {
        (self.first_revision..self.first_revision.saturating_add(self.writes.into())).map(revision_dot)
    }

    /// Returns whether `change` was decided under this lock. A delayed request can lock a key again after its release.
    pub fn covers(&self, change: &KeyChange) -> bool {
        self.reserved().any(|dot| dot.counter == change.revision)
    }
}

impl PrefixLock {
    /// Returns the hashed form of the lock of `holder`.
    pub fn hashed(holder: Attempt, prefix: &[u8]) -> PrefixLock {
        PrefixLock::Hashed { length: prefix.len(), hash: xxh3_64_with_seed(prefix, holder.id) }
    }

    /// Returns the prefix and the user of a lock that is not hashed.
    pub fn details(&self) -> Option<(&KeyPrefix, Tenant)> {
        match self {
            PrefixLock::Full(prefix, tenant) | PrefixLock::Local(prefix, tenant) => Some((prefix, *tenant)),
            PrefixLock::Hashed { .. } => None,
        }
    }

    /// Returns whether only this partition has the lock.
    pub fn is_local(&self) -> bool {
        matches!(self, PrefixLock::Local(..))
    }

    /// Returns the locked prefix, if `key` starts with it. No lock covers an internal key.
    pub fn matching(&self, holder: Attempt, key: &[u8]) -> Option<KeyPrefix> {
        match self {
            _ if key.len() > MAX_KEY_BYTES => None,
            PrefixLock::Full(prefix, _) | PrefixLock::Local(prefix, _) => {
                key.starts_with(prefix.as_bytes()).then(|| prefix.clone())
            }
            PrefixLock::Hashed { length, .. } => {
                key.get(..*length).filter(|prefix| Self::hashed(holder, prefix) == *self).map(KeyPrefix::new)
            }
        }
    }
}

impl TransactionRecord {
    /// Returns the keys that remain to be released, which are none unless the attempt has committed.
    pub fn into_decision(self) -> Decision {
        match self {
            TransactionRecord::Open { .. } => Decision::new(),
            TransactionRecord::Decided(decision) => decision,
        }
    }

    /// Returns the committed change of `key`, if there is one.
    pub fn change_of(&self, key: &Key) -> Option<KeyChange> {
        match self {
            TransactionRecord::Open { .. } => None,
            TransactionRecord::Decided(decision) => decision.get(key)?.clone(),
        }
    }
}

/// Returns the keys that a decision changes.
pub fn decided_keys(decision: &Decision) -> impl Iterator<Item = &Key> {
    decision.iter().filter(|(_, change)| change.is_some()).map(|(key, _)| key)
}

/// Returns whether a commit of these keys counts toward [`super::RegisterHead::commits`]. Backups omit internal keys.
pub fn are_several<'a>(keys: impl Iterator<Item = &'a Key>) -> bool {
    keys.filter(|key| !key.is_internal()).nth(1).is_some()
}

/// Returns the size of the keys and values of a decision, in bytes.
pub fn decision_bytes(decision: &Decision) -> usize {
    decision.iter().map(|(key, change)| key.as_bytes().len() + change.as_ref().map_or(0, KeyChange::bytes)).sum()
}
