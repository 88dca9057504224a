"""The client operations, as generators of HTTP requests."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from typing import Any, Literal
from urllib.parse import quote, unquote_to_bytes, urlencode

from . import errors
from ._batch_call import BatchCall
from ._batches import BATCH_CONCURRENCY
from ._delivery import (
    MAX_BACKOFF_SECONDS,
    Nodes,
    Options,
    Request,
    Response,
    Steps,
    deliver,
    fetch_namespaces,
)
from ._idempotency import MAX_VALUE_BYTES, IdempotencyKey
from ._listing import Listing
from ._process import current_process, current_signal_handler
from ._quorums import check_strong_quorums
from ._translation import (
    batch_item_of,
    body_of,
    comparison_of,
    conditions,
    context_of,
    entry_of,
    entry_of_result,
    key_of,
    milliseconds,
    patch_text,
    path_of,
    put_attributes,
    result_of,
    revision_of,
    sibling_of_response,
    ttl_field,
    written,
)
from ._watch import Prefixes, prefix_list
from .values import (
    Compare,
    Condition,
    Delete,
    Entry,
    Get,
    Head,
    Increment,
    Operation,
    Patch,
    Put,
    Result,
    Touch,
    Ttl,
    TxnResult,
    Written,
    key_bytes,
    key_text,
    shown_key,
)

ENVELOPE = "application/vnd.dunlin.siblings+json"

PAGE_ITEMS = 1000
"""Keys per listing page, which is the server's maximum."""

MAX_COMBINED_BYTES = 8 << 10
"""The longest value of a put that shares a batch with concurrent calls. A longer one would delay those."""

DELETE_BATCH_KEYS = 128
"""Keys per batch when a prefix is deleted. The size of a batch determines how long a silent node delays it."""

READ_STATUSES = frozenset({200, 404, 409})
"""Statuses of a successful read: one value, no value, or siblings."""

PUT_STATUSES = frozenset({201, 204})

LISTINGS = frozenset({("GET", "/kv"), ("POST", "/query")})
"""The requests that list keys. They take no write quorum."""


class Overlaps:
    """Detects which requests and nested levels of a transaction run concurrently.

    A node has one stack of levels, so a rollback also discards the concurrent writes of other threads and tasks.
    """

    def __init__(self) -> None:
        self._running: set[object] = set()
        self._overlapped: set[object] = set()
        self.has_started_any = False

    def start(self, work: object, enclosing: frozenset[object]) -> None:
        """Records the start of a request or a level within the levels `enclosing`."""
        self.has_started_any = True
        self._running.add(work)
        concurrent = self._running - enclosing
        if len(concurrent) > 1:
            self._overlapped.update(concurrent)

    def finish(self, work: object) -> bool:
        """Records the end of a request or a level, and returns whether anything outside of it has run meanwhile."""
        self._running.discard(work)
        has_overlapped = work in self._overlapped
        self._overlapped.discard(work)
        return has_overlapped


@dataclass(frozen=True)
class OpenTransaction:
    """The state that the requests of an interactive transaction share."""

    id: str
    url: str | None
    """The node that began the transaction."""
    reads: list[bytes] | None
    """Collects the keys that are read. `None` unless a failed transaction is run again."""
    process: object = field(default_factory=current_process)
    signal_handler: object = field(default_factory=current_signal_handler)
    """The call of a signal handler that began the transaction, if any."""
    unfinished: set[object] = field(default_factory=set)
    """The nested levels and the writes whose effect is unknown. Each prevents the commit."""
    discarded: set[object] = field(default_factory=set)
    """The nested levels whose rollback has started."""
    access: set[Literal["read", "write"]] = field(default_factory=set)
    """The kinds of requests that have started."""
    overlaps: Overlaps = field(default_factory=Overlaps)
    enclosing: frozenset[object] = frozenset()
    """The nested levels that contain the caller. Only this field differs between the levels."""

    def track(self, request: Steps[Response], *, writes: bool) -> Steps[Response]:
        """Runs a request, and records it in `overlaps` and `unfinished`."""
        if self.enclosing & self.discarded:
            raise errors.TransactionNotFound("the nested block of this request has been discarded")
        self.overlaps.start(request, self.enclosing)
        self.access.add("write" if writes else "read")
        if writes:
            self.unfinished.add(request)
        try:
            response = yield from request
        except errors.DunlinError as error:
            if not isinstance(error, errors.OutcomeUnknown):
                self.unfinished.discard(request)
            raise
        finally:
            self.overlaps.finish(request)
        # A write that reaches the node after the rollback of its level becomes part of the outer level.
        if not self.enclosing & self.discarded:
            self.unfinished.discard(request)
        return response

    def check_process(self) -> None:
        """Raises `RuntimeError` in a process that has inherited the transaction."""
        if self.process != current_process():
            raise RuntimeError("the transaction belongs to the parent process: fork outside of its block")


@dataclass(frozen=True)
class Operations:
    """The operations, bound to a set of nodes and options."""

    nodes: Nodes
    options: Options
    transaction: ContextVar[OpenTransaction | None] = field(
        default_factory=lambda: ContextVar("dunlin_transaction", default=None)
    )
    """The transaction that is active in the current thread or task."""
    bound: OpenTransaction | None = None
    """The transaction that these operations belong to in every thread and task."""
    preferred: str | None = None
    """The URL of a node that is tried first."""
    delay: float = 0.0
    """Seconds to wait before each request."""
    fails_fast: bool = False
    """See `Request.fails_fast`."""
    idempotency_key: IdempotencyKey | None = None
    """The idempotency key of the one write that these operations are for."""
    protects_strong_keys: bool = True
    """Whether a conditional write, a patch or a write of a strong key gets an idempotency key automatically."""
    protects_all_keys: bool = False
    """Whether that also applies to plain writes of eventual keys, and to batches."""
    retries_operations: bool = True
    """Whether a batch repeats its failed operations. Otherwise the caller does."""

    def with_options(self, **changes: Any) -> Operations:
        """Returns the operations with different options."""
        return replace(self, options=replace(self.options, **changes))

    def with_idempotency_key(self, text: str | None) -> Operations:
        """Returns the operations for one write with the caller's idempotency key, if there is one."""
        if text is None:
            return self
        if self.active_transaction() is not None:
            raise ValueError("a write in a transaction takes no idempotency_key, because the commit has its own")
        return replace(self, idempotency_key=IdempotencyKey(text))

    def with_automatic_key(self, scope: bytes | None = None) -> Operations:
        """Returns the operations for one write, with a generated idempotency key unless the caller has given one."""
        return replace(self, idempotency_key=self.idempotency_key or self.nodes.automatic_keys.generate(scope))

    def active_transaction(self) -> OpenTransaction | None:
        """Returns the caller's transaction. A signal handler is not part of the transaction that it interrupts."""
        transaction = self.transaction.get()
        if self.bound is not None and self.bound.signal_handler is current_signal_handler():
            is_same = transaction is not None and transaction.id == self.bound.id
            transaction = transaction if is_same else self.bound
        if transaction is None or transaction.signal_handler is not current_signal_handler():
            return None
        transaction.check_process()
        return transaction

    def at_node_of(self, transaction: OpenTransaction) -> Operations:
        """Returns the operations for the requests of a transaction."""
        # A rerun on another node is faster than waiting for this one.
        operations = self if transaction.reads is None else self.with_options(retry_for=0.0)
        # The first attempt of a repeated write could arrive after a later write or a rollback.
        return replace(operations.with_options(repeat_writes=False), preferred=transaction.url)

    def is_strong(self, key: bytes) -> Steps[bool]:
        """Returns whether a key is strong, and true if no node tells."""
        strong_keys = self.nodes.strong_keys
        for url in self.nodes.ordered() if strong_keys.includes(key) is None else ():
            answer = yield from fetch_namespaces(url, self.nodes, self.options.timeout)
            if answer.status is not None:
                break
            self.nodes.failed(url)
        return strong_keys.includes(key) is not False

    def get(self, key: str | bytes) -> Steps[Entry]:
        """Reads a key."""
        raw = key_bytes(key)
        response = yield from self.send("GET", path_of(raw), results=READ_STATUSES, key=raw, combines=True)
        if response.result is not None:
            return entry_of_result(key, response.result)
        if response.status == 409 and response.json().get("truncated"):
            # The envelope has a higher size limit than the 409 response.
            response = yield from self.send("GET", path_of(key), headers={"accept": ENVELOPE}, results=READ_STATUSES)
            return entry_of(response.json())
        if response.status == 409:
            return entry_of(response.json())
        siblings = (sibling_of_response(response),) if response.status == 200 else ()
        context, revision = context_of(response), revision_of(response)
        return Entry(key_text(key), context, siblings, revision=revision, _is_absent=not siblings)

    def head(self, key: str | bytes) -> Steps[Head]:
        """Reads a key's context and metadata."""
        newest = yield from self.send("HEAD", path_of(key), {"resolve": "newest"}, results=READ_STATUSES | {422})
        if newest.status == 422:
            # The response to a HEAD has no error code.
            raise errors.from_answer(422, {"code": "key_is_lock", "detail": f"{shown_key(key)} is a held lock"})
        if newest.status == 404:
            return Head(key_text(key), context_of(newest), 0, _is_absent=True)
        siblings = int(newest.headers.get("dunlin-siblings", "1"))
        # With resolve=newest, the context may cover only the newest value.
        covering = newest if siblings == 1 else (yield from self.send("HEAD", path_of(key), results=READ_STATUSES))
        attributes = sibling_of_response(newest)
        return Head(
            key=key_text(key),
            context=context_of(covering),
            siblings=siblings,
            size=int(newest.headers.get("content-length", "0")),
            content_type=attributes.content_type,
            metadata=attributes.metadata,
            modified=attributes.modified,
            expires_at=attributes.expires_at,
            headers=attributes.headers,
        )

    def put(self, put: Put, body: bytes) -> Steps[Written]:
        """Writes `body`, the encoded value of `put`, in one request."""
        headers, ttl = put_attributes(put)
        key = key_bytes(put.key)
        path, is_small = path_of(key), len(body) <= MAX_COMBINED_BYTES
        response = yield from self.send("PUT", path, ttl, headers, body, PUT_STATUSES, key=key, combines=is_small)
        return written(put.key, response)

    def post(self, prefix: str | bytes | None, put: Put) -> Steps[Written]:
        """Writes a value under a generated key. `put.key` is ignored."""
        headers, ttl = put_attributes(put)
        parameters: dict[str, Any] = dict(ttl)
        if prefix is not None:
            parameters["prefix"] = key_bytes(prefix)
        # A second attempt would generate a second key.
        once = self.with_options(repeat_writes=False)
        body = body_of(put.value)
        response = yield from once.send("POST", "/kv", parameters, headers, body, frozenset({201}), prefix=prefix or "")
        return written(key_of(response.json()), response)

    def patch(self, patch: Patch) -> Steps[Entry]:
        """Changes a JSON value."""
        body = patch_text(patch)
        kind = "merge" if body.lstrip().startswith(b"{") else "json"
        headers = {"content-type": f"application/{kind}-patch+json", **conditions(patch)}
        once = self.with_options(repeat_writes=False)
        response = yield from once.send("PATCH", path_of(patch.key), ttl_field(patch.ttl), headers, body)
        siblings = (sibling_of_response(response),)
        return Entry(key_text(patch.key), context_of(response), siblings, revision=revision_of(response))

    def delete(self, delete: Delete) -> Steps[Written]:
        """Deletes a key."""
        path, headers = path_of(delete.key), conditions(delete)
        response = yield from self.send("DELETE", path, headers=headers, results=frozenset({204}), combines=True)
        return written(delete.key, response, is_delete=True)

    def delete_prefix(self, prefix: str | bytes, progress: Callable[[int], object] | None) -> Steps[int]:
        """Deletes the keys with a prefix, one listing page at a time."""
        if not key_bytes(prefix):
            raise ValueError("an empty prefix would delete all keys")
        deleted = 0
        listing = Listing(prefix)
        while listing.has_more():
            items = (yield from self.page(listing))["items"]
            for start in range(0, len(items), DELETE_BATCH_KEYS):
                keys = [key_of(item) for item in items[start : start + DELETE_BATCH_KEYS]]
                yield from self._delete_all(keys)
                deleted += len(keys)
                if progress is not None:
                    progress(deleted)
        return deleted

    def _delete_all(self, keys: Sequence[str]) -> Steps[None]:
        retry_for = self.options.retry_for * (DELETE_BATCH_KEYS // BATCH_CONCURRENCY)
        operations = replace(self.with_options(repeat_writes=True, retry_for=retry_for), retries_operations=False)
        last_start = time.monotonic() + retry_for
        while keys:
            # Because of the condition, every setting of `blind_writes` allows the deletes.
            results = yield from operations.batch([Delete(key, only_if=Condition.PRESENT) for key in keys])
            failed = []
            for key, result in zip(keys, results, strict=True):
                if isinstance(result, errors.Unavailable | errors.OutcomeUnknown) and time.monotonic() < last_start:
                    failed.append(key)
                elif isinstance(result, errors.DunlinError) and not isinstance(result, errors.PreconditionFailed):
                    raise result
            keys, operations = failed, replace(operations, delay=MAX_BACKOFF_SECONDS)

    def batch(self, operations: Sequence[Operation], *, return_exceptions: bool = True) -> Steps[list[Result]]:
        """Runs operations in as few batch requests as the server's limits allow."""
        return (yield from BatchCall(self, operations, return_exceptions=return_exceptions).run())

    def check_strong(self, operations: Sequence[Operation | Compare]) -> Steps[None]:
        """Raises an error if the keys are strong, and the operations would get less than `r` or `w` ask for."""
        if operations:
            reads = [isinstance(operation, Get | Compare) for operation in operations]
            key = key_bytes(operations[0].key)
            yield from check_strong_quorums(
                self.nodes, self.options, key, reads=any(reads), writes=not all(reads), is_known_strong=False
            )

    def apply(self, operation: Increment | Touch) -> Steps[Result]:
        """Runs an operation that has no route of its own, and raises its error."""
        if self.active_transaction() is None:
            # Unlike a batch, this request fails as a whole, so that it is retried on another node.
            response = yield from self.with_automatic_key(key_bytes(operation.key)).send_txn([], [operation], [])
            result = result_of(operation, response.json()["results"][0])
        else:
            [result] = yield from self.batch([operation])
        if isinstance(result, errors.DunlinError):
            raise result
        return result

    def txn(
        self, compare: Iterable[Compare], then: Sequence[Operation], otherwise: Sequence[Operation]
    ) -> Steps[TxnResult]:
        """Runs a one-shot transaction."""
        if self.active_transaction() is not None:
            raise ValueError("txn() commits at once, so it cannot be part of another transaction")
        response = yield from self.with_automatic_key().send_txn([*compare], then, otherwise)
        outcome = response.json()
        succeeded = outcome["succeeded"]
        if response.is_repeat and not succeeded:
            raise errors.OutcomeUnknown("a comparison is false, perhaps because an earlier attempt has been applied")
        branch = then if succeeded else otherwise
        return TxnResult(succeeded, [result_of(*pair) for pair in zip(branch, outcome["results"], strict=True)])

    def send_txn(
        self, compare: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation]
    ) -> Steps[Response]:
        """Sends a one-shot transaction, and returns the unparsed response."""
        txn = {
            "if": [*map(comparison_of, compare)],
            "then": [*map(batch_item_of, then)],
            "else": [*map(batch_item_of, otherwise)],
        }
        writes = any(not isinstance(operation, Get) for operation in (*then, *otherwise))
        body = json.dumps(txn).encode()
        sender = self if _succeeds_only_once(compare, then) else self.repeating_only_idempotent(then)
        if any(not isinstance(operation, Get) for operation in otherwise):
            # A repetition could apply the writes of both branches.
            sender = self.with_options(repeat_writes=False)
        if len(then) == 1 and isinstance(then[0], Increment) and not txn["if"] and not otherwise:
            # The key may be a convergent counter, to which the quorums apply.
            return (yield from sender.send("POST", "/txn", body=body, key=key_bytes(then[0].key)))
        if not writes:
            sender = replace(sender, idempotency_key=None)
        yield from self.check_strong([*compare, *then, *otherwise])
        sender = sender.with_options(r=None, w=None, sloppy=None)
        return (yield from sender.send("POST", "/txn", body=body, writes=writes))

    def repeating_only_idempotent(self, operations: Sequence[Operation]) -> Operations:
        """Returns the operations for a request with these writes."""
        if self.options.repeat_writes and any(isinstance(operation, Increment | Patch) for operation in operations):
            return self.with_options(repeat_writes=False)
        return self

    def page(self, listing: Listing) -> Steps[dict[str, Any]]:
        """Fetches the next page of a listing or a query, which may be short or empty."""
        sender = self
        # A listing accepts `r=1` for strong keys, and can then miss an acknowledged write.
        if str(self.options.r) in ("1", "one") and (yield from self.is_strong(key_bytes(listing.prefix))):
            sender = self.with_options(r=None)
        if listing.is_query():
            body = json.dumps(listing.body(PAGE_ITEMS)).encode()
            response = yield from sender.send("POST", "/query", body=body, writes=False, prefix=listing.prefix)
        else:
            response = yield from sender.send("GET", "/kv", listing.parameters(PAGE_ITEMS), prefix=listing.prefix)
        page = response.json()
        listing.advance(page)
        return page

    def create_scoped_token(
        self, prefix: Prefixes | None, key: str | bytes | None, role: str, ttl: Ttl, subject: str | None, history: bool
    ) -> Steps[str]:
        """Creates a scoped token. The request stores nothing, and is not part of a transaction."""
        scope: dict[str, object] = {}
        if prefix is not None:
            prefixes = prefix_list(prefix)
            if not all(prefixes):
                raise ValueError("an empty prefix would give access to all keys")
            scope["prefix_b64"] = [base64.b64encode(each).decode() for each in prefixes]
        if key is not None:
            scope["key_b64"] = base64.b64encode(key_bytes(key)).decode()
        if len(scope) != 1:
            raise ValueError("a scoped token needs either a prefix or a key")
        if subject is not None:
            scope["subject"] = subject
        if history:
            scope["history"] = True
        body = json.dumps({**scope, "role": role, "ttl": milliseconds(ttl)}).encode()
        request = Request("POST", "/auth/scoped-tokens", self.options.timeout, body=body, results=frozenset({201}))
        response = yield from deliver(request, self.nodes, self.options, self.delay)
        return str(response.json()["token"])

    def send(
        self,
        method: str,
        path: str,
        parameters: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes | None = None,
        results: frozenset[int] = frozenset({200}),
        writes: bool | None = None,
        rounds: int = 1,
        prefix: str | bytes = "",
        key: bytes | None = None,
        combines: bool = False,
        is_queued: bool = True,
    ) -> Steps[Response]:
        """Sends a request with the options' query parameters, as part of the active transaction if there is one."""
        options = self.options
        target = f"{path}?{_timeout_query(options.timeout)}"
        if parameters:
            target += "&" + urlencode(parameters, quote_via=quote)
        writes = method not in ("GET", "HEAD") if writes is None else writes
        has_key_path = path.startswith("/kv/")
        if key is None and has_key_path:
            key = unquote_to_bytes(path.removeprefix("/kv/"))
        prefix = key_bytes(prefix) if prefix else b""
        request = Request(method, target, options.timeout * rounds, headers or {}, body, results, writes, key, prefix)
        request.preferred, request.fails_fast = self.preferred, self.fails_fast
        request.idempotency_key, request.is_queued = self.idempotency_key, is_queued
        is_protected = writes and has_key_path and self.protects_strong_keys and len(body or b"") <= MAX_VALUE_BYTES
        if self.protects_all_keys and self.idempotency_key is None and (is_protected or (writes and path == "/batch")):
            request.idempotency_key = self.nodes.automatic_keys.generate(key)
        if not path.startswith("/transactions") and (transaction := self.active_transaction()):
            return self._send_in(transaction, request, is_batch=path == "/batch")
        request.is_combinable = combines
        request.protects_strong_key = is_protected and request.idempotency_key is None
        has_quorum = options.r is not None or options.w is not None or options.sloppy is not None
        if has_quorum and (quorum := self._quorum_query(listing=(method, path) in LISTINGS)):
            request.path, request.strong_path = target + quorum, target
            request.check_strong = self._quorum_check(request)
        return deliver(request, self.nodes, options, self.delay)

    def _quorum_check(self, request: Request) -> partial[Steps[None]]:
        key, writes = request.key or request.prefix, request.writes
        return partial(check_strong_quorums, self.nodes, self.options, key, reads=not writes, writes=writes)

    def _send_in(self, transaction: OpenTransaction, request: Request, *, is_batch: bool) -> Steps[Response]:
        """Sends a request of a transaction. It has no quorums, because all keys of a transaction are strong."""
        operations = self.at_node_of(transaction)
        request.headers = {**request.headers, "dunlin-transaction": transaction.id}
        request.preferred = operations.preferred
        # A batch checks its own operations.
        if not is_batch:
            yield from self._quorum_check(request)(is_known_strong=False)
        steps = deliver(request, self.nodes, operations.options, self.delay)
        response = yield from transaction.track(steps, writes=request.writes)
        if request.key is not None and not request.writes:
            # The response to a HEAD has no error code to check. The 404 of a key without a value has a context, and
            # strong keys have no siblings.
            if response.status == 404 and not context_of(response):
                raise errors.TransactionNotFound("the transaction has ended or expired", status=404)
            if response.status == 409:
                raise errors.TransactionConflict("the transaction has lost its exclusive prefix", status=409)
            self.record_reads([request.key])
        return response

    def record_reads(self, keys: Iterable[bytes]) -> None:
        """Notes keys that the active transaction has read."""
        if (transaction := self.active_transaction()) and transaction.reads is not None:
            transaction.reads.extend(keys)

    def _quorum_query(self, *, listing: bool) -> str:
        r, w, sloppy = self.options.r, self.options.w, self.options.sloppy
        parameters = {"r": r, "w": None if listing else w, "sloppy": None if sloppy is None else str(sloppy).lower()}
        given = {name: value for name, value in parameters.items() if value is not None}
        return "&" + urlencode(given) if given else ""


@lru_cache(maxsize=64)
def _timeout_query(seconds: float) -> str:
    return f"timeout={milliseconds(seconds)}"


def _succeeds_only_once(compare: Sequence[Compare], then: Sequence[Operation]) -> bool:
    """Returns whether the writes make one of the comparisons false."""
    stored = {key_bytes(each.key) for each in then if isinstance(each, Put | Patch | Increment)}
    stored -= {key_bytes(each.key) for each in then if isinstance(each, Delete)}
    return any(key_bytes(each.key) in stored for each in compare if each.exists is False or each.revision is not None)
