//! Keeps writes of data away from the locks that clients hold. See docs/internals/locks.md.

use super::compare::all_hold;
use super::evaluate::Values;
use crate::control::View;
use crate::replication::{Comparison, KeyOperation, Transaction, TransactionError};
use dunlin_model::base::{ClusterVersion, Key, KeyPrefix};
use dunlin_model::register::{LOCK_TYPE, is_lock};

/// Fails if `transaction` would change a lock as if it were data. The change would end the lock unnoticed, or expire with it.
pub(crate) fn check_locks(view: &View, transaction: &Transaction, values: &Values) -> Result<(), TransactionError> {
    let holds_lock = |key: &Key| values.get(key).is_some_and(|version| is_lock(key, &version.content));
    if !transaction.operations().any(|(key, _)| holds_lock(key)) {
        return Ok(());
    }
    let is_repeat = transaction.idempotency.as_ref().is_some_and(|given| values.contains_key(&given.record));
    // Nodes of release 0.4.0 cannot decode the error.
    if is_repeat || view.layouts.newest().cluster_version < ClusterVersion::V6 {
        return Ok(());
    }
    let succeeded = all_hold(&transaction.comparisons, values)?;
    let names_holder = |key: &Key| {
        let mut comparisons = transaction.comparisons.iter();
        succeeded
            && comparisons.any(|(compared, comparison)| compared == key && matches!(comparison, Comparison::Value(_)))
    };
    for (key, operation) in if succeeded { &transaction.then } else { &transaction.otherwise } {
        let is_allowed = match operation {
            KeyOperation::Get | KeyOperation::Delete => true,
            KeyOperation::Put(content) => content.content_type == LOCK_TYPE,
            KeyOperation::Touch(_) => names_holder(key),
            KeyOperation::Increment { .. } | KeyOperation::Patch(_) => false,
        };
        if !is_allowed && holds_lock(key) {
            return Err(TransactionError::IsLock(KeyPrefix::new(key.as_bytes())));
        }
    }
    Ok(())
}
