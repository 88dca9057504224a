//! The uncommitted writes of an interactive transaction.

use crate::replication::{IfAbsent, KeyOperation, NewExpiry, TransactionError};
use dunlin_model::base::Key;
use dunlin_model::base::limits::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_DEPTH, MAX_TRANSACTION_VALUE_BYTES};
use dunlin_model::causal::Version;
use std::collections::BTreeMap;

/// Maximum number of buffered increments and touches. The commit repeats them all.
const MAX_UPDATES: usize = 1000;

/// A stack with one level of writes for each nested transaction. The transaction has ended once it has no level.
pub(super) struct WriteBuffer {
    /// Outermost first.
    levels: Vec<BTreeMap<Key, Write>>,
    /// The sizes that all calls of [`Self::list_sizes`] have covered. A commit does not say with which listing it was charged.
    listed: Option<BTreeMap<Key, Option<usize>>>,
}

/// The effect of one level on one key.
struct Write {
    /// The last put or delete of this or an outer level, and the increments and touches after it.
    operations: Vec<KeyOperation>,
    version: Option<Version>,
    /// False if the operations only increment or touch a committed value, which needs no quota.
    is_new_value: bool,
}

impl Write {
    fn bytes(&self) -> usize {
        self.version.as_ref().map_or(0, |version| version.content.value.len())
    }
}

impl WriteBuffer {
    pub(super) fn new() -> WriteBuffer {
        WriteBuffer { levels: vec![BTreeMap::new()], listed: None }
    }

    pub(super) fn depth(&self) -> usize {
        self.levels.len()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.levels.is_empty()
    }

    pub(super) fn begin_level(&mut self) -> Result<(), TransactionError> {
        if self.levels.len() >= MAX_TRANSACTION_DEPTH {
            return Err(TransactionError::TooDeep);
        }
        self.levels.push(BTreeMap::new());
        Ok(())
    }

    pub(super) fn roll_back_level(&mut self) {
        self.levels.pop();
    }

    /// Discards all levels.
    pub(super) fn end(&mut self) {
        self.levels.clear();
    }

    /// Iterates over the writes of all levels, outermost first.
    pub(super) fn versions(&self) -> impl Iterator<Item = (&Key, Option<&Version>)> {
        self.levels.iter().flatten().map(|(key, write)| (key, write.version.as_ref()))
    }

    /// Returns the version that a commit gives each key.
    pub(super) fn latest(&self) -> BTreeMap<&Key, Option<&Version>> {
        self.versions().collect()
    }

    /// Returns the operations that a commit executes.
    pub(super) fn operations(&self) -> Vec<(Key, KeyOperation)> {
        let mut operations = Vec::new();
        for (key, write) in self.buffered() {
            operations.extend(write.operations.iter().map(|operation| (key.clone(), operation.clone())));
        }
        operations
    }

    /// Returns the size of the values of all levels.
    pub(super) fn value_bytes(&self) -> usize {
        self.writes().map(Write::bytes).sum()
    }

    /// Returns the memory of the operations, without their values.
    pub(super) fn operation_bytes(&self) -> usize {
        self.writes().map(|write| size_of_val(write.operations.as_slice())).sum()
    }

    /// Returns whether another increment or touch fits.
    pub(super) fn has_room_for_update(&self) -> bool {
        self.writes().map(|write| write.operations.len() - 1).sum::<usize>() < MAX_UPDATES
    }

    /// Returns whether a commit would write a key that [`Self::list_sizes`] has not reported, or store more for it.
    pub(super) fn has_outdated_sizes(&self) -> bool {
        let Some(listed) = &self.listed else { return false };
        self.sizes().iter().any(|(key, bytes)| listed.get(key).is_none_or(|covered| covered < bytes))
    }

    /// Returns the written keys, each with the size in bytes with which a commit is charged to quotas, if it is charged.
    pub(super) fn list_sizes(&mut self) -> Vec<(Key, Option<usize>)> {
        let sizes = self.sizes();
        let earlier = self.listed.take().unwrap_or_else(|| sizes.clone());
        let covered = sizes.iter().map(|(key, bytes)| (key.clone(), earlier.get(key).copied().flatten().min(*bytes)));
        self.listed = Some(covered.collect());
        sizes.into_iter().collect()
    }

    fn sizes(&self) -> BTreeMap<Key, Option<usize>> {
        let mut sizes = BTreeMap::new();
        for (key, write) in self.buffered() {
            let new_value = write.version.as_ref().filter(|_| write.is_new_value);
            sizes.insert(key.clone(), new_value.map(|version| version.content.bytes()));
        }
        sizes
    }

    /// Adds a write, which turns `before` into `version`, to the innermost level.
    pub(super) fn add(
        &mut self,
        key: Key,
        mut operation: KeyOperation,
        before: Option<&Version>,
        version: Option<Version>,
    ) {
        let replaces = matches!(operation, KeyOperation::Put(_) | KeyOperation::Delete);
        let is_new_value =
            replaces || before.is_none() || self.buffered().get(&key).is_some_and(|write| write.is_new_value);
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
            level.insert(key, Write { operations, version, is_new_value });
        }
    }

    /// Checks that a value of `bytes` for `key` fits into the transaction.
    pub(super) fn check_size(&self, key: &Key, bytes: usize) -> Result<(), TransactionError> {
        let replaced = self.levels.last().and_then(|level| level.get(key));
        let added = bytes.saturating_sub(replaced.map_or(0, Write::bytes));
        if bytes > MAX_TRANSACTION_VALUE_BYTES {
            return Err(TransactionError::ValueTooLarge);
        }
        if self.value_bytes() + added > MAX_TRANSACTION_BYTES {
            return Err(TransactionError::TooManyBytes);
        }
        Ok(())
    }

    /// Returns the latest write of `key`, in which `None` is a delete.
    pub(super) fn get(&self, key: &Key) -> Option<Option<Version>> {
        let write = self.levels.iter().rev().find_map(|level| level.get(key))?;
        Some(write.version.clone())
    }

    fn writes(&self) -> impl Iterator<Item = &Write> {
        self.levels.iter().flat_map(BTreeMap::values)
    }

    /// Returns the latest write of each key over all levels.
    fn buffered(&self) -> BTreeMap<&Key, &Write> {
        self.levels.iter().flatten().collect()
    }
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
