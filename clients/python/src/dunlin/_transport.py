"""Blocking connections, which an exception may interrupt at any point.

The connections of HTTP libraries do not allow that. They deadlock if a signal handler raises while one of their locks
is held, and they report a handler's `TimeoutError` as a network failure.
"""

from __future__ import annotations

# `socket` would import this on first use. A fork during that import would leave the module locked in the child.
import encodings.idna  # noqa: F401
import math
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from ._delivery import Response
from ._http import (
    CHECK_SECONDS,
    CONNECT_SECONDS,
    FROZEN,
    IDLE_SECONDS,
    READ_BYTES,
    Call,
    PoolSettings,
    Reply,
    Server,
    TransportError,
    pieces_of,
    poller,
)
from ._process import is_from_signal_handler

A = TypeVar("A")
T = TypeVar("T")
IsFrozen = Callable[[], bool]


class Http:
    """The connections of one process. `is_frozen` probes the node of a request that has to wait.

    A request owns its connection, and returns it only after a complete response. An interrupted request therefore
    cannot leave its response for another one.
    """

    def __init__(self, settings: PoolSettings) -> None:
        self._settings = settings
        self._idle: dict[str, list[Stream]] = {}

    def exchange(self, call: Call, is_frozen: IsFrozen | None) -> Response:
        """Sends a request, and returns its response."""
        origin = call.server.origin
        stream = self._take(origin)
        try:
            status, headers = stream.send(call, is_frozen)
            if call.is_stream and status == 200:
                return Response(status, headers, b"", stream=stream)
            response = Response(status, headers, stream.read_all())
        except BaseException:
            stream.close()
            raise
        self._idle[origin].append(stream)
        self._trim(origin, 0 if self._settings.is_closed else self._settings.max_idle_per_url)
        return response

    def distrust(self, call: Call, response: Response) -> None:
        """Stops using the connection of a response, so that a load balancer can choose another server."""
        if response.stream is not None:
            response.stream.close()
        self._trim(call.server.origin, 0)

    def close(self) -> None:
        """Closes the idle connections. Requests in progress close their own."""
        for origin in self._idle.copy():
            self._trim(origin, 0)

    def _take(self, origin: str) -> Stream:
        idle = self._idle.setdefault(origin, [])
        while True:
            try:
                stream = idle.pop()
            except IndexError:
                return Stream(self._settings.tls)
            if stream.is_reusable():
                return stream
            stream.close()

    def _trim(self, origin: str, limit: int) -> None:
        while len(self._idle[origin]) > limit:
            # Another thread may take the last connection.
            with suppress(IndexError):
                self._idle[origin].pop(0).close()


class Stream:
    """Sends one request at a time to one server. It connects for the first one."""

    _is_readable: Callable[[], object]

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._socket: socket.socket | None = None
        self._reply = Reply()
        self._used_at = -math.inf
        self._is_frozen: IsFrozen | None = None
        self._read_timeout = 0.0

    def is_reusable(self) -> bool:
        """Returns whether a connection that has received a complete response can take another request."""
        is_recent = time.monotonic() < self._used_at + IDLE_SECONDS
        return is_recent and self._reply.keeps_connection and not self._is_readable()

    def send(self, call: Call, is_frozen: IsFrozen | None) -> tuple[int, dict[str, str]]:
        """Sends a request, and returns the status and the headers of its response."""
        connection = None
        self._is_frozen, self._read_timeout = is_frozen, call.read_timeout
        try:
            connection = self._socket or self._connect(call.server)
            self._reply.expect(call.method)
            self._used_at = time.monotonic()
            self._write(connection, call)
        except OSError as error:
            if is_from_signal_handler(error):
                raise
            raise TransportError(error, sent=connection is not None) from error
        while not self._reply.status:
            self._receive()
        return self._reply.status, self._reply.headers

    def read(self) -> bytes:
        """Returns the next part of the body, which is empty at its end."""
        while not self._reply.pieces and not self._reply.is_complete:
            self._receive()
        return self._reply.take()

    def read_all(self) -> bytes:
        """Returns the rest of the body."""
        while not self._reply.is_complete:
            self._receive()
        self._is_frozen = None
        return self._reply.take()

    def close(self) -> None:
        """Closes the descriptor without a TCP or TLS shutdown, because a parent process may still use the socket."""
        self._reply.close()
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _connect(self, server: Server) -> socket.socket:
        self._socket = socket.create_connection((server.host, server.port), CONNECT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if server.is_tls:
            self._socket = self._tls.wrap_socket(self._socket, server_hostname=server.host)
        self._is_readable = poller(self._socket.fileno())
        return self._socket

    def _write(self, connection: socket.socket, call: Call) -> None:
        try:
            for piece in pieces_of(call):
                while (sent := self._wait(connection, connection.send, piece, call.write_timeout)) < len(piece):
                    piece = piece[sent:]
        except (ConnectionError, ssl.SSLError):
            # A server that refuses the request may close the connection early. Its response is still readable.
            self._used_at = -math.inf

    def _receive(self) -> None:
        assert self._socket is not None
        try:
            data = self._wait(self._socket, self._socket.recv, READ_BYTES, self._read_timeout)
        except OSError as error:
            if is_from_signal_handler(error):
                raise
            raise TransportError(error) from error
        self._reply.feed(data)

    def _wait(self, connection: socket.socket, transfer: Callable[[A], T], argument: A, timeout: float) -> T:
        """Calls `transfer`, and probes the node while that makes no progress."""
        interval = timeout if self._is_frozen is None else CHECK_SECONDS
        # Setting a timeout is a system call.
        if connection.gettimeout() != interval:
            connection.settimeout(interval)
        deadline = time.monotonic() + timeout
        while True:
            try:
                return transfer(argument)
            except TimeoutError as error:
                if self._is_frozen is None or time.monotonic() >= deadline or is_from_signal_handler(error):
                    raise
            if self._is_frozen() and not self._is_readable():
                raise TransportError(FROZEN)
