"""Locks, as generators of HTTP requests. The nodes order the waiters, and the client keeps the time."""

from __future__ import annotations

import base64
import itertools
import json
import math
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import replace

from . import errors
from ._delivery import Options, Response, Steps
from ._identity import Identity
from ._operations import Operations
from ._process import current_process
from ._translation import MIN_DURATION_SECONDS, milliseconds, seconds_of
from .values import Ttl, key_bytes, shown_key

WAIT_PER_REQUEST_SECONDS = 2.0
"""How long one request waits for the lock. A longer wait would hide a node that hangs."""

MAX_WAITING_REQUESTS = 64
"""How many waiters of one client wait at a node for any lock, each with a connection. The others poll."""

POLL_SECONDS = 0.5
"""The time between the attempts of a waiter that may not wait at a node."""

ATTEMPTS_PER_INTERVAL = 4
"""While a renewal is overdue, this many attempts start per renewal interval, each on the next node."""

MIN_INTERVAL_SECONDS = 0.2
"""The shortest time between two attempts to renew a lock."""

_taken: ContextVar[tuple[Lock, ...]] = ContextVar("dunlin_locks", default=())
"""The locks of the current context. A thread alone is no caller, because a pool runs the blocks of many in it."""


class Lock:
    """A lock on a strong key, which the client renews in the background."""

    def __init__(self, operations: Operations, cluster: Identity, key: str | bytes, ttl: Ttl, wait: Ttl | None) -> None:
        if not MIN_DURATION_SECONDS <= seconds_of(ttl) < math.inf:
            raise ValueError("ttl must be finite and at least 1 ms")
        if wait is not None and not seconds_of(wait) >= 0:
            raise ValueError("wait must be at least 0, or None for no limit")
        outside = replace(operations, transaction=ContextVar("dunlin_transaction", default=None), bound=None)
        # All requests of a lock are safe to repeat. It holds no data of the caller, to which a quorum would apply.
        self._operations = outside.with_options(r=None, w=None, sloppy=None, repeat_writes=True)
        self._key, self._holder = key_bytes(key), uuid.uuid4().hex
        self._cluster, self._caller = cluster, 0
        self._ttl = milliseconds(ttl)
        self._give_up_at = math.inf if wait is None else time.monotonic() + seconds_of(wait)
        self._refuse_data_at = time.monotonic() + seconds_of(ttl if wait is None else wait)
        self._interval, self._lease = 0.0, 0.0
        self._renewed_at, self._has_ended = -math.inf, False
        self._process = current_process()
        self._has_asked = self._was_taken = False
        self.revision = 0
        """The fencing token. It is higher than that of every earlier holder, and renewals do not change it."""

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lock now, because it was deleted or could not be renewed in time."""
        if self._process != current_process():
            return True
        return self._has_ended or time.monotonic() >= self._renewed_at + self._lease

    def _claim(self, caller: int) -> None:
        """Raises `LockHeld` if `caller` holds the lock. A new task inherits the context, but is another caller."""
        self._caller = caller
        if caller in self._holders():
            reason = "is already held by this thread or task, which would wait for itself: locks are not reentrant"
            raise errors.LockHeld(f"the lock {shown_key(self._key)} {reason}")

    def _holders(self) -> list[int]:
        """Returns the callers that hold this lock in the current context, which a task inherits from its creator."""
        held = (other for other in _taken.get() if other._key == self._key and not other.lost)
        return [other._caller for other in held if other._cluster.cluster_id == self._cluster.cluster_id]

    def _remaining(self) -> float:
        """Returns the seconds until the waiting time ends."""
        return max(0.0, self._give_up_at - time.monotonic())

    def _timeout_error(self) -> errors.LockHeld:
        if self._holders():
            return errors.LockHeld(
                f"another client, task or thread holds the lock {shown_key(self._key)}, and has started this one: "
                "locks are not reentrant, and asyncio.wait_for starts a task before Python 3.12"
            )
        return errors.LockHeld(f"another client holds the lock {shown_key(self._key)}")

    def _acquire(self, at_node: set[Lock]) -> Steps[None]:
        """Takes the lock. `at_node` has the waiters with a connection. After a failure, `_end` must run."""
        # A new client has learned its cluster only now, and the caller may hold the lock through another client.
        self._claim(self._caller)
        operations = self._operations
        # After a slow response, the next request renews the lease.
        while time.monotonic() + 2 * self._interval >= self._renewed_at + self._lease:
            # A waiter must not wait for one of these places, because all may wait for a lock that its caller holds.
            if may_wait := self in at_node or len(at_node) < MAX_WAITING_REQUESTS:
                at_node.add(self)
            sent_at = time.monotonic() + operations.delay
            wait = min(self._remaining(), WAIT_PER_REQUEST_SECONDS if may_wait else 0.0)
            fields = {"ttl": self._ttl, "wait": f"{math.ceil(1000 * wait)}ms", "keep_place": may_wait}
            self._has_asked = True
            try:
                lease = (yield from self._send(operations, "acquire", fields, wait)).json()
            except errors.LockHeld as error:
                self._has_asked = may_wait
                if not error.members.get("retryable") and time.monotonic() >= self._refuse_data_at:
                    raise errors.LockHeld(f"cannot lock {shown_key(self._key)}: {error}") from None
                if not self._remaining():
                    raise self._timeout_error() from None
                operations = replace(operations, delay=0.0 if may_wait else min(self._remaining(), POLL_SECONDS))
                continue
            operations = self._operations
            self.revision = lease["revision"]
            self._interval, self._lease = lease["renew_after_ms"] / 1000, lease["ttl_ms"] / 1000
            self._renewed_at = sent_at + lease["waited_ms"] / 1000
        self._was_taken = True
        _taken.set((*(other for other in _taken.get() if not other.lost), self))

    def _start_renewals(self, start: Callable[[Steps[None]], None]) -> Iterator[float]:
        """Passes each renewal to `start` when it is due, and yields the seconds to wait, until the lock is lost.

        An attempt does not wait for earlier ones, because their nodes may hang.
        """
        urls = itertools.cycle(self._operations.nodes.ordered())
        while not self.lost:
            pause = self._renewed_at + self._interval - time.monotonic()
            if pause <= 0:
                start(self._renew(next(urls)))
                pause = max(self._interval / ATTEMPTS_PER_INTERVAL, MIN_INTERVAL_SECONDS)
            yield pause

    def _renew(self, url: str) -> Steps[None]:
        sent_at, operations = time.monotonic(), replace(self._operations, options=Options(retry_for=0.0), preferred=url)
        # `lost` reports a failure that lasts for the whole lease.
        with suppress(errors.DunlinError):
            try:
                revision = (yield from self._send(operations, "renew", {"ttl": self._ttl})).json()["revision"]
            except errors.LockLost:
                revision = None
            if revision == self.revision and not self.lost:
                self._renewed_at = max(self._renewed_at, sent_at)
            else:
                self._has_ended = True

    def _end(self, cause: BaseException | None) -> Steps[None]:
        """Ends the block or the acquisition, which has raised `cause`. `LockLost` replaces no cancellation or exit."""
        was_lost = self.lost
        self._has_ended = True
        operations = self._operations if self._was_taken else self._operations.with_options(retry_for=0.0)
        if self._has_asked and self._process == current_process():
            # If this fails, the lock or the place in its queue expires.
            with suppress(errors.DunlinError):
                response = yield from self._send(operations, "release", {})
                # An earlier attempt may have deleted the key.
                was_lost |= not response.json()["released"] and not response.is_repeat
        if self._was_taken and was_lost and (cause is None or isinstance(cause, Exception)):
            raise errors.LockLost(f"the lock {shown_key(self._key)} was lost before its block ended")

    def _send(
        self, operations: Operations, action: str, fields: dict[str, object], wait: float = 0.0
    ) -> Steps[Response]:
        body = json.dumps({"key_b64": base64.b64encode(self._key).decode(), "holder": self._holder, **fields}).encode()
        # The request may take its usual timeout after the wait.
        rounds = 1 + math.ceil(wait / operations.options.timeout)
        path, writes, is_queued = f"/locks/{action}", action == "release", not fields.get("keep_place")
        return operations.send("POST", path, body=body, writes=writes, rounds=rounds, is_queued=is_queued)
