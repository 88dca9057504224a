//! Evaluates the comparisons of a transaction.

use crate::replication::{Comparison, TransactionError};
use dunlin_model::base::limits::MAX_EXAMINED_BYTES;
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::{Content, Version};
use dunlin_model::filter::{Filter, Matcher};
use dunlin_model::register::{LOCK_TYPE, revision_of, state_of};
use dunlin_store::is_opaque;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A condition counts as at least this many bytes toward [`MAX_EXAMINED_BYTES`].
const MIN_CONDITION_BYTES: usize = 1 << 10;

/// Each check of the time by a matcher counts as this many bytes. The core has no clock that advances during a step.
const BYTES_PER_CHECK: usize = 64 << 10;

/// Returns whether all `comparisons` are true for `values`. An error does not depend on their order.
pub(super) fn all_hold(
    comparisons: &[(Key, Comparison)],
    values: &BTreeMap<Key, Version>,
) -> Result<bool, TransactionError> {
    let examined_bytes = Cell::new(0);
    let mut all_hold = true;
    for (key, comparison) in comparisons {
        let version = values.get(key);
        all_hold &= match (comparison, version.map(|version| &*version.content)) {
            (Comparison::Value(_) | Comparison::Where(_) | Comparison::Holder(_), None) => false,
            (Comparison::Holder(holder), Some(content)) => {
                content.content_type == LOCK_TYPE && content.value == *holder
            }
            (Comparison::Value(value), Some(content)) => !content.is_chunked() && content.value == *value,
            (Comparison::Where(filter), Some(content)) => matches(key, filter, content, &examined_bytes)?,
            (Comparison::Revision(revision), _) => revision_of(version) == *revision,
            (Comparison::Exists, content) => content.is_some(),
            // The caller has already decided that the value has not expired.
            (Comparison::Condition(condition), _) => condition.holds(&state_of(version.cloned()), WallTime(0)),
        };
    }
    Ok(all_hold)
}

fn matches(
    key: &Key,
    filter: &Arc<Filter>,
    content: &Content,
    examined_bytes: &Cell<usize>,
) -> Result<bool, TransactionError> {
    let exceeds_limit = |bytes: usize| {
        examined_bytes.set(examined_bytes.get().saturating_add(bytes));
        examined_bytes.get() > MAX_EXAMINED_BYTES
    };
    if exceeds_limit(filter.conditions.len().saturating_mul(content.value.len().max(MIN_CONDITION_BYTES))) {
        return Err(TransactionError::TooExpensive);
    }
    if is_opaque(content) {
        return Err(TransactionError::Opaque(KeyPrefix::new(key.as_bytes())));
    }
    // The front end has refused malformed expressions.
    let matcher = Matcher::new(Arc::clone(filter)).map_err(|_| TransactionError::TooExpensive)?;
    matcher.matches(&content.value, &|| exceeds_limit(BYTES_PER_CHECK)).ok_or(TransactionError::TooExpensive)
}
