//! Executes a write that has an idempotency record.

use super::error::ServiceError;
use super::transactions::Transactions;
use dunlin_core::replication::{
    Failure, Idempotency, IdempotencyKey, Outcome, SMALL_RECORD_BYTES, StrongCommand, StrongOperation, TransactionError,
};
use dunlin_model::base::{ClusterVersion, Key};

/// Makes a request for `keys` differ from itself before a restore of any of them. The restore may or may not have undone
/// the write, so neither the recorded outcome nor a second write would be right.
pub(super) fn since_restore(api: &Transactions<'_>, key: IdempotencyKey, keys: &[&Key]) -> IdempotencyKey {
    let restore = api.service.authenticator().rules().restores.last_of(keys);
    match restore {
        // Nodes of cluster version 4 must compute the same fingerprint.
        Some(version) if api.service.core().consistency().has_version(ClusterVersion::V5) => {
            let salt = rmp_serde::to_vec(&version).unwrap_or_default();
            IdempotencyKey { fingerprint: blake3::keyed_hash(&key.fingerprint, &salt).into(), ..key }
        }
        _ => key,
    }
}

/// Executes `write`, which changes the keys `written` and stores `record`.
pub(super) async fn run_recorded(
    api: &Transactions<'_>,
    record: Idempotency,
    written: &[Key],
    write: impl Future<Output = Result<Outcome, ServiceError>>,
) -> Result<Outcome, ServiceError> {
    let result = run_claimed(api, written, write).await;
    // A repeat needs no space, and the first request may have used the rest.
    if matches!(result, Err(ServiceError::Quota(_)) | Ok(Outcome::Failed(Failure::DiskFull))) {
        let recorded = api.run(StrongOperation::Execute(record.lookup()), api.timeout_ms()).await;
        if recorded != Outcome::Failed(TransactionError::Conflict.into()) {
            return Ok(recorded);
        }
    }
    result
}

/// Executes `write` once the idempotency key is bound to it (claim rule).
async fn run_claimed(
    api: &Transactions<'_>,
    written: &[Key],
    write: impl Future<Output = Result<Outcome, ServiceError>>,
) -> Result<Outcome, ServiceError> {
    let core = api.service.core();
    let written = Vec::from_iter(written);
    let nodes = core.status().members.len();
    let charge = api.service.quotas().charge_outcome(api.caller, &written, SMALL_RECORD_BYTES, nodes).await?;
    let claim = api.idempotency_key.and_then(|key| key.claim_transaction(core.consistency().partitioning()));
    let mut claimed = None;
    if let Some(claim) = claim {
        let command = StrongCommand::new(StrongOperation::Execute(claim), api.timeout_ms());
        claimed = Some(core.execute_strong(command).await);
    }
    let result = match claimed {
        // The request itself has not been executed.
        Some(Outcome::Failed(Failure::OutcomeUnknown { .. })) => Ok(Outcome::Failed(Failure::Overloaded)),
        Some(refusal @ Outcome::Failed(_)) => Ok(refusal),
        _ => write.await,
    };
    match &result {
        Ok(Outcome::Failed(Failure::OutcomeUnknown { .. })) => drop(charge),
        Ok(outcome) => charge.settle_for(outcome),
        Err(_) => charge.settle(0),
    }
    result
}
