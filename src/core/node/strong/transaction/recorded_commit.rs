//! Interactive commits that write an idempotency record, so that any node can determine their outcome (fence rule).

use super::coordinator::Coordinator;
use super::open_transactions;
use crate::node::strong::consensus::request::Request;
use crate::replication::{
    Failure, FirstUse, Idempotency, IdempotencyKey, InteractiveRequest, Outcome, StrongOutcome, Transaction,
    TransactionError, TransactionId,
};
use dunlin_model::base::WallTime;
use dunlin_model::base::limits::IDEMPOTENCY_RECORD_TTL_MS;
use dunlin_model::register::revision_at;
use futures_util::future::{Either, select};
use std::pin::pin;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// A commit waits this much longer for its node than a step for its proposer, because a fence ends the transaction.
const FENCE_DELAY: Duration = Duration::from_millis(100);

/// The record of an older transaction may have expired, so its absence proves nothing. A minute allows for clock skew.
const MAX_FENCED_AGE_MS: u64 = IDEMPOTENCY_RECORD_TTL_MS - 60_000;

/// Returns the idempotency record of a commit. Its name omits the user, or a client with a new credential would be told
/// that its commit has failed.
pub(super) fn record_of(request: &Request, id: TransactionId, user: &str) -> Idempotency {
    let id: [u8; 32] = blake3::hash(id.to_string().as_bytes()).into();
    let key =
        IdempotencyKey { id, fingerprint: blake3::hash(user.as_bytes()).into(), claim: None, is_automatic: false };
    let partitioning = request.io().view().layout().partitioning;
    Idempotency::new(key, partitioning, partitioning.partition_of_hash(xxh3_64(&id)))
}

/// Sends a commit to the node of its transaction. If that node does not report the outcome, returns the recorded one, or
/// makes sure that the commit never takes effect.
pub(crate) async fn commit(request: &Request, coordinator: &Coordinator, commit: InteractiveRequest) -> Outcome {
    let io = request.io();
    let id = commit.id;
    let user = commit.user.clone().unwrap_or_default();
    let forwarded = pin!(open_transactions::forward(request, commit));
    let silence = pin!(async {
        io.sleep_until(io.after(FENCE_DELAY)).await;
        io.await_unresponsive(&[id.node]).await
    });
    if let Either::Left((result, _)) = select(forwarded, silence).await {
        let outcome = result.unwrap_or_else(Outcome::Failed);
        if !matches!(outcome, Outcome::Failed(Failure::OutcomeUnknown { .. })) {
            return outcome;
        }
    }
    let fence = record_of(request, id, &user).attach(Transaction::default(), FirstUse::Fence);
    let result = coordinator.execute(request, fence).await;
    let is_recent = id.number > revision_at(WallTime(io.now().wall.0.saturating_sub(MAX_FENCED_AGE_MS)));
    match result {
        Ok(StrongOutcome::Executed { succeeded: true, .. }) => Outcome::Strong(StrongOutcome::Depth(0)),
        Ok(_) => Outcome::Failed(TransactionError::Conflict.into()),
        Err(fenced @ Failure::Transaction(TransactionError::NotFound)) if is_recent => Outcome::Failed(fenced),
        Err(_) => Outcome::Failed(Failure::OutcomeUnknown { required: 1, acks: 0, coordinator: Some(id.node) }),
    }
}
