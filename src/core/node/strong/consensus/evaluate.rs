//! The effects and results of operations on strong keys, given their current values.

use super::compare::all_hold;
use super::lock_guard::check_locks;
use crate::control::View;
use crate::replication::{
    Comparison, Condition, FirstUse, Idempotency, KeyOperation, KeyView, MAX_STORED_BYTES, NewContent, NewExpiry,
    Outcome, ReadResult, StrongOutcome, Transaction, TransactionError, WriteResult,
};
use dunlin_model::base::limits::{IDEMPOTENCY_RECORD_TTL_MS, MAX_TRANSACTION_BYTES};
use dunlin_model::base::{HybridTime, Key, KeyPrefix, WallTime};
use dunlin_model::causal::{COUNTER_CONTENT_TYPE, Content, Dot, DotSet, Filled, Version, Versions, WriteMode};
use dunlin_model::policy::Namespace;
use dunlin_model::register::{KeyChange, revision_dot, revision_of, state_of};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The values of those keys that have one.
pub(crate) type Values = BTreeMap<Key, Version>;

/// The new values of the keys that a transaction writes.
pub(crate) type Changes = BTreeMap<Key, KeyChange>;

/// The outcome of a transaction, as its idempotency record stores it.
pub(super) type Evaluated = Result<StrongOutcome, TransactionError>;

/// Like [`evaluate`], but also reads or writes the idempotency record (idempotency rule). An error can therefore have a
/// change too. The changes have the first results of `next_revision`, and any later results are unused.
pub(crate) fn evaluate_once(
    view: &View,
    transaction: &Transaction,
    values: &Values,
    next_revision: impl FnMut(&Key) -> u64,
    wall: WallTime,
) -> (Evaluated, Changes) {
    record_once(transaction.idempotency.as_deref(), values, next_revision, wall, |next_revision| {
        if let [(key, Comparison::Condition(condition))] = transaction.comparisons.as_slice()
            && transaction.idempotency.is_some()
            && let Some(failed) = check_condition(condition, values.get(key).cloned())
        {
            // A single write needs only the hash of the current value, so the record omits that value.
            return Ok((StrongOutcome::Executed { succeeded: false, results: vec![failed] }, Changes::new()));
        }
        check_locks(view, transaction, values)?;
        evaluate(transaction, values, next_revision, wall)
    })
}

/// Calls `execute` and adds a record of its outcome to the changes, unless `values` has that record already.
pub(super) fn record_once<N: FnMut(&Key) -> u64>(
    idempotency: Option<&Idempotency>,
    values: &Values,
    mut next_revision: N,
    wall: WallTime,
    execute: impl FnOnce(N) -> Result<(StrongOutcome, Changes), TransactionError>,
) -> (Evaluated, Changes) {
    let Some(idempotency) = idempotency else { return split(execute(next_revision)) };
    if let Some(record) = values.get(&idempotency.record) {
        return (recorded_outcome(idempotency, record), BTreeMap::new());
    }
    if let FirstUse::ExecuteIf(guards) = &idempotency.first_use
        && all_hold(guards, values) != Ok(true)
    {
        return (Err(TransactionError::Conflict), BTreeMap::new());
    }
    // The record takes the first revision, so that discarding the other changes leaves no gap.
    let revision = next_revision(&idempotency.record);
    let (mut result, mut changes) = if idempotency.first_use == FirstUse::Fence {
        (Err(TransactionError::NotFound), BTreeMap::new())
    } else {
        split(execute(next_revision))
    };
    let room = MAX_STORED_BYTES.saturating_sub(changes.values().map(KeyChange::bytes).sum()).min(idempotency.max_bytes);
    let mut content = record_content(idempotency, &result, wall);
    if content.as_ref().is_none_or(|content| content.value.len() > room) {
        result = Err(TransactionError::OutcomeTooLarge);
        changes.clear();
        content = record_content(idempotency, &result, wall);
    }
    changes.insert(idempotency.record.clone(), KeyChange::new(revision, content));
    (result, changes)
}

fn split(evaluated: Result<(StrongOutcome, Changes), TransactionError>) -> (Evaluated, Changes) {
    match evaluated {
        Ok((outcome, changes)) => (Ok(outcome), changes),
        Err(error) => (Err(error), BTreeMap::new()),
    }
}

/// Returns `None` if a length exceeds the limits of the encoding.
fn record_content(idempotency: &Idempotency, result: &Evaluated, wall: WallTime) -> Option<Arc<Content>> {
    let value = rmp_serde::to_vec(&(idempotency.fingerprint, result)).ok()?.into_boxed_slice().into();
    let expiry = NewExpiry::Ttl(Some(IDEMPOTENCY_RECORD_TTL_MS));
    Some(stamp(NewContent { value, expiry, ..NewContent::default() }, None, wall))
}

fn recorded_outcome(idempotency: &Idempotency, record: &Version) -> Evaluated {
    match rmp_serde::from_slice::<(u128, Evaluated)>(&record.content.value) {
        Ok((fingerprint, result)) if fingerprint == idempotency.fingerprint => result,
        // A fence applies to every user.
        Ok((_, Err(TransactionError::NotFound))) => Err(TransactionError::NotFound),
        _ => Err(TransactionError::IdempotencyKeyReused),
    }
}

/// Returns the size in bytes of the idempotency record among `changes`, if there is one.
pub(crate) fn record_bytes(idempotency: Option<&Idempotency>, changes: &Changes) -> Option<usize> {
    changes.get(&idempotency?.record).map(KeyChange::bytes)
}

/// Returns the outcome and the changes of a transaction. `next_revision` is called once for each changed key.
pub(crate) fn evaluate(
    transaction: &Transaction,
    values: &Values,
    mut next_revision: impl FnMut(&Key) -> u64,
    wall: WallTime,
) -> Result<(StrongOutcome, Changes), TransactionError> {
    let succeeded = all_hold(&transaction.comparisons, values)?;
    let mut changes = BTreeMap::<Key, KeyChange>::new();
    let mut results = Vec::new();
    let mut read_bytes = 0;
    let mut unread = BTreeSet::new();
    for (key, operation) in if succeeded { &transaction.then } else { &transaction.otherwise } {
        let earlier = changes.get(key);
        let before = earlier.map_or_else(|| values.get(key).cloned(), KeyChange::version);
        match operation {
            KeyOperation::Get if before.as_ref().is_some_and(|version| version.content.is_chunked()) => {
                unread.insert(key);
            }
            KeyOperation::Put(_) | KeyOperation::Delete if unread.contains(key) => {
                return Err(TransactionError::Opaque(KeyPrefix::new(key.as_bytes())));
            }
            _ => {}
        }
        let Some(content) = content_after(key, operation, before.as_ref(), wall)? else {
            read_bytes += before.as_ref().map_or(0, |version| version.content.value.len());
            results.push(Outcome::Read(read_result(before)));
            continue;
        };
        if let (KeyOperation::Patch(_), Some(old), Some(new)) = (operation, &before, &content) {
            // Each patch parses and returns a whole value, so the limit must also end the work.
            read_bytes += old.content.value.len().max(new.value.len());
            if read_bytes > MAX_TRANSACTION_BYTES {
                return Err(TransactionError::TooManyBytes);
            }
        }
        let change = KeyChange::new(earlier.map_or_else(|| next_revision(key), |change| change.revision), content);
        results.push(match operation {
            KeyOperation::Increment { .. } | KeyOperation::Patch(_) => {
                Outcome::Read(read_result(change.version().map(|new| operation.returned(new))))
            }
            _ => Outcome::Written(write_result(before.as_ref(), &change, wall)),
        });
        changes.insert(key.clone(), change);
    }
    let written_bytes = changes.values().flat_map(|change| &change.content).map(|content| content.value.len()).sum();
    if read_bytes.max(written_bytes) > MAX_TRANSACTION_BYTES {
        return Err(TransactionError::TooManyBytes);
    }
    Ok((StrongOutcome::Executed { succeeded, results }, changes))
}

/// Returns the new value, which is `None` for a delete, or `None` if the operation writes nothing.
pub(crate) fn content_after(
    key: &Key,
    operation: &KeyOperation,
    before: Option<&Version>,
    wall: WallTime,
) -> Result<Option<Option<Arc<Content>>>, TransactionError> {
    let content = match (operation, before) {
        (KeyOperation::Get, _) | (KeyOperation::Touch(_), None) => return Ok(None),
        (KeyOperation::Delete, _) => return Ok(Some(None)),
        (KeyOperation::Put(content), _) => stamp(content.clone(), before, wall),
        (KeyOperation::Patch(patch), _) => {
            stamp(patch.apply(key, before.map(|version| &*version.content))?, before, wall)
        }
        (KeyOperation::Increment { by, ttl_ms }, None) => {
            let value = by.to_string().into();
            let content_type = COUNTER_CONTENT_TYPE.into();
            stamp(
                NewContent { value, content_type, expiry: NewExpiry::Ttl(*ttl_ms), ..NewContent::default() },
                None,
                wall,
            )
        }
        (KeyOperation::Increment { by, .. }, Some(Version { content, .. })) => {
            let sum = str::from_utf8(&content.value).ok().and_then(|text| text.parse::<i64>().ok()?.checked_add(*by));
            let sum = sum.ok_or_else(|| TransactionError::NotIncrementable(KeyPrefix::new(key.as_bytes())))?;
            let value = sum.to_string().into();
            let written_at = HybridTime::from_wall(wall);
            Arc::new(Content { value, written_at, mode: WriteMode::WithContext, ..Content::clone(content) })
        }
        (KeyOperation::Touch(ttl_ms), Some(version)) => {
            let expires_at = ttl_ms.map(|ttl| WallTime(wall.0.saturating_add(ttl)));
            Arc::new(Content {
                expires_at,
                mode: WriteMode::Touch(revision_of(before)),
                ..Content::clone(&version.content)
            })
        }
    };
    Ok(Some(Some(content)))
}

/// Returns the only value in the stored `state` of a strong key, which may have expired. Fails with the visible siblings if
/// the key has kept several since it was eventual (adoption rule).
pub(super) fn sole_value(state: &Filled, wall: WallTime) -> Result<Option<Version>, Box<Filled>> {
    let mut ordinary = state.versions.iter().filter(|version| !version.content.is_counter());
    if state.versions.len() <= 1 {
        return Ok(ordinary.next().cloned());
    }
    let view = KeyView::new(state.clone(), wall, &Namespace::default());
    match view.values.as_slice() {
        [] => Ok(ordinary.find(|version| version.content.has_expired(wall)).cloned()),
        [_, _, ..] if !view.newest_wins => {
            let is_shown = |dot: Dot| view.values.iter().any(|sibling| sibling.dots.contains(&dot));
            let versions: Versions = ordinary.filter(|version| is_shown(version.dot)).cloned().collect();
            let context = versions.iter().map(|version| version.dot).collect();
            Err(Box::new(Filled { versions, context }))
        }
        [newest, ..] => Ok(Some(Version { dot: newest.dot, content: Arc::clone(&newest.content) })),
    }
}

/// Like [`sole_value`], but returns the newest of several siblings.
pub(super) fn newest_value(state: &Filled, wall: WallTime) -> Option<Version> {
    let newest = |all: Box<Filled>| all.versions.into_iter().max_by_key(|version| version.content.written_at);
    sole_value(state, wall).unwrap_or_else(newest)
}

pub(crate) fn stamp(content: NewContent, before: Option<&Version>, wall: WallTime) -> Arc<Content> {
    Arc::new(content.stamp(HybridTime::from_wall(wall), wall, before.map(|version| &*version.content)))
}

/// Returns the outcome of a write whose condition is false for the value `current`, or `None` if it is true.
pub(crate) fn check_condition(condition: &Condition, current: Option<Version>) -> Option<Outcome> {
    let state = state_of(current);
    // The caller has already decided that the value has not expired.
    if condition.holds(&state, WallTime(0)) {
        return None;
    }
    Some(Outcome::PreconditionFailed { live_hash: state.live_hash() })
}

/// Returns the result of a read that found `version`, without acknowledgement counts.
pub(crate) fn read_result(version: Option<Version>) -> ReadResult {
    ReadResult { state: state_of(version), responses: 0, replicas: 0, hinted: 0 }
}

/// Returns the result of a write that replaced `before`, without acknowledgement counts.
pub(crate) fn write_result(before: Option<&Version>, change: &KeyChange, wall: WallTime) -> WriteResult {
    let revision = change.version().map_or(change.revision, |version| revision_of(Some(&version)));
    let content = change.content.as_ref();
    let context = DotSet::from(revision_dot(revision));
    WriteResult {
        created: before.is_none(),
        live: if content.is_some() { context.clone() } else { DotSet::EMPTY },
        context,
        acks: 0,
        replicas: 0,
        hinted: 0,
        written_at: content.map_or(HybridTime::from_wall(wall), |content| content.written_at),
        expires_at: content.and_then(|content| content.expires_at),
    }
}
