"""Renews a lock in the background: on a thread for `Client`, and in a task for `AsyncClient`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

from ._delivery import Steps
from ._strong import Lock


@contextmanager
def renewal_thread(lock: Lock, run: Callable[[Steps[float]], float]) -> Iterator[None]:
    """Renews `lock` during a block. The end of the block waits for a renewal in progress."""
    released = threading.Event()

    def renew() -> None:
        pause = lock._renewal_interval
        while not released.wait(pause) and not lock.lost:
            pause = run(lock._renew())

    renewer = threading.Thread(target=renew, name="dunlin-lock", daemon=True)
    renewer.start()
    try:
        yield
    finally:
        released.set()
        renewer.join()


@asynccontextmanager
async def renewal_task(lock: Lock, run: Callable[[Steps[float]], Awaitable[float]]) -> AsyncIterator[None]:
    """Like `renewal_thread`, for asyncio."""
    released = asyncio.Event()

    async def renew() -> None:
        pause, release = lock._renewal_interval, asyncio.ensure_future(released.wait())
        while not (await asyncio.wait([release], timeout=pause))[0] and not lock.lost:
            pause = await run(lock._renew())
        await release

    renewer = asyncio.ensure_future(renew())
    try:
        yield
    finally:
        released.set()
        await renewer
