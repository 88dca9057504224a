"""One blocking connection, which an exception may interrupt at any point.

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

from ._http import CONNECT_SECONDS, IDLE_SECONDS, READ_BYTES, Message, Reply, Server, TransportError, poller
from ._process import is_from_signal_handler


class Transport:
    """Sends one request at a time to one server. It connects for the first one."""

    _is_readable: Callable[[], object]

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._socket: socket.socket | None = None
        self._reply = Reply()
        self._used_at = -math.inf

    def is_reusable(self) -> bool:
        """Returns whether a connection that has received a complete response can take another request."""
        is_recent = time.monotonic() < self._used_at + IDLE_SECONDS
        return is_recent and self._reply.keeps_connection and not self._is_readable()

    def send(self, message: Message) -> Reply:
        """Sends a request, and returns the response once its headers have arrived."""
        connection = None
        try:
            connection = self._socket or self._connect(message.server)
            self._reply.expect(message)
            self._used_at = time.monotonic()
            self._write(connection, message)
        except OSError as error:
            if is_from_signal_handler(error):
                raise
            raise TransportError(error, sent=connection is not None) from error
        while not self._reply.status:
            self.receive()
        return self._reply

    def receive(self) -> None:
        """Waits for more of an incomplete response."""
        assert self._socket is not None
        try:
            data = self._socket.recv(READ_BYTES)
        except OSError as error:
            if is_from_signal_handler(error):
                raise
            raise TransportError(error) from error
        self._reply.feed(data)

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

    def _write(self, connection: socket.socket, message: Message) -> None:
        # Setting a timeout is a system call.
        if connection.gettimeout() != message.write_timeout:
            connection.settimeout(message.write_timeout)
        try:
            for piece in message.pieces:
                connection.sendall(piece)
        except (ConnectionError, ssl.SSLError):
            # A server that refuses the request may close the connection early. Its response is still readable.
            self._used_at = -math.inf
        if message.read_timeout != message.write_timeout:
            connection.settimeout(message.read_timeout)
