"""State shared by both clients: nodes, options, credentials and TLS settings."""

from __future__ import annotations

import base64
import copy
import re
import ssl
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import suppress
from os import PathLike
from typing import TYPE_CHECKING, TypedDict, TypeVar

import httpx

from ._concurrency import PoolSettings
from ._delivery import Attempt, ConnectionFailure, Nodes, Options, Outcome, Request, Response
from ._identity import Identity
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

MIN_IDLE_CONNECTIONS = 8
"""Idle connections that are kept for each URL, unless its share of `max_connections` is larger."""

POLL_SECONDS = 0.002
"""How often the first requests check whether the nodes have been identified and measured."""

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
        cluster_id: str | None = None,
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
        cluster_id: the id of the cluster, as in the `Dunlin-Cluster` response header. Nodes of other clusters are not
        used. By default, the client asks its URLs before the first request.
        token: a bearer token.
        user: a name and password, instead of a token.
        ca: the PEM file of the CA that signed the nodes' certificates. Defaults to the system's root CAs.
        certificate: the PEM files of a client certificate and its key.
        max_connections: the maximum number of concurrent requests. Further requests wait. The limit applies to each
        process and event loop. Locks, watches and the main thread of `Client` do not count.
        options: request options. `with_options` overrides individual ones.
        """
        if token is not None and user is not None:
            raise ValueError("pass either token or user, not both")
        if token is not None and not re.fullmatch("[ -~]*[!-~]", token):
            raise ValueError("token must be printable ASCII, without a trailing space or newline")
        if max_connections < 1:
            raise ValueError("max_connections must be at least 1")
        urls = urls.replace(",", " ").split() if isinstance(urls, str) else [*urls]
        logins = dict(_split_login(url, position) for position, url in enumerate(urls, start=1))
        urls = [*logins]
        self._url_credentials = {url: _basic(login) for url, login in logins.items() if any(login)}
        self._operations = Operations(Nodes(urls), options or Options())
        self._identity = Identity(self._operations.nodes, cluster_id)
        self._credentials = {} if token is None else {"authorization": f"Bearer {token}"}
        if user is not None:
            self._credentials = _basic(user)
        idle = max(MIN_IDLE_CONNECTIONS, max_connections // len(self._operations.nodes.ordered()))
        self._open(PoolSettings(_tls_context(urls, ca, certificate), max_connections, idle))

    @property
    def cluster_id(self) -> str | None:
        """The id of the cluster, which never changes. Unless configured, it is `None` until a node has shown one."""
        return self._identity.cluster_id

    def _open(self, settings: PoolSettings) -> None:
        """Prepares the connection pools."""
        raise NotImplementedError

    def with_options(self: C, **changes: Unpack[OptionChanges]) -> C:
        """Returns a client with different `Options` that shares this pool, e.g. `db.with_options(w="all")`."""
        return self._with_operations(self._operations.with_options(**changes))

    def _with_operations(self: C, operations: Operations) -> C:
        other = copy.copy(self)
        other._operations = operations
        return other

    def _request(self, attempt: Attempt) -> httpx.Request:
        request = attempt.request
        waiting = request.timeout + GRACE_SECONDS
        reading = waiting + len(request.body or b"") // MIN_BYTES_PER_SECOND
        timeout = httpx.Timeout(waiting, connect=CONNECT_SECONDS, read=reading)
        # Without Accept-Encoding, proxies do not compress, so a response has the stored bytes.
        credentials = self._url_credentials.get(attempt.url, self._credentials)
        headers = {"user-agent": "dunlin-python", **credentials, **request.all_headers}
        if self.cluster_id is not None:
            headers["dunlin-cluster"] = self.cluster_id
        if request.method in ("GET", "HEAD"):
            # The stored Cache-Control of a value may allow a proxy to cache it.
            headers["cache-control"] = "no-cache, no-transform"
        built = httpx.Request(request.method, attempt.url + request.path, headers=headers, content=request.body)
        built.extensions = {"timeout": timeout.as_dict()}
        built.stream = _Pieces(built.content)
        return built

    def _outcome(self, attempt: Attempt, received: httpx.Response, body: bytes) -> Outcome:
        response = Response(received.status_code, dict(received.headers), body, attempt.url)
        return self._identity.check(attempt, response) if attempt.request.is_checked else response


class _Pieces(httpx.ByteStream):
    def __iter__(self) -> Iterator[bytes]:
        for body in super().__iter__():
            for start in range(0, len(body), PIECE_BYTES):
                yield body[start : start + PIECE_BYTES]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for piece in self:
            yield piece


def may_be_truncated(request: Request, response: Response) -> bool:
    """Returns whether only the closing of the connection has ended a body, which a failure does too (RFC 9112, 6.3)."""
    if request.method == "HEAD" or not request.is_checked or response.status not in (200, 206):
        return False
    return "content-length" not in response.headers and "transfer-encoding" not in response.headers


def failure_of(error: httpx.TransportError) -> ConnectionFailure:
    """Converts an httpx error and determines whether the request may have been sent."""
    if isinstance(error, httpx.LocalProtocolError):
        raise error
    unsent = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
    return ConnectionFailure(not unsent, str(error) or type(error).__name__)


def _split_login(url: str, position: int) -> tuple[str, tuple[str, str]]:
    """Separates a URL from its user name and password, so that messages can show it. No error quotes the URL."""
    parsed = None
    # The message of httpx can contain a part of the password.
    with suppress(httpx.InvalidURL):
        parsed = httpx.URL(url)
    if parsed is None or parsed.scheme not in ("http", "https") or "?" in url or "#" in url or b"@" in parsed.raw_path:
        raise ValueError(
            f"URL {position} must be valid, start with http:// or https://, and have no query or fragment; "
            "pass credentials as token= or user="
        )
    return re.sub("//[^/]*@", "//", url, count=1).rstrip("/"), (parsed.username, parsed.password)


def _basic(login: tuple[str, str]) -> dict[str, str]:
    return {"authorization": "Basic " + base64.b64encode(":".join(login).encode()).decode()}


def _tls_context(urls: list[str], ca: Path | None, certificate: tuple[Path, Path] | None) -> ssl.SSLContext:
    if ca is None and all(httpx.URL(url).scheme == "http" for url in urls):
        # Loading the system's root CAs is slow. This context trusts no certificate.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    else:
        context = ssl.create_default_context(cafile=ca)
    if certificate is not None:
        context.load_cert_chain(*certificate)
    return context
