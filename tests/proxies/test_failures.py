"""The proxies in front of stub nodes, which fail at exact points of a request."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

import pytest
from dev_cluster import TIMEOUT_SECONDS, wait_until
from playwright.sync_api import Browser

from proxies import NAMES, Proxy, running_proxy


class Nodes:
    """The state that the stub nodes share."""

    def __init__(self) -> None:
        self.readiness = 200
        # `None` closes the connection without a response.
        self.watch_status: int | None = 200
        self.writes: list[str] = []
        self.body_started = Event()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self) -> None:
        # HAProxy ends its health checks with a reset.
        with suppress(ConnectionResetError):
            super().handle()

    def respond(self, status: int | None) -> None:
        if status is None:
            self.close_connection = True
        else:
            self.send_response_only(status)
            self.send_header("Content-Type", "text/plain")
            self.send_header("Content-Length", "0")
            self.end_headers()

    def read(self) -> None:
        nodes = self.server.nodes
        self.respond({"/readyz": nodes.readiness, "/watch": nodes.watch_status}.get(self.path.split("?")[0], 200))

    def crash_after_write(self) -> None:
        self.server.nodes.body_started.set()
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.nodes.writes.append(self.command)
        self.respond(None)

    do_GET = do_HEAD = read
    do_PUT = do_POST = do_DELETE = crash_after_write


@pytest.fixture
def nodes() -> Nodes:
    return Nodes()


@pytest.fixture(params=NAMES)
def proxy(request: pytest.FixtureRequest, nodes: Nodes) -> Iterator[Proxy]:
    with ExitStack() as cleanup:
        urls = []
        for _ in range(3):
            server = cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
            server.nodes = nodes
            Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02}).start()
            cleanup.callback(server.shutdown)
            urls.append(f"http://127.0.0.1:{server.server_port}")
        yield cleanup.enter_context(running_proxy(request.param, urls))


def test_write_without_a_response_is_not_sent_again(proxy: Proxy, nodes: Nodes, browser: Browser) -> None:
    methods = ["PUT", "POST", "DELETE"]
    # The reads leave idle connections. Proxies and browsers are most likely to resend after a failure of those.
    script = """async (method) => {
        for (let read = 0; read < 3; read++) await (await fetch("/kv/k")).text();
        return (await fetch("/kv/k", { method, body: "v" })).status;
    }"""
    with proxy.open_page(browser) as page:
        statuses = [page.evaluate(script, method) for method in methods]
    assert nodes.writes == methods
    assert statuses == [502] * len(methods)

    # An HTTP/1.1 client may resend a request if its own connection closes without a response.
    with proxy.connect() as connection:
        for method, status in [("GET", 200)] * 3 + [("PUT", 502)]:
            connection.request(method, "/kv/k")
            with connection.getresponse() as response:
                assert response.status == status
    assert nodes.writes == [*methods, "PUT"]


def test_request_body_is_streamed(proxy: Proxy, nodes: Nodes) -> None:
    with proxy.connect() as connection:
        connection.request("PUT", "/kv/k", b"start", {"Content-Length": str(100 << 20)})
        assert nodes.body_started.wait(TIMEOUT_SECONDS)


def test_resumed_event_source_gets_an_empty_stream_instead_of_a_transient_error(proxy: Proxy, nodes: Nodes) -> None:
    new = {"Accept": "text/event-stream"}
    resumed = {**new, "Last-Event-ID": "cursor"}

    def assert_empty_stream() -> None:
        for path, headers in [("/watch", resumed), ("/watch?prefix=a&cursor=c", new)]:
            response = proxy.send("GET", path, headers=headers)
            assert (response.status, response.body) == (200, b"retry: 1000\n")
            assert response.headers["Content-Type"] == "text/event-stream"

    nodes.watch_status = 403
    assert proxy.send("GET", "/watch", headers=resumed).status == 403
    nodes.watch_status = 503
    assert proxy.send("GET", "/watch", headers=new).status == 503
    assert proxy.send("GET", "/watch?cursor=&prefix=a", headers=new).status == 503
    assert_empty_stream()
    nodes.watch_status = None
    assert_empty_stream()

    nodes.readiness = 503
    wait_until(lambda: proxy.send("GET", "/kv/k").status == 503)
    assert_empty_stream()
    assert json.loads(proxy.send("PUT", "/kv/k", "v").body)["code"] == "not_ready"
    assert nodes.writes == []


def test_failed_request_leaves_no_token_in_the_log(
    capfd: pytest.CaptureFixture[str], proxy: Proxy, nodes: Nodes
) -> None:
    nodes.watch_status = None
    assert proxy.send("GET", "/watch?access_token=secret").status == 502
    assert "secret" not in "".join(capfd.readouterr())
