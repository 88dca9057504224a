"""Connections and background work: per process for `Client`, and per process and event loop for `AsyncClient`.

The main thread never takes a lock here. A signal handler could otherwise wait for the code that it has interrupted,
or leave the lock held by raising an exception.
"""

from __future__ import annotations

import _thread
import asyncio
import queue
import ssl
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from weakref import WeakValueDictionary

from ._async_transport import AsyncTransport
from ._delivery import Steps
from ._lock import Lock
from ._process import current_process, is_from_signal_handler, is_main_thread
from ._transport import Transport

MAX_QUEUED_WAITERS = 16
"""How many waiters of one client join the queue of one lock. The others wait in the process, and send no requests."""

MAX_WAITING_REQUESTS = 64
"""How many waiters of one client wait at a node for any lock, each with a connection. The others poll."""

H = TypeVar("H", Transport, AsyncTransport)


@dataclass
class PoolSettings:
    """The state that all sessions of a client share."""

    tls: ssl.SSLContext
    max_requests: int
    max_idle_per_url: int
    is_closed: bool = False

    def check_open(self) -> None:
        """Raises `RuntimeError` after `close`."""
        if self.is_closed:
            raise RuntimeError("the client has been closed")


class Pool(Generic[H]):
    """Idle connections.

    A request owns its connection, and returns it only after a complete response. An interrupted request therefore
    cannot leave its response for another one.
    """

    def __init__(self, settings: PoolSettings, connect: Callable[[], H]) -> None:
        self._settings = settings
        self._connect: Callable[[], H] = connect
        self._idle: dict[str, list[H]] = {}

    def take(self, url: str) -> H:
        """Returns an idle or a new connection."""
        idle = self._idle.setdefault(url, [])
        while True:
            try:
                http = idle.pop()
            except IndexError:
                return self._connect()
            if http.is_reusable():
                return http
            http.close()

    def put(self, url: str, http: H) -> None:
        """Adds an idle connection."""
        idle = self._idle[url]
        idle.append(http)
        limit = 0 if self._settings.is_closed else self._settings.max_idle_per_url
        if len(idle) > limit:
            self._trim(url, limit)

    def close(self) -> None:
        """Closes the idle connections. Requests in progress close their own."""
        for url in self._idle.copy():
            self._trim(url, 0)

    def _trim(self, url: str, limit: int) -> None:
        while len(self._idle[url]) > limit:
            # Another thread may take the last connection.
            with suppress(IndexError):
                self._idle[url].pop(0).close()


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
        self.pool = Pool(settings, lambda: Transport(settings.tls))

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
            session.pool.close()


class AsyncSession:
    """Like `Session`, for one event loop."""

    def __init__(self, settings: PoolSettings, run: Callable[[Steps[None]], Coroutine[Any, Any, None]]) -> None:
        self._settings = settings
        self._run = run
        self._tasks: set[asyncio.Task[None]] = set()
        self._requests = asyncio.Semaphore(settings.max_requests)
        self._waiters: WeakValueDictionary[bytes, asyncio.Semaphore] = WeakValueDictionary()
        self.waiting_permits = WaitingPermits()
        self._lifetime = self._close_with_loop()
        self.discovery: set[str] = set()
        self.pool = Pool(settings, lambda: AsyncTransport(settings.tls))

    async def open(self) -> None:
        """Makes the event loop close this session when it shuts down its generators, as `asyncio.run` does."""
        await anext(self._lifetime)

    async def _close_with_loop(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            self.pool.close()
            # The loop closes the descriptors in its next turn.
            await asyncio.sleep(0)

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
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._lifetime.aclose()


class AsyncSessions:
    """Gives each event loop of each process its own `AsyncSession`."""

    def __init__(self, settings: PoolSettings, run: Callable[[Steps[None]], Coroutine[Any, Any, None]]) -> None:
        self._settings = settings
        self._run = run
        self._sessions: dict[tuple[object, asyncio.AbstractEventLoop], AsyncSession] = {}

    async def current(self) -> AsyncSession:
        self._settings.check_open()
        owner = (current_process(), asyncio.get_running_loop())
        if owner not in self._sessions:
            for process, loop in self._sessions.copy():
                if loop.is_closed():
                    self._sessions.pop((process, loop), None)
            self._sessions[owner] = AsyncSession(self._settings, self._run)
            await self._sessions[owner].open()
        return self._sessions[owner]

    async def close(self) -> None:
        """Closes the client in this process. Other event loops close their connections when they end."""
        self._settings.is_closed = True
        if session := self._sessions.pop((current_process(), asyncio.get_running_loop()), None):
            await session.close()
