//! The uncommitted writes of an interactive transaction.

use crate::replication::{IfAbsent, KeyOperation, NewExpiry, TransactionError};
use dunlin_model::base::Key;
use dunlin_model::base::limits::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_DEPTH, MAX_TRANSACTION_VALUE_BYTES};
use dunlin_model::causal::{Content, Version};
use std::collections::BTreeMap;

/// Maximum number of buffered increments and touches. The commit repeats them all.
const MAX_UPDATES: usize = 1000;

/// The memory of a buffered key and of a metadata field, besides their contents.
const ENTRY_BYTES: usize = 2048;
const METADATA_FIELD_BYTES: usize = 128;

/// A stack with one level of writes for each nested transaction. The transaction has ended once it has no level.
pub(super) struct WriteBuffer {
    depth: usize,
    /// The write of each level that has written a key, outermost first.
    writes: BTreeMap<Key, Vec<Write>>,
    /// The sizes that all calls of [`Self::list_sizes`] have covered. A commit does not say with which listing it was charged.
    listed: Option<BTreeMap<Key, Option<usize>>>,
}

/// The effect of one level on one key.
struct Write {
    depth: usize,
    /// The last put or delete of this or an outer level, and the increments and touches after it.
    operations: Vec<KeyOperation>,
    version: Option<Version>,
    /// False if the operations only increment or touch a committed value, which needs no quota.
    is_new_value: bool,
    /// Includes the key's writes in outer levels, so that the cost of an operation does not depend on the depth.
    usage: Usage,
}

/// What writes count toward the limits of a transaction.
#[derive(Clone, Copy, Default)]
struct Usage {
    value_bytes: usize,
    memory_bytes: usize,
    updates: usize,
}

impl Write {
    fn bytes(&self) -> usize {
        self.version.as_ref().map_or(0, |version| version.content.value.len())
    }
}

impl WriteBuffer {
    pub(super) fn new() -> WriteBuffer {
        WriteBuffer { depth: 1, writes: BTreeMap::new(), listed: None }
    }

    pub(super) fn depth(&self) -> usize {
        self.depth
    }

    pub(super) fn has_ended(&self) -> bool {
        self.depth == 0
    }

    pub(super) fn begin_level(&mut self) -> Result<(), TransactionError> {
        if self.depth >= MAX_TRANSACTION_DEPTH {
            return Err(TransactionError::TooDeep);
        }
        self.depth += 1;
        Ok(())
    }

    pub(super) fn roll_back_level(&mut self) {
        let depth = self.depth.saturating_sub(1);
        self.depth = depth;
        self.writes.retain(|_, writes| {
            writes.retain(|write| write.depth <= depth);
            !writes.is_empty()
        });
    }

    /// Discards all levels.
    pub(super) fn end(&mut self) {
        self.depth = 0;
        self.writes.clear();
    }

    /// Iterates over the keys that any level has written.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.writes.keys()
    }

    /// Returns the version that a commit gives each key.
    pub(super) fn latest(&self) -> BTreeMap<&Key, Option<&Version>> {
        self.buffered().map(|(key, write)| (key, write.version.as_ref())).collect()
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
        self.buffered().map(|(_, write)| write.usage.value_bytes).sum()
    }

    /// Estimates the memory of all levels.
    pub(super) fn memory_bytes(&self) -> usize {
        self.buffered().map(|(_, write)| write.usage.memory_bytes).sum()
    }

    /// Returns whether another increment or touch fits.
    pub(super) fn has_room_for_update(&self) -> bool {
        self.buffered().map(|(_, write)| write.usage.updates).sum::<usize>() < MAX_UPDATES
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
        let latest = self.latest_write(&key);
        let is_new_value = replaces || before.is_none() || latest.is_some_and(|write| write.is_new_value);
        if let KeyOperation::Put(content) = &mut operation
            && let NewExpiry::Keep(if_absent) = content.expiry
            && let Some(replaced) = latest
        {
            content.expiry = expiry_after(&replaced.operations, if_absent);
        }
        let depth = self.depth;
        let content = version.as_ref().map(|version| &*version.content);
        let value_bytes = content.map_or(0, |content| content.value.len());
        let memory_bytes = entry_memory(&key, content);
        let writes = self.writes.entry(key).or_default();
        let mut operations = match writes.pop_if(|write| write.depth == depth) {
            _ if replaces => Vec::new(),
            Some(replaced) => replaced.operations,
            None => writes.last().map(|outer| outer.operations.clone()).unwrap_or_default(),
        };
        operations.reserve_exact(1);
        operations.push(operation);
        let mut usage = writes.last().map(|outer| outer.usage).unwrap_or_default();
        usage.value_bytes += value_bytes;
        usage.memory_bytes += memory_bytes + size_of_val(operations.as_slice());
        usage.updates += operations.len() - 1;
        writes.reserve_exact(1);
        writes.push(Write { depth, operations, version, is_new_value, usage });
    }

    /// Checks that a value of `bytes` for `key` fits into the transaction.
    pub(super) fn check_size(&self, key: &Key, bytes: usize) -> Result<(), TransactionError> {
        let replaced = self.latest_write(key).filter(|write| write.depth == self.depth);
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
        Some(self.latest_write(key)?.version.clone())
    }

    fn latest_write(&self, key: &Key) -> Option<&Write> {
        self.writes.get(key)?.last()
    }

    /// Iterates over the latest write of each key.
    fn buffered(&self) -> impl Iterator<Item = (&Key, &Write)> {
        self.writes.iter().filter_map(|(key, writes)| Some((key, writes.last()?)))
    }
}

/// Attributes count twice, because a write keeps them in its operation and in its version.
pub(super) fn entry_memory(key: &Key, content: Option<&Content>) -> usize {
    let attributes =
        |content: &Content| content.bytes() - content.value.len() + content.metadata.len() * METADATA_FIELD_BYTES;
    ENTRY_BYTES + key.as_bytes().len() + content.map_or(0, |content| content.value.len() + 2 * attributes(content))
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
