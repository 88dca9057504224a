"""Connections and background work: per process for `Client`, and per process and event loop for `AsyncClient`.

The main thread never takes a lock here. A signal handler could otherwise wait for the code that it has interrupted,
or leave the lock held by raising an exception.
"""

from __future__ import annotations

import _thread
import asyncio
import queue
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, WeakValueDictionary

from ._combiner import Combiner, Exchange
from ._delivery import Attempt, Outcome, Steps
from ._http import PoolSettings
from ._lock import Lock
from ._process import current_process, is_from_signal_handler, is_main_thread
from ._queue import Access, AsyncPlace, Place, Turn, access_of
from ._transport import Http
from .values import Compare, Operation, key_bytes

if TYPE_CHECKING:
    from ._async_transport import AsyncHttp

MAX_QUEUED_WAITERS = 16
"""How many waiters of one client join the queue of one lock. The others wait in the process, and send no requests."""

SESSION_SECONDS = 86_400.0
"""How long an event loop keeps its session. After that, the first call that finds it unused opens another one."""

DROP_SECONDS = 0.01
"""The delay before a dropped session closes. That needs a task, which a loop that is just ending would report."""

MAX_ABANDONED_SECONDS = 1.0
"""How long a canceled write keeps its place in the queue while it waits for its response."""

AsyncDrive = Callable[[Steps[None]], Coroutine[Any, Any, None]]


class Session:
    """The connections, limits and background requests of one process."""

    def __init__(self, settings: PoolSettings) -> None:
        self._settings = settings
        self._requests = threading.Semaphore(settings.max_requests)
        self._front = threading.Lock()
        self._waiters: WeakValueDictionary[bytes, threading.Semaphore] = WeakValueDictionary()
        self.at_node: set[Lock] = set()
        """The locks whose requests may wait at a node."""
        self.discovery: set[str] = set()
        """The URLs that are being asked for their cluster."""
        self.http = Http(settings)

    def enter(self, key: str | bytes | None, access: Access, items: Iterable[Operation | Compare]) -> Place | None:
        """Adds a call to the queue, unless the caller is exempt."""
        return None if is_main_thread() else Place(self._requests, self._front)

    def send(self, attempt: Attempt, exchange: Callable[[Attempt], Outcome], place: Place | None) -> Outcome:
        """Makes an attempt. Threads share no requests, because the main one must take no lock."""
        return exchange(attempt)

    def start(self, drive: Callable[[Steps[None]], None], steps: Steps[None]) -> None:
        """Runs `steps` without waiting for them."""

        def run() -> None:
            try:
                drive(steps)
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

    @contextmanager
    def waiting(self, lock: Lock) -> Iterator[None]:
        """Lets `MAX_QUEUED_WAITERS` threads into a block at a time. Raises `LockHeld` when the waiting time ends."""
        lock._claim(threading.get_ident())
        new = threading.Semaphore(MAX_QUEUED_WAITERS)
        semaphore = new if is_main_thread() else self._waiters.setdefault(lock._key, new)
        if not semaphore.acquire(timeout=min(lock._remaining(), threading.TIMEOUT_MAX)):
            raise lock._timeout_error()
        try:
            yield
        finally:
            self.at_node.discard(lock)
            semaphore.release()

    @contextmanager
    def renewing(self, lock: Lock, drive: Callable[[Steps[None]], None]) -> Iterator[None]:
        """Renews `lock` during a block."""
        # Unlike `Event.set`, `SimpleQueue.put` is atomic and never blocks.
        released: queue.SimpleQueue[None] = queue.SimpleQueue()

        def renew() -> None:
            for pause in lock._start_renewals(partial(self.start, drive)):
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

    def __init__(self, settings: PoolSettings) -> None:
        self._settings = settings
        self._sessions: dict[object, Session] = {}

    def current(self) -> Session:
        """Returns the caller's session. Raises `RuntimeError` after `close`."""
        self._settings.check_open()
        process = current_process()
        if process not in self._sessions:
            self._close_idle()
            self._sessions.setdefault(process, Session(self._settings))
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

    def __init__(self, settings: PoolSettings, http: AsyncHttp, owner: AsyncSessions) -> None:
        self._settings = settings
        self._tasks: set[asyncio.Task[None]] = set()
        self._abandoned: set[asyncio.Task[Outcome]] = set()
        self._shared: dict[tuple[str, str], asyncio.Task[Outcome]] = {}
        self._requests = asyncio.Semaphore(settings.max_requests)
        self._turns: dict[bytes, Turn] = {}
        self._combiner = Combiner()
        self._waiters: WeakValueDictionary[bytes, asyncio.Semaphore] = WeakValueDictionary()
        self.at_node: set[Lock] = set()
        self.discovery: set[str] = set()
        self.http = http
        # This timer has the only lasting reference to the session. It ends if the loop is closed or dropped, or if the
        # client is. A reference from the client would keep the loop, to which every connection refers.
        reference = WeakKeyDictionary({owner: self})
        self._loop = asyncio.get_running_loop()
        timer = self._loop.call_later(SESSION_SECONDS, reference.clear, context=Context())
        self.lifetime = _close_at_end(http, timer)

    def __del__(self) -> None:
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._loop.call_later, DROP_SECONDS, [self.lifetime].clear)

    def enter(self, key: str | bytes | None, access: Access, items: Iterable[Operation | Compare]) -> AsyncPlace:
        return AsyncPlace(self._requests, self._turns, access_of(items) if key is None else {key_bytes(key): access})

    def send(self, attempt: Attempt, exchange: Exchange, place: AsyncPlace | None) -> Awaitable[Outcome]:
        request = attempt.request
        if request.is_shared:
            name = (attempt.url, request.path)
            if name not in self._shared:
                self._shared[name] = asyncio.create_task(exchange(attempt))
                self._shared[name].add_done_callback(lambda _: self._shared.pop(name))
            return asyncio.shield(self._shared[name])
        # A batch has only one idempotency key, so a write with its own could not be repeated without the others.
        if request.is_combinable and request.idempotency_key is None:
            sending = self._combiner.send(attempt, exchange, id(asyncio.current_task()))
        else:
            sending = exchange(attempt)
        return self._write(attempt, sending, place) if request.writes and place and place.turns else sending

    async def _write(self, attempt: Attempt, sending: Coroutine[Any, Any, Outcome], place: AsyncPlace) -> Outcome:
        """A cancellation ends the call at once, but cannot recall its write, which later calls must not overtake."""
        task = asyncio.create_task(sending)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            if self._combiner.is_unsent(attempt):
                task.cancel()
            kept, timer = place.hand_over(), self._loop.call_later(MAX_ABANDONED_SECONDS, task.cancel)

            def end(_: object) -> None:
                timer.cancel()
                self._abandoned.remove(task)
                kept.leave()

            self._abandoned.add(task)
            task.add_done_callback(end)
            raise

    def start(self, drive: AsyncDrive, steps: Steps[None]) -> None:
        if self._settings.is_closed:
            return
        task = asyncio.create_task(drive(steps))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    @asynccontextmanager
    async def waiting(self, lock: Lock) -> AsyncIterator[None]:
        lock._claim(id(asyncio.current_task()))
        semaphore = self._waiters.setdefault(lock._key, asyncio.Semaphore(MAX_QUEUED_WAITERS))
        try:
            # A timeout of 0 would fail even if the semaphore is free.
            await asyncio.wait_for(semaphore.acquire(), lock._remaining() if semaphore.locked() else None)
        except asyncio.TimeoutError:
            raise lock._timeout_error() from None
        try:
            yield
        finally:
            self.at_node.discard(lock)
            semaphore.release()

    @asynccontextmanager
    async def renewing(self, lock: Lock, drive: AsyncDrive) -> AsyncIterator[None]:
        async def renew() -> None:
            for pause in lock._start_renewals(partial(self.start, drive)):
                await asyncio.sleep(pause)

        renewer = asyncio.create_task(renew())
        try:
            yield
        finally:
            renewer.cancel()

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, *self._abandoned, *self._shared.values(), return_exceptions=True)
        await self.lifetime.aclose()


async def _close_at_end(http: AsyncHttp, timer: asyncio.Handle) -> AsyncGenerator[None, None]:
    """An event loop finishes a started generator when that is dropped, and at the end of `asyncio.run`."""
    try:
        yield
    finally:
        timer.cancel()
        await http.close()


class AsyncSessions:
    """Gives each event loop of each process its own `AsyncSession`."""

    def __init__(self, settings: PoolSettings) -> None:
        self._settings = settings
        # aiohttp takes longer to import than all of this package.
        from ._async_transport import AsyncHttp

        self._connect = AsyncHttp
        self._sessions: WeakValueDictionary[tuple[object, int], AsyncSession] = WeakValueDictionary()

    async def current(self) -> AsyncSession:
        self._settings.check_open()
        name = (current_process(), id(asyncio.get_running_loop()))
        if (session := self._sessions.get(name)) is None:
            session = self._sessions[name] = AsyncSession(self._settings, self._connect(self._settings), self)
            await anext(session.lifetime)
        return session

    async def close(self) -> None:
        """Closes the client in this process. Other event loops close their connections when they end."""
        self._settings.is_closed = True
        if session := self._sessions.pop((current_process(), id(asyncio.get_running_loop())), None):
            await session.close()
