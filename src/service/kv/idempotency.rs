//! Executes a write that has an idempotency record.

use super::calls::Calls;
use super::error::ServiceError;
use super::key_value::KeyValueService;
use super::request::RequestOptions;
use crate::auth::Caller;
use dunlin_core::client::{unless_recorded, write_claimed};
use dunlin_core::replication::{Idempotency, IdempotencyKey, Outcome, SMALL_RECORD_BYTES};
use dunlin_model::base::Key;

/// Fails unless a write of `key` with `options` can have an idempotency key.
pub fn check_idempotent(service: &KeyValueService, key: &Key, options: &RequestOptions) -> Result<(), ServiceError> {
    if service.is_counter(key) {
        let reason = "it cannot protect a convergent counter; increment another key";
        return Err(ServiceError::IdempotencyUnsupported(reason));
    }
    if options.transaction.is_some() {
        return Err(ServiceError::IdempotencyUnsupported("send it with the commit of the transaction"));
    }
    Ok(())
}

/// Returns the record of a request that uses `keys`, which are in ascending order.
pub(super) fn record_of(
    service: &KeyValueService,
    caller: &Caller,
    mut key: IdempotencyKey,
    keys: &[&Key],
) -> Option<Box<Idempotency>> {
    // A restore may or may not have undone the write, so neither the recorded outcome nor a second write would be right.
    if let Some(restore) = service.authenticator().rules().restores.last_of(keys) {
        let salt = rmp_serde::to_vec(&restore).unwrap_or_default();
        key.fingerprint = blake3::keyed_hash(&key.fingerprint, &salt).into();
    }
    let mut record = Idempotency::of_keys(key, keys, service.core().consistency().partitioning())?;
    if keys.iter().any(|key| service.quotas().applies(caller, key)) {
        record.limit();
    }
    Some(record)
}

/// Claims `key`, and executes `write`, which changes the keys `written` and stores `record`.
pub(super) async fn run_recorded(
    calls: &Calls<'_>,
    (key, record): (IdempotencyKey, Idempotency),
    written: &[Key],
    timeout_ms: u64,
    write: impl Future<Output = Result<Outcome, ServiceError>>,
) -> Result<Outcome, ServiceError> {
    let result = run_charged(calls, written, write_claimed(calls.service.client(), Some(key), timeout_ms, write)).await;
    let is_quota = |error: &ServiceError| matches!(error, ServiceError::Quota(_));
    unless_recorded(result, &record, is_quota, |lookup| calls.run(lookup, timeout_ms)).await
}

/// Charges the quotas for the records that `write` stores.
async fn run_charged(
    calls: &Calls<'_>,
    written: &[Key],
    write: impl Future<Output = Result<Outcome, ServiceError>>,
) -> Result<Outcome, ServiceError> {
    let written = Vec::from_iter(written);
    let nodes = calls.service.core().status().members.len();
    let charge = calls.service.quotas().charge_outcome(calls.caller, &written, SMALL_RECORD_BYTES, nodes).await?;
    let result = write.await;
    match &result {
        Ok(Outcome::Failed(failure)) if !failure.nothing_written() => drop(charge),
        Ok(outcome) => charge.settle_for(outcome),
        Err(_) => charge.settle(0),
    }
    result
}
