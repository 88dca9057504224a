"""State shared by both clients: nodes, options, credentials and TLS settings."""

from __future__ import annotations

import base64
import copy
import re
import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from os import PathLike
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar
from urllib.parse import quote, unquote, urlsplit

from ._concurrency import AsyncSession, Session
from ._delivery import Attempt, ConnectionFailure, Nodes, Options, Outcome, Request, Response, Steps
from ._http import PIECE_BYTES, Call, PoolSettings, Server, has_length
from ._identity import POLL_SECONDS, Identity
from ._operations import Operations

if TYPE_CHECKING:
    from typing_extensions import Unpack

DEFAULT_URL = "http://127.0.0.1:8101"
"""The first node of `dunlin dev`."""

GRACE_SECONDS = 1.0
"""Time added to the server-side timeout to allow for network delay and a busy node."""

MIN_BYTES_PER_SECOND = 32 << 10
"""The rate at which a body extends the wait for the response. Socket buffers hide the progress of its last bytes."""

MIN_IDLE_CONNECTIONS = 8
"""Idle connections that are kept for each URL, unless its share of `max_connections` is larger."""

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

    _drive: Callable[..., Any]
    _open: Callable[[PoolSettings], Any]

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
        max_connections: the maximum number of concurrent calls. Further calls wait. The limit applies to each
        process and event loop. Locks, watches, `follow=True` and the main thread of `Client` do not count.
        options: request options. `with_options` overrides individual ones.
        """
        if token is not None and user is not None:
            raise ValueError("pass either token or user, not both")
        if token is not None and not re.fullmatch("[ -~]*[!-~]", token):
            raise ValueError("token must be printable ASCII, without a trailing space or newline")
        if max_connections < 1:
            raise ValueError("max_connections must be at least 1")
        urls = urls.replace(",", " ").split() if isinstance(urls, str) else [*urls]
        authorization = "" if token is None else f"Bearer {token}"
        if user is not None:
            authorization = _basic(user)
        self._servers = dict(_parse_url(url, position, authorization) for position, url in enumerate(urls, start=1))
        self._operations = Operations(Nodes(self._servers), options or Options())
        self._identity = Identity(self._operations.nodes, cluster_id)
        idle = max(MIN_IDLE_CONNECTIONS, max_connections // len(self._operations.nodes.ordered()))
        self._settings = PoolSettings(_tls_context(self._servers.values(), ca, certificate), max_connections, idle)
        self._sessions = self._open(self._settings)

    @property
    def cluster_id(self) -> str | None:
        """The id of the cluster, which never changes. Unless configured, it is `None` until a node has shown one."""
        return self._identity.cluster_id

    def with_options(self: C, **changes: Unpack[OptionChanges]) -> C:
        """Returns a client with different `Options` that shares this pool, e.g. `db.with_options(w="all")`."""
        return self._with_operations(self._operations.with_options(**changes))

    def _with_operations(self: C, operations: Operations) -> C:
        other = copy.copy(self)
        other._operations = operations
        return other

    def _checks(self, session: Session | AsyncSession) -> Iterator[float]:
        """Starts the probes and measurements that are due, and yields the seconds for which a call must wait."""
        yield from self._identity.discover(session, self._drive)
        nodes = self._operations.nodes
        for steps in (*nodes.due_probes(), *nodes.due_measurements()):
            session.start(self._drive, steps)
        while nodes.awaits_measurements():
            yield POLL_SECONDS

    def _call(self, attempt: Attempt) -> Call:
        request, server = attempt.request, self._servers[attempt.url]
        method, body = request.method, request.body or b""
        headers = {**server.headers, **request.headers}
        if request.idempotency_key is not None:
            headers["idempotency-key"] = request.idempotency_key.text
        if (cluster_id := self._identity.cluster_id) is not None:
            headers["dunlin-cluster"] = cluster_id
        if method in ("GET", "HEAD"):
            # The stored Cache-Control of a value may allow a proxy to cache it.
            headers["cache-control"] = "no-cache, no-transform"
        else:
            headers["content-length"] = str(len(body))
        waiting = request.timeout + GRACE_SECONDS
        read_timeout = waiting + len(body) // MIN_BYTES_PER_SECOND
        return Call(server, method, server.path + request.path, headers, body, waiting, read_timeout, request.is_stream)

    def _may_take_long(self, request: Request) -> bool:
        """Returns whether the timeout of a request would hide a frozen node for longer than that of a GET."""
        has_long_timeout = request.timeout > self._operations.options.timeout
        return has_long_timeout or request.is_stream or len(request.body or b"") > PIECE_BYTES

    def _probe(self, url: str) -> Steps[bool]:
        """Returns whether a node is frozen. Together with the wait before it, this takes as long as a GET."""
        # A request can still be in progress after `close`, which refuses probes.
        timeout = max(0.0, self._operations.options.timeout - GRACE_SECONDS)
        return not self._settings.is_closed and (yield from self._operations.nodes.is_frozen(url, timeout))

    def _outcome(self, attempt: Attempt, response: Response) -> Outcome:
        response.url = attempt.url
        if not attempt.request.is_checked:
            return response
        outcome = self._identity.check(attempt, response)
        has_value = response.status in (200, 206) and attempt.request.method != "HEAD"
        if has_value and outcome is response and not has_length(response.headers) and not attempt.request.is_stream:
            return ConnectionFailure(sent=True, reason="a proxy has removed the length of the response")
        return outcome


def _parse_url(url: str, position: int, authorization: str) -> tuple[str, Server]:
    """Returns the URL without a user name and password, so that messages can show it. No error quotes the URL."""
    # The message of an exception can contain a part of the password.
    with suppress(ValueError):
        parts = urlsplit(url)
        host = (parts.hostname or "").encode("idna").decode()
        is_valid = re.fullmatch("[-_.:%0-9a-zA-Z]+", host) and not re.search(r"[\x00-\x1f?#]", url)
        if is_valid and parts.scheme in ("http", "https") and "@" not in parts.path:
            authority = (f"[{host}]" if ":" in host else host) + ("" if parts.port is None else f":{parts.port}")
            if parts.username or parts.password:
                authorization = _basic((unquote(parts.username or ""), unquote(parts.password or "")))
            is_tls = parts.scheme == "https"
            headers = {"host": authority, "user-agent": "dunlin-python"}
            if authorization:
                headers["authorization"] = authorization
            server = Server(
                host=host,
                port=(443 if is_tls else 80) if parts.port is None else parts.port,
                is_tls=is_tls,
                origin=f"{parts.scheme}://{authority}",
                path=quote(parts.path.rstrip("/"), safe="/%:!$&'()*+,;="),
                headers=headers,
            )
            return re.sub("//[^/]*@", "//", url, count=1).rstrip("/"), server
    raise ValueError(
        f"URL {position} must be valid, start with http:// or https://, and have no query or fragment; "
        "pass credentials as token= or user="
    )


def _basic(login: tuple[str, str]) -> str:
    return f"Basic {base64.b64encode(':'.join(login).encode()).decode()}"


def _tls_context(servers: Iterable[Server], ca: Path | None, certificate: tuple[Path, Path] | None) -> ssl.SSLContext:
    if ca is None and not any(server.is_tls for server in servers):
        # Loading the system's root CAs is slow. This context trusts no certificate.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    else:
        context = ssl.create_default_context(cafile=ca)
    if certificate is not None:
        context.load_cert_chain(*certificate)
    return context
