//! Executes transactions that share keys in arrival order, many at a time (batch rule).

use crate::node::strong::consensus::executor::lock;
use crate::node::strong::consensus::request::Request;
use crate::replication::{Failure, StrongOutcome, Transaction, TransactionError};
use dunlin_model::base::{Key, majority};
use futures_channel::oneshot;
use futures_util::future::{BoxFuture, Either, select};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum number of transactions that wait for their keys. Further ones fail as overloaded.
const MAX_WAITING: usize = 4096;

/// The limits of a batch. A single transaction may store more bytes.
const MAX_BATCH_MEMBERS: usize = 256;
const MAX_BATCH_KEYS: usize = 256;
pub(super) const MAX_BATCH_BYTES: usize = 2 << 20;

/// The longest wait for a batch with other keys, which may be stalled. It is also at most a quarter of the remaining timeout.
const MAX_GROUP_WAIT: Duration = Duration::from_millis(500);

pub(super) type Executed = Result<StrongOutcome, Failure>;

/// Prepares and executes a batch.
type RunBatch = fn(NextBatch) -> BoxFuture<'static, ()>;

/// A transaction whose caller waits for a batch to execute it.
#[derive(Debug)]
pub(super) struct Member {
    request: Request,
    transaction: Arc<Transaction>,
    /// Set by the batch before it decides, or by the caller when it gives up, whichever comes first.
    is_claimed: Arc<AtomicBool>,
    result: oneshot::Sender<Executed>,
}

/// Runs batches with disjoint keys concurrently. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Queue {
    state: Arc<Mutex<State>>,
    run: RunBatch,
}

#[derive(Debug, Default)]
struct State {
    /// Each transaction with the root of its group.
    waiting: Vec<(u64, Member)>,
    /// The groups that have a [`NextBatch`].
    preparing: BTreeSet<u64>,
    /// By group, completes when the latest batch ends. A batch that was full has no entry.
    running: BTreeMap<u64, oneshot::Receiver<()>>,
    /// The keys of the waiting transactions, which later ones must not overtake.
    awaited: BTreeSet<Key>,
    /// The keys of the running batches.
    busy: BTreeSet<Key>,
}

/// A batch whose members are not selected yet, so that those which arrive during its preparation can join it.
pub(super) struct NextBatch {
    queue: Queue,
    root: u64,
    /// The transaction that has caused the batch.
    first: Arc<Transaction>,
}

#[derive(Default)]
struct Batch {
    members: Vec<Member>,
    keys: BTreeSet<Key>,
    bytes: usize,
    is_full: bool,
}

impl Member {
    /// Passes a new member to `start`, and waits for its result. Fails as contended if no batch claims it in time.
    pub(super) async fn run(request: &Request, transaction: &Arc<Transaction>, start: impl FnOnce(Member)) -> Executed {
        let io = request.io();
        let is_claimed = Arc::default();
        let (result, mut received) = oneshot::channel();
        start(Member {
            request: request.clone(),
            transaction: Arc::clone(transaction),
            is_claimed: Arc::clone(&is_claimed),
            result,
        });
        for deadline in [request.before_last_step().deadline(), request.deadline()] {
            if let Either::Left((Ok(result), _)) = select(&mut received, pin!(io.sleep_until(deadline))).await {
                return result;
            }
            if !is_claimed.swap(true, Ordering::Relaxed) {
                return Err(TransactionError::Contended.into());
            }
        }
        Err(Failure::OutcomeUnknown { required: majority(io.view().layout().copies()), acks: 0, coordinator: None })
    }

    pub(super) fn transaction(&self) -> &Transaction {
        &self.transaction
    }

    /// Returns whether the transaction may commit. If not, its caller was told that nothing was written.
    pub(super) fn claim(&self) -> bool {
        !self.is_claimed.swap(true, Ordering::Relaxed)
    }

    pub(super) fn respond(self, result: Executed) {
        // The caller may have timed out.
        let _ = self.result.send(result);
    }
}

impl Queue {
    /// Creates a queue whose batches `run` executes.
    pub(super) fn new(run: RunBatch) -> Queue {
        Queue { state: Arc::default(), run }
    }

    /// Returns whether no running or waiting transaction has a key of `transaction`.
    pub(super) fn is_free_for(&self, transaction: &Transaction) -> bool {
        lock(&self.state).are_free(&transaction.keys())
    }

    /// Executes a transaction in a batch with others that have the same `root` or common keys.
    pub(super) async fn execute(&self, request: &Request, root: u64, transaction: &Arc<Transaction>) -> Executed {
        if lock(&self.state).is_full_for(transaction) {
            return Err(Failure::Overloaded);
        }
        Member::run(request, transaction, |member| self.push(&mut lock(&self.state), root, member)).await
    }

    /// Fails the waiting transactions of a group as contended.
    pub(super) fn abort_waiting(&self, root: u64) {
        let state = &mut *lock(&self.state);
        let before = state.waiting.len();
        for (_, member) in state.waiting.extract_if(.., |(other, _)| *other == root) {
            member.respond(Err(TransactionError::Contended.into()));
        }
        if state.waiting.len() < before {
            self.dispatch(state);
        }
    }

    /// Appends a transaction, and starts to prepare a batch if its keys are free.
    fn push(&self, state: &mut State, root: u64, member: Member) {
        let keys = member.transaction.keys();
        if state.are_free(&keys) && state.preparing.insert(root) {
            let batch = NextBatch { queue: self.clone(), root, first: Arc::clone(&member.transaction) };
            member.request.io().spawn((self.run)(batch));
        }
        state.awaited.extend(keys.into_iter().cloned());
        state.waiting.push((root, member));
    }

    /// Starts to prepare the batches that have become possible.
    fn dispatch(&self, state: &mut State) {
        for (root, member) in state.take_waiting() {
            self.push(state, root, member);
        }
    }
}

impl NextBatch {
    pub(super) fn first(&self) -> &Transaction {
        &self.first
    }

    /// Returns a request on behalf of the waiting transactions of the group, or `None` if there are none.
    pub(super) fn request(&self) -> Option<Request> {
        let state = lock(&self.queue.state);
        merged_request(state.waiting.iter().filter(|(root, _)| *root == self.root).map(|(_, member)| member))
    }

    /// Waits for the running batch of the group. Batches that overlap in time stay small, because most transactions
    /// would need a key of the other batch, or be behind one that does.
    pub(super) async fn await_previous(&self) {
        let previous = lock(&self.queue.state).running.remove(&self.root);
        if let Some((previous, request)) = previous.zip(self.request()) {
            let io = request.io();
            select(previous, pin!(io.sleep_until(io.after(MAX_GROUP_WAIT.min(request.remaining() / 4))))).await;
        }
    }

    /// Ends a failed preparation. Only the first transaction fails, because the others may need other partitions.
    pub(super) fn fail(self, failure: &Failure) {
        let state = &mut *lock(&self.queue.state);
        state.preparing.remove(&self.root);
        for (_, member) in state.waiting.extract_if(.., |(_, member)| Arc::ptr_eq(&member.transaction, &self.first)) {
            member.respond(Err(failure.clone()));
        }
        self.queue.dispatch(state);
    }

    /// Selects the members and passes them to `execute`. Their keys are busy until it returns the members that did not fit,
    /// which go back to the front of the queue. Returns `false` if there were no members.
    pub(super) async fn run<F: Future<Output = Vec<Member>>>(
        self,
        execute: impl FnOnce(Request, Vec<Member>) -> F,
    ) -> bool {
        let Batch { members, keys, is_full, .. } = lock(&self.queue.state).take_batch(self.root);
        self.queue.dispatch(&mut lock(&self.queue.state));
        let Some(request) = merged_request(members.iter()) else { return false };
        let (end, ended) = oneshot::channel();
        if !is_full {
            lock(&self.queue.state).running.insert(self.root, ended);
        }
        let excess = execute(request, members).await;
        let state = &mut *lock(&self.queue.state);
        if !is_full && !end.is_canceled() {
            state.running.remove(&self.root);
        }
        for key in &keys {
            state.busy.remove(key);
        }
        if !excess.is_empty() || !state.awaited.is_disjoint(&keys) {
            state.waiting.splice(..0, excess.into_iter().map(|member| (self.root, member)));
            self.queue.dispatch(state);
        }
        true
    }
}

/// Returns a request that serves all `members`, or `None` if there are none.
fn merged_request<'a>(members: impl Iterator<Item = &'a Member> + Clone) -> Option<Request> {
    let request = members.clone().map(|member| member.request.clone()).reduce(Request::merged_with)?;
    let traced =
        members.filter_map(|member| Some((member.request.io().traced().next()?, || member.transaction.keys())));
    let io = request.io().for_batch(traced);
    Some(request.with_io(io))
}

impl State {
    /// The first waiter for a key has a higher limit, so that one user's hot keys do not exclude other users.
    fn is_full_for(&self, transaction: &Transaction) -> bool {
        self.waiting.len() >= MAX_WAITING
            && (self.waiting.len() >= 2 * MAX_WAITING
                || transaction.keys().into_iter().any(|key| self.awaited.contains(key)))
    }

    fn are_free(&self, keys: &BTreeSet<&Key>) -> bool {
        !keys.iter().any(|key| self.busy.contains(*key) || self.awaited.contains(*key))
    }

    /// Empties the queue, and returns the transactions whose callers are still waiting.
    fn take_waiting(&mut self) -> Vec<(u64, Member)> {
        self.awaited.clear();
        self.waiting.retain(|(_, member)| !member.result.is_canceled());
        std::mem::take(&mut self.waiting)
    }

    /// Removes the transactions that can run in the next batch of a group, and makes their keys busy.
    fn take_batch(&mut self, batch_root: u64) -> Batch {
        self.preparing.remove(&batch_root);
        let mut batch = Batch::default();
        for (root, member) in self.take_waiting() {
            let keys = member.transaction.keys();
            let bytes = member.transaction.new_bytes().unwrap_or_default();
            let is_related = root == batch_root || keys.iter().any(|key| batch.keys.contains(*key));
            let may_run = is_related && self.are_free(&keys);
            if may_run && (batch.members.is_empty() || batch.has_room(&keys, bytes)) {
                batch.keys.extend(keys.into_iter().cloned());
                batch.bytes += bytes;
                batch.members.push(member);
            } else {
                batch.is_full |= may_run;
                self.awaited.extend(keys.into_iter().cloned());
                self.waiting.push((root, member));
            }
        }
        self.busy.extend(batch.keys.iter().cloned());
        batch
    }
}

impl Batch {
    fn has_room(&self, keys: &BTreeSet<&Key>, bytes: usize) -> bool {
        self.members.len() < MAX_BATCH_MEMBERS
            && self.keys.len() + keys.len() <= MAX_BATCH_KEYS
            && self.bytes + bytes <= MAX_BATCH_BYTES
    }
}
