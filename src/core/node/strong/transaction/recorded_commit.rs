//! Interactive commits that write an idempotency record, so that any node can determine their outcome (fence rule).

use super::coordinator::{Coordinator, keyed_partition};
use super::open_transactions;
use crate::node::strong::consensus::executor::Io;
use crate::node::strong::consensus::request::Request;
use crate::replication::{
    Failure, FirstUse, Idempotency, IdempotencyKey, InteractiveRequest, Outcome, StrongOutcome, Transaction,
    TransactionError, TransactionId,
};
use dunlin_model::base::NodeId;
use dunlin_model::ring::{Layout, PartitionId};
use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::pin::pin;
use std::time::Duration;

/// How often a forwarded commit checks whether the node of its transaction still responds.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The name and the possible partitions of the idempotency record of a commit.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommitRecord {
    id: TransactionId,
    /// Whether the cluster has ever had partition keys. The record may then be in any partition.
    may_follow_keys: bool,
}

impl CommitRecord {
    /// The node of the transaction must pass a layout that all nodes had when the transaction began.
    pub(super) fn new(id: TransactionId, layout: &Layout) -> CommitRecord {
        let keys = &layout.partition_keys;
        CommitRecord { id, may_follow_keys: !keys.rules().is_empty() || keys.revision_floor() > 0 }
    }

    /// Adds the record to a commit that writes. A commit within one partition key still needs no other partition.
    pub(super) fn add_to(self, transaction: &mut Transaction, request: &Request, user: &str) {
        if !transaction.written_keys().is_empty() {
            let partition = keyed_partition(request, transaction).filter(|_| self.may_follow_keys);
            transaction.idempotency = Some(Box::new(self.place(request, user, partition)));
        }
    }

    /// The name omits the user. Otherwise a client with a new credential would be told that its commit has failed.
    fn place(self, request: &Request, user: &str, partition: Option<PartitionId>) -> Idempotency {
        let id: [u8; 32] = blake3::hash(self.id.to_string().as_bytes()).into();
        let partitioning = request.io().view().layout().partitioning;
        let partition = partition.unwrap_or(partitioning.partition_of_hash(xxhash_rust::xxh3::xxh3_64(&id)));
        Idempotency::new(
            IdempotencyKey { id, fingerprint: blake3::hash(user.as_bytes()).into() },
            partitioning,
            partition,
        )
    }

    /// Returns the recorded outcome, or makes sure that the commit never takes effect. Returns `None` if it can do neither.
    async fn resolve(self, request: &Request, coordinator: &Coordinator, user: &str) -> Option<Outcome> {
        let mut partitions = vec![None];
        if self.may_follow_keys {
            let partitioning = request.io().view().layout().partitioning;
            partitions = partitioning.all().map(Some).collect();
        }
        let mut fences = FuturesUnordered::new();
        for partition in partitions {
            let fence = self.place(request, user, partition).attach(Transaction::default(), FirstUse::Fence);
            fences.push(coordinator.execute(request, fence));
        }
        let mut outcome = Some(Outcome::Failed(TransactionError::NotFound.into()));
        while let Some(result) = fences.next().await {
            match result {
                Ok(StrongOutcome::Executed { succeeded: true, .. }) => {
                    return Some(Outcome::Strong(StrongOutcome::Depth(0)));
                }
                Ok(_) => return Some(Outcome::Failed(TransactionError::Conflict.into())),
                Err(Failure::Transaction(TransactionError::NotFound)) => {}
                Err(_) => outcome = None,
            }
        }
        outcome
    }
}

/// Sends a commit to the node of its transaction. If that node does not report the outcome, the record determines it.
pub(crate) async fn commit(request: &Request, coordinator: &Coordinator, commit: InteractiveRequest) -> Outcome {
    let io = request.io();
    let id = commit.id;
    let user = commit.user.clone().unwrap_or_default();
    let forwarded = pin!(open_transactions::forward(request, commit));
    let silence = pin!(await_silence(io, id.node));
    if let Either::Left((result, _)) = select(forwarded, silence).await {
        let outcome = result.unwrap_or_else(Outcome::Failed);
        if !matches!(outcome, Outcome::Failed(Failure::OutcomeUnknown { .. })) {
            return outcome;
        }
    }
    let record = CommitRecord::new(id, io.view().layouts.newest());
    let unknown = Failure::OutcomeUnknown { required: 1, acks: 0, coordinator: Some(id.node) };
    record.resolve(request, coordinator, &user).await.unwrap_or(Outcome::Failed(unknown))
}

/// Completes when `node` is an unresponsive peer.
async fn await_silence(io: &Io, node: NodeId) {
    loop {
        io.sleep_until(io.after(CHECK_INTERVAL)).await;
        if node != io.view().me && io.is_unresponsive(node) {
            return;
        }
    }
}
