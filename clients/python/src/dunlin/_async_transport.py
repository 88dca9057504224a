"""The requests of one event loop, on aiohttp. It has the methods of `Http`. Only `AsyncClient` imports this module."""

from __future__ import annotations

import asyncio
import math
import os
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from typing import Any, TypeVar
from weakref import WeakSet

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.http import HttpProcessingError
from yarl import URL

from ._delivery import Response
from ._http import (
    CHECK_SECONDS,
    CONNECT_SECONDS,
    FROZEN,
    IDLE_SECONDS,
    MAX_HEAD_BYTES,
    PIECE_BYTES,
    Call,
    PoolSettings,
    TransportError,
)

MAX_HEADERS = 2200
"""Each metadata field is a response header, and a value from release 0.3.0 can have about 2,100 of them."""

MAX_LOOKUPS = 32
"""Concurrent lookups of names. aiohttp makes one at a time for each URL."""

UNATTENDED_SECONDS = 0.05
"""After a pause this long, a write first lets the loop notice the connections that have been closed."""

NOT_SENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, aiohttp.InvalidURL)
FAILURES = (aiohttp.ClientError, HttpProcessingError, asyncio.TimeoutError, OSError)

T = TypeVar("T")
IsFrozen = Callable[[], Awaitable[bool]]


class Resolver(AbstractResolver):
    """Looks up names in its own threads, because the program may keep the loop's default executor busy."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(MAX_LOOKUPS, "dunlin-resolver")

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        lookup = self._threads.submit(socket.getaddrinfo, host, port, family, socket.SOCK_STREAM)
        return [
            {"hostname": host, "host": str(address[0]), "port": port, "family": found, "proto": protocol, "flags": 0}
            for found, _, protocol, _, address in await asyncio.wrap_future(lookup)
        ]

    async def close(self) -> None:
        self._threads.shutdown(wait=False)


class Connector(aiohttp.TCPConnector):
    def __del__(self, _warnings: object = None) -> None:
        """Leaves the connections to the event loop, or else to the garbage collector."""

    def leave_to_parent(self) -> None:
        """Keeps a child from closing sockets, which would remove them from the selector that its parent uses too."""
        self._closed = True


_connectors: WeakSet[Connector] = WeakSet()


def _leave_connectors_to_parent() -> None:
    for connector in _connectors:
        connector.leave_to_parent()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_connectors_to_parent)


class Pool:
    """A session of aiohttp. Like the sockets of `Client`, it logs no error if the program never closes it."""

    def __init__(self, settings: PoolSettings) -> None:
        self._resolver = Resolver()
        self._connector = Connector(ssl=settings.tls, limit=0, keepalive_timeout=IDLE_SECONDS, resolver=self._resolver)
        _connectors.add(self._connector)
        self.session = aiohttp.ClientSession(
            connector=self._connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            # Without Accept-Encoding, proxies do not compress, so a response has the stored bytes.
            skip_auto_headers=("accept", "accept-encoding", "content-type"),
            auto_decompress=False,
            max_field_size=MAX_HEAD_BYTES,
            max_headers=MAX_HEADERS,
        )

    def __del__(self) -> None:
        self.session.detach()

    async def close(self) -> None:
        await self._connector.close()
        await self._resolver.close()


class AsyncHttp:
    """The connections of one event loop."""

    def __init__(self, settings: PoolSettings) -> None:
        self._settings = settings
        self._pool: Pool | None = None
        self._distrusted: set[str] = set()
        self._used_at = -math.inf
        self._users = 0
        self._is_closing = False

    async def exchange(self, call: Call, is_frozen: IsFrozen | None) -> Response:
        self._users += 1
        try:
            response = await self._send(call, is_frozen)
            if call.is_stream and response.status == 200:
                self._users += 1
                return Response(200, _headers_of(response), b"", stream=AsyncStream(response, is_frozen, self._leave))
            try:
                is_quick = is_frozen is None or response.content.is_eof()
                body = await (response.read() if is_quick else _watched(response.read(), is_frozen))
            except BaseException:
                response.close()
                raise
            self._used_at = time.monotonic()
            return Response(response.status, _headers_of(response), body)
        except FAILURES as error:
            raise _failure(error) from error
        finally:
            await self._leave()

    async def distrust(self, call: Call, response: Response) -> None:
        if response.stream is not None:
            await response.stream.close()
        self._distrusted.add(call.server.origin)

    async def close(self) -> None:
        """Closes the connections once the requests in progress have ended."""
        self._is_closing = True
        if not self._users and self._pool is not None:
            pool, self._pool = self._pool, None
            await pool.close()

    async def _leave(self) -> None:
        self._users -= 1
        if self._is_closing:
            await self.close()

    async def _send(self, call: Call, is_frozen: IsFrozen | None) -> aiohttp.ClientResponse:
        origin, is_read = call.server.origin, call.method in ("GET", "HEAD")
        if not is_read and time.monotonic() > self._used_at + UNATTENDED_SECONDS:
            # The first turn of the loop polls the sockets only after it has resumed this task.
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        if origin in self._distrusted:
            self._distrusted.discard(origin)
            call.headers["connection"] = "close"
        upload = Upload(call) if len(call.body) > PIECE_BYTES else None
        # After `close`, a call that has waited for its batch or for `max_connections` needs a pool again.
        self._pool = self._pool or Pool(self._settings)
        request = self._pool.session.request(
            call.method,
            URL(origin + call.path, encoded=True),
            headers=call.headers,
            data=upload.pieces() if upload else call.body or None,
            timeout=_timeouts(call.read_timeout),
            allow_redirects=False,
            middlewares=(_without_repeat,) if call.method in ("PUT", "DELETE") else None,
        )
        return await (request if is_frozen is None and upload is None else _watched(request, is_frozen, upload))


class AsyncStream:
    """A response whose body is read in pieces."""

    def __init__(
        self, response: aiohttp.ClientResponse, is_frozen: IsFrozen | None, leave: Callable[[], Awaitable[None]]
    ) -> None:
        self._response, self._is_frozen, self._leave = response, is_frozen, leave

    async def read(self) -> bytes:
        content = self._response.content
        try:
            return content.read_nowait() or await _watched(content.readany(), self._is_frozen)
        except FAILURES as error:
            raise _failure(error) from error

    async def close(self) -> None:
        self._response.close()
        await self._leave()


class Upload:
    """A long body. aiohttp has no timeout for sending."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._deadline = math.inf

    async def pieces(self) -> AsyncIterator[memoryview]:
        # aiohttp's references to a request form a cycle, which must not keep the body in memory.
        body, self._call.body = memoryview(self._call.body), b""
        for start in range(0, len(body), PIECE_BYTES):
            self._deadline = time.monotonic() + self._call.write_timeout
            yield body[start : start + PIECE_BYTES]
        self._deadline = math.inf

    def has_stalled(self) -> bool:
        return time.monotonic() > self._deadline


async def _watched(work: Coroutine[Any, Any, T], is_frozen: IsFrozen | None, upload: Upload | None = None) -> T:
    """Returns the result of `work`, unless its node freezes first."""

    async def watch() -> str:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            if upload is not None and upload.has_stalled():
                return "timed out"
            if is_frozen is not None and await is_frozen():
                return FROZEN

    working, watching = asyncio.create_task(work), asyncio.create_task(watch())
    try:
        await asyncio.wait([working, watching], return_when=asyncio.FIRST_COMPLETED)
        if working.done():
            return working.result()
        raise TransportError(watching.result())
    finally:
        working.cancel()
        watching.cancel()
        await asyncio.gather(working, watching, return_exceptions=True)


async def _without_repeat(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """aiohttp would repeat a PUT or DELETE whose connection breaks, which could overwrite a newer value."""
    try:
        return await send(request)
    except FAILURES as error:
        raise _failure(error) from error


def _failure(error: BaseException) -> TransportError:
    # The text of aiohttp's errors can have the URL, and so a key that is a secret.
    if isinstance(error, asyncio.TimeoutError):
        reason: object = "timed out"
    elif isinstance(error, aiohttp.ClientConnectorError):
        reason = error.os_error
    elif isinstance(error, aiohttp.ClientResponseError):
        reason = "the response is not valid HTTP"
    else:
        reason = f"the connection has failed ({type(error).__name__})"
    return TransportError(reason, sent=not isinstance(error, NOT_SENT))


@lru_cache(maxsize=64)
def _timeouts(read_timeout: float) -> aiohttp.ClientTimeout:
    """Neither includes the time for the name server, which has its own limit."""
    return aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_SECONDS, sock_read=read_timeout)


def _headers_of(response: aiohttp.ClientResponse) -> dict[str, str]:
    received = response.headers
    headers = {name.lower(): text.rstrip() for name, text in received.items()}
    if len(headers) < len(received):
        return {name: ", ".join(map(str.rstrip, received.getall(name))) for name in headers}
    return headers
