//! Executes requests in the cheapest way that their keys allow.
//!
//! A request first runs on its own, and never waits for a key. If it meets a lock, it goes to the queue for its
//! keys (batch rule).

use super::commit::{self, OnConflict};
use super::contention::{Contention, queue_node};
use super::probes::Probes;
use super::queue::{Executed, Member, Queue};
use super::snapshot;
use crate::node::context::NodeEvent;
use crate::node::local::StrongCaller;
use crate::node::strong::consensus::read::KeyState;
use crate::node::strong::consensus::request::{Request, as_write_failure};
use crate::replication::{
    Comparison, Condition, Failure, KeyGroup, KeyOperation, KeyRequest, NewContent, Opening, Operation, Outcome,
    ReadResult, Step, StepResult, StrongRequest, StrongResponse, Transaction, TransactionError,
};
use dunlin_model::base::limits::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS, MAX_TRANSACTION_VALUE_BYTES};
use dunlin_model::base::{NodeId, Now, majority};
use dunlin_model::register::{Attempt, are_several, state_of};
use dunlin_model::ring::PartitionId;
use dunlin_store::Durability;
use futures_util::FutureExt;
use futures_util::future::{pending, select};
use std::sync::Arc;

/// How often a transaction within one partition key repeats its step before it goes to the queue. A batch takes locks,
/// which would send further transactions to the queue for as long as the load lasts.
const MAX_STEP_RETRIES: u32 = 3;

/// How often a transaction follows the merging of its group to another queue.
const MAX_MOVES: usize = 4;

/// How often a queued read-only transaction tries another snapshot. Each time it first waits for an eighth of the rest of
/// its timeout.
const MAX_SNAPSHOT_RETRIES: usize = 4;

const CONTENDED: Executed = Err(Failure::Transaction(TransactionError::Contended));

/// The fields of a [`StrongRequest::Enqueue`] that select the queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueChoice {
    pub(crate) root: u64,
    pub(crate) may_move: bool,
}

/// Coordinates the strong requests of one shard. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Coordinator {
    snapshots: Queue,
    commits: Queue,
    contention: Contention,
    probes: Probes,
    durability: Durability,
}

impl Coordinator {
    pub(crate) fn new(contention: Contention, durability: Durability) -> Self {
        Self {
            snapshots: Queue::new(|batch| snapshot::run_batch(batch).boxed()),
            commits: Queue::new(|batch| commit::run_batch(batch).boxed()),
            contention,
            probes: Probes::default(),
            durability,
        }
    }

    /// Serves a [`StrongRequest::JoinGroup`]. If the key was a root, its waiting transactions move to the new queue.
    pub(crate) fn join_group(&self, key: u64, group: KeyGroup, now: Now) -> Option<KeyGroup> {
        let previous = self.contention.join(key, group, now);
        if self.contention.merged_into(key, now).is_some() {
            self.commits.abort_waiting(key);
        }
        previous
    }

    /// Executes a linearizable read or write of one key.
    pub(crate) async fn execute_key(&self, request: &Request, command: Box<KeyRequest>) -> Result<Outcome, Failure> {
        request.check_key(&command.key)?;
        match &command.operation {
            Operation::Get => {
                let replicas = request.io().view().layout().copies();
                let KeyState { version, siblings, .. } = request.get_all(&command.key).await?;
                let state = siblings.map_or_else(|| state_of(version), |siblings| *siblings);
                return Ok(Outcome::Read(ReadResult { state, responses: majority(replicas), replicas, hinted: 0 }));
            }
            // Only eventual keys can be counters, and the front end turns a context into a condition once it knows that
            // the key is strong.
            Operation::Counter(_) | Operation::Write { seen: Some(_), condition: Condition::Always, .. } => {
                return Err(Failure::NotReady);
            }
            Operation::Write { content, condition: Condition::AsSibling, .. } if command.idempotency.is_none() => {
                return add_sibling(request, &command, content).boxed().await.map_err(as_write_failure);
            }
            Operation::Write { content, condition, .. } if command.idempotency.is_none() => {
                let written = write_in_step(request, &command, content, condition).await.map_err(as_write_failure)?;
                if let StepResult::Written(outcome) = written {
                    return Ok(outcome);
                }
                let transaction = Arc::new(command.into_transaction().ok_or_else(|| request.io().internal_error())?);
                let executed = self.forward(request, &transaction).boxed().await.map_err(as_write_failure)?;
                return Ok(executed.into_only_result(request.io().view().layout().copies()));
            }
            _ => {}
        }
        let executed = self
            .execute(request, command.into_transaction().ok_or_else(|| request.io().internal_error())?)
            .boxed()
            .await?;
        Ok(executed.into_only_result(request.io().view().layout().copies()))
    }

    /// Executes a transaction atomically. An attempt that is aborted is repeated until the timeout.
    pub(crate) async fn execute(&self, request: &Request, mut transaction: Transaction) -> Executed {
        if self.durability == Durability::Memory
            && let Some(idempotency) = &mut transaction.idempotency
        {
            idempotency.limit();
        }
        check(request, &transaction)?;
        await_end_of_commit_pause(request, &transaction).await;
        let transaction = Arc::new(transaction);
        let mut result = self.execute_alone(request, &transaction).await;
        if result == CONTENDED && transaction.written_keys().is_empty() {
            let queued = self.forward(request, &transaction).boxed();
            result = select(queued, self.repeat_snapshot(request, &transaction).boxed()).await.factor_first().0;
        } else if result == CONTENDED {
            result = self.forward(request, &transaction).await;
        }
        let outcome = result.map_err(as_write_failure)?;
        request.io().emit(NodeEvent::TransactionCommitted);
        Ok(outcome)
    }

    /// Like [`Self::execute`], but this node coordinates any write itself. It can then find out the outcome after another
    /// node has failed, which the client of an interactive transaction needs for its retries. A transaction within one
    /// partition key gives that up, and commits in one step.
    pub(super) async fn execute_here(&self, request: &Request, transaction: Transaction) -> Executed {
        if transaction.written_keys().is_empty() || keyed_partition(request, &transaction).is_some() {
            return self.execute(request, transaction).await;
        }
        check(request, &transaction)?;
        await_end_of_commit_pause(request, &transaction).await;
        let transaction = Arc::new(transaction);
        let mut result = self.commit_alone(request, &transaction, Opening::Chosen).await;
        if may_retry(&result) {
            result = self.enqueue_here(request, &transaction).await;
        }
        let outcome = result.map_err(as_write_failure)?;
        request.io().emit(NodeEvent::TransactionCommitted);
        Ok(outcome)
    }

    /// Executes a transaction as the attempt of an exclusive transaction, which ends with it.
    pub(super) async fn execute_as(request: &Request, attempt: Attempt, transaction: Transaction) -> Executed {
        check(request, &transaction)?;
        let run = |member| {
            commit::run_attempt(request.clone(), attempt, Default::default(), vec![member], OnConflict::WoundOrWait)
        };
        let result =
            Member::run(request, &Arc::new(transaction), |member| request.io().spawn(run(member).map(drop))).await;
        if result.is_ok() {
            request.io().emit(NodeEvent::TransactionCommitted);
        }
        result
    }

    async fn execute_alone(&self, request: &Request, transaction: &Arc<Transaction>) -> Executed {
        if transaction.written_keys().is_empty() {
            let is_keyed = keyed_partition(request, transaction).is_some();
            // The two passes would wait for the record of each lock, and then differ.
            if !is_keyed
                && transaction.keys().len() > 1
                && self.contention.affects(transaction, request.io().now().time)
            {
                return CONTENDED;
            }
            let result = self.snapshots.execute(request, 0, transaction).await;
            if result != CONTENDED || !is_keyed {
                return result;
            }
        }
        if let Some(partition) = only_partition(request, transaction)
            && fits_in_message(transaction)
        {
            return execute_in_step(request, partition, transaction).await;
        }
        self.commit_alone(request, transaction, Opening::Speculative).await
    }

    /// Completes only if a snapshot succeeds. That is likely while the queue waits for a lock, because the key cannot change.
    async fn repeat_snapshot(&self, request: &Request, transaction: &Arc<Transaction>) -> Executed {
        let io = request.io();
        for _ in 0..MAX_SNAPSHOT_RETRIES {
            io.sleep_until(io.after(request.remaining() / 8)).await;
            if let Ok(outcome) = self.snapshots.execute(request, 0, transaction).await {
                return Ok(outcome);
            }
        }
        pending().await
    }

    /// Makes one attempt that fails at any lock. Makes none for contended keys, because it would delay their batches.
    async fn commit_alone(&self, request: &Request, transaction: &Arc<Transaction>, opening: Opening) -> Executed {
        let io = request.io();
        if self.contention.affects(transaction, io.now().time) {
            return CONTENDED;
        }
        let run = |member| io.spawn(commit::run_alone(request.clone(), member, opening));
        let result = Member::run(request, transaction, run).await;
        if result == CONTENDED {
            self.contention.on_conflict(transaction, io.now());
        }
        result
    }

    /// Queues a transaction at the first owner of its partition key, or of the root of its group. If that fails, this node
    /// queues it.
    async fn forward(&self, request: &Request, transaction: &Arc<Transaction>) -> Executed {
        let io = request.io();
        if !fits_in_message(transaction) {
            return self.enqueue_here(request, transaction).await;
        }
        for moves in 0..=MAX_MOVES {
            let root = self.root_of(request, transaction).await;
            let Some(node) = queue_node(io, root) else { break };
            if node != io.view().me {
                self.probes.await_response(request, node).await;
                if queue_node(io, root) != Some(node) {
                    continue;
                }
            }
            match self.enqueue_at(request, node, QueueChoice { root, may_move: moves < MAX_MOVES }, transaction).await {
                None => {}
                Some(result) if node == io.view().me => return result,
                // This node may reach more replicas.
                Some(Err(Failure::NotReady | Failure::TooFewReplicas { .. })) => break,
                Some(Err(Failure::OutcomeUnknown { .. })) if transaction.written_keys().is_empty() => break,
                Some(result) => return result,
            }
        }
        self.enqueue_here(request, transaction).await
    }

    async fn root_of(&self, request: &Request, transaction: &Transaction) -> u64 {
        match keyed_partition(request, transaction) {
            Some(partition) => request.first_hash_of(partition),
            None => self.contention.merge_groups(request, transaction).await,
        }
    }

    /// Queues a transaction at this node, on the shard of its root.
    async fn enqueue_here(&self, request: &Request, transaction: &Transaction) -> Executed {
        let queue = QueueChoice { root: self.root_of(request, transaction).await, may_move: false };
        self.enqueue_at(request, request.io().view().me, queue, transaction).await.unwrap_or(CONTENDED)
    }

    /// Executes a transaction through a queue of `node`, which may be this node. Returns `None` if the queue has moved.
    async fn enqueue_at(
        &self,
        request: &Request,
        node: NodeId,
        QueueChoice { root, may_move }: QueueChoice,
        transaction: &Transaction,
    ) -> Option<Executed> {
        if request.before_last_step().remaining().is_zero() {
            return Some(CONTENDED);
        }
        let io = request.io();
        let began = io.now().time;
        // The receiver gets less time, so that its failure arrives before the timeout.
        let timeout_ms = (request.remaining() / 16 * 15).as_millis() as u64;
        let explain = io.explain();
        let message = StrongRequest::Enqueue { root, may_move, transaction: transaction.clone(), timeout_ms, explain };
        let response = io.call(&[node], message, request.deadline()).next().await;
        if let Some((_, StrongResponse::Moved(group))) = response {
            for key in transaction.keys() {
                self.contention.join(key.hash64(), group, io.now());
            }
            return None;
        }
        self.contention.record_latency(io.now().time.since(began));
        Some(match response.map(|(_, response)| response) {
            Some(StrongResponse::Uncontended(outcome)) => Ok(outcome),
            Some(StrongResponse::Outcome(Outcome::Strong(outcome))) => {
                self.contention.on_conflict(transaction, io.now());
                Ok(outcome)
            }
            Some(StrongResponse::Outcome(Outcome::Failed(failure))) => Err(failure),
            _ => Err(Failure::OutcomeUnknown { required: 1, acks: 0, coordinator: Some(node) }),
        })
    }

    /// Executes a transaction through the queue of this shard, and responds.
    pub(crate) async fn serve_queued(
        self,
        request: Request,
        caller: StrongCaller,
        queue: QueueChoice,
        transaction: Transaction,
    ) {
        request.io().emit(NodeEvent::TransactionQueued);
        let response = self.execute_queued(&request, queue, &Arc::new(transaction)).await;
        request
            .io()
            .reply(caller, response.unwrap_or_else(|failure| StrongResponse::Outcome(Outcome::Failed(failure))));
    }

    async fn execute_queued(
        &self,
        request: &Request,
        QueueChoice { root, may_move }: QueueChoice,
        transaction: &Arc<Transaction>,
    ) -> Result<StrongResponse, Failure> {
        check(request, transaction)?;
        let is_uncontended = self.commits.is_free_for(transaction);
        let mut retry = 0;
        loop {
            if may_move && let Some(group) = self.contention.merged_into(root, request.io().now()) {
                return Ok(StrongResponse::Moved(group));
            }
            let result = self.commits.execute(request, root, transaction).await;
            // An aborted transaction returns at once, so that the next batch has its priority.
            if result == CONTENDED && !request.before_last_step().remaining().is_zero() {
                continue;
            }
            if !may_retry(&result) || !request.pause_for_retry(retry).await {
                let outcome = result?;
                return Ok(if is_uncontended {
                    StrongResponse::Uncontended(outcome)
                } else {
                    StrongResponse::Outcome(Outcome::Strong(outcome))
                });
            }
            retry += 1;
        }
    }
}

/// A transaction that waited only before its decision would hold its locks meanwhile.
async fn await_end_of_commit_pause(request: &Request, transaction: &Transaction) {
    if request.io().are_commits_paused() && are_several(transaction.written_keys().into_iter()) {
        request.await_end_of_commit_pause(request.remaining()).await;
    }
}

/// A proposer refuses steps as overloaded while it waits for a frozen acceptor.
fn may_retry(result: &Executed) -> bool {
    *result == CONTENDED || *result == Err(Failure::Overloaded)
}

/// Proposes a put or a delete. If that meets a lock, the result is not [`StepResult::Written`].
async fn write_in_step(
    request: &Request,
    KeyRequest { key, author, .. }: &KeyRequest,
    content: &Option<NewContent>,
    condition: &Condition,
) -> Result<StepResult, Failure> {
    let author = author.clone().map(Box::new);
    let step = Step::Write { key: key.clone(), content: content.clone(), condition: condition.clone(), author };
    // Only a proposer may create a chunked value (open-upload rule).
    if content.as_ref().is_some_and(|content| content.chunks.is_some()) {
        request.step_past_locks(key, step).boxed().await
    } else {
        request.step_past_prefixes(request.partition_of(key), step).await
    }
}

/// Repeats the step until the key's earlier write is stored (sibling rule).
async fn add_sibling(
    request: &Request,
    command: &KeyRequest,
    content: &Option<NewContent>,
) -> Result<Outcome, Failure> {
    let mut retry = 0;
    loop {
        match write_in_step(request, command, content, &Condition::AsSibling).await? {
            StepResult::Written(outcome) => return Ok(outcome),
            _ if request.pause_for_retry(retry).await => retry += 1,
            _ => return Err(TransactionError::Contended.into()),
        }
    }
}

/// Executes a transaction whose keys are all in `partition`, without locks.
async fn execute_in_step(request: &Request, partition: PartitionId, transaction: &Transaction) -> Executed {
    let mut retry = 0;
    loop {
        let result = request.step_past_prefixes(partition, Step::Execute(transaction.clone().into())).await?;
        if let StepResult::Written(Outcome::Strong(outcome)) = result {
            return Ok(outcome);
        }
        let may_retry = retry < MAX_STEP_RETRIES && keyed_partition(request, transaction).is_some();
        if !may_retry || !request.pause_for_retry(retry).await {
            return CONTENDED;
        }
        retry += 1;
    }
}

/// Returns the partition that has all keys of a transaction, if there is one.
fn only_partition(request: &Request, transaction: &Transaction) -> Option<PartitionId> {
    let mut partitions = transaction.keys().into_iter().map(|key| request.partition_of(key));
    let first = partitions.next()?;
    partitions.all(|partition| partition == first).then_some(first)
}

/// Like [`only_partition`], but requires a partition key. Keys that share a partition by chance are likely to be contended
/// by transactions on several partitions, and are best batched with those.
fn keyed_partition(request: &Request, transaction: &Transaction) -> Option<PartitionId> {
    if transaction.keys().iter().all(|key| key.partition_key().is_none()) {
        return None;
    }
    only_partition(request, transaction)
}

/// Checks the size limits, that all keys are strong, and that there is space for the values.
fn check(request: &Request, transaction: &Transaction) -> Result<(), Failure> {
    let keys = transaction.client_keys();
    let view = request.io().view();
    if keys.len() > MAX_TRANSACTION_KEYS {
        return Err(TransactionError::TooManyKeys.into());
    }
    if contents(transaction).any(|content| content.value.len() > MAX_TRANSACTION_VALUE_BYTES) {
        return Err(TransactionError::ValueTooLarge.into());
    }
    if contents(transaction).map(|content| content.value.len()).sum::<usize>() + patch_bytes(transaction)
        > MAX_TRANSACTION_BYTES
    {
        return Err(TransactionError::TooManyBytes.into());
    }
    keys.into_iter().filter(|key| !key.is_strong_record()).try_for_each(|key| request.check_key(key))?;
    if transaction.keys_needing_space().any(|key| view.lacks_space(request.partition_of(key))) {
        return Err(Failure::DiskFull);
    }
    // The record stores the values that the transaction reads.
    if let Some(idempotency) = &transaction.idempotency
        && transaction.operations().any(|(_, operation)| *operation == KeyOperation::Get)
        && view.lacks_space(request.partition_of(&idempotency.record))
    {
        return Err(Failure::DiskFull);
    }
    // This node's clock sets the expiry times (expiry rule).
    if view.time.is_measuring { Err(Failure::NotReady) } else { Ok(()) }
}

fn contents(transaction: &Transaction) -> impl Iterator<Item = &NewContent> {
    transaction.operations().filter_map(|(_, operation)| match operation {
        KeyOperation::Put(content) => Some(content),
        _ => None,
    })
}

fn patch_bytes(transaction: &Transaction) -> usize {
    let sizes = transaction.operations().map(|(_, operation)| match operation {
        KeyOperation::Patch(change) => change.patch.bytes(),
        _ => 0,
    });
    sizes.sum()
}

/// Returns whether a transaction may be sent to a peer. Its size limit excludes metadata and compared values.
fn fits_in_message(transaction: &Transaction) -> bool {
    let compared = transaction.comparisons.iter().map(|(_, comparison)| match comparison {
        Comparison::Value(value) | Comparison::Holder(value) => value.len(),
        Comparison::Where(filter) => filter.bytes(),
        _ => 0,
    });
    let bytes: usize = compared.chain(contents(transaction).map(NewContent::bytes)).sum();
    bytes + patch_bytes(transaction) <= MAX_TRANSACTION_BYTES
}
