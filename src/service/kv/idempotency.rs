//! Executes a write that has an idempotency record.

use super::calls::Calls;
use super::error::{ServiceError, failed, unexpected};
use super::key_value::KeyValueService;
use super::request::{RequestOptions, WriteRequest};
use crate::auth::Caller;
use bytes::Bytes;
use dunlin_core::client::{unless_recorded, write_claimed};
use dunlin_core::replication::{
    Explain, Failure, Idempotency, IdempotencyKey, Outcome, SMALL_RECORD_BYTES, StrongOperation,
};
use dunlin_model::base::{ClusterVersion, Key};

/// Fails unless a write of `key` with `options` can have this idempotency key.
pub fn check_idempotent(
    service: &KeyValueService,
    key: &Key,
    options: &RequestOptions,
    idempotency_key: IdempotencyKey,
) -> Result<(), ServiceError> {
    if service.is_counter(key) {
        // A program must itself choose to give up the speed and the availability of a counter.
        if idempotency_key.is_automatic {
            return Err(ServiceError::IdempotencyUnsupported("for a counter, its value must not start with auto:"));
        }
        if service.core().view().layouts.newest().cluster_version < ClusterVersion::V6 {
            return Err(ServiceError::IdempotencyUnsupported("for a counter, first run `dunlin cluster upgrade`"));
        }
    }
    if options.transaction.is_some() {
        return Err(ServiceError::IdempotencyUnsupported("send it with the commit of the transaction"));
    }
    Ok(())
}

/// Claims `idempotency_key` for a write of a generated key, and returns the key that its first request has `proposed`. The
/// caller must have authorized the write.
pub async fn claim_generated_key(
    service: &KeyValueService,
    caller: &Caller,
    proposed: &WriteRequest,
    idempotency_key: IdempotencyKey,
) -> Result<Key, ServiceError> {
    let WriteRequest { key, options, .. } = proposed;
    check_idempotent(service, key, options, idempotency_key)?;
    let core = service.core();
    let internal = || ServiceError::UnexpectedOutcome { in_doubt: false };
    let name = Bytes::copy_from_slice(key.as_bytes());
    let naming = idempotency_key.naming_transaction(core.consistency().partitioning(), name).ok_or_else(internal)?;
    let record = naming.idempotency.as_deref().ok_or_else(internal)?.clone();
    let calls = Calls::new(service, caller, Explain::No);
    let timeout_ms = options.for_caller(caller, service.defaults()).or(service.defaults()).timeout_ms;
    let claim = async { Ok(calls.run(StrongOperation::Execute(naming), timeout_ms).await) };
    let recorded = (IdempotencyKey { claim: None, ..idempotency_key }, record);
    match run_recorded(&calls, recorded, std::slice::from_ref(key), timeout_ms, claim).await? {
        Outcome::Strong(executed) => {
            let Some(Outcome::Read(read)) = executed.into_results().pop() else { return Err(internal()) };
            read.state.versions.first().and_then(|name| Key::new(&*name.content.value).ok()).ok_or_else(internal)
        }
        // The write itself has not been executed.
        Outcome::Failed(Failure::OutcomeUnknown { .. }) => Err(failed(Failure::Overloaded, core, None)),
        other => Err(unexpected(other, core)),
    }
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
