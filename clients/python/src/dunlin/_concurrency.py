"""Connections and background work: per process for `Client`, and per process and event loop for `AsyncClient`.

The main thread never takes a lock here. A signal handler could otherwise wait for the code that it has interrupted,
or leave the lock held by raising an exception.
"""

from __future__ import annotations

import _thread
import asyncio
import queue
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from ._combiner import Combiner, Exchange
from ._delivery import Attempt, Outcome, Steps
from ._http import PoolSettings
from ._lock import Lock
from ._process import current_process, is_from_signal_handler, is_main_thread
from ._transport import Http

if TYPE_CHECKING:
    from ._async_transport import AsyncHttp

MAX_QUEUED_WAITERS = 16
"""How many waiters of one client join the queue of one lock. The others wait in the process, and send no requests."""

MAX_WAITING_REQUESTS = 64
"""How many waiters of one client wait at a node for any lock, each with a connection. The others poll."""


class WaitingPermits:
    """Never blocks, because all permits may belong to waiters for a lock that the caller holds."""

    def __init__(self) -> None:
        self._free = [True] * MAX_WAITING_REQUESTS

    @contextmanager
    def take(self) -> Iterator[bool]:
        """Yields whether the block has a permit."""
        has_permit = False
        try:
            with suppress(IndexError):
                has_permit = self._free.pop()
            yield has_permit
        finally:
            if has_permit:
                self._free.append(True)


class Session:
    """The connections, limits and background requests of one process."""

    def __init__(self, settings: PoolSettings, run: Callable[[Steps[None]], None]) -> None:
        self._settings = settings
        self._run = run
        self._requests = threading.Semaphore(settings.max_requests)
        self._waiters: WeakValueDictionary[bytes, threading.Semaphore] = WeakValueDictionary()
        self.waiting_permits = WaitingPermits()
        self.discovery: set[str] = set()
        """The URLs that are being asked for their cluster."""
        self.http = Http(settings)

    def combined(self, attempt: Attempt, exchange: Callable[[Attempt], Outcome]) -> Outcome:
        """Makes an attempt that could share a batch. Threads do not, because the main one must take no lock."""
        return exchange(attempt)

    def shared(self, attempt: Attempt, exchange: Callable[[Attempt], Outcome]) -> Outcome:
        """Makes an attempt whose outcome could serve all equal ones."""
        return exchange(attempt)

    def start(self, steps: Steps[None]) -> None:
        """Runs `steps` without waiting for them."""

        def run() -> None:
            try:
                self._run(steps)
            except RuntimeError:
                if not self._settings.is_closed:
                    raise

        try:
            # Unlike `Thread.start`, this takes no lock.
            _thread.start_new_thread(run, ())
        except RuntimeError as error:
            if is_from_signal_handler(error):
                raise
            # Python 3.12 starts no threads in `atexit` functions.
            run()

    def request_limit(self) -> threading.Semaphore | None:
        """Returns the semaphore for `max_connections`, unless the caller is exempt."""
        return None if is_main_thread() else self._requests

    @contextmanager
    def waiting(self, lock: Lock) -> Iterator[None]:
        """Lets `MAX_QUEUED_WAITERS` threads into a block at a time. Raises `LockHeld` when the waiting time ends."""
        if is_main_thread():
            yield
            return
        semaphore = self._waiters.setdefault(lock._key, threading.Semaphore(MAX_QUEUED_WAITERS))
        if not semaphore.acquire(timeout=min(lock._remaining(), threading.TIMEOUT_MAX)):
            raise lock._timeout_error()
        try:
            yield
        finally:
            semaphore.release()

    @contextmanager
    def renewing(self, lock: Lock) -> Iterator[None]:
        """Renews `lock` during a block."""
        # Unlike `Event.set`, `SimpleQueue.put` is atomic and never blocks.
        released: queue.SimpleQueue[None] = queue.SimpleQueue()

        def renew() -> None:
            for pause in lock._start_renewals(self.start):
                with suppress(queue.Empty):
                    released.get(timeout=pause)
                    return

        try:
            _thread.start_new_thread(renew, ())
            yield
        finally:
            released.put(None)


class Sessions:
    """Gives each process its own `Session`."""

    def __init__(self, settings: PoolSettings, run: Callable[[Steps[None]], None]) -> None:
        self._settings = settings
        self._run = run
        self._sessions: dict[object, Session] = {}

    def is_closed(self) -> bool:
        """Returns whether `close` has been called."""
        return self._settings.is_closed

    def current(self) -> Session:
        """Returns the caller's session. Raises `RuntimeError` after `close`."""
        self._settings.check_open()
        process = current_process()
        if process not in self._sessions:
            self._close_idle()
            self._sessions.setdefault(process, Session(self._settings, self._run))
        return self._sessions[process]

    def close(self) -> None:
        """Closes the client in this process."""
        self._settings.is_closed = True
        self._close_idle()

    def _close_idle(self) -> None:
        for session in self._sessions.copy().values():
            session.http.close()


class AsyncSession:
    """Like `Session`, for one event loop."""

    def __init__(
        self, settings: PoolSettings, run: Callable[[Steps[None]], Coroutine[Any, Any, None]], http: AsyncHttp
    ) -> None:
        self._settings = settings
        self._run = run
        self._tasks: set[asyncio.Task[None]] = set()
        self._shared: dict[tuple[str, str], asyncio.Task[Outcome]] = {}
        self._requests = asyncio.Semaphore(settings.max_requests)
        self._waiters: WeakValueDictionary[bytes, asyncio.Semaphore] = WeakValueDictionary()
        self.waiting_permits = WaitingPermits()
        self._lifetime = self._close_with_loop()
        self.discovery: set[str] = set()
        self.http = http
        self.combined = Combiner().send

    async def shared(self, attempt: Attempt, exchange: Exchange) -> Outcome:
        name = (attempt.url, attempt.request.path)
        if name not in self._shared:
            self._shared[name] = asyncio.ensure_future(exchange(attempt))
            self._shared[name].add_done_callback(lambda _: self._shared.pop(name))
        return await asyncio.shield(self._shared[name])

    async def open(self) -> None:
        """Makes the event loop close this session when it shuts down its generators, as `asyncio.run` does."""
        await anext(self._lifetime)

    async def _close_with_loop(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            await self.http.close()

    def start(self, steps: Steps[None]) -> None:
        if self._settings.is_closed:
            return
        task = asyncio.create_task(self._run(steps))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def request_limit(self) -> asyncio.Semaphore | None:
        return self._requests

    @asynccontextmanager
    async def waiting(self, lock: Lock) -> AsyncIterator[None]:
        semaphore = self._waiters.setdefault(lock._key, asyncio.Semaphore(MAX_QUEUED_WAITERS))
        try:
            # A timeout of 0 would fail even if the semaphore is free.
            await asyncio.wait_for(semaphore.acquire(), lock._remaining() if semaphore.locked() else None)
        except asyncio.TimeoutError:
            raise lock._timeout_error() from None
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
        await asyncio.gather(*self._tasks, *self._shared.values(), return_exceptions=True)
        await self._lifetime.aclose()


class AsyncSessions:
    """Gives each event loop of each process its own `AsyncSession`."""

    def __init__(self, settings: PoolSettings, run: Callable[[Steps[None]], Coroutine[Any, Any, None]]) -> None:
        self._settings = settings
        self._run = run
        # aiohttp takes longer to import than all of this package.
        from ._async_transport import AsyncHttp

        self._connect = AsyncHttp
        self._sessions: dict[tuple[object, asyncio.AbstractEventLoop], AsyncSession] = {}

    def is_closed(self) -> bool:
        return self._settings.is_closed

    async def current(self) -> AsyncSession:
        self._settings.check_open()
        owner = (current_process(), asyncio.get_running_loop())
        if owner not in self._sessions:
            for process, loop in self._sessions.copy():
                if loop.is_closed():
                    self._sessions.pop((process, loop), None)
            self._sessions[owner] = AsyncSession(self._settings, self._run, self._connect(self._settings))
            await self._sessions[owner].open()
        return self._sessions[owner]

    async def close(self) -> None:
        """Closes the client in this process. Other event loops close their connections when they end."""
        self._settings.is_closed = True
        if session := self._sessions.pop((current_process(), asyncio.get_running_loop()), None):
            await session.close()
