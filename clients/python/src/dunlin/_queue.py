"""The queue of a client. A call waits for the earlier calls on its key, and each request for `max_connections`."""

from __future__ import annotations

import asyncio
import enum
import math
import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass

from ._delivery import Waited
from .values import Compare, Get, Increment, Operation, key_bytes

SHORT_WAIT_SECONDS = 0.001
"""A request that has waited for longer chooses its node again."""

Access = enum.Enum("Access", ["READ", "INCREMENT", "WRITE"])
"""What a call does with its key. Consecutive reads overlap, and so do consecutive increments."""


def access_of(operations: Iterable[Operation | Compare]) -> tuple[bytes | None, Access]:
    """Returns the key of a batch or a transaction if it has only one, and what the operations do with it."""
    keys, kinds = set(), set()
    for operation in operations:
        # The caller reports a wrong type.
        keys.add(key_bytes(getattr(operation, "key", b"")))
        kinds.add(type(operation))
        if len(keys) > 1:
            return None, Access.WRITE
    access = Access.READ if kinds <= {Get, Compare} else Access.INCREMENT if kinds == {Increment} else Access.WRITE
    return next(iter(keys), None), access


class Place:
    """The place of a thread's call in the queue. Calls of different threads have no order."""

    def __init__(self, slots: threading.Semaphore, front: threading.Lock) -> None:
        self._slots, self._front = slots, front
        self._has_slot = False

    def wait(self) -> Waited | None:
        """Takes a slot for the next request, unless the call has one. Returns `None` if that took no time."""
        if self._has_slot:
            return None
        queued_at = time.monotonic()
        # With a semaphore alone, a thread that has just released a slot would always overtake the waiting ones.
        with self._front:
            self._has_slot = self._slots.acquire()
        return Waited(queued_at=queued_at) if time.monotonic() > queued_at + SHORT_WAIT_SECONDS else None

    def release(self, status: int | None = None) -> None:
        """Ends a request. A call holds no slot during a backoff, or while it runs a function of its caller."""
        if self._has_slot:
            self._has_slot = False
            self._slots.release()

    leave = release


@dataclass(slots=True)
class Turn:
    """Consecutive calls on one key that may overlap."""

    access: Access
    start: asyncio.Event | None
    """Is set and removed when all earlier turns have ended."""
    calls: int = 0
    served_at: float = -math.inf
    """When a call on the key has last got a response other than a failure of the cluster."""
    next: Turn | None = None


class AsyncPlace:
    """Like `Place`, for a task. It also waits for the earlier calls on `key`, whose last turn is in `turns`."""

    def __init__(self, slots: asyncio.Semaphore, turns: dict[bytes, Turn], key: bytes | None, access: Access) -> None:
        self._slots, self._turns, self._key = slots, turns, key
        self._has_slot = False
        self._turn = Turn(access, None)
        if key is not None and (last := turns.setdefault(key, self._turn)) is not self._turn:
            if access is last.access and access is not Access.WRITE:
                self._turn = last
            else:
                self._turn.start = asyncio.Event()
                turns[key] = last.next = self._turn
        self._turn.calls += 1

    async def wait(self) -> Waited | None:
        if self._has_slot:
            return None
        queued_at, served_at = time.monotonic(), math.inf
        if self._turn.start is not None:
            await self._turn.start.wait()
            served_at = self._turn.served_at
        self._has_slot = await self._slots.acquire()
        has_waited = time.monotonic() > queued_at + SHORT_WAIT_SECONDS
        return Waited(queued_at=queued_at, served_at=served_at) if has_waited else None

    def release(self, status: int | None = None) -> None:
        if status is not None and status < 500 and self._turn.next is not None:
            self._turn.served_at = time.monotonic()
        if self._has_slot:
            self._has_slot = False
            self._slots.release()

    def leave(self) -> None:
        """Ends the call. If it was canceled while it waited, the later calls still wait for the earlier ones."""
        self.release()
        turn = self._turn
        turn.calls -= 1
        while self._key is not None and turn.start is None and not turn.calls:
            if turn.next is None or turn.next.start is None:
                del self._turns[self._key]
                return
            turn.next.start.set()
            turn.next.start, turn.next.served_at = None, turn.served_at
            turn = turn.next
