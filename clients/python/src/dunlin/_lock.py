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
from ._operations import READ_STATUSES, Operations
from ._process import current_process
from ._translation import key_of, milliseconds, path_of, seconds_of
from .values import Compare, Delete, Get, Put, Touch, Ttl, key_bytes, key_text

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

QUEUE_SUFFIX = b"#dunlin-queue"
"""The queue key is the key of the lock with this suffix."""

WAITER_TTL_SECONDS = 5.0
"""The TTL of the queue key and of waiter keys. A crashed waiter delays its successor for at most this long."""

POLL_SECONDS = 1.5
"""The duration of one long poll, and the time between the renewals of a waiter key."""

PAGE_KEYS = 32
"""The number of waiter keys in one page of a listing."""

MAX_KEY_BYTES = 1024
MAX_TICKET = 2**64 - 1


class Lock:
    """A lock on a strong key, which the client renews in the background."""

    def __init__(self, operations: Operations, key: str | bytes, ttl: Ttl, wait: Ttl | None) -> None:
        outside = replace(operations, transaction=ContextVar("dunlin_transaction", default=None))
        # All requests of a lock are safe to repeat.
        self._operations = outside.with_options(r=None, w=None, sloppy=None, repeat_writes=True)
        self._key, self._holder = key_bytes(key), uuid.uuid4().hex
        self._waiter = Waiter(self._operations, self._key, wait)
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
            is_queue_empty = yield from self._waiter.is_queue_empty()
            if not is_queue_empty:
                yield from self._waiter.await_turn()
            while not (yield from self._take()):
                self._waiter.check_time()
                yield from self._waiter.await_turn()
            return None
        self._waiter.check_time()
        return RETRY_SECONDS

    def _take(self) -> Steps[bool]:
        """Creates the key unless another client holds it."""
        sent_at, create = time.monotonic(), Put(self._key, self._holder, ttl=self._lease)
        self._may_hold_key = True
        succeeded, result = yield from self._operations.execute(create, if_revision=0, otherwise=Get(self._key))
        # The key has this holder if an attempt with an unknown outcome has taken effect.
        if not succeeded and result.get("value") != self._holder:
            self._may_hold_key = False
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
        yield from self._waiter.leave(has_lock=False)

    def _release(self, cause: BaseException | None) -> Steps[None]:
        """Ends the block, which has raised `cause`. `LockLost` never replaces a cancellation or an exit."""
        was_lost = self.lost
        self._has_ended = True
        if self._process == current_process():
            was_lost |= yield from self._delete()
        if was_lost and (cause is None or isinstance(cause, Exception)):
            raise errors.LockLost(f"the lock {key_text(self._key)!r} was lost before its block ended")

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


class Waiter:
    """One position in the queue of a lock. Mutual exclusion does not depend on the queue."""

    def __init__(self, operations: Operations, lock_key: bytes, wait: Ttl | None) -> None:
        self._operations, self._lock_key, self._queue_key = operations, lock_key, lock_key + QUEUE_SUFFIX
        self._give_up_at = math.inf if wait is None else time.monotonic() + seconds_of(wait)
        self._has_queue = len(self._waiter_key(0)) <= MAX_KEY_BYTES
        self._ticket: int | None = None
        self._renew_at = -math.inf

    def remaining(self) -> float:
        """Returns the seconds until the waiting time ends."""
        return max(0.0, self._give_up_at - time.monotonic())

    def timeout_error(self) -> errors.LockHeld:
        """Returns the error for the end of the waiting time."""
        return errors.LockHeld(f"another client holds the lock {key_text(self._lock_key)!r}")

    def check_time(self) -> None:
        """Raises `LockHeld` if the waiting time has ended."""
        if not self.remaining():
            raise self.timeout_error()

    def is_queue_empty(self) -> Steps[bool]:
        """Returns whether the lock may be taken without joining the queue."""
        return not self._has_queue or not (yield from self._operations.get(self._queue_key))

    def await_turn(self) -> Steps[None]:
        """Joins the queue if necessary. Returns when all earlier waiters have left it, and the lock has no holder."""
        if self._ticket is None and self._has_queue:
            _, result = yield from self._operations.execute(Put(self._queue_key, "", ttl=WAITER_TTL_SECONDS))
            self._ticket = result["revision"]
        yield from self._renew()
        yield from self._await_predecessors()
        yield from self._await_absence(self._lock_key)

    def leave(self, *, has_lock: bool) -> Steps[None]:
        """Deletes the waiter key, and the queue key if this was the last waiter. After a failure, they expire."""
        if self._ticket is None:
            return
        with suppress(errors.DunlinError):
            operations = self._operations.with_options(retry_for=0.0)
            yield from operations.execute(Delete(self._waiter_key(self._ticket)))
            if has_lock:
                yield from operations.execute(Delete(self._queue_key), if_revision=self._ticket)

    def _waiter_key(self, ticket: int) -> bytes:
        # The keys sort by descending ticket, so a listing starts at the nearest predecessor.
        return b"%s/%016x" % (self._queue_key, MAX_TICKET - ticket)

    def _renew(self) -> Steps[None]:
        if self._ticket is not None and time.monotonic() >= self._renew_at:
            yield from self._operations.execute(Put(self._waiter_key(self._ticket), "", ttl=WAITER_TTL_SECONDS))
            yield from self._operations.execute(Touch(self._queue_key, WAITER_TTL_SECONDS))
            self._renew_at = time.monotonic() + POLL_SECONDS

    def _await_predecessors(self) -> Steps[None]:
        if self._ticket is None:
            return
        start, cursor = self._waiter_key(self._ticket - 1), None
        while True:
            page = yield from self._operations.page(self._queue_key, start, cursor, values=False, limit=PAGE_KEYS)
            keys = [key_of(item) for item in page.items]
            while keys:
                yield from self._await_absence(keys.pop(0))
                # That waiter may have left before its turn. Reading the keys is much faster than listing them again.
                results = yield from self._operations.batch([Get(key) for key in keys])
                keys = [*itertools.compress(keys, results)]
            if (cursor := page.next) is None:
                return

    def _await_absence(self, key: str | bytes) -> Steps[None]:
        path, headers, results = path_of(key), {"if-none-match": "*"}, READ_STATUSES | {304}
        # The request may take its usual timeout after the wait.
        rounds = 1 + math.ceil(POLL_SECONDS / self._operations.options.timeout)
        while True:
            yield from self._renew()
            wait = {"wait": milliseconds(min(self.remaining(), POLL_SECONDS))}
            response = yield from self._operations.send("HEAD", path, wait, headers, None, results, rounds=rounds)
            if response.status == 404:
                return
            self.check_time()
