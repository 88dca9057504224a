//! The locks and records of two-phase commit.

use crate::base::Key;
use crate::causal::Content;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Identifies one attempt to commit a transaction. In a lock conflict, the lower attempt aborts the higher one
/// (wound-wait; Rosenkrantz et al., "System Level Concurrency Control for Distributed Database Systems", 1978).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attempt {
    /// When the first attempt started, in milliseconds since the Unix epoch. Zero for an exclusive transaction.
    pub started: u64,
    /// A random number. It also selects the partition that holds the attempt's record.
    pub id: u64,
}

/// The operations that a transaction executes, depending on its comparisons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Branch {
    /// All comparisons are true.
    Then,
    /// A comparison is false.
    Else,
}

/// The effect of one branch of a transaction on one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyUpdate<C = Arc<Content>> {
    /// The key is not written.
    Keep,
    /// The key gets this value.
    Put(C),
    /// The key is deleted.
    Delete,
}

/// A transaction's lock on one key. It has no effect unless the attempt has a [`TransactionRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLock {
    /// The holder.
    pub attempt: Attempt,
    /// The revision that is reserved for the write, or `None` if neither branch writes the key.
    pub revision: Option<u64>,
    /// The effect of [`Branch::Then`].
    pub then: KeyUpdate,
    /// The effect of [`Branch::Else`].
    pub otherwise: KeyUpdate,
}

/// The state of an attempt. An attempt without a record was aborted, or has released all its locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionRecord {
    /// The attempt may still commit or abort.
    Open {
        /// How often the lease was renewed. Owners abort a record that stays unchanged for a whole lease.
        renewals: u64,
    },
    /// The attempt has committed.
    Decided {
        /// The branch that takes effect.
        branch: Branch,
        /// The keys to release before the record may be removed.
        keys: Vec<Key>,
    },
}

impl<C> KeyUpdate<C> {
    /// Returns the new value, which is `None` for a delete, or `None` if the key is not written.
    pub fn written(&self) -> Option<Option<&C>> {
        match self {
            KeyUpdate::Keep => None,
            KeyUpdate::Put(content) => Some(Some(content)),
            KeyUpdate::Delete => Some(None),
        }
    }

    /// Converts the new value, if there is one.
    pub fn map<D>(self, convert: impl FnOnce(C) -> D) -> KeyUpdate<D> {
        match self {
            KeyUpdate::Keep => KeyUpdate::Keep,
            KeyUpdate::Put(content) => KeyUpdate::Put(convert(content)),
            KeyUpdate::Delete => KeyUpdate::Delete,
        }
    }
}

impl KeyLock {
    /// Returns the write that `branch` makes, or `None` if it leaves the key unchanged.
    pub fn change(&self, branch: Branch) -> Option<super::KeyChange> {
        let update = if branch == Branch::Then { &self.then } else { &self.otherwise };
        Some(super::KeyChange { revision: self.revision?, content: update.written()?.cloned() })
    }

    /// Returns the size of the new values of both branches, in bytes.
    pub fn bytes(&self) -> usize {
        [&self.then, &self.otherwise].iter().filter_map(|update| update.written()?).map(|value| value.bytes()).sum()
    }
}
