"""One connection of an event loop. It has the methods of `Transport`."""

from __future__ import annotations

import asyncio
import math
import ssl
import time
from collections.abc import Callable
from typing import cast

from ._http import CONNECT_SECONDS, IDLE_SECONDS, READ_BYTES, Message, Reply, Server, TransportError, poller
from ._process import current_process

MAX_UNREAD_PIECES = 16
"""Reading pauses at this many pieces of a body that nobody waits for, as when the loop of a watch is slow."""


class AsyncTransport(asyncio.BufferedProtocol):
    """Sends one request at a time to one server. It connects for the first one."""

    _is_readable: Callable[[], object]

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._process = current_process()
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._stream: asyncio.Transport | None = None
        self._reply = Reply()
        self._progress: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._deadline = math.inf
        self._read_timeout = 0.0
        self._used_at = -math.inf
        self._failure: str | None = None
        self._can_write = True
        self._is_paused = False

    def is_reusable(self) -> bool:
        if self._failure is not None or not self._reply.keeps_connection:
            return False
        # A loop that was blocked or not running has not noticed the end of the connection yet.
        return time.monotonic() < self._used_at + IDLE_SECONDS and not self._is_readable()

    async def send(self, message: Message) -> Reply:
        reply = self._reply
        reply.expect(message)
        stream = self._stream or await self._connect(message.server)
        if self._failure is not None:
            raise TransportError(self._failure, sent=False)
        self._used_at = time.monotonic()
        self._read_timeout = message.read_timeout
        for piece in message.pieces:
            while not self._can_write and not reply.status:
                await self._wait(message.write_timeout)
            if reply.status:
                # The server has refused the request without reading all of it.
                reply.keeps_connection = False
                break
            stream.write(piece)
            if stream.is_closing():
                break
        while not reply.status:
            await self._wait(message.read_timeout)
        return reply

    async def receive(self) -> None:
        await self._wait(self._read_timeout)

    def close(self) -> None:
        """The descriptor closes in the next turn of the loop."""
        # A child would remove the socket from the selector that it shares with its parent.
        if self._process == current_process():
            self._fail("the connection has been closed")

    async def _connect(self, server: Server) -> asyncio.Transport:
        tls = self._tls if server.is_tls else None
        connecting = self._loop.create_task(
            self._loop.create_connection(lambda: self, server.host, server.port, ssl=tls)
        )
        # Without this, the loop would log a failure that coincides with a cancellation.
        connecting.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            # Before Python 3.12, `wait_for` loses a cancellation that arrives at the end of connecting.
            await asyncio.wait([connecting], timeout=CONNECT_SECONDS)
        finally:
            has_timed_out = connecting.cancel()
        if has_timed_out:
            raise TransportError("timed out", sent=False)
        try:
            return connecting.result()[0]
        except OSError as error:
            raise TransportError(error, sent=False) from error

    def _wait(self, timeout: float) -> asyncio.Future[None]:
        """Returns a future that ends when bytes have been received or sent, or the connection has failed."""
        if self._failure is not None:
            raise TransportError(self._failure)
        if self._is_paused and self._stream is not None:
            self._is_paused = False
            self._stream.resume_reading()
        self._progress = self._loop.create_future()
        self._deadline = self._loop.time() + timeout
        # One timer serves many requests, because starting and canceling a timer costs as much as parsing a response.
        if self._timer is None or self._timer.when() > self._deadline:
            self._start_timer()
        return self._progress

    def _start_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(self._deadline, self._check_deadline)

    def _check_deadline(self) -> None:
        self._timer = None
        if self._progress is None:
            return
        if self._loop.time() < self._deadline:
            self._start_timer()
        else:
            self._fail("timed out")

    def _wake(self) -> None:
        if self._progress is not None and not self._progress.done():
            self._progress.set_result(None)
        self._progress = None

    def _fail(self, reason: str) -> None:
        self._failure = self._failure or reason
        self._reply.close()
        if self._timer is not None:
            self._timer.cancel()
        if self._stream is not None:
            self._stream.abort()
            self._stream = None
        self._wake()

    def _feed(self, data: bytes | memoryview) -> None:
        # Without its parser, the reply would take late bytes for the end of a complete body.
        if self._failure is not None:
            return
        try:
            self._reply.feed(data)
        except TransportError as error:
            self._fail(str(error))

    # The event loop calls the remaining methods.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._stream = cast(asyncio.Transport, transport)
        if self._failure is None:
            self._is_readable = poller(transport.get_extra_info("socket").fileno())
        else:
            self._fail(self._failure)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._feed(self._buffer[:nbytes])
        if self._progress is None and self._stream is not None and len(self._reply.pieces) >= MAX_UNREAD_PIECES:
            self._is_paused = True
            self._stream.pause_reading()
        self._wake()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stream = None
        if exc is None:
            self._feed(b"")
        self._fail(str(exc or "the server has closed the connection"))

    def pause_writing(self) -> None:
        self._can_write = False

    def resume_writing(self) -> None:
        self._can_write = True
        self._wake()
