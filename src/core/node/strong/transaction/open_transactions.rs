//! The table of a node's interactive transactions, and the routing of requests to them.

use super::outcomes::Outcomes;
use crate::node::context::NodeLimit;
use crate::node::local::StrongCaller;
use crate::node::strong::consensus::executor::{Io, lock};
use crate::node::strong::consensus::request::Request;
use crate::replication::{
    Failure, InteractiveOperation, InteractiveRequest, OpenTransaction, Outcome, StrongOutcome, StrongRequest,
    StrongResponse, TransactionError, TransactionId,
};
use dunlin_model::base::limits::{MAX_OPEN_TRANSACTION_BYTES, MAX_OPEN_TRANSACTIONS, MAX_TRANSACTION_BYTES};
use dunlin_model::base::{NodeId, Shares, Tenant};
use dunlin_model::register::revision_at;
use futures_channel::mpsc::{Receiver, Sender, channel};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// Maximum number of requests that wait for one transaction. Further requests fail as overloaded.
const MAX_WAITING_REQUESTS: usize = 256;

/// Maximum size of the writes that are being committed, in bytes. Each is sent to the peers several times.
const MAX_COMMITTING_BYTES: usize = MAX_TRANSACTION_BYTES;

/// An operation that waits for its transaction.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) request: Request,
    pub(super) caller: StrongCaller,
    pub(super) operation: InteractiveOperation,
}

/// The interactive transactions that this process has started on any shard. Cheap to clone.
///
/// A transaction runs on the shard `number % shards`. Only that shard may submit its operations, because a task cannot be
/// woken from another thread.
#[derive(Debug, Clone)]
pub(crate) struct OpenTransactions(Arc<Mutex<Table>>);

#[derive(Debug)]
struct Table {
    last: TransactionId,
    /// Each transaction, its queue, and its memory in bytes.
    open: BTreeMap<u64, (OpenTransaction, Sender<Waiting>, usize)>,
    /// The open transactions whose owner has sent a commit.
    ending: BTreeSet<u64>,
    count: Shares,
    memory: Shares,
    committing: NodeLimit,
    ended: Outcomes,
}

fn not_found() -> Outcome {
    Outcome::Failed(TransactionError::NotFound.into())
}

/// Returns the failure for a transaction whose state is unavailable. A commit may have succeeded before, so the client
/// must not be told to run the transaction again.
fn unavailable(request: &InteractiveRequest, error: TransactionError) -> Failure {
    match request.operation {
        InteractiveOperation::Commit { .. } => unknown(request.id.node),
        _ => error.into(),
    }
}

fn unknown(node: NodeId) -> Failure {
    Failure::OutcomeUnknown { required: 1, acks: 0, coordinator: Some(node) }
}

/// Sends a request to the node that holds its transaction, which may be this node.
pub(crate) async fn forward(request: &Request, interactive: InteractiveRequest) -> Result<Outcome, Failure> {
    let io = request.io();
    let node = interactive.id.node;
    let view = io.view();
    if node != view.me && !view.peers.contains_key(&node) && !view.layouts.members().contains(&node) {
        return Err(unavailable(&interactive, TransactionError::NotFound));
    }
    if !view.is_up(node) {
        return Err(unavailable(&interactive, TransactionError::Unreachable));
    }
    // The holder gets less time, so that its failure arrives before the timeout.
    let timeout_ms = (request.remaining() / 8 * 7).as_millis() as u64;
    let message = StrongRequest::Continue { request: interactive.into(), timeout_ms, explain: io.explain() };
    match io.call(&[node], message, request.deadline()).next().await {
        Some((_, StrongResponse::Outcome(outcome))) => Ok(outcome),
        _ => Err(unknown(node)),
    }
}

/// Returns the open transactions of all nodes that respond in time.
pub(crate) async fn list_all(request: &Request) -> Outcome {
    let view = request.io().view();
    let nodes: Vec<NodeId> = view.peers.keys().copied().chain([view.me]).collect();
    let mut call = request.io().call(&nodes, StrongRequest::ListOpen, request.deadline());
    let mut all = Vec::new();
    while let Some((_, response)) = call.next().await {
        if let StrongResponse::Outcome(Outcome::Strong(StrongOutcome::Open(open))) = response {
            all.extend(open);
        }
    }
    all.sort_by_key(|transaction| transaction.id);
    Outcome::Strong(StrongOutcome::Open(all))
}

impl OpenTransactions {
    pub(crate) fn new(node: NodeId, process: u64) -> Self {
        let last = TransactionId { node, process, number: 0 };
        Self(Arc::new(Mutex::new(Table {
            last,
            open: BTreeMap::new(),
            ending: BTreeSet::new(),
            committing: NodeLimit::new(MAX_COMMITTING_BYTES),
            count: Shares::new(MAX_OPEN_TRANSACTIONS),
            memory: Shares::new(MAX_OPEN_TRANSACTION_BYTES),
            ended: Outcomes::default(),
        })))
    }

    /// Adds the transaction that `summary` builds from a new id. Returns its summary and its queue of operations.
    pub(super) fn add(
        &self,
        io: &Io,
        summary: impl FnOnce(TransactionId) -> OpenTransaction,
    ) -> Result<(OpenTransaction, Receiver<Waiting>), TransactionError> {
        let mut table = lock(&self.0);
        let number = io.own_id_after(table.last.number.max(revision_at(io.now().wall)));
        let summary = summary(TransactionId { number, ..table.last });
        let tenant = Tenant::named(&summary.user);
        if table.count.shortfall(tenant, 1) > 0 || table.memory.shortfall(tenant, 1) > 0 {
            return Err(TransactionError::TooManyOpen);
        }
        table.count.add(tenant, 1);
        table.last = summary.id;
        let (sender, receiver) = channel(MAX_WAITING_REQUESTS);
        table.open.insert(summary.id.number, (summary.clone(), sender, 0));
        Ok((summary, receiver))
    }

    /// Fails unless the user's share of the node's memory allows a transaction to buffer `bytes` more.
    pub(super) fn check_memory(&self, summary: &OpenTransaction, bytes: usize) -> Result<(), TransactionError> {
        if lock(&self.0).memory.shortfall(Tenant::named(&summary.user), bytes) == 0 {
            Ok(())
        } else {
            Err(TransactionError::TooManyOpen)
        }
    }

    /// Runs the commit of `bytes` once they fit into the user's share. Fails as overloaded after half of the timeout.
    pub(super) async fn throttle_commit(
        &self,
        request: &Request,
        user: &str,
        bytes: usize,
        commit: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let tenant = Tenant::named(user);
        let bytes = bytes.min(MAX_COMMITTING_BYTES);
        let waiting = request.with_half_the_time();
        let mut retry = 0;
        let committing = lock(&self.0).committing.clone();
        loop {
            if let Some(_permit) = committing.try_acquire(tenant, bytes) {
                return commit.await;
            }
            if !waiting.pause_for_retry(retry).await {
                return Err(Failure::Overloaded);
            }
            retry += 1;
        }
    }

    pub(super) fn update(&self, summary: &OpenTransaction, memory_bytes: usize) {
        let table = &mut *lock(&self.0);
        let tenant = Tenant::named(&summary.user);
        if let Some((stored, _, bytes)) = table.open.get_mut(&summary.id.number) {
            table.memory.remove(tenant, std::mem::replace(bytes, memory_bytes));
            table.memory.add(tenant, memory_bytes);
            stored.clone_from(summary);
        }
    }

    /// Removes a transaction. `committed` is the outcome of its commit, or `None` if it ended without one.
    pub(super) fn end(&self, id: TransactionId, committed: Option<Outcome>) {
        let mut table = lock(&self.0);
        let Some((summary, _, bytes)) = table.open.remove(&id.number) else { return };
        table.ending.remove(&id.number);
        table.count.remove(Tenant::named(&summary.user), 1);
        table.memory.remove(Tenant::named(&summary.user), bytes);
        table.ended.insert(id.number, summary.user, committed.unwrap_or_else(not_found));
    }

    pub(crate) fn list(&self) -> Vec<OpenTransaction> {
        lock(&self.0).open.values().map(|(summary, ..)| summary.clone()).collect()
    }

    /// Queues an operation for its transaction, or responds at once if that is not open.
    pub(crate) fn submit(&self, request: Request, caller: StrongCaller, interactive: InteractiveRequest) {
        let io = request.io().clone();
        let table = &mut *lock(&self.0);
        let id = interactive.id;
        let is_commit = matches!(interactive.operation, InteractiveOperation::Commit { .. });
        let is_allowed = |owner: &String| interactive.user.as_ref().is_none_or(|user| user == owner);
        let outcome = match (table.open.get_mut(&id.number), table.ended.get(id.number)) {
            _ if id.process != table.last.process => {
                Outcome::Failed(unavailable(&interactive, TransactionError::NotFound))
            }
            (Some((summary, queue, _)), _) if is_allowed(&summary.user) => {
                if is_commit {
                    table.ending.insert(id.number);
                }
                match queue.try_send(Waiting { request, caller, operation: interactive.operation }) {
                    Ok(()) => return,
                    Err(_) => Outcome::Failed(Failure::Overloaded),
                }
            }
            (None, Some((user, outcome))) if is_commit && is_allowed(user) => outcome.clone(),
            // The outcome is forgotten, or the client has changed its credential since its first commit.
            (open, _)
                if (1..=table.last.number).contains(&id.number)
                    && (open.is_none() || table.ending.contains(&id.number)) =>
            {
                Outcome::Failed(unavailable(&interactive, TransactionError::NotFound))
            }
            _ => not_found(),
        };
        io.reply(caller, StrongResponse::Outcome(outcome));
    }
}
