"""The concurrency of locks and probes: threads for `Client`, and tasks for `AsyncClient`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any
from weakref import WeakValueDictionary

from ._delivery import Steps
from ._lock import Lock

MAX_QUEUED_WAITERS = 16
"""How many waiters of one client join the queue of one lock. The others wait in the process, and send no requests."""


class Scheduler:
    """Runs requests in the background, and limits the waiters for each lock."""

    def __init__(self, run: Callable[[Steps[None]], None]) -> None:
        self._run, self._is_closed = run, False
        self._waiters: WeakValueDictionary[bytes, threading.Semaphore] = WeakValueDictionary()

    def start(self, steps: Steps[None]) -> None:
        """Runs `steps` without waiting for them."""

        def run() -> None:
            try:
                self._run(steps)
            except Exception:
                # Closing the pool breaks the requests in progress.
                if not self._is_closed:
                    raise

        threading.Thread(target=run, name="dunlin-request", daemon=True).start()

    @contextmanager
    def waiting(self, lock: Lock) -> Iterator[None]:
        """Lets `MAX_QUEUED_WAITERS` threads into a block at a time. Raises `LockHeld` when the waiting time ends."""
        semaphore = self._waiters.setdefault(lock._key, threading.Semaphore(MAX_QUEUED_WAITERS))
        if not semaphore.acquire(timeout=min(lock._waiter.remaining(), threading.TIMEOUT_MAX)):
            raise lock._waiter.timeout_error()
        try:
            yield
        finally:
            semaphore.release()

    @contextmanager
    def renewing(self, lock: Lock) -> Iterator[None]:
        """Renews `lock` during a block."""
        released = threading.Event()

        def renew() -> None:
            for pause in lock._start_renewals(self.start):
                if released.wait(pause):
                    return

        threading.Thread(target=renew, name="dunlin-lock", daemon=True).start()
        try:
            yield
        finally:
            released.set()

    def close(self) -> None:
        """Abandons the requests in progress."""
        self._is_closed = True


class AsyncScheduler:
    """Like `Scheduler`, for asyncio."""

    def __init__(self, run: Callable[[Steps[None]], Coroutine[Any, Any, None]]) -> None:
        self._run = run
        self._tasks: set[asyncio.Task[None]] = set()
        self._waiters: WeakValueDictionary[bytes, asyncio.Semaphore] = WeakValueDictionary()

    def start(self, steps: Steps[None]) -> None:
        task = asyncio.create_task(self._run(steps))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    @asynccontextmanager
    async def waiting(self, lock: Lock) -> AsyncIterator[None]:
        semaphore = self._waiters.setdefault(lock._key, asyncio.Semaphore(MAX_QUEUED_WAITERS))
        try:
            # A timeout of 0 would fail even if the semaphore is free.
            await asyncio.wait_for(semaphore.acquire(), lock._waiter.remaining() if semaphore.locked() else None)
        except asyncio.TimeoutError:
            raise lock._waiter.timeout_error() from None
        try:
            yield
        finally:
            semaphore.release()

    @asynccontextmanager
    async def renewing(self, lock: Lock) -> AsyncIterator[None]:
        async def renew() -> None:
            for pause in lock._start_renewals(self.start):
                await asyncio.sleep(pause)

        renewer = asyncio.create_task(renew())
        try:
            yield
        finally:
            renewer.cancel()

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
