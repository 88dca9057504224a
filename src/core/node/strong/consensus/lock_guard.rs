//! Keeps writes of data away from the locks that clients hold. See docs/internals/locks.md.

use super::compare::all_hold;
use super::evaluate::Values;
use crate::control::View;
use crate::replication::{Comparison, KeyOperation, NewContent, Transaction, TransactionError};
use dunlin_model::base::{ClusterVersion, Key, KeyPrefix};
use dunlin_model::causal::Version;
use dunlin_model::register::LOCK_TYPE;

/// Fails if `transaction` would change a lock or its queue as if it were data. The change would end the lock unnoticed, or
/// expire with it.
pub(super) fn check_locks(view: &View, transaction: &Transaction, values: &Values) -> Result<(), TransactionError> {
    if !transaction.operations().any(|(key, _)| is_guarded(view, values.get(key))) {
        return Ok(());
    }
    let succeeded = all_hold(&transaction.comparisons, values)?;
    let names_holder = |key: &Key| {
        let mut comparisons = transaction.comparisons.iter();
        succeeded
            && comparisons.any(|(compared, comparison)| {
                compared == key && matches!(comparison, Comparison::Value(_) | Comparison::Holder(_))
            })
    };
    for (key, operation) in if succeeded { &transaction.then } else { &transaction.otherwise } {
        match operation {
            KeyOperation::Get | KeyOperation::Delete => {}
            KeyOperation::Touch(_) if names_holder(key) => {}
            KeyOperation::Put(content) => check_change(view, key, values.get(key), Some(content))?,
            _ => check_change(view, key, values.get(key), None)?,
        }
    }
    Ok(())
}

/// Fails if `before` is a lock or a queue, unless another one replaces it.
pub(super) fn check_change(
    view: &View,
    key: &Key,
    before: Option<&Version>,
    replacement: Option<&NewContent>,
) -> Result<(), TransactionError> {
    if is_guarded(view, before) && replacement.is_none_or(|content| content.content_type != LOCK_TYPE) {
        return Err(TransactionError::IsLock(KeyPrefix::new(key.as_bytes())));
    }
    Ok(())
}

/// Nodes of release 0.4.0 could not decode the error.
fn is_guarded(view: &View, value: Option<&Version>) -> bool {
    value.is_some_and(|value| value.content.content_type == LOCK_TYPE)
        && view.layouts.newest().cluster_version >= ClusterVersion::V6
}
