//! Schedules a list of operations: those on one key in order, and different keys concurrently.

use super::error::{ServiceError, failed};
use super::key_value::KeyValueService;
use super::progress::Progress;
use super::request::{Operation, Write};
use super::response::{Reply, Response};
use crate::auth::Caller;
use dunlin_core::replication::{Failure, IdempotencyKey, TransactionError};
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_runtime::fairness::Permit;
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::{Enumerate, Peekable, from_fn};
use std::ops::ControlFlow;
use std::task::{Context, Poll};
use std::time::Duration;

/// Number of keys that a batch processes concurrently: enough to hide replica latency, few enough to leave room in the
/// core's queue for other clients.
const BATCH_CONCURRENCY: usize = 32;

/// A batch starts further puts while all batches of the node have fewer operations than this in progress. Their values are
/// in memory already, and those that start together share a sync. More would delay the requests of other clients.
const LIGHT_LOAD_OPERATIONS: usize = 128;

/// How long an operation of a batch waits for its turn before it fails as overloaded.
const BATCH_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// The operations of one call of [`KeyValueService::execute`] that has several.
pub(super) struct Execution<'a, 'c, I: Iterator> {
    service: &'a KeyValueService,
    caller: &'c Caller,
    idempotency_key: Option<IdempotencyKey>,
    unstarted: Peekable<Enumerate<I>>,
    running: Vec<Running<'a, 'c>>,
    /// Whether the caller has no room for further values.
    drops_gets: bool,
    /// The keys of the gets for which it had no room. Their later writes would change what a repeat of the get finds.
    unread: BTreeSet<Key>,
    /// The keys whose values were too large for the result of a get. A later put or delete would destroy them unread.
    truncated: BTreeSet<Key>,
    /// The last write of each key, if there is an idempotency key.
    last_writes: BTreeMap<Key, LastWrite>,
}

/// An operation in progress.
struct Running<'a, 'c> {
    index: usize,
    /// `None` for a transaction.
    key: Option<Key>,
    is_write: bool,
    progress: Progress<'a, 'c>,
    _permit: Option<Permit>,
    /// The later operations on the key, with their indexes.
    waiting: VecDeque<(usize, Operation)>,
}

struct LastWrite {
    idempotency_key: IdempotencyKey,
    /// Set unless the write has a recorded outcome. A repeat executes the writes that have none, so these must be the
    /// last ones of the key.
    refusal: Option<ServiceError>,
}

impl<'a: 'c, 'c, I: ExactSizeIterator<Item = Operation>> Execution<'a, 'c, I> {
    pub(super) fn new(
        service: &'a KeyValueService,
        caller: &'c Caller,
        operations: I,
        idempotency_key: Option<IdempotencyKey>,
    ) -> Self {
        Execution {
            service,
            caller,
            idempotency_key,
            running: Vec::with_capacity(operations.len().min(BATCH_CONCURRENCY)),
            drops_gets: false,
            unread: BTreeSet::new(),
            truncated: BTreeSet::new(),
            unstarted: operations.enumerate().peekable(),
            last_writes: BTreeMap::new(),
        }
    }

    /// Advances all operations, and passes each reply to `on_reply` with the index of its operation.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        on_reply: &mut impl FnMut(usize, Reply<Response<'a>>) -> ControlFlow<()>,
    ) -> Poll<()> {
        let mut position = 0;
        loop {
            self.start_unstarted();
            let Some(running) = self.running.get_mut(position) else {
                return if self.running.is_empty() { Poll::Ready(()) } else { Poll::Pending };
            };
            let Poll::Ready(reply) = running.progress.poll(context) else {
                position += 1;
                continue;
            };
            if running.is_write
                && let Some(last) = running.key.as_ref().and_then(|key| self.last_writes.get_mut(key))
            {
                last.refusal = reply.result.as_ref().err().and_then(|error| refusal_after(error, self.service));
            }
            if !running.is_write
                && let Ok(Response::Read(read)) = &reply.result
                && read.exceeds_inline_size()
            {
                self.truncated.insert(read.key.clone());
            }
            if on_reply(running.index, reply).is_break() {
                self.drops_gets = true;
                self.unread.extend(running.key.take().filter(|_| !running.is_write));
            }
            let mut waiting = self.running.swap_remove(position).waiting;
            if let Some((index, operation)) = from_fn(|| waiting.pop_front()).find(|(_, next)| !self.drops(next)) {
                self.start(index, operation, waiting);
            }
        }
    }

    /// Starts operations, in order, for as long as there is room for the next one.
    fn start_unstarted(&mut self) {
        while let Some((index, operation)) = self.unstarted.next_if(|(_, next)| {
            self.running.len() < BATCH_CONCURRENCY
                || (matches!(next, Operation::Write(_, Write::Put(..)))
                    && self.service.batch_permits().taken() < LIGHT_LOAD_OPERATIONS
                    && self.running.len() < LIGHT_LOAD_OPERATIONS)
        }) {
            if self.drops(&operation) {
                continue;
            }
            let has_same_key =
                |running: &&mut Running| running.key.is_some() && running.key.as_ref() == operation.key();
            match self.running.iter_mut().find(has_same_key) {
                Some(earlier) => earlier.waiting.push_back((index, operation)),
                None => self.start(index, operation, VecDeque::new()),
            }
        }
    }

    fn drops(&mut self, operation: &Operation) -> bool {
        match operation {
            Operation::Get(get) if self.drops_gets => {
                self.unread.insert(get.key.clone());
                true
            }
            Operation::Write(write, _) => self.unread.contains(&write.key),
            Operation::Get(_) | Operation::Transaction(_) => false,
        }
    }

    fn start(&mut self, index: usize, operation: Operation, waiting: VecDeque<(usize, Operation)>) {
        let is_write = matches!(operation, Operation::Write(..));
        let key = operation.key().cloned();
        // Unlike `try_acquire`, this does not overtake the operations that are waiting.
        let permit = self.service.batch_permits().acquire(1).now_or_never();
        let progress = match self.check_not_truncated(&operation).and_then(|()| self.next_idempotency_key(&operation)) {
            Err(refusal) => Progress::refused(refusal),
            Ok(idempotency_key) if permit.is_none() => self.start_with_permit(operation, idempotency_key),
            Ok(idempotency_key) => Progress::start(self.service, self.caller, operation, idempotency_key),
        };
        self.running.push(Running { index, key, is_write, progress, _permit: permit, waiting });
    }

    fn check_not_truncated(&self, operation: &Operation) -> Result<(), ServiceError> {
        match operation {
            Operation::Write(request, Write::Put(..) | Write::Delete) if self.truncated.contains(&request.key) => {
                let error = TransactionError::Opaque(KeyPrefix::new(request.key.as_bytes()));
                Err(failed(error.into(), self.service.core(), None))
            }
            _ => Ok(()),
        }
    }

    /// Starts an operation once the other batches of the node leave room for it.
    fn start_with_permit(&self, operation: Operation, idempotency_key: Option<IdempotencyKey>) -> Progress<'a, 'c> {
        let Execution { service, caller, .. } = *self;
        Progress::of(async move {
            match tokio::time::timeout(BATCH_QUEUE_TIMEOUT, service.batch_permits().acquire(1)).await {
                Ok(_permit) => Progress::start(service, caller, operation, idempotency_key).reply().await,
                Err(_) => failed(Failure::Overloaded, service.core(), None).into(),
            }
        })
    }

    /// Returns the idempotency key for an operation of a batch. Each write of a key has its own.
    fn next_idempotency_key(&mut self, operation: &Operation) -> Result<Option<IdempotencyKey>, ServiceError> {
        let (Some(idempotency_key), Operation::Write(request, _)) = (self.idempotency_key, operation) else {
            return Ok(self.idempotency_key);
        };
        let last = self
            .last_writes
            .entry(request.key.clone())
            .and_modify(|last| last.idempotency_key = last.idempotency_key.for_next_write())
            .or_insert(LastWrite { idempotency_key, refusal: None });
        last.refusal.clone().map_or(Ok(Some(last.idempotency_key)), Err)
    }
}

/// Returns the error of the later writes of a key, unless the `error` of a write is in its idempotency record, so that every
/// repeat gets it too.
fn refusal_after(error: &ServiceError, service: &KeyValueService) -> Option<ServiceError> {
    use TransactionError::{NotIncrementable, OutcomeTooLarge, Patch, Siblings};
    match error {
        ServiceError::PreconditionFailed { .. } => None,
        ServiceError::Failed { failure, .. } => match failure {
            Failure::Transaction(NotIncrementable(_) | Patch(..) | OutcomeTooLarge | Siblings(_)) => None,
            _ if !failure.nothing_written() => Some(failed(Failure::Overloaded, service.core(), None)),
            _ => Some(error.clone()),
        },
        _ => Some(error.clone()),
    }
}
