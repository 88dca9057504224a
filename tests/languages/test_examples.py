"""The Go and Java clients of the guide, through lost responses and a node kill."""

from __future__ import annotations

import http.client
import itertools
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from dev_cluster import dev_cluster, wait_until
from dunlin import Client

EXAMPLES = Path(__file__).parents[2] / "docs/examples/http-client"
UPDATES = 100
LOST_EVERY = 13
RUN_SECONDS = 300


@contextmanager
def lossy_proxy(url: str) -> Iterator[str]:
    """Forwards every request, and closes the connection instead of sending some of the responses."""
    numbers = itertools.count(1)

    class Handler(BaseHTTPRequestHandler):
        def forward(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            node = http.client.HTTPConnection(url.removeprefix("http://"))
            with suppress(OSError, http.client.HTTPException):
                node.request(self.command, self.path, body, dict(self.headers))
                response = node.getresponse()
                content = response.read()
                if next(numbers) % LOST_EVERY:
                    self.send_response_only(response.status)
                    for name, value in [*response.getheaders(), ("Connection", "close")]:
                        self.send_header(name, value)
                    self.end_headers()
                    self.wfile.write(content)
            node.close()

        do_GET = do_PUT = do_POST = forward

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.parametrize("language", ["go", "java"])
def test_each_update_applies_once(language: str, tmp_path: Path) -> None:
    command: list[str | Path] = ["java", EXAMPLES / "Client.java"]
    if language == "go":
        command = [tmp_path / "client"]
        subprocess.run(["go", "build", "-o", *command, EXAMPLES / "client.go"], check=True)
    with dev_cluster("--nodes", "3") as cluster, Client(cluster.urls) as db, ExitStack() as cleanup:
        lossy = [cleanup.enter_context(lossy_proxy(url)) for url in cluster.urls]
        runs = []
        for urls in (cluster.urls, lossy):
            runs.append(cleanup.enter_context(subprocess.Popen([*command, *urls])))
            cleanup.callback(runs[-1].kill)
        wait_until(lambda: db.get("strong/count") is not None)
        cluster.kill("node1")
        assert [run.wait(RUN_SECONDS) for run in runs] == [0, 0]
        assert db.get("strong/count").text == str(len(runs) * UPDATES)
        assert [*db.entries("strong/job")] == []
