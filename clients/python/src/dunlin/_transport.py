"""An httpx transport for one blocking connection, which an exception may interrupt at any point.

The default transport does not allow that. It deadlocks if a signal handler raises while one of its locks is held, and
it reports a handler's `TimeoutError` as a network failure.
"""

from __future__ import annotations

# `socket` would import this on first use. A fork during that import would leave the module locked in the child.
import encodings.idna  # noqa: F401
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager

import h11
import httpx

from ._process import is_from_signal_handler

IDLE_SECONDS = 10.0
"""Idle timeout for pooled connections. It must be well below the server's 30 seconds."""

READ_BYTES = 64 << 10
"""The size of one read from the socket, and the limit for the headers of a response."""


class Transport(httpx.BaseTransport):
    """Sends one request at a time to one server, and reconnects when necessary."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._socket: socket.socket | None = None
        self._http = h11.Connection(h11.CLIENT)
        self._used_at = 0.0

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        timeouts = request.extensions["timeout"]
        if self._socket is None or not self._is_reusable(self._socket):
            self.close()
            with _failing_with(httpx.ConnectError):
                self._socket = self._connect(request.url, timeouts["connect"])
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=READ_BYTES)
        self._used_at = time.monotonic()
        with _failing_with(httpx.WriteError):
            self._socket.settimeout(timeouts["write"])
            self._write(self._socket, request)
            self._socket.settimeout(timeouts["read"])
        head = None
        while not isinstance(head, h11.Response):
            head = self._next_event(self._socket)
        return httpx.Response(head.status_code, headers=[*head.headers], stream=_Body(self._read_body(self._socket)))

    def close(self) -> None:
        """Closes the descriptor without a TCP or TLS shutdown, because a parent process may still use the socket."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _connect(self, url: httpx.URL, timeout: float) -> socket.socket:
        host = url.raw_host.decode()
        default_port = 443 if url.scheme == "https" else 80
        self._socket = socket.create_connection((host, url.port or default_port), timeout)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if url.scheme == "https":
            return self._tls.wrap_socket(self._socket, server_hostname=host)
        return self._socket

    def _is_reusable(self, connection: socket.socket) -> bool:
        is_complete = self._http.our_state is h11.DONE and self._http.their_state is h11.DONE
        if not is_complete or self._http.trailing_data[0] or time.monotonic() > self._used_at + IDLE_SECONDS:
            return False
        # An idle connection is readable only if the server has closed it, or has sent an unsolicited response.
        connection.setblocking(False)
        try:
            connection.recv(1)
        except (BlockingIOError, ssl.SSLWantReadError):
            return True
        except OSError as error:
            if is_from_signal_handler(error):
                raise
        return False

    def _write(self, connection: socket.socket, request: httpx.Request) -> None:
        assert isinstance(request.stream, httpx.SyncByteStream)
        head = h11.Request(method=request.method, target=request.url.raw_path, headers=request.headers.raw)
        try:
            connection.sendall(self._http.send(head))
            for piece in request.stream:
                connection.sendall(self._http.send(h11.Data(piece)))
        except (ConnectionError, ssl.SSLError):
            # A server that refuses the request may close the connection early. Its response is still readable.
            return
        self._http.send(h11.EndOfMessage())

    def _read_body(self, connection: socket.socket) -> Iterator[bytes]:
        while isinstance(event := self._next_event(connection), h11.Data):
            yield bytes(event.data)

    def _next_event(self, connection: socket.socket) -> object:
        with _failing_with(httpx.ReadError):
            while (event := self._http.next_event()) is h11.NEED_DATA:
                data = connection.recv(READ_BYTES)
                if not data and self._http.their_state is h11.SEND_RESPONSE:
                    raise httpx.ReadError("the server has closed the connection")
                self._http.receive_data(data)
            return event


class _Body(httpx.SyncByteStream):
    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces

    def __iter__(self) -> Iterator[bytes]:
        return self._pieces


@contextmanager
def _failing_with(kind: type[httpx.TransportError]) -> Iterator[None]:
    try:
        yield
    except h11.LocalProtocolError as error:
        raise httpx.LocalProtocolError(str(error)) from error
    except (OSError, h11.RemoteProtocolError) as error:
        if is_from_signal_handler(error):
            raise
        raise kind(str(error)) from error
