"""Exceptions, with one class for each error `code` of the HTTP API.

Three classes determine how to react: `InvalidRequest` fails again if retried, `Unavailable` is safe to retry, and
`OutcomeUnknown` means that a write may have been applied.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar


class DunlinError(Exception):
    """Base class of all request errors."""

    code: str = ""
    """The error code of the HTTP API."""

    by_code: ClassVar[dict[str, type[DunlinError]]] = {}
    """The exception class for each error code."""

    def __init__(self, detail: str, *, status: int | None = None, members: Mapping[str, Any] | None = None) -> None:
        super().__init__(detail)
        self.status = status
        """The HTTP status, or `None` if there was no response."""
        self.members: Mapping[str, Any] = members or {}
        """The fields of the problem response, such as `required`, `acks`, `limit` and `allowed`."""

    def __init_subclass__(cls, code: str = "") -> None:
        super().__init_subclass__()
        if code:
            cls.code = code
            DunlinError.by_code[code] = cls


class InvalidRequest(DunlinError):
    """The request is invalid and had no effect. `members["allowed"]`, if present, describes valid input."""


class KeyEmpty(InvalidRequest, code="key_empty"):
    """The key is empty."""


class KeyTooLong(InvalidRequest, code="key_too_long"):
    """The key is longer than 1024 bytes."""


class KeyEncoding(InvalidRequest, code="key_encoding"):
    """The key was not percent-encoded correctly."""


class ParameterUnknown(InvalidRequest, code="parameter_unknown"):
    """The node does not support a parameter. It may be older than this client."""


class ParameterInvalid(InvalidRequest, code="parameter_invalid"):
    """A parameter is out of range, for example `w` above the replication factor."""


class TokenInvalid(InvalidRequest, code="token_invalid"):
    """The context token is malformed, or belongs to another key or cluster."""


class RequestMalformed(InvalidRequest, code="request_malformed"):
    """The request body could not be parsed."""


class ValueTooLarge(InvalidRequest, code="value_too_large"):
    """The value is longer than `members["limit"]` bytes."""


class LengthRequired(InvalidRequest, code="length_required"):
    """The request has no content length. A proxy may have modified it."""


class NotAcceptable(InvalidRequest, code="not_acceptable"):
    """The value's content type does not match the `Accept` header."""


class MethodNotAllowed(InvalidRequest, code="method_not_allowed"):
    """The endpoint does not support the HTTP method."""


class NotStrong(InvalidRequest, code="not_strong"):
    """A transaction, lock or touch uses an eventual key, or an increment uses an eventual key that is no counter."""


class NoHistory(InvalidRequest, code="no_history"):
    """The key or the prefix is not within one namespace with a history."""


class TransactionTooLarge(InvalidRequest, code="transaction_too_large"):
    """The transaction exceeds `members["limit"]` keys, bytes or levels."""


class DigestMismatch(InvalidRequest, code="digest_mismatch"):
    """The body of the request differs from its digest header. Nothing was written."""


class MediaTypeUnsupported(InvalidRequest, code="media_type_unsupported"):
    """The content type of a patch is not that of a JSON Merge Patch or a JSON Patch."""


class EncodingUnsupported(InvalidRequest, code="encoding_unsupported"):
    """The request has a `Content-Encoding`, but its body is not a value."""


class ExpectationFailed(InvalidRequest, code="expectation_failed"):
    """The request has an `Expect` header other than `100-continue`."""


class IdempotencyKeyReused(InvalidRequest, code="idempotency_key_reused"):
    """A different request has used the same idempotency key. Nothing was written."""


class PartMissing(InvalidRequest, code="part_missing"):
    """The part numbers of an upload have a gap. The upload stays open."""


class RangeNotSatisfiable(InvalidRequest, code="range_not_satisfiable"):
    """The requested range starts after the end of the value."""


class ValueIncomplete(DunlinError, code="value_incomplete"):
    """The cluster has lost a part of a large value, for example after a restore from node backups."""


class InternalError(DunlinError, code="internal_error"):
    """The request has met a bug in the server. Nothing was written."""


class ValueOmitted(DunlinError):
    """A value was too large for the response that lists it. Read it with `stream` or `get_file`."""


class ValuesSkipped(DunlinError, code="values_skipped"):
    """A query or a comparison could not examine a value. With `on_skipped`, a query returns a partial result."""


class HistoryGone(DunlinError, code="history_gone"):
    """The history no longer has all changes after the cursor or the start time. A retry cannot help."""


class LimitExceeded(DunlinError, code="limit_exceeded"):
    """The cluster has reached its limit on tokens, users, namespaces, certificates or tickets."""


class NamespaceNotEmpty(DunlinError, code="namespace_not_empty"):
    """A prefix that has keys cannot become strong, or get a type or partition keys."""


class ConfirmationRequired(DunlinError, code="confirmation_required"):
    """The change of a namespace would lose data, and was not made. `force=True` confirms it."""


class WrongType(DunlinError, code="wrong_type"):
    """The key is a counter, which takes only increments and deletes, or has data and cannot be locked.

    Nothing was written.
    """


class KeyIsLock(DunlinError, code="key_is_lock"):
    """The key is a held lock, which cannot be read or changed as a value. Nothing was written."""


class NotIncrementable(DunlinError, code="not_incrementable"):
    """The value, the field or the sum is not a decimal signed 64-bit integer. Nothing was written."""


class TransactionConflict(DunlinError, code="transaction_conflict"):
    """A key changed after the transaction had read it. Nothing was written, so run the transaction again."""


class PatchFailed(DunlinError, code="patch_failed"):
    """The value is not JSON, or lacks a path that the patch needs. Nothing was written."""


class PatchTestFailed(PatchFailed, code="test_failed"):
    """A `test` operation of a JSON Patch has found another value. Nothing was written."""


class TransactionNotFound(DunlinError, code="transaction_not_found"):
    """The transaction has expired or was lost with its node. Nothing was written."""


class Locked(DunlinError, code="locked"):
    """An exclusive transaction has made the key read-only. Nothing was written."""


class LockHeld(DunlinError, code="lock_held"):
    """Another caller held a lock for the whole waiting time, or the caller itself already holds it."""


class LockLost(DunlinError, code="lock_lost"):
    """A lock expired or was deleted before its block ended, so another client may have held it too."""


class Unauthenticated(DunlinError, code="unauthenticated"):
    """Credentials are missing or invalid."""


class Forbidden(DunlinError, code="forbidden"):
    """The credentials do not permit the operation."""


class NotFound(DunlinError, code="not_found"):
    """The key has no value."""


class SiblingsFound(DunlinError, code="siblings"):
    """A key has several values where one was expected, or a write would exceed the sibling limit."""


class PreconditionFailed(DunlinError, code="precondition_failed"):
    """The `only_if` condition is false. Nothing was written."""


class PreconditionRequired(DunlinError, code="precondition_required"):
    """The key's namespace requires `context` or `only_if` on writes."""


class RequestTimeout(DunlinError, code="request_timeout"):
    """The value was sent too slowly. Nothing was written."""


class QuotaExceeded(DunlinError, code="quota_exceeded"):
    """The namespace has reached its quota. Nothing was written. Reads and deletes still work."""


class DiskFull(DunlinError, code="disk_full"):
    """The nodes have no disk space for puts. Nothing was written. Deletes still work."""


class Unavailable(DunlinError):
    """Nothing was written, so a retry is safe. Raised after the client has retried for `retry_for` seconds."""


class TooFewReplicas(Unavailable, code="too_few_replicas"):
    """Fewer than `r` or `w` replicas are reachable."""


class Overloaded(Unavailable, code="overloaded"):
    """The node is overloaded."""


class NotReady(Unavailable, code="not_ready"):
    """The node is starting or stopping."""


class TooManyRequests(Unavailable, code="too_many_requests"):
    """The node has too many pending password checks or open transactions."""


class Unreachable(Unavailable):
    """The client could not connect to a node."""


class Misdirected(Unavailable):
    """A URL does not lead to the cluster's API, but for example to another web server. Nothing was written."""


class WrongCluster(Misdirected, code="wrong_cluster"):
    """A URL leads to another cluster, or the URLs disagree on the cluster. Nothing was written."""


class OutcomeUnknown(DunlinError, code="outcome_unknown"):
    """The request timed out or the connection broke. A write may or may not have been applied.

    Read the key before writing again, or set `repeat_writes` if applying the write twice is harmless. A call with an
    `idempotency_key` is safe to repeat for ten minutes.
    """


def from_answer(status: int, members: Mapping[str, Any]) -> DunlinError:
    """Returns the exception for an error response.

    A 5xx response without an error code comes from a proxy, which may have forwarded the request, so its outcome is
    unknown.
    """
    code, detail = members.get("code"), str(members.get("detail", ""))
    if not isinstance(code, str):
        kind = OutcomeUnknown if status >= 500 else DunlinError
        return kind(f"HTTP status {status} without a Dunlin error code", status=status, members=members)
    error = DunlinError.by_code.get(code, DunlinError)(detail or code, status=status, members=members)
    error.code = code
    return error
