"""Fixtures: a real cluster, and both clients behind a blocking interface."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from dunlin import AsyncClient, Client

ROOT = Path(__file__).parents[3]


@dataclass(frozen=True)
class Cluster:
    """A local cluster whose nodes are numbered from 0."""

    urls: list[str]
    directory: Path
    restarted: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def kill(self, number: int) -> None:
        """Kills a node with SIGKILL."""
        os.kill(int((self._home(number) / "pid").read_text()), signal.SIGKILL)

    def restart(self, number: int) -> None:
        """Stops a node gracefully, starts it again and waits until it is ready."""
        pid_file = self._home(number) / "pid"
        os.kill(int(pid_file.read_text()), signal.SIGTERM)
        # The node removes its pid file when it exits cleanly.
        wait_until(lambda: not pid_file.exists())
        command = [str(binary()), "serve", "--config", str(self._home(number) / "node.toml")]
        self.restarted.append(subprocess.Popen(command, stderr=subprocess.DEVNULL))
        wait_until(lambda: responds(self.urls[number] + "/readyz"))

    def _home(self, number: int) -> Path:
        return self.directory / f"node{number + 1}"


def wait_until(holds: Callable[[], bool]) -> None:
    """Waits up to a minute for a condition."""
    end = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.05)


def responds(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=5) as response:
            return bool(response.status == 200)
    except OSError:
        return False


def binary() -> Path:
    """Returns the path in DUNLIN_BINARY, or else the newest build."""
    if named := os.environ.get("DUNLIN_BINARY"):
        return Path(named)
    built = [path for path in (ROOT / "target").glob("*/dunlin") if path.is_file()]
    if not built:
        pytest.fail("no dunlin binary found: run `cargo build`, or set DUNLIN_BINARY")
    return max(built, key=lambda path: path.stat().st_mtime)


def run_cluster(nodes: int = 3) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w") as log:
        command = [str(binary()), "dev", "--nodes", str(nodes), "--http-port", "0", "--data", f"{directory}/data"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True) as process:
            assert process.stdout
            ready = process.stdout.readline().split()
            assert ready[:1] == ["ready"], Path(log.name).read_text()
            cluster = Cluster(ready[1:], Path(directory, "data"))
            yield cluster
            for node in cluster.restarted:
                node.terminate()
                node.wait()
            process.terminate()


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """A three-node cluster shared by all tests."""
    yield from run_cluster()


@pytest.fixture
def own_cluster() -> Iterator[Cluster]:
    """A three-node cluster for a test that stops nodes."""
    yield from run_cluster()


class Blocking:
    """A blocking wrapper around `AsyncClient`, so that one test covers both clients."""

    def __init__(self, loop: asyncio.AbstractEventLoop, client: AsyncClient) -> None:
        self._loop, self._client = loop, client

    def __getattr__(self, name: str) -> Any:
        def call(*args: Any, **named: Any) -> Any:
            result = getattr(self._client, name)(*args, **named)
            if isinstance(result, AsyncClient):
                return Blocking(self._loop, result)
            if hasattr(result, "__aiter__"):
                return self._loop.run_until_complete(collect(result))
            return self._loop.run_until_complete(result)

        return call


async def collect(items: Any) -> list[Any]:
    return [item async for item in items]


@pytest.fixture(params=["sync", "async"])
def db(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[Any]:
    """Provides the synchronous and the asyncio client in turn."""
    if request.param == "sync":
        with Client(cluster.urls) as client:
            yield client
        return
    loop = asyncio.new_event_loop()
    blocking = Blocking(loop, AsyncClient(cluster.urls))
    yield blocking
    blocking.close()
    loop.close()
