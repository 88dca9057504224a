//! Schedules a list of operations: those on one key in order, and different keys concurrently.

use super::error::{ServiceError, failed};
use super::key_order::{Effect, KeyOrder};
use super::key_value::KeyValueService;
use super::progress::Progress;
use super::request::{Operation, Write};
use super::response::{Reply, Response};
use crate::auth::Caller;
use dunlin_api::Role;
use dunlin_core::replication::{Failure, IdempotencyKey};
use dunlin_model::base::Key;
use dunlin_runtime::fairness::Permit;
use futures_util::FutureExt;
use std::collections::VecDeque;
use std::iter::{Enumerate, Peekable};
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
    order: KeyOrder,
}

/// An operation in progress.
struct Running<'a, 'c> {
    index: usize,
    /// `None` for a transaction.
    key: Option<Key>,
    effect: Effect,
    progress: Progress<'a, 'c>,
    _permit: Option<Permit>,
    /// The later operations on the key, with their indexes.
    waiting: VecDeque<(usize, Operation)>,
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
            unstarted: operations.enumerate().peekable(),
            order: KeyOrder::new(idempotency_key),
        }
    }

    /// Advances all operations, and passes each reply to `on_reply` with the index of its operation.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        on_reply: &mut impl FnMut(usize, Reply<Response<'a>>) -> ControlFlow<ServiceError>,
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
            match (&running.key, &reply.result) {
                (Some(key), Err(error)) => self.order.on_error(key, running.effect, error),
                (Some(key), Ok(Response::Read(read)))
                    if running.effect == Effect::Read && read.exceeds_inline_size() =>
                {
                    self.order.on_truncated(key);
                }
                _ => {}
            }
            if let (ControlFlow::Break(error), Some(key)) = (on_reply(running.index, reply), &running.key) {
                self.order.on_no_room(key, error);
            }
            let mut waiting = self.running.swap_remove(position).waiting;
            if let Some((index, operation)) = waiting.pop_front() {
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
            let has_same_key =
                |running: &&mut Running| running.key.is_some() && running.key.as_ref() == operation.key();
            match self.running.iter_mut().find(has_same_key) {
                Some(earlier) => earlier.waiting.push_back((index, operation)),
                None => self.start(index, operation, VecDeque::new()),
            }
        }
    }

    fn start(&mut self, index: usize, operation: Operation, waiting: VecDeque<(usize, Operation)>) {
        let effect = match operation {
            Operation::Get(_) => Effect::Read,
            Operation::Write(_, Write::Put(..) | Write::Delete) => Effect::Replace,
            Operation::Write(..) | Operation::Transaction(_) => Effect::Update,
        };
        let key = operation.key().cloned();
        // Unlike `try_acquire`, this does not overtake the operations that are waiting.
        let permit = self.service.batch_permits().acquire(1).now_or_never();
        let progress = match key.as_ref().map_or(Ok(self.idempotency_key), |key| self.order.admit(key, effect)) {
            Err(refusal) => {
                // A client would repeat the operation in vain if it is also forbidden.
                let role = if effect == Effect::Read { Role::Read } else { Role::Write };
                let denied = key.as_ref().and_then(|key| self.caller.authorize_key(role, key).err());
                Progress::refused(denied.map_or(refusal, ServiceError::from))
            }
            Ok(idempotency_key) if permit.is_none() => self.start_with_permit(operation, idempotency_key),
            Ok(idempotency_key) => Progress::start(self.service, self.caller, operation, idempotency_key),
        };
        self.running.push(Running { index, key, effect, progress, _permit: permit, waiting });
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
}
