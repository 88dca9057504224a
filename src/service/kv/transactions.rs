//! One-shot and interactive transactions on strong keys.

use super::attributes::content_patch;
use super::counters::{Counters, MAX_COUNTER_BYTES};
use super::error::{ServiceError, failed};
use super::idempotency::{run_recorded, since_restore};
use super::key_value::KeyValueService;
use super::mode::{Mode, Session, check_idempotent, check_upgraded, unexpected};
use super::preconditions::{Preconditions, WriteKind};
use super::prepared_write::new_author;
use super::request::{Operation, RequestOptions, Update, WriteRequest};
use super::response::{ConditionMode, OperationReply, ReadResponse, Reply, WriteResponse};
use super::spans::CallSpans;
use super::updates::{operation_of, update_eventual};
use crate::auth::{ACCESS_CHECK_INTERVAL, AccessDenied, Caller, Credential};
use crate::usage::QuotaError;
use dunlin_api::{Consistency, Role};
use dunlin_core::node::Preview;
use dunlin_core::replication::{
    Comparison, Condition, Explain, Explanation, Failure, IdempotencyKey, InteractiveOperation, InteractiveRequest,
    KeyOperation, OpenTransaction, OtherWriters, Outcome, StrongCommand, StrongOperation, StrongOutcome, Transaction,
    TransactionError, TransactionId,
};
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use dunlin_model::base::{Key, KeyPrefix, majority};
use dunlin_runtime::usage::{Charge, with_charges};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The minimum default timeout for beginning an exclusive transaction, which may lock its prefix in every partition.
const EXCLUSIVE_TIMEOUT_MS: u64 = 10_000;

/// Executes the transaction requests of one caller.
#[derive(Debug)]
pub struct Transactions<'a> {
    pub(super) service: &'a KeyValueService,
    pub(super) caller: &'a Caller,
    timeout_ms: Option<u64>,
    explain: Explain,
    pub(super) explanation: OnceLock<Explanation>,
    pub(super) idempotency_key: Option<IdempotencyKey>,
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
    /// Creates the API for one request of `caller`. Only the options `timeout_ms` and `explain` apply.
    pub fn new(service: &'a KeyValueService, caller: &'a Caller, options: &RequestOptions) -> Self {
        let options = options.for_caller(caller, service.config().defaults);
        let timeout_ms = options.timeout_ms;
        let explain = options.explain.unwrap_or_default();
        Transactions { service, caller, timeout_ms, explain, explanation: OnceLock::new(), idempotency_key: None }
    }

    /// Makes a one-shot transaction, a single write or a commit safe to repeat, if there is a `key`.
    #[must_use]
    pub fn with_idempotency_key(self, key: Option<IdempotencyKey>) -> Self {
        Transactions { idempotency_key: key, ..self }
    }

    /// Returns the calls that the request has made, even if it has failed. Requires the option `explain`.
    pub fn into_explanation(self) -> Option<Explanation> {
        self.explanation.into_inner()
    }

    /// Executes a one-shot transaction. Requires the `read` or `write` role for each key of both branches.
    pub async fn execute(&self, request: TransactionRequest) -> Result<TransactionResponse<'a>, ServiceError> {
        let _admission = self.service.core().admit();
        let TransactionRequest { comparisons, then, otherwise } = request;
        comparisons.iter().try_for_each(|(key, _)| self.authorize_key(Role::Read, key))?;
        if comparisons.iter().any(|(_, comparison)| matches!(comparison, Comparison::Where(_))) {
            check_upgraded(self.service.core(), "where")?;
        }
        let comparisons = comparisons.into_iter().map(|(key, check)| (self.service.place(key), check)).collect();
        let then = self.branch(then)?;
        let otherwise = self.branch(otherwise)?;
        let transaction = Transaction { comparisons, then, otherwise, ..Transaction::default() };
        let branches = [&transaction.then, &transaction.otherwise];
        let [then, otherwise] = branches.map(|branch| branch.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>());
        let outcome = self.run_once(transaction).await?;
        self.service.metrics().count_quorum("transaction", &outcome);
        match outcome {
            Outcome::Strong(StrongOutcome::Executed { succeeded, results }) => {
                let keys = if succeeded { then } else { otherwise };
                let replies = keys
                    .into_iter()
                    .zip(results)
                    .map(|(key, outcome)| self.reply(key, outcome, Consistency::Strong))
                    .collect();
                Ok(TransactionResponse { succeeded, replies })
            }
            other => Err(unexpected(other, self.service.core())),
        }
    }

    /// Executes one write with an idempotency key. The reply is the same as without one. A
    /// read ignores the idempotency key.
    pub async fn execute_one(
        mut self,
        idempotency_key: IdempotencyKey,
        mut operation: Operation,
    ) -> Result<OperationReply<'a>, ServiceError> {
        let _admission = self.service.core().admit();
        self.idempotency_key = Some(idempotency_key);
        let (request, kind) = match &mut operation {
            Operation::Put(request, ..) => (request, WriteKind::Put),
            Operation::Patch(request, ..) => (request, WriteKind::Patch),
            Operation::Delete(request) => (request, WriteKind::Delete),
            Operation::Update(key, options, update) => return self.update(key.clone(), *options, update.clone()).await,
            Operation::Get(get) => return Ok(OperationReply::Read(self.service.get(self.caller, get.clone()).await)),
        };
        let write = self.service.prepare_write(self.caller, request.clone(), kind)?;
        request.preconditions = Preconditions::default();
        let is_conditional = write.conditions.condition != Condition::Always || kind == WriteKind::Patch;
        let (key, operation) = self.authorize(operation)?;
        let consistency = self.service.core().consistency().of(key.as_bytes());
        let outcome = if consistency == Consistency::Eventual {
            update_eventual(&self, key.clone(), operation, *write).await?
        } else {
            let comparisons = vec![(key.clone(), Comparison::Condition(write.conditions.condition))];
            let transaction =
                Transaction { comparisons, then: vec![(key.clone(), operation)], ..Transaction::default() };
            self.only_result(self.run_once(transaction).await?)
        };
        self.service.metrics().count_quorum("write", &outcome);
        if kind == WriteKind::Delete {
            self.service.quotas().on_delete(&key);
        }
        let condition = is_conditional.then_some(ConditionMode::of(consistency));
        let explanation = self.explanation.take();
        Ok(match self.reply(key, outcome, consistency) {
            OperationReply::Read(reply) => OperationReply::Read(Reply { condition, explanation, ..reply }),
            OperationReply::Write(reply) => OperationReply::Write(Reply { condition, explanation, ..reply }),
            increment @ OperationReply::Increment(_) => increment,
        })
    }

    /// Turns the outcome of a transaction with one operation into the outcome of that operation on its own.
    pub(super) fn only_result(&self, outcome: Outcome) -> Outcome {
        let Outcome::Strong(executed) = outcome else { return outcome };
        let replicas = self.service.core().status().replicas;
        let unknown = Outcome::Failed(Failure::OutcomeUnknown { required: 0, acks: 0, coordinator: None });
        executed.into_results().pop().unwrap_or(unknown).with_copies(majority(replicas), replicas)
    }

    /// Executes an authorized transaction, with the idempotency key if there is one.
    async fn run_once(&self, mut transaction: Transaction) -> Result<Outcome, ServiceError> {
        if transaction.written_keys().into_iter().any(|key| self.has_history(key)) {
            transaction.author = Some(new_author(self.caller));
        }
        if let Some(key) = self.idempotency_key {
            let schemas = self.service.core().consistency();
            check_idempotent(schemas, transaction.client_keys())?;
            let key = since_restore(self, key, &Vec::from_iter(transaction.client_keys()));
            transaction.make_idempotent(key, schemas.partitioning());
            if transaction.client_keys().into_iter().any(|key| self.service.quotas().applies(self.caller, key)) {
                transaction.limit_record();
            }
        }
        let Some(idempotency) = transaction.idempotency.clone() else {
            return self.run_within_quotas(transaction).await;
        };
        let written = transaction.operations().filter(|(_, operation)| *operation != KeyOperation::Get);
        let written = Vec::from_iter(written.map(|(key, _)| key.clone()));
        Box::pin(run_recorded(self, *idempotency, &written, self.run_within_quotas(transaction))).await
    }

    fn has_history(&self, key: &Key) -> bool {
        self.service.authenticator().rules().namespaces.history_of(key.as_bytes()).is_some()
    }

    async fn run_within_quotas(&self, transaction: Transaction) -> Result<Outcome, ServiceError> {
        let keys: Vec<&[u8]> = transaction.client_keys().into_iter().map(Key::as_bytes).collect();
        if keys.iter().any(|key| self.service.core().consistency().is_counter(key)) {
            return Err(ServiceError::CounterInTransaction);
        }
        let timeout_ms = self.await_switch(&keys, self.timeout_ms()).await?;
        let mut writes: Vec<_> = transaction.operations().filter_map(stored_bytes).collect();
        let stores_values = !writes.is_empty();
        let mut copying = transaction.copying_keys();
        // A history stores the whole value again.
        for key in transaction.touched_keys().into_iter().filter(|key| self.has_history(key)) {
            writes.push((key, 0));
            copying.insert(key);
        }
        let charged = self.service.quotas().charge_copying(self.caller, &writes, &copying).await;
        match charged {
            Ok(charges) => Ok(with_charges(charges, self.run(StrongOperation::Execute(transaction), timeout_ms)).await),
            Err(refusal @ QuotaError::Exceeded { .. }) => {
                Ok(Box::pin(self.run_unless_growing(&transaction, timeout_ms, refusal)).await?)
            }
            Err(QuotaError::ExceededWithHistory { .. }) if !stores_values => {
                for key in copying {
                    Box::pin(self.service.quotas().check_room_for_touch(self.caller, key)).await?;
                }
                Ok(self.run(StrongOperation::Execute(transaction), timeout_ms).await)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Executes a transaction whose largest possible size was refused, unless its actual effect grows a full namespace.
    async fn run_unless_growing(
        &self,
        transaction: &Transaction,
        timeout_ms: u64,
        refusal: QuotaError,
    ) -> Result<Outcome, QuotaError> {
        let started = Instant::now();
        let remaining_ms = || timeout_ms.saturating_sub(started.elapsed().as_millis() as u64);
        let then = transaction.client_keys().into_iter().map(|key| (key.clone(), KeyOperation::Get)).collect();
        let read = StrongOperation::Execute(Transaction { then, ..Transaction::default() });
        // A step with less time would risk an unknown outcome.
        let has_time = || remaining_ms() > timeout_ms / 4;
        while has_time() {
            let reads = match self.service.core().execute_strong(StrongCommand::new(read.clone(), remaining_ms())).await
            {
                Outcome::Strong(outcome) => outcome.into_results(),
                Outcome::Failed(Failure::Transaction(TransactionError::TooManyBytes)) => return Err(refusal),
                failure => return Ok(failure),
            };
            let Preview { succeeded, growing, guarded } = match Preview::new(transaction, reads) {
                Ok(preview) => preview,
                Err(error) => return Ok(Outcome::Failed(error.into())),
            };
            let writes: Vec<_> = growing.iter().map(|(key, bytes)| (key, *bytes)).collect();
            let charges = self.service.quotas().charge(self.caller, &writes).await?;
            if !has_time() {
                break;
            }
            match with_charges(charges, self.run(StrongOperation::Execute(guarded), remaining_ms())).await {
                Outcome::Failed(Failure::Transaction(TransactionError::Conflict)) => {}
                outcome if transaction.idempotency.is_some() => return Ok(outcome),
                Outcome::Strong(StrongOutcome::Executed { succeeded: false, .. }) => {}
                Outcome::Strong(StrongOutcome::Executed { results, .. }) => {
                    return Ok(Outcome::Strong(StrongOutcome::Executed { succeeded, results }));
                }
                failure => return Ok(failure),
            }
        }
        Ok(Outcome::Failed(TransactionError::Contended.into()))
    }

    /// Executes one update on its own, or in the interactive transaction that `options` names.
    pub async fn update(
        &self,
        key: Key,
        options: RequestOptions,
        update: Update,
    ) -> Result<OperationReply<'a>, ServiceError> {
        let core = self.service.core();
        let _admission = core.admit();
        let operation = Operation::Update(key.clone(), options, update);
        let mode = Mode::of(core, self.caller, &key, &options)?;
        if mode == Mode::Eventual {
            let (key, operation) = self.authorize(operation)?;
            let request = WriteRequest { key: key.clone(), options, preconditions: Preconditions::default() };
            let write = self.service.prepare_write(self.caller, request, WriteKind::Patch)?;
            let outcome = update_eventual(self, key.clone(), operation, *write).await?;
            self.service.metrics().count_quorum("write", &outcome);
            return Ok(self.reply(key, outcome, Consistency::Eventual));
        }
        let Mode::Transaction(session) = mode else {
            let request = TransactionRequest { comparisons: Vec::new(), then: vec![operation], otherwise: Vec::new() };
            return self
                .execute(request)
                .await?
                .replies
                .pop()
                .ok_or(ServiceError::UnexpectedOutcome { in_doubt: true });
        };
        let (key, operation) = self.authorize(operation)?;
        // Like a put, an increment that needs space is refused before the commit.
        if matches!(operation, KeyOperation::Increment { .. }) {
            Counters::new(self.service, self.caller).charge(&key, self.service.defaults()).await?;
        }
        let apply = InteractiveOperation::Apply(key.clone(), operation);
        match self.run(session.operation(apply), self.timeout_ms()).await {
            Outcome::Failed(failure) => Err(failed(failure, core, None)),
            outcome => Ok(self.reply(key, outcome, Consistency::Strong)),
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
        prefetch.iter().try_for_each(|key| self.authorize_key(Role::Read, key))?;
        let mut timeout_ms = self.timeout_ms();
        if let Some((prefix, writers)) = &exclusive {
            // Paused writes keep their quota charges, and so delay all other visitors of the namespace.
            if self.caller.is_scoped() && matches!(writers, OtherWriters::Wait) {
                self.caller.authorize(Role::Admin, prefix.as_bytes())?;
            }
            self.caller.authorize(Role::Write, prefix.as_bytes())?;
            self.service.authenticator().rules().restores.check_prefix(self.caller, prefix.as_bytes())?;
            let allowed_ms = self.timeout_ms.unwrap_or(timeout_ms.max(EXCLUSIVE_TIMEOUT_MS));
            timeout_ms = self.await_switch(&[prefix.as_bytes()], allowed_ms).await?;
        }
        let user = self.caller.name().to_owned();
        let prefetch = prefetch.into_iter().map(|key| self.service.place(key)).collect();
        let credential = self.caller.credential().to_string();
        self.service.transaction_begins().notify_one();
        match self.run(StrongOperation::Begin { user, credential, ttl_ms, exclusive, prefetch }, timeout_ms).await {
            Outcome::Strong(StrongOutcome::Begun(id)) => Ok(id),
            other => Err(unexpected(other, self.service.core())),
        }
    }

    /// Continues one of the caller's transactions, and returns its new depth. At depth 0 it has ended.
    pub async fn step(&self, id: TransactionId, step: TransactionStep) -> Result<usize, ServiceError> {
        let _admission = self.service.core().admit();
        let charges = if step == TransactionStep::Commit { self.charge_commit(id).await? } else { Vec::new() };
        let operation = match step {
            TransactionStep::Validate => InteractiveOperation::Validate,
            TransactionStep::Begin => InteractiveOperation::Begin,
            TransactionStep::Rollback => InteractiveOperation::Rollback,
            TransactionStep::Commit => {
                // Each write was authorized for its key, so this only detects grants that were lost since then.
                let grants = self.caller.grants()?.into_iter().filter(|grant| grant.role >= Role::Write);
                let writable: Vec<KeyPrefix> = grants.map(|grant| grant.prefix).collect();
                let is_recorded = self.records_commit()?;
                InteractiveOperation::Commit { writable, is_recorded }
            }
        };
        let operation = Session::new(id, self.caller).operation(operation);
        let outcome = with_charges(charges, self.run(operation, self.timeout_ms())).await;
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

    /// Charges the quotas for the buffered writes of a transaction, which no measurement includes. Fails if a restore
    /// has reserved their keys since they were buffered.
    async fn charge_commit(&self, id: TransactionId) -> Result<Vec<Charge>, ServiceError> {
        let rules = Arc::clone(&self.service.authenticator().rules());
        if !rules.has_quotas && rules.restores.is_empty() {
            return Ok(Vec::new());
        }
        let core = self.service.core();
        let session = Session::new(id, self.caller);
        let list = if self.records_commit()? {
            InteractiveOperation::ListSizesOrFence
        } else {
            InteractiveOperation::ListSizes
        };
        match session.run(core, list, self.timeout_ms()).await {
            Outcome::Strong(StrongOutcome::Sizes(sizes)) => {
                sizes.iter().try_for_each(|(key, _)| rules.restores.check_key(self.caller, key.as_bytes()))?;
                let writes: Vec<_> = sizes.iter().filter_map(|(key, bytes)| Some((key, (*bytes)?))).collect();
                let mut charged = self.service.quotas().charge(self.caller, &writes).await;
                if matches!(charged, Err(QuotaError::Exceeded { .. })) {
                    let growing = self.growing_writes(writes).await;
                    charged = self.service.quotas().charge(self.caller, &growing).await;
                }
                let charges = charged?;
                if self.records_commit()? {
                    let keys = Vec::from_iter(sizes.iter().map(|(key, _)| key));
                    let nodes = core.status().members.len();
                    self.service.quotas().charge_outcome(self.caller, &keys, 0, nodes).await?.settle(0);
                }
                Ok(charges)
            }
            // The transaction has ended. A repeated commit returns the first outcome.
            Outcome::Strong(StrongOutcome::Depth(0)) | Outcome::Failed(Failure::Transaction(_)) => Ok(Vec::new()),
            other => Err(unexpected(other, core)),
        }
    }

    /// Returns the writes that are larger than the committed values of their keys. It holds one value at a time.
    async fn growing_writes<'k>(&self, writes: Vec<(&'k Key, usize)>) -> Vec<(&'k Key, usize)> {
        let mut growing = Vec::new();
        let started = Instant::now();
        for (key, bytes) in writes {
            let mut versions = Vec::new();
            if started.elapsed() < Duration::from_millis(self.timeout_ms()) {
                versions = self.service.core().replaceable_versions(key, self.service.defaults()).await;
            }
            if versions.iter().all(|old| old.content.client_bytes() < bytes as u64) {
                growing.push((key, bytes));
            }
        }
        growing
    }

    /// Returns the only user whose transactions the caller may see, or `None` for an admin.
    fn restricted_to(&self) -> Option<String> {
        self.caller.authorize(Role::Admin, b"").is_err().then(|| self.caller.name().to_owned())
    }

    /// Returns whether a commit has an idempotency record. A caller that can only read must not store records.
    fn records_commit(&self) -> Result<bool, ServiceError> {
        Ok(self.idempotency_key.is_some() && self.caller.grants()?.iter().any(|grant| grant.role >= Role::Write))
    }

    pub(super) fn timeout_ms(&self) -> u64 {
        self.timeout_ms.unwrap_or(self.service.config().defaults.timeout_ms)
    }

    async fn await_switch(&self, keys: &[&[u8]], timeout_ms: u64) -> Result<u64, ServiceError> {
        let core = self.service.core();
        core.consistency().await_switch(keys, timeout_ms).await.map_err(|failure| failed(failure, core, None))
    }

    pub(super) async fn run(&self, operation: StrongOperation, timeout_ms: u64) -> Outcome {
        let core = self.service.core();
        let mut command = StrongCommand { operation, timeout_ms, explain: self.explain };
        let spans = CallSpans::start(&mut command.explain);
        let (outcome, explanation) = spans.finish(core.execute_strong(command).await, core);
        if let Some(explanation) = explanation {
            self.explanation.get_or_init(|| explanation);
        }
        outcome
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

    fn authorize_key(&self, role: Role, key: &Key) -> Result<(), AccessDenied> {
        self.service.authenticator().authorize_key(self.caller, role, key)
    }

    fn authorize(&self, operation: Operation) -> Result<(Key, KeyOperation), ServiceError> {
        let (role, key, preconditions, operation) = match operation {
            Operation::Get(get) => (Role::Read, get.key, get.preconditions, KeyOperation::Get),
            Operation::Delete(delete) => (Role::Write, delete.key, delete.preconditions, KeyOperation::Delete),
            Operation::Update(key, _, update) => {
                let operation = operation_of(self, &key, update)?;
                (Role::Write, key, Preconditions::default(), operation)
            }
            Operation::Patch(write, patch, ttl) => {
                let patch = content_patch(patch, ttl, self.service.max_inline_value_bytes());
                (Role::Write, write.key, write.preconditions, KeyOperation::Patch(patch))
            }
            Operation::Put(put, attributes, value) => {
                let limit = self.service.max_inline_value_bytes();
                if value.len() > limit {
                    return Err(ServiceError::ValueTooLarge { limit });
                }
                let content = attributes.into_content(value, self.service.default_ttl_ms(&put.key));
                (Role::Write, put.key, put.preconditions, KeyOperation::Put(content))
            }
        };
        self.authorize_key(role, &key)?;
        if preconditions == Preconditions::default() {
            Ok((self.service.place(key), operation))
        } else {
            Err(ServiceError::ConditionInBranch)
        }
    }

    fn reply(&self, key: Key, outcome: Outcome, consistency: Consistency) -> OperationReply<'a> {
        let service = self.service;
        let secrets = &service.config().secrets;
        let result = match outcome {
            Outcome::Read(read) => {
                let result = Ok(ReadResponse::of_operation(key, read, secrets, consistency));
                return OperationReply::Read(Reply { result, consistency, condition: None, explanation: None });
            }
            Outcome::Written(mut written) => {
                if written.live.is_empty() {
                    written.created = false;
                }
                Ok(WriteResponse::new(written, &secrets.signing(), &key, consistency))
            }
            outcome => Err(service.write_error(&key, outcome)),
        };
        OperationReply::Write(Reply { result, consistency, condition: None, explanation: None })
    }
}

/// Returns the key and the most bytes that an operation stores, unless it stores none.
fn stored_bytes((key, operation): &(Key, KeyOperation)) -> Option<(&Key, usize)> {
    match operation {
        KeyOperation::Put(content) => Some((key, content.bytes())),
        KeyOperation::Patch(change) => Some((key, change.patch.bytes())),
        KeyOperation::Increment { .. } => Some((key, MAX_COUNTER_BYTES)),
        KeyOperation::Get | KeyOperation::Delete | KeyOperation::Touch(_) => None,
    }
}

/// Aborts this node's transactions whose credentials have ended, or no longer allow writes to their exclusive prefix. They
/// would otherwise keep memory and locks for up to their `ttl`. Never returns.
pub async fn abort_revoked_transactions(service: &KeyValueService) {
    let run =
        |operation| service.core().execute_strong(StrongCommand::new(operation, service.config().defaults.timeout_ms));
    let is_revoked = |open: &OpenTransaction| {
        let credential = Credential::from_recorded(&open.credential);
        match &open.exclusive {
            // A visitor must not lock out others beyond the end of its token.
            Some(prefix) => {
                let caller = service.authenticator().resolve(&credential, service.now());
                !caller.has_role(Role::Read) || caller.authorize(Role::Write, prefix.as_bytes()).is_err()
            }
            None => !service.authenticator().resolve_owner(&credential, service.now()).has_role(Role::Read),
        }
    };
    loop {
        service.transaction_begins().notified().await;
        // The transaction appears only when its request has finished, which does not depend on its client.
        let mut last_use = Instant::now();
        while last_use.elapsed() <= Duration::from_millis(MAX_TIMEOUT_MS) {
            tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
            let open = match run(StrongOperation::ListLocal).await {
                Outcome::Strong(StrongOutcome::Open(open)) if open.is_empty() => continue,
                Outcome::Strong(StrongOutcome::Open(open)) => open,
                _ => Vec::new(),
            };
            last_use = Instant::now();
            // After a failure the transaction is listed again.
            let abort = |id| {
                StrongOperation::Continue(InteractiveRequest { id, user: None, operation: InteractiveOperation::Abort })
            };
            join_all(open.into_iter().filter(is_revoked).map(|open| run(abort(open.id)))).await;
        }
    }
}
