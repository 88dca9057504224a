"""The queue of a client. A call waits for the earlier calls on its keys, and each request for `max_connections`."""

from __future__ import annotations

import asyncio
import copy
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

ACCESS_BY_TYPE: dict[type, Access] = {Get: Access.READ, Compare: Access.READ, Increment: Access.INCREMENT}


def access_of(operations: Iterable[Operation | Compare]) -> dict[bytes, Access]:
    """Returns what a batch or a transaction does with each of its keys."""
    uses: dict[bytes, Access] = {}
    for operation in operations:
        # The caller reports a wrong type.
        key, access = key_bytes(getattr(operation, "key", b"")), ACCESS_BY_TYPE.get(type(operation), Access.WRITE)
        if uses.setdefault(key, access) is not access:
            uses[key] = Access.WRITE
    return uses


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
    """Like `Place`, for a task. It also waits for the earlier calls on its keys, whose last turns are in `last`.

    A call joins all its turns at once, so it waits only for calls that have started earlier, and none can deadlock.
    """

    def __init__(self, slots: asyncio.Semaphore, last: dict[bytes, Turn], uses: dict[bytes, Access]) -> None:
        self._slots, self._last = slots, last
        self._has_slot, self._served_at = False, -math.inf
        self.turns: dict[bytes, Turn] = {}
        self._blocked: list[Turn] = []
        for key, access in uses.items():
            turn = last.get(key)
            if turn is None:
                turn = Turn(access, None)
            elif access is not turn.access or access is Access.WRITE:
                turn.next = Turn(access, asyncio.Event())
                turn = turn.next
            turn.calls += 1
            self.turns[key] = last[key] = turn
            if turn.start is not None:
                self._blocked.append(turn)

    async def wait(self) -> Waited | None:
        if self._has_slot:
            return None
        queued_at, served_at = time.monotonic(), math.inf
        while self._blocked:
            turn = self._blocked.pop()
            if turn.start is not None:
                await turn.start.wait()
                served_at = turn.served_at
        self._has_slot = await self._slots.acquire()
        has_waited = time.monotonic() > queued_at + SHORT_WAIT_SECONDS
        return Waited(queued_at=queued_at, served_at=served_at) if has_waited else None

    def release(self, status: int | None = None) -> None:
        if status is not None and status < 500:
            self._served_at = time.monotonic()
        if self._has_slot:
            self._has_slot = False
            self._slots.release()

    def hand_over(self) -> AsyncPlace:
        """Moves the slot and the turns to a new place, for a request that outlasts its call."""
        place = copy.copy(self)
        self._has_slot, self.turns = False, {}
        return place

    def leave(self) -> None:
        """Ends the call. If it was canceled while it waited, the later calls still wait for the earlier ones."""
        self.release()
        for key, turn in self.turns.items():
            self._leave_turn(key, turn)

    def _leave_turn(self, key: bytes, turn: Turn) -> None:
        turn.calls -= 1
        turn.served_at = max(turn.served_at, self._served_at)
        while turn.start is None and not turn.calls:
            if turn.next is None or turn.next.start is None:
                del self._last[key]
                return
            turn.next.start.set()
            turn.next.start, turn.next.served_at = None, turn.served_at
            turn = turn.next
