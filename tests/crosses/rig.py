"""The clusters of one case, the commands that run against them, and what both cost."""

from __future__ import annotations

import json
import os
import re
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from dev_cluster import TIMEOUT_SECONDS, Cluster, binary, dev_cluster

NEIGHBOUR_PAUSE_SECONDS = 0.1


def send(url: str, method: str = "GET", body: Any = None, **headers: str) -> tuple[int, Any, bytes]:
    """Returns the status, the headers and the body. A `body` other than bytes is sent as JSON."""
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    request = urllib.request.Request(url, data, {"content-type": "application/json", **named}, method=method)
    try:
        response = urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.headers, response.read()


def call(url: str, method: str = "GET", body: Any = None, **headers: str) -> Any:
    """Sends a request that must succeed, and returns its JSON."""
    status, _, content = send(url, method, body, **headers)
    assert status < 300, (method, url, status, content[:500])
    return json.loads(content or "null")


def costs_of(pid: int) -> tuple[int, int]:
    """Returns the bytes that a process has written to disks, which a tmpfs is not, and its peak memory."""
    text = Path(f"/proc/{pid}/io").read_text() + Path(f"/proc/{pid}/status").read_text()
    numbers = dict(re.findall(r"^(\w+):\s+(\d+)", text, re.MULTILINE))
    return int(numbers["write_bytes"]), int(numbers["VmHWM"]) * 1024


class Rig:
    """Starts clusters, which end with `cleanup`."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        self.directory, self.cleanup = directory, cleanup
        self.clusters: list[Cluster] = []
        self.command_memory = 0
        self.neighbour_writes = 0
        self.neighbour_errors: list[object] = []

    def start(self) -> Cluster:
        self.clusters.append(self.cleanup.enter_context(dev_cluster()))
        return self.clusters[-1]

    @property
    def url(self) -> str:
        """A node of the newest cluster."""
        return self.clusters[-1].urls[0]

    def run(self, *arguments: str | Path) -> Path:
        """Runs a command that must succeed. Returns the file that has its standard output."""
        output = self.directory / f"{arguments[0]}.out"
        with output.open("wb") as stdout:
            process = subprocess.Popen([binary(), *arguments, "--url", self.url], stdout=stdout)
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        assert process.returncode == 0, arguments
        self.command_memory = max(self.command_memory, usage.ru_maxrss * 1024)
        return output

    def stored_bytes(self) -> list[int]:
        """Returns the size of the live records on each of the first nodes of the newest cluster."""
        return [sum(call(url + "/cluster")["stored_bytes"].values()) for url in self.clusters[-1].urls]

    def costs(self) -> dict[int, tuple[int, int]]:
        """Returns the bytes written and the peak memory of each node, by process id."""
        pids = [cluster.pid(node) for cluster in self.clusters for node in cluster.nodes]
        return {pid: costs_of(pid) for pid in pids}

    @contextmanager
    def neighbour(self, accepted: frozenset[int]) -> Iterator[None]:
        """Writes, reads and deletes eventual and strong keys outside the namespace. Notes each unexpected status."""
        stop = threading.Event()

        def work() -> None:
            while not stop.wait(NEIGHBOUR_PAUSE_SECONDS):
                self.neighbour_writes += 1
                prefix = "strong/" if self.neighbour_writes % 2 else "neighbour/"
                url = f"{self.clusters[0].urls[1]}/kv/{prefix}{self.neighbour_writes}"
                for method, body in [("PUT", b"1"), ("GET", None), ("DELETE", None)]:
                    try:
                        status, _, content = send(url, method, body)
                    except OSError as error:
                        status, content = 0, str(error).encode()
                    if status not in accepted:
                        self.neighbour_errors.append((method, url, status, content))

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def wait_for(self, read: Any, holds: Any, seconds: float = TIMEOUT_SECONDS) -> None:
        """Waits until `holds` is true of the result of `read`, which a failure shows."""
        deadline = time.monotonic() + seconds
        while not holds(found := read()):
            assert time.monotonic() < deadline, found
            time.sleep(0.2)
