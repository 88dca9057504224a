"""A raw-socket HTTP client. It sends exactly the bytes that a test specifies, without normalizing them."""

from __future__ import annotations

import io
import json
import re
import socket
import ssl
from base64 import b64decode
from collections.abc import Iterable
from dataclasses import dataclass, field
from http.client import HTTPMessage, HTTPResponse
from typing import Any
from urllib.parse import quote, urlsplit

TIMEOUT_SECONDS = 30.0
"""Socket timeout. It equals the node's default timeouts for slow clients."""

SANDBOX_HEADERS = {"x-content-type-options": "nosniff", "content-security-policy": "sandbox; default-src 'none'"}
"""The headers of every response that contains stored data."""


@dataclass(frozen=True)
class Response:
    """An HTTP response."""

    status: int
    headers: HTTPMessage
    body: bytes

    def __getitem__(self, name: str) -> str | None:
        """Returns a header, or None if it is absent. Fails if it is repeated."""
        values = self.headers.get_all(name, [])
        assert len(values) <= 1, f"{name} occurs {len(values)} times"
        return values[0] if values else None

    def json(self) -> Any:
        """Parses the body as JSON."""
        return json.loads(self.body)

    @property
    def context(self) -> str:
        """The context token. Checks that the ETag holds the same token."""
        context = self["dunlin-context"]
        assert context is not None, f"no Dunlin-Context on {self.status}"
        assert self["etag"] in [f'"{context}{suffix}"' for suffix in ["", ".json", ".multipart"]]
        assert re.fullmatch("[A-Za-z0-9_-]+", context)
        assert len(context) <= 1024
        return context

    def problem(self, status: int, code: str) -> dict[str, Any]:
        """Asserts that the response is a problem with this status and code, and returns its fields."""
        assert (self.status, self["content-type"]) == (status, "application/problem+json"), self.body[:500]
        fields: dict[str, Any] = self.json()
        assert {"type", "title", "status", "detail", "code"} <= fields.keys()
        assert (fields["status"], fields["code"]) == (status, code), fields
        assert fields["detail"], "detail is empty"
        assert (self["retry-after"] is not None) >= (status == 503)
        return fields


class Reader(io.BufferedReader):
    """A reader that `HTTPResponse` cannot close, so that the connection can be reused."""

    def close(self) -> None:
        """Does nothing. `Connection` closes the socket."""


class Connection:
    """One connection, for tests that send several requests or partial ones."""

    def __init__(self, stream: socket.socket) -> None:
        self._stream = stream
        self._reader = Reader(stream.makefile("rb", buffering=0))

    def send(self, data: bytes) -> None:
        """Sends raw bytes."""
        self._stream.sendall(data)

    def makefile(self, _mode: str) -> Reader:
        """Implements the part of the socket interface that `HTTPResponse` uses."""
        return self._reader

    def response(self, method: str = "GET") -> Response:
        """Reads the response to a request with this method."""
        parsed = HTTPResponse(self, method=method)  # type: ignore[arg-type]
        parsed.begin()
        return Response(parsed.status, parsed.headers, parsed.read())

    def finish(self) -> None:
        """Closes the sending side of the connection."""
        self._stream.shutdown(socket.SHUT_WR)

    def rest(self) -> bytes:
        """Reads until the node closes the connection."""
        try:
            return self._reader.read()
        except ConnectionResetError:
            return b""

    def line(self) -> bytes:
        """Reads one raw line."""
        return self._reader.readline()

    def is_closed(self) -> bool:
        """Returns whether the node closes the connection without sending more data."""
        try:
            return self._reader.read(1) == b""
        except ConnectionResetError:
            return True

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.close()


@dataclass
class Node:
    """The node under test."""

    url: str
    credentials: dict[str, str] = field(default_factory=dict)
    ca: str | None = None

    def connect(self) -> Connection:
        """Opens a connection."""
        address = urlsplit(self.url)
        assert address.hostname, f"{self.url!r} is not a URL like http://127.0.0.1:8101"
        port = address.port or (443 if address.scheme == "https" else 80)
        stream = socket.create_connection((address.hostname, port), TIMEOUT_SECONDS)
        if address.scheme == "https":
            stream = ssl.create_default_context(cafile=self.ca).wrap_socket(stream, server_hostname=address.hostname)
        return Connection(stream)

    def head(self, method: str, target: str | bytes, headers: Iterable[tuple[str, str]] = ()) -> bytes:
        """Returns the request line and headers. The target is not escaped."""
        target = target if isinstance(target, bytes) else target.encode()
        fields = [("Host", urlsplit(self.url).netloc), *self.credentials.items(), *headers]
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields)
        return method.encode() + b" " + target + b" HTTP/1.1\r\n" + lines.encode("latin-1") + b"\r\n"

    def request(
        self,
        method: str,
        target: str | bytes,
        headers: dict[str, str] | Iterable[tuple[str, str]] = (),
        body: bytes | None = None,
    ) -> Response:
        """Sends one request on a new connection."""
        headers = list(headers.items() if isinstance(headers, dict) else headers)
        if body is not None:
            headers.append(("Content-Length", str(len(body))))
        with self.connect() as connection:
            connection.send(self.head(method, target, headers) + (body or b""))
            return connection.response(method)

    def put(self, path: str, value: bytes | str, **headers: str) -> Response:
        """Sends a PUT that must succeed. Keyword arguments become headers: `dunlin_context` is `Dunlin-Context`."""
        body = value if isinstance(value, bytes) else value.encode()
        response = self.request("PUT", path, {name.replace("_", "-"): text for name, text in headers.items()}, body)
        assert response.status in (201, 204), response.body
        return response

    def write_siblings(self, path: str, *values: str) -> list[Response]:
        """Writes the values concurrently, by giving every write the same context."""
        absent = self.request("GET", path).context
        return [self.put(path, value, dunlin_context=absent) for value in values]

    def values(self, path: str) -> set[bytes]:
        """Returns all values of a key, including siblings."""
        response = self.request("GET", path)
        if response.status == 409:
            return {b64decode(sibling["value_b64"]) for sibling in response.json()["siblings"]}
        assert response.status in (200, 404), response.body
        return {response.body} if response.status == 200 else set()


def key_of(item: dict[str, Any]) -> bytes:
    """Returns the key of a listing item."""
    return b64decode(item["key_b64"]) if "key_b64" in item else item["key"].encode()


def escaped(key: bytes) -> str:
    """Returns the percent-encoded path of a key."""
    return "/kv/" + quote(key, safe="")
