"""Runs `dunlin dev` for the tests of the Python client, the console and the proxies."""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

# Only a failing test waits this long.
TIMEOUT_SECONDS = 60


class Cluster:
    """A local cluster. Its nodes are named node1, node2 and so on, in the order of `urls`."""

    def __init__(self, directory: Path, urls: list[str], cleanup: ExitStack) -> None:
        self.urls, self._directory, self._cleanup = urls, directory, cleanup
        self.nodes = {f"node{number}": url for number, url in enumerate(urls, start=1)}

    def admin_token(self, node: str) -> str:
        return (self._directory / node / "data/admin-token").read_text().strip()

    def log(self, node: str) -> str:
        return (self._directory / node / "log").read_text()

    def pid(self, node: str) -> int:
        return int((self._directory / node / "pid").read_text())

    def kill(self, node: str, number: int = signal.SIGKILL) -> None:
        os.kill(self.pid(node), number)

    def stop(self, node: str) -> None:
        """Like `drain`, but a second signal skips the drain period."""
        self.kill(node, signal.SIGINT)
        self.drain(node)

    def drain(self, node: str) -> None:
        """Stops a node gracefully, and waits until it has removed its pid file."""
        self.kill(node, signal.SIGTERM)
        wait_until(lambda: not (self._directory / node / "pid").exists())

    def start(self, node: str) -> None:
        """Starts a node that was killed or stopped, and waits until it is ready."""
        self._serve("--config", self._directory / node / "node.toml")
        wait_until(lambda: _responds(self.nodes[node] + "/readyz"))

    def join(self, node: str, ticket: str) -> None:
        """Starts a new node without waiting for it."""
        options = ("--node-name", node, "--node-data-dir", self._directory / node, "--node-http-address", "127.0.0.1:0")
        self._serve("--join", ticket, *options)

    def _serve(self, *options: str | Path) -> None:
        process = self._cleanup.enter_context(subprocess.Popen([binary(), "serve", *options]))
        self._cleanup.callback(process.kill)


@contextmanager
def dev_cluster(*options: str, program: str | None = None) -> Iterator[Cluster]:
    """Runs `dunlin dev` with `options` in a temporary directory. All nodes end with the block."""
    with ExitStack() as cleanup:
        directory = cleanup.enter_context(tempfile.TemporaryDirectory())
        defaults = ["--http-port", "0", "--partitions", "32", "--data", directory]
        command = [program or binary(), "dev", *defaults, *options]
        dev = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        cleanup.callback(dev.terminate)
        assert dev.stdout
        ready = dev.stdout.readline().split()
        assert ready[:1] == ["ready"], "`dunlin dev` failed; see its standard error"
        yield Cluster(Path(directory), ready[1:], cleanup)


def wait_until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def _responds(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=5) as response:
            return bool(response.status == 200)
    except OSError:
        return False


def binary() -> str:
    """Returns the path in DUNLIN_BINARY, or else the newest build."""
    if named := os.environ.get("DUNLIN_BINARY"):
        return named
    built = [path for path in Path(__file__).resolve().parents[1].glob("target/*/dunlin") if path.is_file()]
    assert built, "no dunlin binary found: run `cargo build`, or set DUNLIN_BINARY"
    return str(max(built, key=lambda path: path.stat().st_mtime))
