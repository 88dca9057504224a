"""Waits for a lock in the order of arrival. See docs/internals/locks.md; the Rust client uses the same protocol."""

from __future__ import annotations

import base64
import hashlib
import json
import math
import time
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, NamedTuple

from . import errors
from ._delivery import Response, Steps
from ._operations import READ_STATUSES, Operations
from ._process import RANDOM
from ._translation import MIN_DURATION_SECONDS, milliseconds, path_of, seconds_of
from .values import Compare, Delete, Get, Put, Ttl, shown_key

LOCK_TYPE = "application/vnd.dunlin.lock"
"""The content type of a lock and of its queue. Backups omit such values, and a restore does not change them."""

QUEUE_SUFFIX = b"#dunlin-queue"
"""The queue key is the key of the lock with this suffix."""

QUEUE_TTL_SECONDS = 5.0
"""The TTL of the queue key."""

RENEWAL_SECONDS = 1.5
"""A waiter renews its entry if no other has for this long, and the first waiter after half of this time."""

LEASE_MS = 3500
"""An entry expires if the queue is written this many milliseconds after the entry's last renewal."""

RENEWING_WAITERS = 16
"""The number of waiters at the front of the queue that renew their own entries if the first one stops."""

MAX_WAITERS = 1024
"""Maximum number of entries. Further waiters enter as others leave."""

QUEUE_RETRY_SECONDS = 2.0
"""How long a request for the queue is retried, before the waiter tries the lock out of order."""

READS_PER_POSITION = 3
"""Before a long poll, a waiter pauses for the time of this many reads for each waiter between it and the first."""

MIN_BACKOFF_SECONDS = 0.01
MAX_BACKOFF_SECONDS = 0.5
"""The longest random pause after a lost compare-and-set. It starts at the minimum and doubles."""

MAX_LEAVE_ATTEMPTS = 16
"""Maximum number of attempts to remove an entry. After that, it expires."""

NOW = 0
"""In a stored entry, the time of the write that has stored it."""

MAX_KEY_BYTES = 1024


def queue_key(lock_key: bytes) -> bytes:
    """Returns the key of a lock's queue. A hash replaces the end of a lock key that leaves no room for the suffix."""
    room = MAX_KEY_BYTES - len(QUEUE_SUFFIX)
    if len(lock_key) > room:
        digest = base64.urlsafe_b64encode(hashlib.sha256(lock_key).digest())
        lock_key = lock_key[: room - len(digest)] + digest
    return lock_key + QUEUE_SUFFIX


class Ticket(NamedTuple):
    """Identifies and orders the waiters."""

    revision: int
    """The revision of the queue key when the waiter arrived."""
    id: int


class Queue:
    """One revision of a queue."""

    def __init__(self) -> None:
        self.revision = 0
        self.waiters: dict[Ticket, int] = {}
        """The time of each waiter's last renewal. A time is the expiry that a write gave the key."""

    def update(self, read: dict[str, Any]) -> None:
        """Replaces the contents with the result of a read, without the expired entries."""
        expiry = read.get("expires_at")
        now = round(1000 * datetime.fromisoformat(expiry.replace("Z", "+00:00")).timestamp()) if expiry else 0
        self.revision = read.get("revision", 0)
        self.waiters = {}
        # An invalid value counts as empty, and the waiters enter again.
        with suppress(ValueError, TypeError):
            for revision, waiter_id, stored in json.loads(read.get("value", "[]")):
                renewed = now if stored == NOW else stored
                if now - renewed < LEASE_MS:
                    self.waiters[Ticket(int(revision), int(waiter_id))] = renewed

    def encode(self, writer: Ticket) -> str:
        """Returns the value that `writer` stores. The first waiter renews all entries, so the others need not write."""
        kept = 0 if self.is_first(writer) else RENEWING_WAITERS
        tickets = enumerate(sorted(self.waiters)[:MAX_WAITERS])
        entries = [(*ticket, self.waiters[ticket] if at < kept else NOW) for at, ticket in tickets]
        return json.dumps(entries, separators=(",", ":"))

    def is_first(self, ticket: Ticket) -> bool:
        """Returns whether no waiter is before `ticket`."""
        return not self.before(ticket)

    def before(self, ticket: Ticket) -> list[Ticket]:
        """Returns the earlier waiters, in order."""
        return sorted(other for other in self.waiters if other < ticket)


class Waiter:
    """One position in the queue of a lock. Mutual exclusion does not depend on the queue."""

    def __init__(self, operations: Operations, lock_key: bytes, ttl: Ttl, wait: Ttl | None) -> None:
        self._operations = operations
        retry_for = min(operations.options.retry_for, QUEUE_RETRY_SECONDS)
        self._queue_operations = operations.with_options(retry_for=retry_for)
        self._lock_key = lock_key
        self._queue_key = queue_key(lock_key)
        self._give_up_at = math.inf if wait is None else time.monotonic() + seconds_of(wait)
        self._refuse_data_at = time.monotonic() + seconds_of(ttl if wait is None else wait)
        self._queue = Queue()
        self._ticket: Ticket | None = None
        self._renewed: int | None = None
        self._renew_at = -math.inf
        self._read_seconds = 0.0
        self._tags: dict[bytes, str | None] = {}

    def remaining(self) -> float:
        """Returns the seconds until the waiting time ends."""
        return max(0.0, self._give_up_at - time.monotonic())

    def timeout_error(self) -> errors.LockHeld:
        """Returns the error for the end of the waiting time."""
        return errors.LockHeld(f"another client holds the lock {shown_key(self._lock_key)}")

    def check_time(self) -> None:
        """Raises `LockHeld` if the waiting time has ended."""
        if not self.remaining():
            raise self.timeout_error()

    def check_expiry(self, expires_at: str | None) -> None:
        """Raises `LockHeld` if the key's value never expires, and `wait` or else the TTL has passed."""
        if expires_at is None and time.monotonic() >= self._refuse_data_at:
            key = shown_key(self._lock_key)
            raise errors.LockHeld(f"{key} has a value that never expires; use a separate key for the lock")

    def has_rivals(self) -> Steps[bool]:
        """Returns whether other clients are known to wait."""
        try:
            return bool((yield from self._queue_operations.get(self._queue_key)))
        except errors.Misdirected:
            # A write of the lock to another server would have an unknown outcome.
            raise
        except (errors.Unavailable, errors.OutcomeUnknown):
            return False

    def await_turn(self) -> Steps[None]:
        """Joins the queue if necessary. Returns when all earlier waiters have left it, and the lock has no holder."""
        while True:
            try:
                yield from self._await_front()
            except (errors.Unavailable, errors.OutcomeUnknown):
                # The partition of the lock may be available although that of the queue is not.
                self._renew_at = time.monotonic() + RENEWAL_SECONDS
            holder = yield from self._poll(self._operations, self._lock_key, "*")
            if holder.status == 404:
                return
            self.check_expiry(holder.headers.get("dunlin-expires-at"))
            self.check_time()

    def leave(self) -> Steps[None]:
        """Removes the entry. After a failure, it expires."""
        if self._ticket is None:
            return
        self._queue_operations = self._operations.with_options(retry_for=0.0)
        with suppress(errors.DunlinError):
            for _ in range(MAX_LEAVE_ATTEMPTS):
                self._queue.waiters.pop(self._ticket, None)
                if (yield from self._write(self._ticket)):
                    return

    def _await_front(self) -> Steps[None]:
        """Returns when no earlier waiter is left."""
        while True:
            ticket = yield from self._refresh()
            if not (earlier := self._queue.before(ticket)):
                return
            self.check_time()
            # Every renewal changes the queue key, so only the next waiter polls it.
            key = self._queue_key if len(earlier) == 1 else self._lock_key
            pause = min(self._read_seconds * READS_PER_POSITION * (len(earlier) - 1), self._poll_seconds())
            response = yield from self._poll(replace(self._queue_operations, delay=pause), key, self._tags.get(key))
            self._tags[key] = response.headers.get("etag")

    def _refresh(self) -> Steps[Ticket]:
        """Reads the queue, and adds or renews this waiter's entry if necessary. Returns its ticket."""
        is_due = time.monotonic() >= self._renew_at
        backoff = 0.0
        while True:
            paused = replace(self._queue_operations, delay=RANDOM.uniform(0.0, backoff))
            sent_at = time.monotonic() + paused.delay
            _, read = yield from paused.execute(Get(self._queue_key))
            self._read_seconds = max(0.0, time.monotonic() - sent_at)
            self._queue.update(read)
            if self._ticket is None:
                self._ticket = Ticket(self._queue.revision, RANDOM.randrange(1, 2**32))
            position = len(self._queue.before(self._ticket))
            is_missing = self._ticket not in self._queue.waiters and position < MAX_WAITERS
            is_stale = is_due and self._queue.waiters.get(self._ticket) == self._renewed
            if is_missing or (is_stale and position < RENEWING_WAITERS):
                self._queue.waiters[self._ticket] = NOW
                if not (yield from self._write(self._ticket)):
                    self.check_time()
                    backoff = min(max(2 * backoff, MIN_BACKOFF_SECONDS), MAX_BACKOFF_SECONDS)
                    continue
            if is_due or self._queue.waiters.get(self._ticket) != self._renewed:
                interval = RENEWAL_SECONDS / 2 if self._queue.is_first(self._ticket) else RENEWAL_SECONDS
                self._renewed = self._queue.waiters.get(self._ticket)
                self._renew_at = time.monotonic() + interval
            return self._ticket

    def _write(self, ticket: Ticket) -> Steps[bool]:
        """Stores the queue unless another client has changed it, and reads it back. Returns whether it was stored."""
        key = self._queue_key
        write: Put | Delete = Delete(key)
        if self._queue.waiters:
            write = Put(key, self._queue.encode(ticket), content_type=LOCK_TYPE, ttl=QUEUE_TTL_SECONDS)
        is_unchanged = Compare(key, revision=self._queue.revision)
        outcome = (yield from self._queue_operations.send_txn([is_unchanged], [write, Get(key)], [Get(key)])).json()
        self._queue.update(outcome["results"][-1])
        return bool(outcome["succeeded"])

    def _poll_seconds(self) -> float:
        return max(0.0, min(self.remaining(), self._renew_at - time.monotonic()))

    def _poll(self, operations: Operations, key: bytes, tag: str | None) -> Steps[Response]:
        """Waits until `key` does not match `tag`, or the next renewal is due. Returns at once without a tag."""
        wait = {"wait": milliseconds(max(MIN_DURATION_SECONDS, self._poll_seconds() - operations.delay))}
        headers = {} if tag is None else {"if-none-match": tag}
        # The request may take its usual timeout after the wait.
        rounds = 1 + math.ceil(RENEWAL_SECONDS / operations.options.timeout)
        return operations.send("HEAD", path_of(key), wait, headers, None, READ_STATUSES | {304}, rounds=rounds)
