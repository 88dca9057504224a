"""Transactions and locks, as generators of HTTP requests."""

from __future__ import annotations

import dataclasses
import json
import math
import random
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from . import errors
from ._delivery import INITIAL_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, Response, Steps
from ._operations import READ_STATUSES, Operations
from ._translation import bytes_field, context_of, milliseconds, path_of, revision_of, seconds_of
from .values import Ttl, key_text

EXCLUSIVE_TIMEOUT_SECONDS = 10.0
"""The minimum timeout for beginning an exclusive transaction, which involves every partition."""

LOCK_RETRY_SECONDS = 0.1
"""Mean pause after a failed attempt to acquire or renew a lock."""

RELEASE_WAIT_SECONDS = 5.0
"""The duration of one long poll for the release of a lock. If the node hangs, the client notices after this time."""

RENEWALS_PER_TTL = 3
"""How often a lock is renewed within its time to live."""


class Transaction:
    """One level of an interactive transaction: the outermost one, or a nested one if a transaction is active."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations.with_options(r=None, w=None, sloppy=None)
        self._id = operations.transaction.get()
        self._depth = 0

    def begin(self, ttl: Ttl | None, exclusive: str | bytes | None) -> Steps[None]:
        """Opens the level."""
        if self._id is not None:
            if ttl is not None or exclusive is not None:
                raise ValueError("only the outermost transaction can have ttl or exclusive")
            self._depth = yield from self._change_depth("begin")
            return
        operations = self._operations
        settings: dict[str, Any] = {} if ttl is None else {"ttl": milliseconds(ttl)}
        if exclusive is not None:
            settings |= bytes_field("exclusive", exclusive)
            operations = operations.with_options(timeout=max(operations.options.timeout, EXCLUSIVE_TIMEOUT_SECONDS))
        body = json.dumps(settings).encode()
        response = yield from operations.send(
            "POST", "/transactions", body=body, results=frozenset({201}), writes=False
        )
        self._id, self._depth = response.json()["id"], 1

    @contextmanager
    def active(self) -> Iterator[None]:
        """Makes the requests of the current thread or task part of the transaction."""
        previous = self._operations.transaction.set(self._id)
        try:
            yield
        finally:
            self._operations.transaction.reset(previous)

    def keep(self) -> Steps[None]:
        """Commits the outermost level. A nested level stays open, and is committed or discarded with its parent."""
        if self._depth > 1:
            return
        last_start, unknown = time.monotonic() + self._operations.options.retry_for, None
        while True:
            try:
                yield from self._operations.send("POST", f"/transactions/{self._id}/commit")
                return
            except errors.OutcomeUnknown as error:
                # A repeated commit returns the first outcome, and never writes twice.
                unknown = error
                if time.monotonic() >= last_start:
                    raise
            except (errors.TransactionConflict, errors.TransactionNotFound):
                raise
            except errors.DunlinError as error:
                yield from self._abort()
                if unknown is None:
                    raise
                raise unknown from error
            self._operations = dataclasses.replace(self._operations, delay=MAX_BACKOFF_SECONDS / 4)

    def discard(self) -> Steps[None]:
        """Discards the writes of this level, and of the levels that were opened within it."""
        if self._depth == 1:
            yield from self._abort()
            return
        while (yield from self._change_depth("rollback")) >= self._depth:
            pass

    def _change_depth(self, step: str) -> Steps[int]:
        try:
            operations = self._operations.with_options(repeat_writes=False)
            response = yield from operations.send("POST", f"/transactions/{self._id}/{step}")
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
            yield from operations.send("DELETE", f"/transactions/{self._id}", results=frozenset({204}))


class Reruns:
    """Decides whether to run a failed transaction again."""

    ERRORS = (errors.TransactionConflict, errors.TransactionNotFound, errors.Locked)
    """The errors after which nothing was written, and another run can succeed."""

    def __init__(self, retry_for: float) -> None:
        self._last_start = time.monotonic() + retry_for
        self._backoff = INITIAL_BACKOFF_SECONDS / 4

    def pause_after(self, error: errors.DunlinError) -> float:
        """Returns the seconds to wait before the next run, or raises `error` if the time is used up."""
        if time.monotonic() >= self._last_start:
            raise error
        self._backoff = min(2 * self._backoff, MAX_BACKOFF_SECONDS)
        return random.uniform(0.0, self._backoff)


class Lock:
    """A lock on a strong key, which the client renews in the background."""

    def __init__(self, operations: Operations, key: str | bytes, ttl: Ttl, wait: Ttl | None) -> None:
        outside = dataclasses.replace(operations, transaction=ContextVar("dunlin_transaction", default=None))
        self._operations = outside.with_options(r=None, w=None, sloppy=None, repeat_writes=False)
        self._key, self._ttl, self._holder = key, seconds_of(ttl), uuid.uuid4().hex.encode()
        self._give_up_at = None if wait is None else time.monotonic() + seconds_of(wait)
        self._held_until, self._renewal_interval = 0.0, self._ttl / RENEWALS_PER_TTL
        self.revision = 0
        """The fencing token. It is higher than that of every earlier holder."""

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lock now, because it was deleted or could not be renewed in time."""
        return time.monotonic() >= self._held_until

    def _try_acquire(self) -> Steps[float | None]:
        """Returns `None` if the lock was acquired, and otherwise the seconds to wait before the next attempt."""
        current = yield from self._read()
        is_available = current.status == 404 or current.body == self._holder
        if is_available:
            with suppress(errors.PreconditionFailed, errors.OutcomeUnknown, errors.Locked):
                self.revision = yield from self._write(current)
                return None
        if self._give_up_at is not None and time.monotonic() >= self._give_up_at:
            raise errors.LockHeld(f"another client holds the lock {key_text(self._key)!r}")
        if is_available:
            return LOCK_RETRY_SECONDS * random.uniform(0.5, 1.5)
        yield from self._await_release()
        return 0.0

    def _await_release(self) -> Steps[None]:
        """Returns when the key has no value, or after at most `RELEASE_WAIT_SECONDS`."""
        remaining = RELEASE_WAIT_SECONDS if self._give_up_at is None else self._give_up_at - time.monotonic()
        wait = max(0.0, min(remaining, RELEASE_WAIT_SECONDS))
        # The request may take its usual timeout after the wait.
        rounds = 1 + math.ceil(wait / self._operations.options.timeout)
        parameters, headers = {"wait": milliseconds(wait)}, {"if-none-match": "*"}
        results = READ_STATUSES | {304}
        yield from self._operations.send("HEAD", path_of(self._key), parameters, headers, None, results, rounds=rounds)

    def _renew(self) -> Steps[float]:
        """Returns the seconds to wait before the next renewal."""
        try:
            current = yield from self._read()
            if current.body != self._holder or self.lost:
                self._held_until = 0.0
            else:
                yield from self._write(current)
        except errors.DunlinError:
            # `lost` reports a failure that lasts for the time to live.
            return LOCK_RETRY_SECONDS
        return self._renewal_interval

    def _release(self) -> Steps[None]:
        was_lost, self._held_until = self.lost, 0.0
        # If this fails, the lock expires.
        with suppress(errors.DunlinError):
            current = yield from self._read()
            if current.body != self._holder:
                was_lost = True
            else:
                headers = {"dunlin-context": context_of(current)}
                yield from self._operations.send("DELETE", path_of(self._key), None, headers, results=frozenset({204}))
        if was_lost:
            raise errors.LockLost(f"the lock {key_text(self._key)!r} was lost before its block ended")

    def _read(self) -> Steps[Response]:
        response = yield from self._operations.send("GET", path_of(self._key), results=READ_STATUSES)
        if response.headers.get("dunlin-consistency") != "strong":
            raise errors.NotStrong(f"the lock {key_text(self._key)!r} is not in a strong namespace")
        return response

    def _write(self, current: Response) -> Steps[int]:
        sent_at, ttl = time.monotonic(), {"ttl": milliseconds(self._ttl)}
        headers, results = {"dunlin-context": context_of(current)}, frozenset({201, 204})
        response = yield from self._operations.send("PUT", path_of(self._key), ttl, headers, self._holder, results)
        self._held_until = sent_at + self._ttl
        return revision_of(response) or 0
