"""A cluster with encryption at rest, whose nodes can each run the old or the new binary."""

from __future__ import annotations

import os
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
from dev_cluster import TIMEOUT_SECONDS, wait_until
from dunlin import Client

OLD = os.environ["DUNLIN_OLD_BINARY"]
NEW = os.environ["DUNLIN_BINARY"]

# The key also encrypts cluster backups.
ENVIRONMENT = os.environ | {"DUNLIN_STORAGE_ENCRYPTION_KEY": "5a" * 32, "DUNLIN_LIMITS_DRAIN_PERIOD": "0"}

MAX_PORT_ATTEMPTS = 100


class Cluster:
    """Nodes are numbered from 0. `token` is the credential of all commands and requests."""

    def __init__(self, directory: Path, binary: str, size: int = 3) -> None:
        self.nodes = range(size)
        self.token = ""
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self._directory = directory
        self._http = httpx.Client(trust_env=False, timeout=TIMEOUT_SECONDS, headers={"Connection": "close"})
        self._http_ports = ExitStack()
        self.urls = [f"http://127.0.0.1:{reserve_http_port(self._http_ports)}" for _ in self.nodes]
        with ExitStack() as sockets:
            peers = ",".join(f"node{node}=127.0.0.1:{reserve_peer_port(sockets)}" for node in self.nodes)
            self.run(binary, f"cluster init --nodes {peers} --replicas {size} --partitions 16 --dir", directory)

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        for node in list(self.processes):
            self.kill(node)
        self._http.close()
        self._http_ports.close()

    def directory(self, node: int) -> Path:
        return self._directory / f"node{node}"

    def start(self, node: int, binary: str) -> None:
        command = [binary, "serve", "--config", self.directory(node) / "node.toml"]
        command += ["--node-http-address", self.urls[node].removeprefix("http://")]
        with (self.directory(node) / "log").open("a") as log:
            self.processes[node] = subprocess.Popen(command, env=ENVIRONMENT, stdout=log, stderr=log)

    def start_all(self, binary: str) -> None:
        for node in self.nodes:
            self.start(node, binary)
        self.wait_until_ready()

    def stop(self, node: int) -> None:
        self.processes[node].terminate()
        assert self.processes[node].wait(TIMEOUT_SECONDS) == 0
        del self.processes[node]

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes.pop(node).wait()

    def restart(self, node: int, binary: str) -> None:
        self.stop(node)
        self.start(node, binary)
        self.wait_until_ready()

    def wait_until_connected(self) -> None:
        """Waits until all running nodes report each other as alive."""
        wait_until(lambda: all(self._alive_members(node) == len(self.processes) for node in self.processes))

    def wait_until_ready(self) -> None:
        self.wait_until_connected()
        wait_until(lambda: all(self.request("GET", "/readyz", node).is_success for node in self.processes))

    def _alive_members(self, node: int) -> int:
        assert self.processes[node].poll() is None, (self.directory(node) / "log").read_text()
        try:
            members = self.request("GET", "/cluster", node).json().get("members", [])
        except httpx.TransportError:
            return 0
        return sum(member["state"] == "alive" for member in members)

    def hints(self) -> int:
        """Returns the number of hints on all running nodes."""
        metrics = "".join(self.request("GET", "/metrics", node).text for node in self.processes)
        return sum(int(line.split()[-1]) for line in metrics.splitlines() if line.startswith("dunlin_hints{"))

    def client(self) -> Client:
        return Client(self.urls, token=self.token or None)

    def request(self, method: str, path: str, node: int = 0, headers=None, **options) -> httpx.Response:
        credential = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        return self._http.request(method, self.urls[node] + path, headers=credential | (headers or {}), **options)

    def run(self, binary: str, words: str, *arguments: str | Path) -> str:
        """Runs a command, and returns its output. Raises `Refused` if it fails."""
        environment = ENVIRONMENT | {"DUNLIN_URL": self.urls[0]}
        if self.token:
            environment["DUNLIN_TOKEN"] = self.token
        command = [binary, *words.split(), *arguments]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=5 * TIMEOUT_SECONDS)
        if result.returncode != 0:
            raise Refused(result.stderr)
        return result.stdout.strip()


class Refused(Exception):
    """A command or request has failed with this message."""


def reserve_http_port(sockets: ExitStack) -> int:
    """Returns a port that a node can listen on. The kernel gives it to no other socket, also during a restart."""
    holder = sockets.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return holder.getsockname()[1]


def reserve_peer_port(sockets: ExitStack) -> int:
    """Returns a UDP port that the kernel has picked. Also reserves the next one, which a node uses for membership."""
    for _ in range(MAX_PORT_ATTEMPTS):
        holder = sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        holder.bind(("127.0.0.1", 0))
        port = holder.getsockname()[1]
        with suppress(OSError, OverflowError):
            sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", port + 1))
            return port
    raise OSError("found no two adjacent free ports")
