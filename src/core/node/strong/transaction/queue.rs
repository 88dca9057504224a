//! Executes transactions that share keys in arrival order, many at a time (batch rule).

use crate::node::strong::consensus::executor::lock;
use crate::node::strong::consensus::request::Request;
use crate::replication::{Failure, StrongOutcome, Transaction, TransactionError};
use dunlin_model::base::{Key, majority};
use futures_channel::oneshot;
use futures_util::future::{BoxFuture, Either, select};
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Maximum number of transactions that wait for their keys. Further ones fail as overloaded.
const MAX_WAITING: usize = 4096;

/// The limits of a batch. A single transaction may store more bytes.
const MAX_BATCH_MEMBERS: usize = 256;
const MAX_BATCH_KEYS: usize = 256;
pub(super) const MAX_BATCH_BYTES: usize = 2 << 20;

pub(super) type Executed = Result<StrongOutcome, Failure>;

/// Executes a batch. Returns the members that did not fit, which go back to the front of the queue.
type RunBatch = fn(Request, Vec<Member>) -> BoxFuture<'static, Vec<Member>>;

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
    waiting: Vec<Member>,
    /// The keys of the waiting transactions, which later ones must not overtake.
    awaited: BTreeSet<Key>,
    /// The keys of the running batches.
    busy: BTreeSet<Key>,
}

#[derive(Default)]
struct Batch {
    members: Vec<Member>,
    keys: BTreeSet<Key>,
    bytes: usize,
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
    /// Creates a queue whose batches `run` executes. Their keys are busy until it returns.
    pub(super) fn new(run: RunBatch) -> Queue {
        Queue { state: Arc::default(), run }
    }

    pub(super) async fn execute(&self, request: &Request, transaction: &Arc<Transaction>) -> Executed {
        if lock(&self.state).is_full_for(transaction) {
            return Err(Failure::Overloaded);
        }
        Member::run(request, transaction, |member| self.dispatch(vec![member])).await
    }

    /// Starts those of `members` whose keys are free. The others wait.
    fn dispatch(&self, members: Vec<Member>) {
        let state = &mut *lock(&self.state);
        let mut batch = Batch::default();
        for member in members.into_iter().filter(|member| !member.result.is_canceled()) {
            let keys = member.transaction.keys();
            let bytes = member.transaction.new_bytes().unwrap_or_default();
            if state.are_free(&keys) && !batch.has_room(&keys, bytes) {
                self.start(state, std::mem::take(&mut batch));
            }
            if state.are_free(&keys) {
                batch.keys.extend(keys.into_iter().cloned());
                batch.bytes += bytes;
                batch.members.push(member);
            } else {
                state.awaited.extend(keys.into_iter().cloned());
                state.waiting.push(member);
            }
        }
        self.start(state, batch);
    }

    fn start(&self, state: &mut State, Batch { members, keys, .. }: Batch) {
        let Some(request) = members.iter().map(|member| member.request.clone()).reduce(Request::merged_with) else {
            return;
        };
        let traced = members
            .iter()
            .filter_map(|member| Some((member.request.io().traced().next()?, || member.transaction.keys())));
        let io = request.io().for_batch(traced);
        let request = request.with_io(io);
        state.busy.extend(keys.iter().cloned());
        let queue = self.clone();
        request.io().clone().spawn(async move {
            let mut waiting = (queue.run)(request, members).await;
            waiting.extend(lock(&queue.state).release(&keys));
            queue.dispatch(waiting);
        });
    }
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

    /// Frees the keys of a batch, and takes the transactions that may be able to run now.
    fn release(&mut self, keys: &BTreeSet<Key>) -> Vec<Member> {
        for key in keys.iter() {
            self.busy.remove(key);
        }
        if self.awaited.is_disjoint(keys) {
            return Vec::new();
        }
        self.awaited.clear();
        std::mem::take(&mut self.waiting)
    }
}

impl Batch {
    fn has_room(&self, keys: &BTreeSet<&Key>, bytes: usize) -> bool {
        self.members.len() < MAX_BATCH_MEMBERS
            && self.keys.len() + keys.len() <= MAX_BATCH_KEYS
            && self.bytes + bytes <= MAX_BATCH_BYTES
    }
}
