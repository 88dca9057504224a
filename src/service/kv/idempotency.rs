//! Executes a write that has an idempotency record.

use super::error::ServiceError;
use super::transactions::Transactions;
use dunlin_core::client::{unless_recorded, write_claimed};
use dunlin_core::replication::{Failure, Idempotency, IdempotencyKey, Outcome, SMALL_RECORD_BYTES};
use dunlin_model::base::Key;

/// Makes a request for `keys` differ from itself before a restore of any of them. The restore may or may not have undone
/// the write, so neither the recorded outcome nor a second write would be right.
pub(super) fn since_restore(api: &Transactions<'_>, key: IdempotencyKey, keys: &[&Key]) -> IdempotencyKey {
    let Some(version) = api.service.authenticator().rules().restores.last_of(keys) else { return key };
    let salt = rmp_serde::to_vec(&version).unwrap_or_default();
    IdempotencyKey { fingerprint: blake3::keyed_hash(&key.fingerprint, &salt).into(), ..key }
}

/// Executes `write`, which changes the keys `written` and stores `record`.
pub(super) async fn run_recorded(
    api: &Transactions<'_>,
    record: Idempotency,
    written: &[Key],
    write: impl Future<Output = Result<Outcome, ServiceError>>,
) -> Result<Outcome, ServiceError> {
    let result = run_charged(api, written, write).await;
    let is_quota = |error: &ServiceError| matches!(error, ServiceError::Quota(_));
    unless_recorded(result, &record, is_quota, |lookup| api.run(lookup, api.timeout_ms())).await
}

/// Charges the quotas for the records, and executes the claim and `write`.
async fn run_charged(
    api: &Transactions<'_>,
    written: &[Key],
    write: impl Future<Output = Result<Outcome, ServiceError>>,
) -> Result<Outcome, ServiceError> {
    let core = api.service.core();
    let written = Vec::from_iter(written);
    let nodes = core.status().members.len();
    let charge = api.service.quotas().charge_outcome(api.caller, &written, SMALL_RECORD_BYTES, nodes).await?;
    let result = write_claimed(api.service.client(), api.idempotency_key, api.timeout_ms(), write).await;
    match &result {
        Ok(Outcome::Failed(Failure::OutcomeUnknown { .. })) => drop(charge),
        Ok(outcome) => charge.settle_for(outcome),
        Err(_) => charge.settle(0),
    }
    result
}
