//! How a request reaches an eventual key, a strong key, or a key in a transaction.

use super::error::{ServiceError, failed};
use super::request::RequestOptions;
use crate::auth::Caller;
use dunlin_api::Consistency;
use dunlin_core::replication::{
    Command, Failure, InteractiveOperation, InteractiveRequest, Outcome, StrongCommand, StrongOperation, TransactionId,
};
use dunlin_model::base::{ClusterVersion, Key, WallTime};
use dunlin_runtime::handle::{ConsistencyMap, CoreHandle, KeySchema};

/// Fails unless a write of each of `keys` can have an idempotency key.
pub fn check_idempotent<'k>(
    schemas: &ConsistencyMap,
    keys: impl IntoIterator<Item = &'k Key>,
) -> Result<(), ServiceError> {
    for key in keys {
        if schemas.is_counter(key.as_bytes()) {
            return Err(ServiceError::IdempotencyUnsupported(
                "it cannot protect a convergent counter; increment another key",
            ));
        }
        if !schemas.has_updates() && schemas.of(key.as_bytes()) == Consistency::Eventual {
            return Err(ServiceError::IdempotencyUnsupported(
                "it needs strong keys until `dunlin cluster upgrade` has run",
            ));
        }
    }
    Ok(())
}

/// Fails unless all nodes understand the request field `name`, which cluster version 5 has introduced.
pub(super) fn check_upgraded(core: &CoreHandle, name: &'static str) -> Result<(), ServiceError> {
    if core.consistency().has_version(ClusterVersion::V5) {
        Ok(())
    } else if core.consistency().is_outdated() {
        Err(failed(Failure::NotReady, core, None))
    } else {
        Err(ServiceError::FieldNeedsUpgrade(name))
    }
}

/// Returns the time at which the front end evaluates expiry. For a strong key only the core does, because this node's
/// clock could hide a value that another node still returns (strong-expiry rule).
pub(super) fn expiry_time(consistency: Consistency, now: WallTime) -> WallTime {
    match consistency {
        Consistency::Eventual => now,
        Consistency::Strong => WallTime(0),
    }
}

/// An interactive transaction, and the caller that uses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Session {
    id: TransactionId,
    user: String,
}

impl Session {
    pub(super) fn new(id: TransactionId, caller: &Caller) -> Session {
        Session { id, user: caller.name().to_owned() }
    }

    pub(super) async fn run(&self, core: &CoreHandle, operation: InteractiveOperation, timeout_ms: u64) -> Outcome {
        core.execute_strong(StrongCommand::new(self.operation(operation), timeout_ms)).await
    }

    /// Addresses an operation to this transaction.
    pub(super) fn operation(&self, operation: InteractiveOperation) -> StrongOperation {
        StrongOperation::Continue(InteractiveRequest { id: self.id, user: Some(self.user.clone()), operation })
    }
}

/// How a request for one key is executed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Mode {
    Eventual,
    Strong,
    Transaction(Session),
}

impl Mode {
    /// Fails if the request has an option that does not apply to its key.
    pub(super) fn of(
        core: &CoreHandle,
        caller: &Caller,
        key: &Key,
        options: &RequestOptions,
    ) -> Result<Mode, ServiceError> {
        Mode::with_schema(core.consistency().schema_of(key.as_bytes()), caller, options)
    }

    /// Like [`Self::of`], for a key whose schema is known.
    #[inline]
    pub(super) fn with_schema(
        schema: KeySchema,
        caller: &Caller,
        options: &RequestOptions,
    ) -> Result<Mode, ServiceError> {
        let mode = match (options.transaction, schema.consistency) {
            (Some(_), _) if schema.is_counter => return Err(ServiceError::CounterInTransaction),
            (Some(id), _) => Mode::Transaction(Session::new(id, caller)),
            (None, Consistency::Strong) => Mode::Strong,
            (None, Consistency::Eventual) => return Ok(Mode::Eventual),
        };
        options.check_strong()?;
        Ok(mode)
    }

    pub(super) fn consistency(&self) -> Consistency {
        match self {
            Mode::Eventual => Consistency::Eventual,
            Mode::Strong | Mode::Transaction(_) => Consistency::Strong,
        }
    }

    /// Executes a command for a strong key.
    pub(super) async fn execute(&self, core: &CoreHandle, mut command: Box<Command>) -> Outcome {
        let switched = core.consistency().await_switch(&[command.key.as_bytes()], command.options.timeout_ms).await;
        command.options.timeout_ms = match switched {
            Ok(timeout_ms) => timeout_ms,
            Err(failure) => return Outcome::Failed(failure),
        };
        let Mode::Transaction(session) = self else { return core.execute(command).await };
        let Command { key, operation, options } = *command;
        let operation = session.operation(InteractiveOperation::Key(key, operation));
        core.execute_strong(StrongCommand { operation, timeout_ms: options.timeout_ms, explain: options.explain }).await
    }
}

/// Returns the error for an outcome that is not the success that a request expects.
pub(super) fn unexpected(outcome: Outcome, core: &CoreHandle) -> ServiceError {
    match outcome {
        Outcome::Failed(failure) => failed(failure, core, None),
        _ => ServiceError::UnexpectedOutcome { in_doubt: false },
    }
}
