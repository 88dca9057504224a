//! The requests before and after a write that has an idempotency key.

use super::NodeClient;
use crate::replication::{
    Failure, Idempotency, IdempotencyKey, Outcome, StrongCommand, StrongOperation, TransactionError,
};

/// Executes `write` once `key` is bound to its request (claim rule).
pub async fn write_claimed<E>(
    node: &impl NodeClient,
    key: Option<IdempotencyKey>,
    timeout_ms: u64,
    write: impl Future<Output = Result<Outcome, E>>,
) -> Result<Outcome, E> {
    let Some(claim) = key.and_then(|key| key.claim_transaction(node.view().layouts.newest().partitioning)) else {
        return write.await;
    };
    match node.execute_strong(StrongCommand::new(StrongOperation::Execute(claim), timeout_ms)).await {
        // The request itself has not been executed.
        Outcome::Failed(Failure::OutcomeUnknown { .. }) => Ok(Outcome::Failed(Failure::Overloaded)),
        refusal @ Outcome::Failed(_) => Ok(refusal),
        _ => write.await,
    }
}

/// Returns the `result` of the write that stores `record`. If that was refused for a full disk or a quota, `execute` first
/// looks for the outcome of an earlier request. A repeat needs no space, and the first request may have used the rest.
pub async fn unless_recorded<E, F: Future<Output = Outcome>>(
    result: Result<Outcome, E>,
    record: &Idempotency,
    is_quota: fn(&E) -> bool,
    execute: impl FnOnce(StrongOperation) -> F,
) -> Result<Outcome, E> {
    let lacks_space = match &result {
        Ok(outcome) => matches!(outcome, Outcome::Failed(Failure::DiskFull)),
        Err(error) => is_quota(error),
    };
    if lacks_space {
        let recorded = execute(StrongOperation::Execute(record.lookup())).await;
        if recorded != Outcome::Failed(TransactionError::Conflict.into()) {
            return Ok(recorded);
        }
    }
    result
}
