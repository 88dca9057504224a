"""A UDP proxy between three nodes, which can cut one off without root.

Each node listens on 127.0.0.1, and advertises the same ports on the proxy's address. Nodes send from their listening
sockets, so the source port identifies the sender.
"""

from __future__ import annotations

import re
import selectors
import socket
import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path

from dev_cluster import binary

NODE_HOST = "127.0.0.1"
PROXY_HOST = "127.0.1.1"
MAX_DATAGRAM_BYTES = 65536
PORT_ATTEMPTS = 100


class Network:
    """Relays datagrams until `cleanup` ends, except those from and to the node that `isolated` names."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.isolated: str | None = None
        self._cleanup = cleanup
        self._selector = cleanup.enter_context(selectors.DefaultSelector())
        self._proxies: dict[int, socket.socket] = {}
        self._owners: dict[int, str] = {}
        self._peer_ports = {node: self._add(node) for node in ("node1", "node2", "node3")}
        self._stopped = threading.Event()
        thread = threading.Thread(target=self._relay)
        thread.start()
        cleanup.callback(thread.join)
        cleanup.callback(self._stopped.set)

    def create_cluster(self, directory: Path) -> None:
        """Writes a directory for `dunlin dev --data` whose nodes use the proxy."""
        nodes = ",".join(f"{node}={PROXY_HOST}:{port}" for node, port in self._peer_ports.items())
        options = ["--dir", directory, "--nodes", nodes, "--partitions", "16"]
        subprocess.run([binary(), "cluster", "init", *options], check=True)
        for file in directory.glob("*/node.toml"):
            file.write_text(re.sub(r'(?m)^(peer_address|address) = "[^:]*', rf'\1 = "{NODE_HOST}', file.read_text()))

    def _add(self, node: str) -> int:
        """Opens the proxies for a node's two consecutive ports, and returns the first."""
        first = _free_port_pair()
        for port in (first, first + 1):
            proxy = self._cleanup.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            proxy.bind((PROXY_HOST, port))
            self._selector.register(proxy, selectors.EVENT_READ, port)
            self._proxies[port] = proxy
            self._owners[port] = node
        return first

    def _relay(self) -> None:
        while not self._stopped.is_set():
            for ready, _ in self._selector.select(timeout=0.1):
                target = ready.data
                datagram, (_, source) = self._proxies[target].recvfrom(MAX_DATAGRAM_BYTES)
                if self.isolated not in (self._owners[source], self._owners[target]):
                    self._proxies[source].sendto(datagram, (NODE_HOST, target))


def _free_port_pair() -> int:
    """Returns the first of two consecutive UDP ports that are free on all addresses."""
    for _ in range(PORT_ATTEMPTS):
        with socket.socket(type=socket.SOCK_DGRAM) as first, socket.socket(type=socket.SOCK_DGRAM) as second:
            first.bind(("", 0))
            port = first.getsockname()[1]
            try:
                second.bind(("", port + 1))
            except (OSError, OverflowError):
                continue
            return port
    raise OSError("no two consecutive UDP ports are free")
