"""HTTP messages, without I/O. For blocking connections, httptools, a binding of llhttp, parses the responses."""

from __future__ import annotations

import select
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import httptools

IDLE_SECONDS = 10.0
"""Idle timeout for pooled connections. It must be well below the server's 30 seconds."""

CONNECT_SECONDS = 2.0
"""Timeout for connecting, including the TLS handshake. It allows for one lost packet on a long route."""

READ_BYTES = 64 << 10
"""The size of one read from a socket."""

MAX_HEAD_BYTES = 128 << 10
"""The limit for the headers of a response."""

PIECE_BYTES = 64 << 10
"""A longer body is sent in pieces of this size, each of which has the whole write timeout."""

CHECK_SECONDS = 1.0
"""How long a request that may take long waits before each probe of its node."""

FROZEN = "the node does not respond to probes"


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


class TransportError(Exception):
    """A request has got no complete response."""

    def __init__(self, cause: object, *, sent: bool = True) -> None:
        super().__init__(str(cause) or type(cause).__name__)
        self.sent = sent
        """Whether the request may have reached the server."""


@dataclass(frozen=True)
class Server:
    """The parts of a URL."""

    host: str
    port: int
    is_tls: bool
    origin: str
    path: str
    """Precedes the path of each request."""
    headers: Mapping[str, str]
    """The headers of all requests."""


@dataclass(slots=True)
class Call:
    """A request to one server."""

    server: Server
    method: str
    path: str
    headers: dict[str, str]
    body: bytes
    write_timeout: float
    read_timeout: float
    is_stream: bool


def pieces_of(call: Call) -> Sequence[bytes | memoryview]:
    """Encodes a request. A small one is one piece, so that it takes one packet."""
    head, body = f"{call.method} {call.path} HTTP/1.1\r\n", call.body
    for name, text in call.headers.items():
        head += f"{name}: {text}\r\n"
    pieces: list[bytes | memoryview] = [f"{head}\r\n".encode() + body[:PIECE_BYTES]]
    for start in range(PIECE_BYTES, len(body), PIECE_BYTES):
        pieces.append(memoryview(body)[start : start + PIECE_BYTES])
    return pieces


def has_length(headers: Mapping[str, str]) -> bool:
    """Returns whether the end of a body differs from a broken connection (RFC 9112, section 6.3)."""
    return "content-length" in headers or "transfer-encoding" in headers


class Reply:
    """The latest response of a connection. The `on_` methods are the callbacks of the parser."""

    def __init__(self) -> None:
        self.status = 0
        """0 until the headers are complete."""
        self.headers: dict[str, str] = {}
        self.pieces: list[bytes] = []
        self.is_complete = False
        self.keeps_connection = False
        self.on_body = self.pieces.append
        self._is_head = False
        self._head_bytes = 0
        self._parser: httptools.HttpResponseParser | None = None

    def expect(self, method: str) -> None:
        """Prepares for the response to the next request."""
        # After a HEAD, the parser waits for a body.
        if self._parser is None or self._is_head:
            self._parser = httptools.HttpResponseParser(self)
        self.status = self._head_bytes = 0
        self.headers = {}
        self.is_complete = self.keeps_connection = False
        self._is_head = method == "HEAD"

    def close(self) -> None:
        """Drops the parser. It refers to this object, and the cycle would leave both to the garbage collector."""
        self._parser = None
        self.keeps_connection = False

    def feed(self, data: bytes | memoryview) -> None:
        """Takes the next bytes of the connection, which are empty at its end."""
        if not data or self._parser is None or self.is_complete:
            self._end()
            return
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserCallbackError as error:
            # The exception is that of a callback, or of a signal handler that has interrupted one.
            raise error.__context__ or error from None
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise TransportError(f"the response is not valid HTTP: {error}") from error
        if not self.status:
            self._head_bytes += len(data)
            if self._head_bytes > MAX_HEAD_BYTES:
                raise TransportError(f"the headers of the response exceed {MAX_HEAD_BYTES} bytes")
        elif self._is_head and self.pieces:
            self.keeps_connection = False

    def take(self) -> bytes:
        """Removes and returns the part of the body that has arrived."""
        data = b"".join(self.pieces)
        self.pieces.clear()
        return data

    def _end(self) -> None:
        self.close()
        if not self.is_complete and (not self.status or has_length(self.headers)):
            raise TransportError("the server has closed the connection")
        self.is_complete = True

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise TransportError("the server has sent two responses")

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.status:
            key = name.decode().lower()
            text = value.decode("utf-8", "replace").rstrip(" \t")
            self.headers[key] = f"{self.headers[key]}, {text}" if key in self.headers else text

    def on_headers_complete(self) -> None:
        assert self._parser is not None
        status = self._parser.get_status_code()
        if status < 200:
            self.headers.clear()
            return
        self.status = status
        self.keeps_connection = self._parser.should_keep_alive()
        self.is_complete = self._is_head

    def on_message_complete(self) -> None:
        self.is_complete = self.status != 0


def poller(descriptor: int) -> Callable[[], object]:
    """Returns a function whose result is true if a connection is readable.

    An idle connection is readable only if the server has closed it, or has sent an unsolicited response.
    """
    if not hasattr(select, "poll"):
        return lambda: select.select([descriptor], [], [], 0)[0]
    # Unlike `select`, this takes descriptors above 1,023.
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return partial(poll.poll, 0)
