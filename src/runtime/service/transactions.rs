//! One-shot and interactive transactions on strong keys.

use super::Ttl;
use super::consistency::{Mode, Session, expiry_time, unexpected};
use super::error::{ServiceError, failed};
use super::key_value::KeyValueService;
use super::key_view::KeyView;
use super::preconditions::Preconditions;
use super::request::{Operation, RequestOptions, Selection, Update};
use super::response::{Acks, OperationReply, ReadResponse, ReadStatus, Reply, WriteResponse};
use crate::auth::Caller;
use dunlin_api::{Consistency, Role};
use dunlin_core::replication::{
    Comparison, InteractiveOperation, InteractiveRequest, KeyOperation, OpenTransaction, OtherWriters, Outcome,
    StrongCommand, StrongOperation, StrongOutcome, Transaction, TransactionId,
};
use dunlin_model::base::{Key, KeyPrefix};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The minimum default timeout for beginning an exclusive transaction, which locks its prefix in every partition.
const EXCLUSIVE_TIMEOUT_MS: u64 = 10_000;

/// How often the access of the user of an exclusive transaction is checked again.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Executes the transaction requests of one caller.
#[derive(Debug)]
pub struct Transactions<'a> {
    service: &'a KeyValueService,
    caller: &'a Caller,
    timeout_ms: Option<u64>,
}

/// Comparisons, and the operations to execute atomically with them. The operations must have no preconditions.
#[derive(Debug, Clone, Default)]
pub struct TransactionRequest {
    /// The conditions that select the branch.
    pub comparisons: Vec<(Key, Comparison)>,
    /// Executed in order if all comparisons are true.
    pub then: Vec<Operation>,
    /// Executed in order if any comparison is false.
    pub otherwise: Vec<Operation>,
}

/// A committed one-shot transaction.
#[derive(Debug)]
pub struct TransactionResponse<'a> {
    /// Whether all comparisons were true.
    pub succeeded: bool,
    /// One reply for each operation of the executed branch.
    pub replies: Vec<OperationReply<'a>>,
}

/// An operation on a whole interactive transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionStep {
    /// Opens a nested transaction.
    Begin,
    /// Discards the innermost transaction.
    Rollback,
    /// Checks that the reads are consistent, and changes nothing.
    Validate,
    /// Commits all levels. Requires the `write` role for each written key.
    Commit,
}

impl<'a> Transactions<'a> {
    /// Creates the service for `caller`. Without `timeout_ms`, the node's default timeout applies.
    pub fn new(service: &'a KeyValueService, caller: &'a Caller, timeout_ms: Option<u64>) -> Self {
        Transactions { service, caller, timeout_ms }
    }

    /// Executes a one-shot transaction. Requires the `read` or `write` role for each key of both branches.
    pub async fn execute(&self, request: TransactionRequest) -> Result<TransactionResponse<'a>, ServiceError> {
        let TransactionRequest { comparisons, then, otherwise } = request;
        comparisons.iter().try_for_each(|(key, _)| self.caller.authorize(Role::Read, key.as_bytes()))?;
        let (then, otherwise) = (self.branch(then)?, self.branch(otherwise)?);
        let transaction = Transaction { comparisons, then, otherwise };
        let keys: Vec<&[u8]> = transaction.keys().into_iter().map(Key::as_bytes).collect();
        let timeout_ms = self.await_switch(&keys, self.timeout_ms()).await?;
        let branches = [&transaction.then, &transaction.otherwise];
        let [then, otherwise] = branches.map(|branch| branch.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>());
        let outcome = self.run(StrongOperation::Execute(transaction), timeout_ms).await;
        self.service.metrics().count_quorum("transaction", &outcome);
        match outcome {
            Outcome::Strong(StrongOutcome::Executed { succeeded, results }) => {
                let keys = if succeeded { then } else { otherwise };
                let replies = keys.into_iter().zip(results).map(|(key, outcome)| self.reply(key, outcome)).collect();
                Ok(TransactionResponse { succeeded, replies })
            }
            other => Err(unexpected(other, self.service.core())),
        }
    }

    /// Executes one update on its own, or in the interactive transaction that `options` names.
    pub(super) async fn update(
        &self,
        key: Key,
        options: RequestOptions,
        update: Update,
    ) -> Result<OperationReply<'a>, ServiceError> {
        let (core, operation) = (self.service.core(), Operation::Update(key.clone(), options, update));
        let Mode::Transaction(session) = Mode::of(core, self.caller, &key, &options)? else {
            let request = TransactionRequest { comparisons: Vec::new(), then: vec![operation], otherwise: Vec::new() };
            return self
                .execute(request)
                .await?
                .replies
                .pop()
                .ok_or(ServiceError::UnexpectedOutcome { in_doubt: true });
        };
        let apply = InteractiveOperation::Apply(key.clone(), self.authorize(operation)?.1);
        match session.run(core, apply, self.timeout_ms()).await {
            Outcome::Failed(failure) => Err(failed(failure, core, None)),
            outcome => Ok(self.reply(key, outcome)),
        }
    }

    /// Starts an interactive transaction that expires after `ttl_ms` without use. An `exclusive` prefix requires the
    /// `write` role for all its keys, and the transaction is aborted if the caller loses that role.
    pub async fn begin(
        &self,
        ttl_ms: u64,
        exclusive: Option<(KeyPrefix, OtherWriters)>,
        prefetch: BTreeSet<Key>,
    ) -> Result<TransactionId, ServiceError> {
        prefetch.iter().try_for_each(|key| self.caller.authorize(Role::Read, key.as_bytes()))?;
        let mut timeout_ms = self.timeout_ms();
        if let Some((prefix, _)) = &exclusive {
            self.caller.authorize(Role::Write, prefix.as_bytes())?;
            let allowed_ms = self.timeout_ms.unwrap_or(timeout_ms.max(EXCLUSIVE_TIMEOUT_MS));
            timeout_ms = self.await_switch(&[prefix.as_bytes()], allowed_ms).await?;
        }
        let (user, prefetch) = (self.caller.name().to_owned(), prefetch.into_iter().collect());
        match self
            .run(StrongOperation::Begin { user, ttl_ms, exclusive: exclusive.clone(), prefetch }, timeout_ms)
            .await
        {
            Outcome::Strong(StrongOutcome::Begun(id)) => {
                if let Some((prefix, _)) = exclusive {
                    self.abort_on_lost_access(id, prefix);
                }
                Ok(id)
            }
            other => Err(unexpected(other, self.service.core())),
        }
    }

    /// Starts a task that aborts an exclusive transaction once the caller may no longer write its prefix. Otherwise a
    /// revoked token would keep the prefix read-only for up to the `ttl`. The task ends with the transaction.
    fn abort_on_lost_access(&self, id: TransactionId, prefix: KeyPrefix) {
        let (config, caller) = (self.service.config(), self.caller.clone());
        let (core, authenticator, clock) =
            (config.core.clone(), Arc::clone(&config.authenticator), config.clock.clone());
        let timeout_ms = config.defaults.timeout_ms;
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
                let current = authenticator.revalidate(&caller, clock.now());
                if current.authorize(Role::Write, prefix.as_bytes()).is_err() {
                    let abort = InteractiveRequest { id, user: None, operation: InteractiveOperation::Abort };
                    // After a failure the transaction is still listed below, and the next round tries again.
                    core.execute_strong(StrongCommand { operation: StrongOperation::Continue(abort), timeout_ms })
                        .await;
                }
                let listed =
                    core.execute_strong(StrongCommand { operation: StrongOperation::ListOpen, timeout_ms }).await;
                if matches!(listed, Outcome::Strong(StrongOutcome::Open(open)) if open.iter().all(|open| open.id != id))
                {
                    return;
                }
            }
        });
    }

    /// Continues one of the caller's transactions, and returns its new depth. At depth 0 it has ended.
    pub async fn step(&self, id: TransactionId, step: TransactionStep) -> Result<usize, ServiceError> {
        let operation = match step {
            TransactionStep::Validate => InteractiveOperation::Validate,
            TransactionStep::Begin => InteractiveOperation::Begin,
            TransactionStep::Rollback => InteractiveOperation::Rollback,
            TransactionStep::Commit => {
                let grants = self.caller.grants()?.into_iter().filter(|grant| grant.role >= Role::Write);
                InteractiveOperation::Commit { writable: grants.map(|grant| grant.prefix).collect() }
            }
        };
        let outcome = Session::new(id, self.caller).run(self.service.core(), operation, self.timeout_ms()).await;
        if step == TransactionStep::Commit {
            self.service.metrics().count_quorum("transaction", &outcome);
        }
        self.depth(outcome)
    }

    /// Discards all levels of a transaction. An admin may abort the transactions of other users.
    pub async fn abort(&self, id: TransactionId) -> Result<(), ServiceError> {
        let request = InteractiveRequest { id, user: self.restricted_to(), operation: InteractiveOperation::Abort };
        self.depth(self.run(StrongOperation::Continue(request), self.timeout_ms()).await).map(drop)
    }

    /// Lists the caller's open transactions on all reachable nodes. An admin gets those of all users.
    pub async fn list(&self) -> Result<Vec<OpenTransaction>, ServiceError> {
        let user = self.restricted_to();
        match self.run(StrongOperation::ListOpen, self.timeout_ms()).await {
            Outcome::Strong(StrongOutcome::Open(mut open)) => {
                open.retain(|transaction| user.as_ref().is_none_or(|user| *user == transaction.user));
                Ok(open)
            }
            other => Err(unexpected(other, self.service.core())),
        }
    }

    /// Returns the only user whose transactions the caller may see, or `None` for an admin.
    fn restricted_to(&self) -> Option<String> {
        self.caller.authorize(Role::Admin, b"").is_err().then(|| self.caller.name().to_owned())
    }

    fn timeout_ms(&self) -> u64 {
        self.timeout_ms.unwrap_or(self.service.config().defaults.timeout_ms)
    }

    async fn await_switch(&self, keys: &[&[u8]], timeout_ms: u64) -> Result<u64, ServiceError> {
        let core = self.service.core();
        core.consistency().await_switch(keys, timeout_ms).await.map_err(|failure| failed(failure, core, None))
    }

    async fn run(&self, operation: StrongOperation, timeout_ms: u64) -> Outcome {
        self.service.core().execute_strong(StrongCommand { operation, timeout_ms }).await
    }

    fn depth(&self, outcome: Outcome) -> Result<usize, ServiceError> {
        match outcome {
            Outcome::Strong(StrongOutcome::Depth(depth)) => Ok(depth),
            other => Err(unexpected(other, self.service.core())),
        }
    }

    fn branch(&self, operations: Vec<Operation>) -> Result<Vec<(Key, KeyOperation)>, ServiceError> {
        operations.into_iter().map(|operation| self.authorize(operation)).collect()
    }

    fn authorize(&self, operation: Operation) -> Result<(Key, KeyOperation), ServiceError> {
        let (role, key, preconditions, operation) = match operation {
            Operation::Get(get) => (Role::Read, get.key, get.preconditions, KeyOperation::Get),
            Operation::Delete(delete) => (Role::Write, delete.key, delete.preconditions, KeyOperation::Delete),
            Operation::Update(key, _, update) => {
                let operation = match update {
                    Update::Increment(by, ttl) => KeyOperation::Increment {
                        by,
                        ttl_ms: ttl.map_or(self.service.namespace(&key).ttl_ms, Ttl::millis),
                    },
                    Update::Touch(ttl) => KeyOperation::Touch(ttl.millis()),
                };
                (Role::Write, key, Preconditions::default(), operation)
            }
            Operation::Put(put, attributes, value) => {
                let limit = self.service.max_inline_value_bytes();
                if value.len() > limit {
                    return Err(ServiceError::ValueTooLarge { limit });
                }
                let content = attributes.into_content(value, self.service.namespace(&put.key).ttl_ms);
                (Role::Write, put.key, put.preconditions, KeyOperation::Put(content))
            }
        };
        self.caller.authorize(role, key.as_bytes())?;
        if preconditions == Preconditions::default() {
            Ok((key, operation))
        } else {
            Err(ServiceError::ConditionInBranch)
        }
    }

    fn reply(&self, key: Key, outcome: Outcome) -> OperationReply<'a> {
        let (service, consistency) = (self.service, Consistency::Strong);
        let secret = service.config().secrets.signing();
        let result = match outcome {
            Outcome::Read(read) => {
                let view = KeyView::new(read.state, expiry_time(consistency, service.now()), &service.namespace(&key));
                let acks = Acks { count: read.responses, replicas: read.replicas, hinted: read.hinted };
                let result =
                    Ok(ReadResponse { key, status: ReadStatus::Ok, selection: Selection::All, view, acks, secret });
                return OperationReply::Read(Reply { result, consistency, condition: None, explanation: None });
            }
            Outcome::Written(mut written) => {
                written.created &= !written.live.is_empty();
                Ok(WriteResponse::new(written, secret, &key))
            }
            _ => Err(ServiceError::UnexpectedOutcome { in_doubt: true }),
        };
        OperationReply::Write(Reply { result, consistency, condition: None, explanation: None })
    }
}
