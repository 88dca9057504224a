"""A reverse proxy whose behavior a test can change."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@dataclass
class Reply:
    status: int
    headers: dict[str, str] = field(default_factory=lambda: {"content-length": "0"})
    body: bytes = b""


@dataclass
class Call:
    method: str
    path: str
    headers: dict[str, str]
    body: bytes

    def forward(self, url: str) -> Reply:
        with closing(HTTPConnection(url.removeprefix("http://"))) as connection:
            connection.request(self.method, self.path, self.body, self.headers)
            response = connection.getresponse()
            return Reply(response.status, dict(response.getheaders()), response.read())


@dataclass
class Proxy:
    respond: Callable[[Call], Reply]
    url: str = ""


def refuse_idempotency_keys(url: str, respond: Callable[[Call], Reply]) -> Callable[[Call], Reply]:
    """Makes the node at `url` refuse the header, as it does for counters. Other requests go to `respond`."""

    def refuse(call: Call) -> Reply:
        if "idempotency-key" in call.headers:
            return Call("DELETE", "/kv/eventual", {"idempotency-key": "too long" * 100}, b"").forward(url)
        return respond(call)

    return refuse


@contextmanager
def proxy(respond: Callable[[Call], Reply]) -> Iterator[Proxy]:
    """Serves HTTP/1.0 during a block."""
    state = Proxy(respond)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", "0")))
            reply = state.respond(Call(self.command, self.path, dict(self.headers), body))
            self.send_response_only(reply.status)
            for name, text in reply.headers.items():
                self.send_header(name, text)
            # A client that closes abandons its probes.
            with suppress(ConnectionError):
                self.end_headers()
                self.wfile.write(reply.body)

        do_HEAD = do_PUT = do_PATCH = do_POST = do_DELETE = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        state.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield state
        finally:
            server.shutdown()
