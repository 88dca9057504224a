//! Strong keys, transactions and the conditions of eventual keys. See docs/internals/strong-consistency.md.
//!
//! | File | Responsibility |
//! |---|---|
//! | `consensus` | Replicates and reads the register of each partition |
//! | `transaction` | Coordinates client requests and transactions |
//! | `eventual` | Coordinates the updates of eventual keys |
//! | `commits` | Counts and pauses commits for continuous backups |
//! | `freeze` | Refuses the steps that would use a key under its old schema |
//! | `history` | Reads the changes in the history of a namespace |
//! | `listing` | Reads the registers for listings |
//! | `sweep` | Finishes work that a proposer or coordinator has abandoned |
//!
//! Only the acceptor and the sweep use the local store. All other parts are `async` functions that exchange messages,
//! also with their own node. The `executor` polls them deterministically while the shard handles an input.

mod commits;
mod consensus;
mod eventual;
mod freeze;
mod history;
mod listing;
mod sweep;
mod transaction;

pub(crate) use consensus::acceptor::{
    cast_first_votes, is_vote_missing, on_key_loaded, on_vote_durable, on_vote_failed,
};
pub use transaction::preview::Preview;

use crate::control::View;
use crate::node::context::{Context, NodeEvent, Origin};
use crate::node::local::{LocalStore, StrongCaller};
use crate::replication::{
    Explain, Failure, InteractiveOperation, KeyOperation, KeyRequest, KeyUpdate, Options, Outcome, Session, Step,
    StepResult, StrongCommand, StrongMessage, StrongOperation, StrongOutcome, StrongRequest, StrongResponse,
};
use consensus::executor::Executor;
use consensus::handle::ProposerHandle;
use consensus::proposal::Proposal;
use consensus::request::Request;
use consensus::summary::Summarizer;
use consensus::unstored::UnstoredBytes;
use consensus::{acceptor, executor, proposer, read};
use dunlin_model::base::limits::MAX_OPEN_COMMANDS;
use dunlin_model::base::{Key, NodeId};
use dunlin_model::register::{StepId, highest_revision};
use dunlin_model::ring::PartitionId;
use dunlin_store::Durability;
use freeze::Freeze;
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use sweep::Sweep;
use transaction::contention::Contention;
use transaction::coordinator::{Coordinator, QueueChoice};
use transaction::interactive::{self, Services};
use transaction::open_transactions::{self, OpenTransactions};
use transaction::recorded_commit;

/// One shard's work on strong keys.
#[derive(Debug)]
pub(crate) struct Strong {
    executor: Executor,
    /// A proposer starts with its partition's first step, and then keeps its ballot between rounds.
    proposers: BTreeMap<PartitionId, ProposerHandle>,
    unstored: UnstoredBytes,
    transactions: Services,
    sweep: Sweep,
    summarizer: Summarizer,
    freeze: Freeze,
    /// Each delete of an expired key holds a clone while it is in progress.
    expiring: Arc<()>,
}

/// The state of transactions that all shards of a node share. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SharedTransactions {
    table: OpenTransactions,
    contention: Contention,
}

impl SharedTransactions {
    /// `process` must be random. It becomes part of the id of each interactive transaction.
    pub(crate) fn new(node: NodeId, process: u64) -> Self {
        Self { table: OpenTransactions::new(node, process), contention: Contention::default() }
    }
}

impl Strong {
    pub(crate) fn new(cx: &mut Context, SharedTransactions { table, contention }: SharedTransactions) -> Self {
        let executor = Executor::new(cx);
        Sweep::schedule(cx);
        let transactions = Services {
            coordinator: Coordinator::new(contention, cx.config.durability),
            table,
            releaser: Default::default(),
        };
        Self {
            executor,
            proposers: BTreeMap::new(),
            unstored: UnstoredBytes::for_shard(cx.me.shards),
            transactions,
            sweep: Sweep::default(),
            summarizer: Summarizer::default(),
            freeze: Freeze::default(),
            expiring: Arc::default(),
        }
    }

    /// Starts a client's write of an eventual key that the register orders.
    pub(crate) fn start_update(&mut self, cx: &mut Context, origin: Origin, mut update: Box<KeyRequest>) {
        if cx.config.durability == Durability::Memory
            && let Some(idempotency) = &mut update.idempotency
        {
            idempotency.limit();
        }
        let Options { timeout_ms, explain, .. } = update.options;
        self.start(cx, origin, timeout_ms, explain, |request| async move { eventual::execute(&request, update).await });
    }

    /// Starts a client's read or write of a strong key.
    pub(crate) fn start_strong_key(&mut self, cx: &mut Context, origin: Origin, command: Box<KeyRequest>) {
        let coordinator = self.transactions.coordinator.clone();
        let Options { timeout_ms, explain, .. } = command.options;
        self.start(cx, origin, timeout_ms, explain, |request| async move {
            coordinator.execute_key(&request, command).await
        });
    }

    /// Starts a client's read or write within an interactive transaction.
    pub(crate) fn start_in_transaction(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        command: KeyRequest,
        session: Session,
    ) {
        let Options { timeout_ms, explain, .. } = command.options;
        let interactive = session.request(command.into_interactive());
        self.start(cx, origin, timeout_ms, explain, |request| async move {
            open_transactions::forward(&request, interactive).await
        });
    }

    /// Starts a client's request that involves several keys.
    pub(crate) fn start_strong_command(&mut self, cx: &mut Context, origin: Origin, command: StrongCommand) {
        let transactions = self.transactions.clone();
        self.start(cx, origin, command.timeout_ms, command.explain, |request| async move {
            match command.operation {
                StrongOperation::Execute(transaction) => {
                    transactions.coordinator.execute(&request, transaction).await.map(Outcome::Strong)
                }
                StrongOperation::Begin { user, credential, ttl_ms, exclusive, prefetch } => {
                    interactive::begin(
                        &request,
                        transactions,
                        (user, credential),
                        Duration::from_millis(ttl_ms),
                        exclusive,
                        prefetch,
                    )
                    .await
                }
                StrongOperation::Continue(commit)
                    if matches!(
                        commit.operation,
                        InteractiveOperation::Commit { is_recorded: true, .. } | InteractiveOperation::ListSizesOrFence
                    ) =>
                {
                    Ok(recorded_commit::commit(&request, &transactions.coordinator, commit).boxed().await)
                }
                StrongOperation::Continue(interactive) => open_transactions::forward(&request, interactive).await,
                StrongOperation::ListOpen => {
                    interactive::check_reachable(request.io())?;
                    Ok(open_transactions::list_all(&request).await)
                }
                StrongOperation::ReadHistory(query) => history::read(&request, *query).boxed().await,
                StrongOperation::CountCommits => commits::count(&request).await,
                StrongOperation::PauseCommits(pause) => Ok(commits::pause(&request, pause)),
                StrongOperation::ListLocal => Ok(Outcome::Strong(StrongOutcome::Open(transactions.table.list()))),
                StrongOperation::Snapshot(prefix, operation) => {
                    listing::execute(&request, prefix, operation).await.map(Outcome::Strong)
                }
                StrongOperation::SummarizeUnstored { prefix } => {
                    listing::summarize_unstored(&request, prefix).await.map(StrongOutcome::Keys).map(Outcome::Strong)
                }
                StrongOperation::ListUnstored { prefix } => {
                    read::unstored_keys(request.io(), prefix, request.deadline())
                        .await
                        .map(StrongOutcome::Keys)
                        .map(Outcome::Strong)
                }
            }
        });
    }

    fn start<F>(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        timeout_ms: u64,
        explain: Explain,
        run: impl FnOnce(Request) -> F,
    ) where
        F: Future<Output = Result<Outcome, Failure>> + Send + 'static,
    {
        if self.executor.tasks() >= MAX_OPEN_COMMANDS + self.proposers.len() {
            cx.emit(NodeEvent::Overloaded);
            return cx.fail(origin, Failure::Overloaded);
        }
        // A skewed clock would hide live values (expiry rule).
        if cx.view.time.is_measuring {
            return cx.fail(origin, Failure::NotReady);
        }
        self.executor.enter(cx, |io| {
            let io = &io.for_request(origin, explain);
            let responder = io.clone();
            let outcome = run(Request::new(io, Duration::from_millis(timeout_ms)));
            io.spawn(async move { responder.respond(origin, outcome.await.unwrap_or_else(Outcome::Failed)) });
        });
    }

    /// Requests that the proposer deletes a key if it has expired by the proposer's clock (strong-expiry rule).
    pub(crate) fn expire(&mut self, cx: &mut Context, key: Key) {
        let job = sweep::Job::Step(cx.partition_of(&key), Box::new(Step::Get(key)));
        let expiring = Arc::clone(&self.expiring);
        let releaser = self.transactions.releaser.clone();
        self.executor.enter(cx, |io| io.spawn(job.run(io.clone(), releaser).map(move |()| drop(expiring))));
    }

    /// Returns the number of unfinished calls of [`Self::expire`].
    pub(crate) fn expiring(&self) -> usize {
        Arc::strong_count(&self.expiring) - 1
    }

    pub(crate) fn on_message(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        message: StrongMessage,
    ) {
        match message {
            StrongMessage::Request(id, request) => self.serve(cx, store, StrongCaller { node: from, id }, request),
            StrongMessage::Response(id, response) => self.executor.enter(cx, |io| io.deliver(from, id, response)),
        }
    }

    fn serve(&mut self, cx: &mut Context, store: &mut LocalStore, caller: StrongCaller, request: StrongRequest) {
        match request {
            StrongRequest::Prepare(partition, ballot) => acceptor::prepare(cx, store, caller, partition, ballot),
            StrongRequest::Accept(partition, register) => acceptor::accept(cx, store, caller, partition, register),
            StrongRequest::Read(key) if !freeze::may_read(&cx.view.layouts, caller.node, &key) => {
                acceptor::respond(cx, caller, StrongResponse::Unavailable)
            }
            StrongRequest::Read(key) => acceptor::read(cx, store, caller, &key),
            StrongRequest::ReadRegister(partition, prefix) => {
                acceptor::read_register(cx, store, caller, partition, &prefix)
            }
            StrongRequest::SummarizeUnstored { prefix, layout } => {
                self.summarizer.serve(cx, store, caller, &prefix, layout)
            }
            StrongRequest::ReadLogs { history, prefix, partitions } => {
                acceptor::read_logs(cx, store, caller, (history, &prefix), &partitions)
            }
            StrongRequest::ListUnstored(prefix) => acceptor::list_unstored(cx, store, caller, &prefix),
            StrongRequest::Propose { partition, step, timeout_ms, explain } => {
                self.propose(cx, store, caller, partition, (step, None), (timeout_ms, explain))
            }
            StrongRequest::ProposeOnce { id, partition, step, timeout_ms, explain } => {
                self.propose(cx, store, caller, partition, (*step, Some(id)), (timeout_ms, explain))
            }
            StrongRequest::Continue { request, timeout_ms, explain } => self.executor.enter(cx, |io| {
                let io = &io.for_request(caller.into(), explain);
                self.transactions.table.submit(Request::new(io, Duration::from_millis(timeout_ms)), caller, *request);
            }),
            StrongRequest::Enqueue { root, may_move, transaction, timeout_ms, explain } => {
                self.executor.enter(cx, |io| {
                    let request =
                        Request::new(&io.for_request(caller.into(), explain), Duration::from_millis(timeout_ms));
                    io.spawn(self.transactions.coordinator.clone().serve_queued(
                        request,
                        caller,
                        QueueChoice { root, may_move },
                        transaction,
                    ));
                })
            }
            StrongRequest::JoinGroup(key, group) => self.executor.enter(cx, |io| {
                io.reply(caller, StrongResponse::Group(self.transactions.coordinator.join_group(key, group, io.now())));
            }),
            StrongRequest::PauseCommits(pause) => {
                self.executor.io().pause_commits_until(cx.now.time + pause.duration());
                acceptor::respond(cx, caller, StrongResponse::Proposed(Ok(StepResult::Done)));
            }
            StrongRequest::ListOpen => {
                let open = Outcome::Strong(StrongOutcome::Open(self.transactions.table.list()));
                acceptor::respond(cx, caller, StrongResponse::Outcome(open));
            }
        }
    }

    fn propose(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        caller: StrongCaller,
        partition: PartitionId,
        (step, id): (Step, Option<StepId>),
        (timeout_ms, explain): (u64, Explain),
    ) {
        let checked = check_step(cx, store, partition, &step);
        let admission = match checked.and_then(|()| self.freeze.admit(&cx.view.layouts, caller.node, &step)) {
            Ok(admission) => admission,
            Err(failure) => return acceptor::respond(cx, caller, StrongResponse::Proposed(Err(failure))),
        };
        let replica = store.replica(partition);
        let promised = replica.pending_vote().promised;
        let last_stored = highest_revision(replica.pending_clock());
        let proposal = Proposal::new(caller, step, id, cx.now.time, Duration::from_millis(timeout_ms), admission);
        let config = cx.config;
        self.executor.enter(cx, |io| {
            let spawn = || proposer::spawn(io, partition, config, self.unstored.clone());
            let proposer = self.proposers.entry(partition).or_insert_with(spawn);
            // The proposer finds the trace by its caller.
            io.for_request(caller.into(), explain);
            proposer.submit(io, Box::new(proposal), promised, last_stored);
        });
    }

    /// Returns the id and the node of each call that a task waits for. The node may be this one.
    pub(crate) fn open_calls(&self) -> Vec<(u64, NodeId)> {
        self.executor.open_calls()
    }

    /// Returns the partitions whose strong keys this node has found to need a forced recovery.
    pub(crate) fn lost_partitions(&self, cx: &Context) -> Vec<PartitionId> {
        self.executor.io().lost_partitions(cx.now.time)
    }

    /// Returns the oldest layout revision with a step in progress that may write a frozen key (freeze rule).
    pub(crate) fn oldest_revision(&self) -> Option<u64> {
        self.freeze.oldest_revision()
    }

    /// Wakes the tasks whose deadlines have passed.
    pub(crate) fn on_task_timer(&mut self, cx: &mut Context) {
        self.executor.enter(cx, executor::Io::close_overdue_calls);
    }

    pub(crate) fn on_sweep_timer(&mut self, cx: &mut Context, store: &LocalStore) {
        self.sweep.scan(cx, store, &mut self.executor, &self.transactions.releaser);
    }

    /// Must be called when a vote or the state of a replica has changed.
    pub(crate) fn on_metadata_change(cx: &mut Context) {
        Sweep::schedule(cx);
    }

    /// Stops waiting for peers that have gone down or restarted since the `previous` view.
    pub(crate) fn on_view_change(&mut self, cx: &mut Context, previous: &View) {
        let view = Arc::clone(&cx.view);
        self.freeze.on_layout_change(&previous.layouts, &view.layouts);
        self.executor.enter(cx, |io| io.abandon(|peer| previous.boot_id_of(peer) != view.boot_id_of(peer)));
        Sweep::schedule(cx);
    }
}

/// Checks whether this node should propose a step. Otherwise the caller tries the next owner.
fn check_step(cx: &Context, store: &LocalStore, partition: PartitionId, step: &Step) -> Result<(), Failure> {
    // The proposer's clock decides when a key expires (strong-expiry rule).
    if !cx.is_replica(partition) || cx.view.time.is_measuring {
        return Err(Failure::NotReady);
    }
    // A proposer that does not know a history would not record its writes (history rule).
    if cx.view.lacks_policies && cx.view.layouts.has_strong_keys() {
        return Err(Failure::NotReady);
    }
    // The coordinator of a two-phase commit checks the space, because a decided write must be released.
    let needs_space = match step {
        Step::Execute(transaction) => transaction.keys_needing_space().next().is_some(),
        Step::Write { .. } | Step::Update(_) => step.new_bytes().is_some(),
        _ => false,
    };
    if needs_space && cx.view.lacks_space(partition) {
        return Err(Failure::DiskFull);
    }
    let content = match step {
        Step::Write { content, .. } => content.as_ref(),
        Step::Update(update) => match &**update {
            KeyUpdate { operation: KeyOperation::Put(content), .. } => Some(content),
            _ => None,
        },
        _ => None,
    };
    if content.is_some_and(|content| !store.may_create(cx, partition, content)) {
        return Err(Failure::NotReady);
    }
    Ok(())
}
