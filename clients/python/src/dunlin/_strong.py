"""Transactions, as generators of HTTP requests."""

from __future__ import annotations

import dataclasses
import json
import time
import warnings
from contextlib import suppress
from typing import Any

from . import errors
from ._delivery import INITIAL_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, Steps
from ._operations import OpenTransaction, Operations
from ._process import RANDOM, current_process
from ._translation import bytes_field, milliseconds
from .values import Ttl, key_bytes

EXCLUSIVE_TIMEOUT_SECONDS = 10.0
"""The minimum timeout for beginning an exclusive transaction, which involves every partition."""

MAX_PREFETCH_KEYS = 128
"""The server's limit for the keys that a transaction reads when it begins."""


class Transaction:
    """One level of an interactive transaction: the outermost one, or a nested one if a transaction is active."""

    _open: OpenTransaction

    def __init__(self, operations: Operations, reads: list[bytes] | None = None) -> None:
        """`reads` has the keys that earlier runs have read, if a failed transaction is run again."""
        self._operations = operations.with_options(r=None, w=None, sloppy=None, repeat_writes=False)
        self._reads, self._depth = reads, 0
        self._previous = operations.transaction.get()
        self.may_have_committed = False

    def begin(self, ttl: Ttl | None, exclusive: str | bytes | None) -> Steps[None]:
        """Opens the level."""
        if outer := self._operations.active_transaction():
            self._open = dataclasses.replace(outer, enclosing=outer.enclosing | {self})
            if (ttl, exclusive) != (None, None):
                raise ValueError("only the outermost transaction can have ttl or exclusive")
            outer.overlaps.start(self, outer.enclosing)
            try:
                self._depth = yield from self._change_depth("begin")
            except errors.TransactionTooLarge:
                outer.overlaps.finish(self)
                raise
            outer.unfinished.add(self)
            return
        operations = self._operations
        settings: dict[str, Any] = {} if ttl is None else {"ttl": milliseconds(ttl)}
        if exclusive is not None:
            if not key_bytes(exclusive):
                raise ValueError("an empty prefix would make all keys read-only: pass a prefix, or omit exclusive")
            settings |= bytes_field("exclusive", exclusive)
            operations = operations.with_options(timeout=max(operations.options.timeout, EXCLUSIVE_TIMEOUT_SECONDS))
        if self._reads:
            newest = [*dict.fromkeys(reversed(self._reads))][:MAX_PREFETCH_KEYS]
            settings["prefetch"] = [bytes_field("key", key) for key in newest]
        body = json.dumps(settings).encode()
        response = yield from operations.send(
            "POST", "/transactions", body=body, results=frozenset({201}), writes=False
        )
        self._open, self._depth = OpenTransaction(response.json()["id"], response.url, self._reads), 1

    def bind(self, operations: Operations) -> Operations:
        """Returns operations that are part of the transaction in every thread and task."""
        return dataclasses.replace(operations, bound=self._open)

    def activate(self) -> None:
        """Makes the requests of the current thread or task part of the transaction."""
        self._operations.transaction.set(self._open)

    def deactivate(self) -> None:
        """Undoes `activate`. Callers repeat it, because an exception from a signal handler can skip any one call."""
        if self._depth > 0 and self._operations.transaction.get() is self._open:
            self._operations.transaction.set(self._previous)

    def warn_if_bypassed(self) -> None:
        """Warns if the block had no requests, and ends in another context than it began in.

        That is not an error, because an endpoint may return before it uses its transaction.
        """
        if self._operations.transaction.get() is not self._open and not self._open.overlaps.has_started_any:
            warnings.warn(
                "a transaction without requests has ended in another thread or task, where the original client is not "
                "part of it: use the client `tx` of `with db.transaction() as tx`",
                RuntimeWarning,
                stacklevel=1,
            )

    def keep(self) -> Steps[None]:
        """Commits the outermost level. A nested level stays open, and is committed or discarded with its parent."""
        self._open.check_process()
        if self._depth > 1:
            self._open.overlaps.finish(self)
            self._open.unfinished.discard(self)
            return
        if self._open.unfinished:
            yield from self._abort()
            raise errors.TransactionNotFound(
                "the transaction was aborted, because a write or a nested block has not finished, or a nested block "
                "has failed while another task used the transaction: await each write, and run blocks one at a time"
            )
        writes = "write" in self._open.access
        # A repeated commit never writes twice. With an idempotency key, its outcome also survives its node.
        operations = self._operations.with_options(repeat_writes=True)
        if writes:
            operations = operations.with_automatic_key()
        # A rerun on another node is faster than waiting for this one.
        operations = dataclasses.replace(operations, preferred=self._open.url, fails_fast=self._reads is not None)
        try:
            yield from operations.send("POST", f"/transactions/{self._open.id}/commit", writes=writes)
        except errors.TransactionConflict:
            raise
        except errors.DunlinError as error:
            self.may_have_committed = writes and isinstance(error, errors.OutcomeUnknown)
            # An exclusive transaction would otherwise keep its prefix from the next run.
            yield from self._abort()
            raise

    def validate(self, cause: BaseException) -> Steps[None]:
        """Raises an error instead of `cause` unless the reads of the outermost level are known to be consistent."""
        if self._open.process != current_process():
            return
        if self._depth > 1 or not isinstance(cause, Exception) or isinstance(cause, Reruns.ERRORS):
            return
        try:
            operations = self._operations.at_node_of(self._open)
            yield from operations.send("POST", f"/transactions/{self._open.id}/validate", writes=False)
        except errors.DunlinError as error:
            if isinstance(error, Reruns.ERRORS):
                raise error from cause

    def discard(self, cause: BaseException) -> Steps[None]:
        """Discards the writes of this level and of those within it. No error replaces a cancellation or an exit."""
        if self._open.process != current_process():
            return
        if self._depth == 1:
            yield from self._abort()
            return
        self._open.discarded.add(self)
        try:
            while (yield from self._change_depth("rollback")) >= self._depth:
                pass
            # Otherwise the rollback may have discarded other writes too, so the transaction must not commit.
            if not self._open.overlaps.finish(self):
                self._open.unfinished.discard(self)
        except errors.DunlinError:
            if isinstance(cause, Exception):
                raise

    def _change_depth(self, step: str) -> Steps[int]:
        try:
            operations = self._operations.at_node_of(self._open)
            response = yield from operations.send("POST", f"/transactions/{self._open.id}/{step}")
        except errors.TransactionTooLarge:
            raise
        except errors.DunlinError:
            # The depth is unknown now, so a later commit could include the wrong writes.
            yield from self._abort()
            raise
        return int(response.json()["depth"])

    def _abort(self) -> Steps[None]:
        # If this fails, the transaction expires.
        with suppress(errors.DunlinError):
            operations = self._operations.with_options(retry_for=0.0)
            yield from operations.send("DELETE", f"/transactions/{self._open.id}", results=frozenset({204}))


class Reruns:
    """Decides whether to run a failed transaction again."""

    ERRORS = (
        errors.TransactionConflict,
        errors.TransactionNotFound,
        errors.Locked,
        errors.Unavailable,
        errors.OutcomeUnknown,
    )
    """The errors after which another run can succeed."""

    def __init__(self, retry_for: float) -> None:
        self._last_start = time.monotonic() + retry_for
        self._backoff = INITIAL_BACKOFF_SECONDS / 4
        self.reads: list[bytes] = []
        """The keys that the runs have read."""

    def pause_after(self, error: errors.DunlinError) -> float:
        """Returns the seconds to wait before the next run, or raises `error` if the time is used up."""
        if time.monotonic() >= self._last_start:
            raise error
        self._backoff = min(2 * self._backoff, MAX_BACKOFF_SECONDS)
        return RANDOM.uniform(0.0, self._backoff)
