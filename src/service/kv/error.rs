//! Errors of the key-value service.

use crate::auth::AccessDenied;
use crate::usage::QuotaError;
use dunlin_api::Blocked;
use dunlin_core::large::UploadError;
use dunlin_core::replication::{Failure, Outcome};
use dunlin_model::causal::TokenError;
use dunlin_model::filter::PatternError;
use dunlin_runtime::handle::CoreHandle;

/// The reason that a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The caller may not access the key.
    #[error(transparent)]
    AccessDenied(#[from] AccessDenied),
    /// A context token failed verification.
    #[error(transparent)]
    InvalidToken(#[from] TokenError),
    /// A write has both an `if_match` and an `if_none_match` condition.
    #[error("a write cannot have both If-Match and If-None-Match")]
    ConflictingConditions,
    /// The namespace has `blind_writes = "reject"` and the write has neither a context nor a condition.
    #[error("this namespace requires a context or a condition on every write")]
    ContextRequired,
    /// The namespace has `blind_writes = "sibling"` and the delete has neither a context nor a condition.
    #[error("in this namespace a delete without a context would have no effect")]
    DeleteWithoutContext,
    /// A request for a strong key has this parameter, which applies only to eventual keys.
    #[error("{0} does not apply to strong keys, which always use a majority of the replicas")]
    QuorumOfStrongKey(&'static str),
    /// An operation of a one-shot transaction has a context or a condition.
    #[error("an operation of a transaction cannot have context, if_match or if_none_match; add a comparison to \"if\"")]
    ConditionInBranch,
    /// The request would store a value or an expiry in a counter.
    #[error(
        "the key is a counter; change it with the operation increment in POST /batch or with `dunlin increment`, or delete it. PUT with ?reset=true replaces its sum and its expiry"
    )]
    WriteOfCounter,
    /// A client's value for a strong key has the content type of locks.
    #[error("the content type application/vnd.dunlin.lock is reserved for locks; take one with POST /locks/acquire")]
    ReservedContentType,
    /// A transaction uses a counter.
    #[error(
        "a counter is not strong, so it cannot be part of a transaction; use POST /batch, or increment a strong key"
    )]
    CounterInTransaction,
    /// An increment of a counter has a field.
    #[error("the key is a counter, which has no fields; omit field, or increment another key")]
    FieldOfCounter,
    /// The request has an idempotency key, which cannot be honored for this reason.
    #[error("{0}")]
    IdempotencyUnsupported(&'static str),
    /// The reset of a counter is invalid for this reason.
    #[error("reset {0}")]
    InvalidReset(&'static str),
    /// The request cannot add a sibling.
    #[error(
        "as_sibling needs a strong key, no context or condition, and cluster version 6; see `dunlin cluster upgrade`"
    )]
    InvalidSibling,
    /// The value exceeds the size limit.
    #[error("the value exceeds the limit of {limit} bytes")]
    ValueTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// A request for an upload or for the chunks of a value failed.
    #[error(transparent)]
    Upload(#[from] UploadError),
    /// The caller has too many open uploads.
    #[error("too many uploads are open; complete or abort some. Those that are idle for ten minutes are discarded")]
    TooManyUploads,
    /// The quota of a namespace does not allow the write.
    #[error(transparent)]
    Quota(#[from] QuotaError),
    /// The condition of a write is false. Nothing was written.
    #[error("the If-Match or If-None-Match condition is false for the current ETag; nothing was written")]
    PreconditionFailed {
        /// A token for the current state of the key. Its context is empty because no value was returned.
        etag: String,
    },
    /// The core could not complete the request.
    #[error("the request failed: {failure:?}")]
    Failed {
        /// The failure reported by the core.
        failure: Failure,
        /// The name of the node that a write was forwarded to, if that node did not respond.
        coordinator: Option<String>,
        /// After a write exceeded a sibling limit: a token for the current state of the key that covers no sibling.
        context: Option<String>,
    },
    /// The core was not ready while a layout change waits for nodes that are down. Nothing was written.
    #[error("the node is not ready to serve these keys, and a change of a namespace or of the layout is {0}")]
    ChangeBlocked(Blocked),
    /// A regular expression of a listing's filter does not compile.
    #[error(transparent)]
    InvalidPattern(#[from] PatternError),
    /// A query may lack matches, and its request does not allow that.
    #[error(
        "the query cannot examine at least {0} of the values, because they are above 1 MiB, compressed or invalid JSON; \
         narrow its prefix, or accept a partial result with allow_skipped"
    )]
    ValuesSkipped(usize),
    /// A query is ordered by a field that has no index for its whole prefix.
    #[error("order_by needs an index on the field that covers the whole prefix; create it with `{command}`")]
    IndexRequired {
        /// The command that adds the index.
        command: String,
    },
    /// The limit on concurrent listings is reached.
    #[error("too many listings are in progress on this node")]
    TooManyListings,
    /// The filter of a query was not evaluated within the timeout.
    #[error("the conditions could not be evaluated within the timeout; simplify them, or raise the timeout")]
    FilterTimeout,
    /// The values in the response to a batch would exceed their limit.
    #[error("the values in this batch response exceed {limit} bytes; send the operations on this key separately")]
    ResponseFull {
        /// The limit in bytes.
        limit: usize,
    },
    /// The batches in progress have used up the memory for their values.
    #[error("the node has no memory left for the values of batches; send the operations on this key separately")]
    NoMemoryForValues,
    /// A write of a batch has not run, because it would have passed an operation that must be repeated.
    #[error("this write was not executed, because an earlier operation on its key has timed out; repeat both")]
    EarlierTimeout,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The core returned an outcome of the wrong kind, which is a bug.
    #[error("internal error: the outcome does not match the request")]
    UnexpectedOutcome {
        /// Whether a write may have been applied.
        in_doubt: bool,
    },
}

/// Wraps a failure of the core, and names the nodes that may have caused it.
pub(super) fn failed(failure: Failure, core: &CoreHandle, context: Option<String>) -> ServiceError {
    if failure == Failure::NotReady
        && let Some(blocked) = core.status().layout_blocked.clone()
    {
        return ServiceError::ChangeBlocked(blocked);
    }
    let coordinator = match &failure {
        Failure::OutcomeUnknown { coordinator, .. } => coordinator.map(|node| core.status().name_of(node)),
        _ => None,
    };
    ServiceError::Failed { failure, coordinator, context }
}

/// Returns the error for an outcome that is not the success that a request expects.
pub(super) fn unexpected(outcome: Outcome, core: &CoreHandle) -> ServiceError {
    match outcome {
        Outcome::Failed(failure) => failed(failure, core, None),
        _ => ServiceError::UnexpectedOutcome { in_doubt: false },
    }
}
