"""State shared by both clients: nodes, options, credentials and TLS settings."""

from __future__ import annotations

import base64
import copy
import ssl
from collections.abc import AsyncIterator, Iterable, Iterator
from os import PathLike
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar

import httpx

from ._delivery import Attempt, ConnectionFailure, Nodes, Options, Response
from ._operations import Operations

if TYPE_CHECKING:
    from typing_extensions import Unpack

DEFAULT_URL = "http://127.0.0.1:8101"
"""The first node of `dunlin dev`."""

CONNECT_SECONDS = 2.0
"""Timeout for connecting, including the TLS handshake. It allows for one lost packet on a long route."""

GRACE_SECONDS = 1.0
"""Time added to the server-side timeout to allow for network delay and a busy node."""

MIN_BYTES_PER_SECOND = 32 << 10
"""The rate at which a body extends the wait for the response. Socket buffers hide the progress of its last bytes."""

PIECE_BYTES = 64 << 10
"""A longer body is sent in pieces of this size, because httpx applies its write timeout to each piece."""

IDLE_SECONDS = 10.0
"""Idle timeout for pooled connections. It must be well below the server's 30 seconds."""

LOCK_IDLE_CONNECTIONS = 8
"""Idle connections in the pool for locks and probes, unless there are more nodes. The pool's cost for each request
grows with the product of its idle and its total connections."""

POLL_SECONDS = 0.002
"""How often the first requests check whether the nodes have been measured."""

Path = str | PathLike[str]
C = TypeVar("C", bound="Connection")


class OptionChanges(TypedDict, total=False):
    """The fields of `Options`, all optional."""

    r: int | str | None
    w: int | str | None
    sloppy: bool | None
    timeout: float
    retry_for: float
    repeat_writes: bool


class Connection:
    """Base class with a client's settings and its logic that performs no I/O."""

    def __init__(
        self,
        urls: str | Iterable[str] = DEFAULT_URL,
        *,
        token: str | None = None,
        user: tuple[str, str] | None = None,
        ca: Path | None = None,
        certificate: tuple[Path, Path] | None = None,
        max_connections: int = 100,
        options: Options | None = None,
    ) -> None:
        """Creates a client.

        urls: one or more nodes, as `http://host:port` or `https://host:port`. List several for failover and routing.
        A string can list several, separated by commas.
        token: a bearer token.
        user: a name and password, instead of a token.
        ca: the PEM file of the CA that signed the nodes' certificates. Defaults to the system's root CAs.
        certificate: the PEM files of a client certificate and its key.
        max_connections: the maximum number of concurrent requests. Further requests wait. Locks do not count.
        options: request options. `with_options` overrides individual ones.
        """
        if token is not None and user is not None:
            raise ValueError("pass either token or user, not both")
        urls = urls.replace(",", " ").split() if isinstance(urls, str) else urls
        self._operations = Operations(Nodes(urls), options or Options())
        self._credentials = {} if token is None else {"authorization": f"Bearer {token}"}
        if user is not None:
            self._credentials = {"authorization": "Basic " + base64.b64encode(":".join(user).encode()).decode()}
        self._open(
            verify=_tls_context(ca, certificate),
            limits=httpx.Limits(max_connections=max_connections, keepalive_expiry=IDLE_SECONDS),
            # Ignore proxy settings in the environment.
            trust_env=False,
        )

    def _open(self, limits: httpx.Limits, **settings: Any) -> None:
        """Creates the connection pools."""
        raise NotImplementedError

    def _lock_limits(self) -> httpx.Limits:
        """Returns the limits of the pool for locks and probes. A renewal must never wait for a connection."""
        idle = max(LOCK_IDLE_CONNECTIONS, len(self._operations.nodes.ordered()))
        return httpx.Limits(max_connections=None, max_keepalive_connections=idle, keepalive_expiry=IDLE_SECONDS)

    def with_options(self: C, **changes: Unpack[OptionChanges]) -> C:
        """Returns a client with different `Options` that shares this pool, e.g. `db.with_options(w="all")`."""
        other = copy.copy(self)
        other._operations = self._operations.with_options(**changes)
        return other

    def _request(self, attempt: Attempt) -> dict[str, Any]:
        request = attempt.request
        waiting = request.timeout + GRACE_SECONDS
        reading = waiting + len(request.body or b"") // MIN_BYTES_PER_SECOND
        return {
            "method": request.method,
            "url": attempt.url + request.path,
            "headers": {**self._credentials, **request.headers},
            "content": request.body,
            "timeout": httpx.Timeout(waiting, connect=CONNECT_SECONDS, read=reading),
        }


class _Pieces(httpx.ByteStream):
    def __iter__(self) -> Iterator[bytes]:
        for body in super().__iter__():
            for start in range(0, len(body), PIECE_BYTES):
                yield body[start : start + PIECE_BYTES]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for piece in self:
            yield piece


def in_pieces(request: httpx.Request) -> httpx.Request:
    """Makes the write timeout of `request` restart whenever a piece of its body has been sent."""
    request.stream = _Pieces(request.content)
    return request


def response_of(response: httpx.Response, url: str) -> Response:
    """Converts an httpx response from the node at `url`."""
    return Response(response.status_code, dict(response.headers), response.content, url)


def failure_of(error: httpx.TransportError) -> ConnectionFailure:
    """Converts an httpx error and determines whether the request may have been sent."""
    if isinstance(error, httpx.LocalProtocolError | httpx.UnsupportedProtocol):
        raise error
    unsent = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout)
    return ConnectionFailure(not unsent, str(error) or type(error).__name__)


def _tls_context(ca: Path | None, certificate: tuple[Path, Path] | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=ca)
    if certificate is not None:
        context.load_cert_chain(*certificate)
    return context
