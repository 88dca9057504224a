"""Locks, as generators of HTTP requests. The protocol is that of the Rust client (src/client/strong/)."""

from __future__ import annotations

import itertools
import math
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import replace

from . import errors
from ._delivery import Options, Steps
from ._operations import Operations
from ._process import current_process
from ._translation import MIN_DURATION_SECONDS, seconds_of
from ._waiter import LOCK_TYPE, Waiter
from .values import Compare, Delete, Get, Put, Touch, Ttl, key_bytes, shown_key

RENEWALS_PER_TTL = 5
"""How often a lock is renewed within its time to live."""

ATTEMPTS_PER_INTERVAL = 4
"""While a renewal is overdue, this many attempts start per renewal interval, each on the next node."""

MIN_INTERVAL_SECONDS = 0.2
"""The shortest time between two attempts to renew a lock."""

FAILOVER_SECONDS = 3.0
"""How long the failure of one node can block the writes of a key. Every lease is long enough to outlast it."""

RETRY_SECONDS = 0.1
"""The pause between attempts while an exclusive transaction makes the key read-only."""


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
        self._waiter = Waiter(self._operations, self._key, ttl, wait)
        self._interval = max(seconds_of(ttl) / RENEWALS_PER_TTL, MIN_INTERVAL_SECONDS)
        self._lease = max(seconds_of(ttl), FAILOVER_SECONDS + 2 * self._interval)
        self._renewed_at, self._has_ended = -math.inf, False
        self._process = current_process()
        self._may_hold_key = False
        self.revision = 0
        """The fencing token. It is higher than that of every earlier holder, and renewals do not change it."""

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lock now, because it was deleted or could not be renewed in time."""
        if self._process != current_process():
            return True
        return self._has_ended or time.monotonic() >= self._renewed_at + self._lease

    def _try_acquire(self) -> Steps[float | None]:
        """Returns `None` if the lock was acquired, and otherwise the seconds to wait before the next attempt."""
        with suppress(errors.Locked):
            if (yield from self._waiter.has_rivals()):
                yield from self._waiter.await_turn()
            while not (yield from self._take()):
                self._waiter.check_time()
                yield from self._waiter.await_turn()
            return None
        self._waiter.check_time()
        return RETRY_SECONDS

    def _take(self) -> Steps[bool]:
        """Creates the key unless another client holds it."""
        sent_at, create = time.monotonic(), Put(self._key, self._holder, content_type=LOCK_TYPE, ttl=self._lease)
        self._may_hold_key = True
        succeeded, result = yield from self._operations.execute(create, if_revision=0, otherwise=Get(self._key))
        # The key has this holder if an attempt with an unknown outcome has taken effect.
        if not succeeded and result.get("value") != self._holder:
            self._may_hold_key = False
            if result["status"] == 200:
                self._waiter.check_expiry(result.get("expires_at"))
            return False
        self.revision = result["revision"]
        if not succeeded or time.monotonic() >= sent_at + self._interval:
            sent_at = time.monotonic()
            succeeded, _ = yield from self._operations.execute(Touch(self._key, self._lease), if_revision=self.revision)
        self._renewed_at = sent_at
        return succeeded and not self.lost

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
            succeeded, _ = yield from operations.execute(Touch(self._key, self._lease), if_revision=self.revision)
            if succeeded and not self.lost:
                self._renewed_at = max(self._renewed_at, sent_at)
            else:
                self._has_ended = True

    def _give_up(self) -> Steps[None]:
        """Undoes an acquisition that has failed or was interrupted."""
        if self._may_hold_key:
            # If this fails, the lock expires.
            with suppress(errors.DunlinError):
                once = self._operations.with_options(retry_for=0.0)
                yield from once.txn([Compare(self._key, value=self._holder)], [Delete(self._key)], [])
        yield from self._waiter.leave()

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
            try:
                once = self._operations.with_options(repeat_writes=False)
                succeeded, _ = yield from once.execute(Delete(self._key), if_revision=self.revision)
                return not succeeded
            except errors.OutcomeUnknown:
                # The first attempt may have deleted the key, so a false comparison does not mean that it was lost.
                yield from self._operations.execute(Delete(self._key), if_revision=self.revision)
        return False
