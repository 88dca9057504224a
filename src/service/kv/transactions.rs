//! Interactive transactions. Their gets and writes are ordinary operations that name the transaction.

use super::authorization::KeyAccess;
use super::calls::Calls;
use super::error::{ServiceError, failed, unexpected};
use super::key_value::KeyValueService;
use super::request::RequestOptions;
use super::space;
use crate::auth::{ACCESS_CHECK_INTERVAL, Caller, Credential};
use dunlin_api::Role;
use dunlin_core::replication::{
    Explanation, Failure, IdempotencyKey, InteractiveOperation, InteractiveRequest, OpenTransaction, OtherWriters,
    Outcome, Session, StrongCommand, StrongOperation, StrongOutcome, TransactionId,
};
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_runtime::usage::{Charge, with_charges};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum default timeout for beginning an exclusive transaction, which may lock its prefix in every partition.
const EXCLUSIVE_TIMEOUT_MS: u64 = 10_000;

/// Executes the transaction requests of one caller.
#[derive(Debug)]
pub struct Transactions<'a> {
    service: &'a KeyValueService,
    caller: &'a Caller,
    calls: Calls<'a>,
    timeout_ms: Option<u64>,
    idempotency_key: Option<IdempotencyKey>,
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
        let calls = Calls::new(service, caller, options.explain.unwrap_or_default());
        Transactions { service, caller, calls, timeout_ms: options.timeout_ms, idempotency_key: None }
    }

    /// Makes a commit safe to repeat, if there is a `key`.
    #[must_use]
    pub fn with_idempotency_key(self, key: Option<IdempotencyKey>) -> Self {
        Transactions { idempotency_key: key, ..self }
    }

    /// Returns the calls that the request has made, even if it has failed. Requires the option `explain`.
    pub fn into_explanation(self) -> Option<Explanation> {
        self.calls.into_explanation()
    }

    /// Starts an interactive transaction that expires after `ttl_ms` without use. An `exclusive` prefix requires the
    /// `write` role for all its keys, and the transaction is aborted if the caller loses that role.
    pub async fn begin(
        &self,
        ttl_ms: u64,
        exclusive: Option<(KeyPrefix, OtherWriters)>,
        prefetch: BTreeSet<Key>,
    ) -> Result<TransactionId, ServiceError> {
        prefetch.iter().try_for_each(|key| KeyAccess::new(self.service, self.caller).authorize_key(Role::Read, key))?;
        let mut timeout_ms = self.timeout_ms();
        if let Some((prefix, writers)) = &exclusive {
            // Paused writes keep their quota charges, and so delay all other visitors of the namespace.
            if self.caller.is_scoped() && matches!(writers, OtherWriters::Wait) {
                self.caller.authorize(Role::Admin, prefix.as_bytes())?;
            }
            KeyAccess::new(self.service, self.caller).authorize_prefix(Role::Write, prefix.as_bytes())?;
            let allowed_ms = self.timeout_ms.unwrap_or(timeout_ms.max(EXCLUSIVE_TIMEOUT_MS));
            let core = self.service.core();
            let switched = core.consistency().await_switch(&[prefix.as_bytes()], allowed_ms).await;
            timeout_ms = switched.map_err(|failure| failed(failure, core, None))?;
        }
        let user = self.caller.name().to_owned();
        let prefetch = prefetch.into_iter().map(|key| self.service.place(key)).collect();
        let credential = self.caller.credential().to_string();
        self.service.transaction_begins().notify_one();
        match self.calls.run(StrongOperation::Begin { user, credential, ttl_ms, exclusive, prefetch }, timeout_ms).await
        {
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
        let operation = self.within(id, operation);
        let outcome = with_charges(charges, self.calls.run(operation, self.timeout_ms())).await;
        if step == TransactionStep::Commit {
            self.service.metrics().count_quorum("transaction", &outcome);
        }
        self.depth(outcome)
    }

    /// Discards all levels of a transaction. An admin may abort the transactions of other users.
    pub async fn abort(&self, id: TransactionId) -> Result<(), ServiceError> {
        let request = InteractiveRequest { id, user: self.restricted_to(), operation: InteractiveOperation::Abort };
        self.depth(self.calls.run(StrongOperation::Continue(request), self.timeout_ms()).await).map(drop)
    }

    /// Lists the caller's open transactions on all reachable nodes. An admin gets those of all users.
    pub async fn list(&self) -> Result<Vec<OpenTransaction>, ServiceError> {
        let user = self.restricted_to();
        match self.calls.run(StrongOperation::ListOpen, self.timeout_ms()).await {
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
        let list = if self.records_commit()? {
            InteractiveOperation::ListSizesOrFence
        } else {
            InteractiveOperation::ListSizes
        };
        match core.execute_strong(StrongCommand::new(self.within(id, list), self.timeout_ms())).await {
            Outcome::Strong(StrongOutcome::Sizes(sizes)) => {
                sizes.iter().try_for_each(|(key, _)| rules.restores.check_key(self.caller, key.as_bytes()))?;
                let writes: Vec<_> = sizes.iter().filter_map(|(key, bytes)| Some((key, (*bytes)?))).collect();
                let charges = space::charge_commit(&self.calls, writes, self.timeout_ms()).await?;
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

    /// Addresses an operation to one of the caller's transactions.
    fn within(&self, id: TransactionId, operation: InteractiveOperation) -> StrongOperation {
        StrongOperation::Continue(Session { id, user: self.caller.name().to_owned() }.request(operation))
    }

    /// Returns the only user whose transactions the caller may see, or `None` for an admin.
    fn restricted_to(&self) -> Option<String> {
        self.caller.authorize(Role::Admin, b"").is_err().then(|| self.caller.name().to_owned())
    }

    /// Returns whether a commit has an idempotency record. A caller that can only read must not store records.
    fn records_commit(&self) -> Result<bool, ServiceError> {
        Ok(self.idempotency_key.is_some() && self.caller.grants()?.iter().any(|grant| grant.role >= Role::Write))
    }

    fn timeout_ms(&self) -> u64 {
        self.timeout_ms.unwrap_or(self.service.config().defaults.timeout_ms)
    }

    fn depth(&self, outcome: Outcome) -> Result<usize, ServiceError> {
        match outcome {
            Outcome::Strong(StrongOutcome::Depth(depth)) => Ok(depth),
            other => Err(unexpected(other, self.service.core())),
        }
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
