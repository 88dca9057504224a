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
from ._operations import Operations
from ._process import current_process
from ._translation import MIN_DURATION_SECONDS, milliseconds, seconds_of
from .values import Ttl, key_bytes, shown_key

WAIT_PER_REQUEST_SECONDS = 2.0
"""How long one request waits for the lock. A longer wait would hide a node that hangs."""

POLL_INTERVAL_SECONDS = 0.5
"""The time between the attempts of a waiter that may not wait at a node."""

ATTEMPTS_PER_INTERVAL = 4
"""While a renewal is overdue, this many attempts start per renewal interval, each on the next node."""

MIN_INTERVAL_SECONDS = 0.2
"""The shortest time between two attempts to renew a lock."""


class Lock:
    """A lock on a strong key, which the client renews in the background."""

    def __init__(self, operations: Operations, key: str | bytes, ttl: Ttl, wait: Ttl | None) -> None:
        if not MIN_DURATION_SECONDS <= seconds_of(ttl) < math.inf:
            raise ValueError("ttl must be finite and at least 1 ms")
        if wait is not None and not seconds_of(wait) >= 0:
            raise ValueError("wait must be at least 0, or None for no limit")
        outside = replace(operations, transaction=ContextVar("dunlin_transaction", default=None), bound=None)
        # All requests of a lock are safe to repeat. It holds no data of the caller, to which a quorum would apply.
        self._operations = outside.with_options(r=None, w=None, sloppy=None, repeat_writes=True)
        self._key, self._holder = key_bytes(key), uuid.uuid4().hex
        self._ttl = milliseconds(ttl)
        self._give_up_at = math.inf if wait is None else time.monotonic() + seconds_of(wait)
        self._refuse_data_at = time.monotonic() + seconds_of(ttl if wait is None else wait)
        self._interval, self._lease = 0.0, 0.0
        self._renewed_at, self._has_ended = -math.inf, False
        self._process = current_process()
        self._has_asked = False
        self.revision = 0
        """The fencing token. It is higher than that of every earlier holder, and renewals do not change it."""

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lock now, because it was deleted or could not be renewed in time."""
        if self._process != current_process():
            return True
        return self._has_ended or time.monotonic() >= self._renewed_at + self._lease

    def _remaining(self) -> float:
        """Returns the seconds until the waiting time ends."""
        return max(0.0, self._give_up_at - time.monotonic())

    def _timeout_error(self) -> errors.LockHeld:
        return errors.LockHeld(f"another client holds the lock {shown_key(self._key)}")

    def _poll_delay(self) -> float:
        return min(self._remaining(), POLL_INTERVAL_SECONDS)

    def _acquire(self, *, may_wait: bool) -> Steps[bool]:
        """Returns whether it has taken the lock. After a failure, this holder can still have it, or a queue entry."""
        self._has_asked = True
        # After a slow response, the next request renews the lease.
        while time.monotonic() + 2 * self._interval >= self._renewed_at + self._lease:
            sent_at, wait = time.monotonic(), min(self._remaining(), WAIT_PER_REQUEST_SECONDS if may_wait else 0.0)
            fields = {"ttl": self._ttl, "wait": f"{math.ceil(1000 * wait)}ms", "keep_place": may_wait}
            try:
                lease = (yield from self._send(self._operations, "acquire", fields, wait)).json()
            except errors.LockHeld as error:
                self._has_asked = may_wait
                if not error.members.get("retryable") and time.monotonic() >= self._refuse_data_at:
                    raise errors.LockHeld(f"cannot lock {shown_key(self._key)}: {error}") from None
                if not self._remaining():
                    raise self._timeout_error() from None
                if not may_wait:
                    return False
                continue
            self.revision = lease["revision"]
            self._interval, self._lease = lease["renew_after_ms"] / 1000, lease["ttl_ms"] / 1000
            self._renewed_at = sent_at + lease["waited_ms"] / 1000
        return True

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

    def _give_up(self) -> Steps[None]:
        """Undoes an acquisition that has failed or was interrupted."""
        if self._has_asked:
            # If this fails, the lock or the place in its queue expires.
            with suppress(errors.DunlinError):
                yield from self._send(self._operations.with_options(retry_for=0.0), "release", {})

    def _release(self, cause: BaseException | None) -> Steps[None]:
        """Ends the block, which has raised `cause`. `LockLost` never replaces a cancellation or an exit."""
        was_lost = self.lost
        self._has_ended = True
        if self._process == current_process():
            was_lost |= yield from self._delete()
        if was_lost and (cause is None or isinstance(cause, Exception)):
            raise errors.LockLost(f"the lock {shown_key(self._key)} was lost before its block ended")

    def _delete(self) -> Steps[bool]:
        """Deletes the key. Returns whether this holder is known to have lost it before."""
        # If this fails, the lock expires.
        with suppress(errors.DunlinError):
            response = yield from self._send(self._operations, "release", {})
            # An earlier attempt may have deleted the key.
            return not response.json()["released"] and not response.is_repeat
        return False

    def _send(
        self, operations: Operations, action: str, fields: dict[str, object], wait: float = 0.0
    ) -> Steps[Response]:
        body = json.dumps({"key_b64": base64.b64encode(self._key).decode(), "holder": self._holder, **fields}).encode()
        # The request may take its usual timeout after the wait.
        rounds = 1 + math.ceil(wait / operations.options.timeout)
        return operations.send("POST", f"/locks/{action}", body=body, writes=action == "release", rounds=rounds)
