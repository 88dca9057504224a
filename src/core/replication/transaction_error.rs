//! Why a request for strong keys was refused.

use dunlin_model::base::{Key, KeyPrefix, shortened_key};
use dunlin_model::filter::PatchError;
use serde::{Deserialize, Serialize};

/// Why a transaction, or a write that conflicts with one, was refused. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransactionError {
    /// A key or prefix is not in a strong namespace.
    #[error("\"{}\" is not in a strong namespace", shortened_key(.0.as_bytes()))]
    NotStrong(KeyPrefix),
    /// An exclusive transaction of another client covers the key.
    #[error("an exclusive transaction has made the prefix \"{}\" read-only", shortened_key(.0.as_bytes()))]
    Locked(KeyPrefix),
    /// Other transactions held a key until the timeout.
    #[error("the keys could not be locked within the timeout; other transactions may hold them")]
    Contended,
    /// A key changed after the transaction had read it, or the transaction lost its exclusive prefix.
    #[error("the transaction conflicts with another write; nothing was written, so run it again")]
    Conflict,
    /// The transaction has ended or expired, was lost with its node, or belongs to another user.
    #[error("the transaction does not exist; it has ended or expired, or its node has restarted")]
    NotFound,
    /// An increment found a value that is not a decimal signed 64-bit integer, or its result is not one.
    #[error(
        "the value of \"{}\" is not a decimal signed 64-bit integer, or would overflow; nothing was written",
        shortened_key(.0.as_bytes())
    )]
    NotIncrementable(KeyPrefix),
    /// The node that holds the transaction cannot be reached.
    #[error("the node that holds the transaction is unreachable; repeat the request, or run a new transaction")]
    Unreachable,
    /// A listing is not within the transaction's exclusive prefix.
    #[error("a transaction can list only keys under its exclusive prefix")]
    NotExclusive,
    /// The transaction exceeds [`MAX_TRANSACTION_KEYS`](dunlin_model::base::limits::MAX_TRANSACTION_KEYS).
    #[error("the transaction involves too many keys")]
    TooManyKeys,
    /// The transaction exceeds [`MAX_TRANSACTION_BYTES`](dunlin_model::base::limits::MAX_TRANSACTION_BYTES).
    #[error("the values of the transaction are too large in total")]
    TooManyBytes,
    /// A value exceeds [`MAX_TRANSACTION_VALUE_BYTES`](dunlin_model::base::limits::MAX_TRANSACTION_VALUE_BYTES).
    #[error("the value is too large for a transaction")]
    ValueTooLarge,
    /// The transaction exceeds [`MAX_TRANSACTION_DEPTH`](dunlin_model::base::limits::MAX_TRANSACTION_DEPTH).
    #[error("the transaction is nested too deeply")]
    TooDeep,
    /// The user has reached its share of the limit on the number or the total size of open transactions.
    #[error("too many transactions are open")]
    TooManyOpen,
    /// At the commit, the user no longer has write access to a key that the transaction has written.
    #[error("the caller no longer has the write role for all written keys, so the transaction was aborted")]
    Forbidden,
    /// A patch does not apply to the value of this strong or eventual key.
    #[error("cannot change \"{key}\", so nothing was written: {1}", key = shortened_key(.0.as_bytes()))]
    Patch(KeyPrefix, Box<PatchError>),
    /// The idempotency record belongs to another request.
    #[error(
        "the idempotency key was used for a different request, or before a restore of its keys; nothing was written"
    )]
    IdempotencyKeyReused,
    /// The idempotency record exceeds its limit, or does not fit into a register together with the changes.
    #[error(
        "the values that the request returns are too large to record, which under a quota or in in-memory mode means above \
         32 KiB; omit the idempotency key, or use a new one for a request that returns less"
    )]
    OutcomeTooLarge,
    /// The request needs the value of a key that has several.
    #[error(
        "\"{}\" has concurrent values, so nothing was written; read it, and put the merged value with the returned context",
        shortened_key(.0.as_bytes())
    )]
    Siblings(KeyPrefix),
    /// A [`super::Comparison::Where`] names a value that queries cannot examine, or a write would destroy a value that
    /// was too large for the result of an earlier get.
    #[error(
        "this request cannot examine or return the value of \"{}\", because it is above 1 MiB, compressed or invalid JSON; nothing was written",
        shortened_key(.0.as_bytes())
    )]
    Opaque(KeyPrefix),
    /// The conditions exceed [`dunlin_model::base::limits::MAX_EXAMINED_BYTES`].
    #[error("the conditions of the transaction examine too many bytes, or a regular expression is too slow")]
    TooExpensive,
    /// No single history covers all keys with this prefix.
    #[error("\"{}\" is not within a namespace that has a history", shortened_key(.0.as_bytes()))]
    NoHistory(KeyPrefix),
    /// The history no longer has all changes from the start of a query on.
    #[error(
        "the history no longer has all changes since then, because they are older than its retention, or from before it \
         was turned off, restored or recovered; copy the keys again, and continue from a new cursor"
    )]
    HistoryGone,
    /// The request reads or changes a lock as if it were data. Sent to peers from cluster version 6 on.
    #[error(
        "\"{}\" is a held lock, which cannot be read or changed as a value; use a separate key for the data. A listing shows \
         the holder, and deleting the key ends the lock",
        shortened_key(.0.as_bytes())
    )]
    IsLock(KeyPrefix),
}

impl TransactionError {
    pub(crate) fn of_patch(key: &Key, error: PatchError) -> TransactionError {
        TransactionError::Patch(KeyPrefix::new(key.as_bytes()), Box::new(error))
    }
}
