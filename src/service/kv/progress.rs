//! Runs one operation, from its checks to its reply.

use super::calls::{Calls, Work};
use super::error::ServiceError;
use super::idempotency::run_recorded;
use super::key_value::KeyValueService;
use super::preparation::Preparation;
use super::reply::ReplyBuilder;
use super::request::Operation;
use super::response::{Reply, Response};
use super::space::run_within_quotas;
use crate::auth::Caller;
use dunlin_api::Consistency;
use dunlin_core::replication::{IdempotencyKey, KeyRequest, Outcome};
use dunlin_runtime::handle::PendingOutcome;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::future::{poll_fn, ready};
use std::task::{Context, Poll, ready};

/// An operation that has started.
pub(super) enum Progress<'a, 'c> {
    /// The core has the operation, and its outcome is all that the reply needs.
    Submitted(PendingOutcome<'a>, ReplyBuilder<'a>),
    /// The operation needs several steps, for example for a quota or an idempotency key.
    Steps(BoxFuture<'c, Reply<Response<'a>>>),
}

impl<'a: 'c, 'c> Progress<'a, 'c> {
    /// Checks an operation, and passes it to the core if nothing must precede that.
    pub(super) fn start(
        service: &'a KeyValueService,
        caller: &'c Caller,
        operation: Operation,
        idempotency_key: Option<IdempotencyKey>,
    ) -> Self {
        let (work, mut builder) = match Preparation::new(service, caller, idempotency_key).prepare(operation) {
            Ok(prepared) => prepared,
            Err(error) => return Progress::refused(error),
        };
        match work {
            Work::Key(mut request) if is_one_step(service, &request, builder.consistency()) => {
                builder.trace(&mut request.options.explain);
                Progress::Submitted(service.core().start(request), builder)
            }
            work => Progress::of(async move {
                let calls = Calls::new(service, caller, work.explain());
                match run(&calls, work, idempotency_key).await {
                    Ok(outcome) => Reply { explanation: calls.into_explanation(), ..builder.finish(outcome).await },
                    Err(error) => Reply { explanation: calls.into_explanation(), ..error.into() },
                }
            }),
        }
    }

    pub(super) fn of(steps: impl Future<Output = Reply<Response<'a>>> + Send + 'c) -> Self {
        Progress::Steps(steps.boxed())
    }

    pub(super) fn refused(error: ServiceError) -> Self {
        Progress::of(ready(error.into()))
    }

    /// Must not be called again after it has returned the reply.
    #[inline]
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Reply<Response<'a>>> {
        match self {
            Progress::Steps(steps) => steps.poll_unpin(context),
            Progress::Submitted(pending, builder) => {
                let reply = builder.build(ready!(pending.poll_unpin(context)));
                let Some(read) = builder.context_read(&reply) else { return Poll::Ready(reply) };
                *self = Progress::of(read.add_to(reply));
                self.poll(context)
            }
        }
    }

    pub(super) async fn reply(mut self) -> Reply<Response<'a>> {
        poll_fn(|context| self.poll(context)).await
    }
}

/// Returns whether [`run`] would only pass `request` to the core.
fn is_one_step(service: &KeyValueService, request: &KeyRequest, consistency: Consistency) -> bool {
    let needs_charge = request.operation.adds_value() && service.authenticator().rules().has_quotas;
    let is_switching =
        consistency == Consistency::Strong && service.core().consistency().is_switching(request.key.as_bytes());
    request.idempotency.is_none() && !needs_charge && !is_switching
}

/// Claims the idempotency key, waits until the keys are usable, charges the quotas, and executes `work`.
async fn run(calls: &Calls<'_>, mut work: Work, key: Option<IdempotencyKey>) -> Result<Outcome, ServiceError> {
    let timeout_ms = *work.timeout_ms_mut();
    let recorded = key.zip(work.record()).map(|(key, record)| (key, record.clone(), work.written_keys()));
    let write = async move {
        match calls.service.core().consistency().await_switch(&work.keys(), timeout_ms).await {
            Ok(remaining_ms) => *work.timeout_ms_mut() = remaining_ms,
            Err(failure) => return Ok(Outcome::Failed(failure)),
        }
        run_within_quotas(calls, work).await
    };
    match recorded {
        Some((key, record, written)) => Box::pin(run_recorded(calls, (key, record), &written, timeout_ms, write)).await,
        None => write.await,
    }
}
