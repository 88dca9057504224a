"""Three real nodes in one directory."""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

NAMES = ("a", "b", "c")

# A recorded node keeps dialing the addresses in its layout. No other test uses this one, and only Linux has it.
PEER_HOST = "127.0.0.77"

TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.2
MAX_PORT_ATTEMPTS = 100


@dataclass
class Response:
    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


class Cluster:
    """All paths in `options` are relative to `directory`, so that the cluster can be moved."""

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary
        self.directory = directory
        self.token = ""
        self.options: dict[str, list[str]] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._http_ports: dict[str, int] = {}
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("DUNLIN_")}
        with ExitStack() as sockets:
            self.peers = {name: f"{PEER_HOST}:{reserve_peer_port(sockets)}" for name in NAMES}

    def run(self, words: str) -> str:
        """Runs a command against node a, and returns its output."""
        environment = dict(self._environment)
        if "a" in self._http_ports:
            environment["DUNLIN_URL"] = self.url("a")
        if self.token:
            environment["DUNLIN_TOKEN"] = self.token
        command = [str(self.binary), *words.split()]
        output = subprocess.check_output(command, cwd=self.directory, env=environment, timeout=TIMEOUT_SECONDS)
        return output.decode().strip()

    def configure(self, name: str, section: str, **settings: object) -> None:
        """Adds settings to the node's configuration file, or replaces them."""
        path = self.directory / name / "node.toml"
        text = path.read_text()
        if f"[{section}]\n" not in text:
            text += f"\n[{section}]\n"
        for key, value in settings.items():
            text = re.sub(rf"(?m)^{key} = .*\n", "", text)
            text = text.replace(f"[{section}]\n", f"[{section}]\n{key} = {json.dumps(value)}\n")
        path.write_text(text)

    def create(self, name: str, *more: str) -> None:
        """Creates a one-node cluster, and starts its node."""
        self.run(" ".join(["serve --init --node-http-address 127.0.0.1:0", *self.options[name], *more]))
        self.start(name)

    def start(self, name: str, *more: str) -> None:
        command = [str(self.binary), "serve", *self.options[name], *more, "--node-http-address", "127.0.0.1:0"]
        command += ["--storage-segment-bytes", "1MiB"]
        log = self.directory / f"{name}.log"
        with log.open("w") as output:
            process = subprocess.Popen(command, cwd=self.directory, env=self._environment, stdout=output, stderr=output)
        self.processes[name] = process

        def has_port() -> bool:
            if process.poll() is not None:
                raise RuntimeError(log.read_text())
            found = re.search(r"serving.*http=\S*:(\d+)\s", log.read_text())
            if found:
                self._http_ports[name] = int(found[1])
            return bool(found)

        wait_until(f"{name} to serve HTTP", has_port)

    def start_all(self) -> None:
        for name in NAMES:
            self.start(name)
        self.wait_until_ready()

    def stop(self, *names: str) -> None:
        for name in names:
            self.processes[name].terminate()
        for name in names:
            if self.processes[name].wait(TIMEOUT_SECONDS) != 0:
                raise RuntimeError((self.directory / f"{name}.log").read_text())
            del self.processes[name]

    def kill(self, *names: str) -> None:
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.processes.pop(name).wait()

    def wait_for_members(self) -> None:
        """Waits until each running node reports the running nodes as alive, and has given up on the others."""

        def states(name: str) -> dict[str, str]:
            members = self.request("GET", "/cluster", name).json().get("members", [])
            return {member["name"]: member["state"] for member in members if member["state"] not in ("down", "left")}

        expected = dict.fromkeys(self.processes, "alive")
        wait_until("the members", lambda: all(states(name) == expected for name in self.processes))

    def wait_until_ready(self) -> None:
        self.wait_for_members()
        wait_until("readiness", lambda: all(self.request("GET", "/readyz", n).status == 200 for n in self.processes))

    def metric(self, name: str, metric: str) -> int:
        """Returns the sum of a node's metric over all labels."""
        text = self.request("GET", "/metrics", name).body.decode()
        return sum(int(value) for value in re.findall(rf"(?m)^{metric}(?:{{.*}})? (\d+)", text))

    def url(self, name: str) -> str:
        return f"http://127.0.0.1:{self._http_ports[name]}"

    def request(
        self, method: str, path: str, name: str = "a", body: object = None, headers: dict[str, str] | None = None
    ) -> Response:
        """Sends `body` as JSON unless it is bytes."""
        credential = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        connection = http.client.HTTPConnection("127.0.0.1", self._http_ports[name], timeout=TIMEOUT_SECONDS)
        try:
            connection.request(method, path, content, credential | (headers or {}))
            response = connection.getresponse()
            return Response(response.status, {k.lower(): v for k, v in response.getheaders()}, response.read())
        finally:
            connection.close()

    def send(
        self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None, name: str = "a"
    ) -> Response:
        """Sends a request that must succeed. Repeats it after a 503, which means that nothing was written."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while (response := self.request(method, path, name, body, headers)).status >= 300:
            if response.status != 503 or time.monotonic() > deadline:
                raise RuntimeError(f"{method} {path}: {response}")
            time.sleep(POLL_SECONDS)
        return response


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(POLL_SECONDS)


def reserve_peer_port(sockets: ExitStack) -> int:
    """Returns a UDP port that the kernel has picked. Also reserves the next one, which a node uses for membership."""
    for _ in range(MAX_PORT_ATTEMPTS):
        holder = sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        holder.bind((PEER_HOST, 0))
        port: int = holder.getsockname()[1]
        with suppress(OSError, OverflowError):
            sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((PEER_HOST, port + 1))
            return port
    raise OSError("found no two adjacent free ports")
