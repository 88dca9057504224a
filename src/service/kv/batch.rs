//! Batches of independent operations.

use super::counters::Counters;
use super::error::{ServiceError, failed};
use super::key_value::KeyValueService;
use super::mode::check_idempotent;
use super::request::{Operation, RequestOptions, Update};
use super::response::{OperationReply, Reply};
use super::transactions::Transactions;
use crate::auth::Caller;
use dunlin_core::replication::{Failure, IdempotencyKey, TransactionError};
use dunlin_model::base::Key;
use futures_util::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of keys that a batch processes concurrently: enough to hide replica latency, few enough to leave room in the
/// core's queue for other clients.
const BATCH_CONCURRENCY: usize = 32;

/// How long an operation of a batch waits for its turn before it fails as overloaded.
const BATCH_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Executes a batch on behalf of one caller.
#[derive(Debug)]
pub struct BatchExecutor<'a> {
    service: &'a KeyValueService,
    caller: &'a Caller,
    idempotency: Option<(IdempotencyKey, RequestOptions)>,
}

impl<'a> BatchExecutor<'a> {
    /// Creates the executor. Each operation is authorized separately.
    pub fn new(service: &'a KeyValueService, caller: &'a Caller) -> Self {
        BatchExecutor { service, caller, idempotency: None }
    }

    /// Makes each write safe to repeat. Fails unless all writes among `operations` support that.
    pub fn with_idempotency_key(
        self,
        key: IdempotencyKey,
        options: RequestOptions,
        operations: &[Operation],
    ) -> Result<Self, ServiceError> {
        let writes = operations.iter().filter(|operation| !matches!(operation, Operation::Get(_)));
        check_idempotent(self.service.core().consistency(), writes.map(Operation::key))?;
        Ok(BatchExecutor { idempotency: Some((key, options)), ..self })
    }

    /// Executes independent operations; the batch is not atomic. Operations on the same key run in order, and different keys
    /// run concurrently.
    ///
    /// `convert` receives each reply as soon as it is available, so that it can drop values that exceed a memory budget. The
    /// results have the order of `operations`.
    pub async fn execute<T>(self, operations: Vec<Operation>, convert: impl Fn(OperationReply<'_>) -> T) -> Vec<T> {
        let mut by_key: BTreeMap<Key, Vec<(usize, Operation)>> = BTreeMap::new();
        for (index, operation) in operations.into_iter().enumerate() {
            by_key.entry(operation.key().clone()).or_default().push((index, operation));
        }
        let sequences: Vec<_> = by_key.into_values().map(|ops| self.run_in_order(ops, &convert)).collect();
        let results: Vec<Vec<_>> = stream::iter(sequences).buffer_unordered(BATCH_CONCURRENCY).collect().await;
        let mut results: Vec<(usize, T)> = results.into_iter().flatten().collect();
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }

    async fn run_in_order<T>(
        &self,
        operations: Vec<(usize, Operation)>,
        convert: &impl Fn(OperationReply<'_>) -> T,
    ) -> Vec<(usize, T)> {
        let BatchExecutor { service, caller, mut idempotency } = *self;
        let mut results = Vec::with_capacity(operations.len());
        let mut refusal = None::<ServiceError>;
        for (index, operation) in operations {
            let permit = tokio::time::timeout(BATCH_QUEUE_TIMEOUT, service.batch_permits().acquire(1)).await;
            let overloaded = || failed(Failure::Overloaded, service.core(), None);
            if let Some((next_key, options)) = &mut idempotency
                && !matches!(operation, Operation::Get(_))
            {
                // A repeat executes the writes that have no outcome, so these must be the last ones of the key.
                let reply = match &refusal {
                    Some(error) => OperationReply::Write(error.clone().into()),
                    None if permit.is_err() => OperationReply::Write(overloaded().into()),
                    None => Box::pin(Transactions::new(service, caller, options).execute_one(*next_key, operation))
                        .await
                        .unwrap_or_else(|error| OperationReply::Write(error.into())),
                };
                *next_key = next_key.for_next_write();
                refusal = match reply.error() {
                    None => None,
                    Some(error) if is_recorded(error) => None,
                    Some(ServiceError::Failed { failure: Failure::OutcomeUnknown { .. }, .. }) => Some(overloaded()),
                    Some(error) => Some(error.clone()),
                };
                results.push((index, convert(reply)));
                continue;
            }
            let reply = match operation {
                Operation::Get(_) if permit.is_err() => OperationReply::Read(overloaded().into()),
                _ if permit.is_err() => OperationReply::Write(overloaded().into()),
                Operation::Get(request) => OperationReply::Read(service.get(caller, request).await),
                Operation::Put(request, attributes, value) => {
                    OperationReply::Write(service.put(caller, request, attributes, value).await)
                }
                Operation::Update(key, options, Update::Increment(by, ttl)) if service.is_counter(&key) => {
                    OperationReply::Increment(Counters::new(service, caller).increment(key, options, by, ttl).await)
                }
                Operation::Update(key, options, update) => Transactions::new(service, caller, &options)
                    .update(key, options, update)
                    .await
                    .unwrap_or_else(|error| OperationReply::Write(error.into())),
                Operation::Patch(request, patch, ttl) => {
                    OperationReply::Read(service.patch(caller, request, patch, ttl).await.unwrap_or_else(Reply::from))
                }
                Operation::Delete(request) => OperationReply::Write(service.delete(caller, request).await),
            };
            results.push((index, convert(reply)));
        }
        results
    }
}

/// Returns whether `error` is the outcome in the idempotency record of a write, so that every repeat gets it too.
fn is_recorded(error: &ServiceError) -> bool {
    use TransactionError::{NotIncrementable, OutcomeTooLarge, Patch, Siblings};
    match error {
        ServiceError::Failed { failure: Failure::Transaction(error), .. } => {
            matches!(error, NotIncrementable(_) | Patch(..) | OutcomeTooLarge | Siblings(_))
        }
        other => matches!(other, ServiceError::PreconditionFailed { .. }),
    }
}
