#!/usr/bin/env python3
"""Start three local nodes of etcd, Dynomite or Valkey, and run a command with `--peer URL,...` appended.

    peers.py etcd dunlin bench --local --strong

The nodes stop when the command exits. Without a command, the script prints the URLs and waits for Ctrl-C.
Needs Linux, and on the PATH etcd, or dynomite, redis-server and redis-cli, or valkey-server and valkey-cli.
"""

import argparse
import http.client
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

NODES = 3
STARTUP_TIMEOUT_S = 60


def etcd(start, directory, scheme="etcd", nodes=NODES):
    """Start members with the default settings. Return their URLs and a readiness check."""
    clients, peers = free_addresses(2, nodes)
    members = ",".join(f"e{node}=http://{peer}" for node, peer in enumerate(peers))
    for node, (client, peer) in enumerate(zip(clients, peers)):
        options = [f"--name=e{node}", f"--data-dir={directory}/e{node}", f"--initial-cluster={members}"]
        options += [f"--listen-peer-urls=http://{peer}", f"--initial-advertise-peer-urls=http://{peer}"]
        start("etcd", *options, f"--listen-client-urls=http://{client}", f"--advertise-client-urls=http://{client}")

    def is_healthy(client):
        try:
            with closing(http.client.HTTPConnection(client, timeout=2)) as connection:
                connection.request("GET", "/health")
                return connection.getresponse().status == 200
        except OSError:
            return False

    return [f"{scheme}://{client}" for client in clients], lambda: all(map(is_healthy, clients))


def dynomite(start, directory):
    """Start single-node racks with quorum reads and writes, each on a Redis that syncs every write."""
    clients, peers, stores, statistics = free_addresses(4, NODES)
    for node, store in enumerate(stores):
        (rack := directory / f"rack{node}").mkdir()
        host, port = store.split(":")
        durability = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
        start("redis-server", "--bind", host, "--port", port, "--dir", rack, *durability)
        seeds = "".join(f"  - {peer}:rack{other}:dc:1\n" for other, peer in enumerate(peers) if other != node)
        (settings := rack / "dynomite.yml").write_text(
            f"dyn_o_mite:\n  datacenter: dc\n  rack: rack{node}\n  tokens: '1'\n  data_store: 0\n"
            f"  listen: {clients[node]}\n  dyn_listen: {peers[node]}\n  dyn_seeds:\n{seeds}"
            f"  stats_listen: {statistics[node]}\n  servers:\n  - {store}:1\n"
            "  read_consistency: DC_QUORUM\n  write_consistency: DC_QUORUM\n"
        )
        start("dynomite", "--conf-file", settings)

    def redis(address, *command):
        command = ["redis-cli", "-u", f"redis://{address}", *command]
        return subprocess.run(command, capture_output=True, text=True, timeout=STARTUP_TIMEOUT_S).stdout.strip()

    def replicates(client):
        redis(client, "set", client, "ready")
        return all(redis(store, "get", client) == "ready" for store in stores)

    return [f"redis://{client}" for client in clients], lambda: all(map(replicates, clients))


def valkey(start, directory):
    """Start a primary with two replicas, which all sync every write. Only the primary gets requests."""
    ((primary, *replicas),) = free_addresses(1, NODES)
    for number, address in enumerate([primary, *replicas]):
        (data := directory / f"valkey{number}").mkdir()
        host, port = address.split(":")
        options = ["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--protected-mode", "no"]
        role = ["--replicaof", *primary.split(":")] if number else []
        start("valkey-server", "--bind", host, "--port", port, "--dir", data, *options, *role)

    def replicates():
        command = ["valkey-cli", "-u", f"redis://{primary}"]
        output = subprocess.run(command, input="set ready 1\nwaitaof 1 2 1000\n", capture_output=True, text=True).stdout
        return output.split() == ["OK", "1", "2"]

    return [f"valkey://{primary}"], replicates


def free_addresses(count, nodes):
    """Return `count` lists with one free address for each node."""
    # Dynomite identifies its peers by IP address.
    hosts = [f"127.0.0.{node + 1}" for node in range(nodes)]
    with ExitStack() as stack:
        rows = [[stack.enter_context(socket.create_server((host, 0))) for host in hosts] for _ in range(count)]
        return [["%s:%d" % listener.getsockname() for listener in row] for row in rows]


def main():
    systems = {"etcd": etcd, "etcd-json": partial(etcd, scheme="etcd-json"), "dynomite": dynomite, "valkey": valkey}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("system", choices=systems)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    arguments = parser.parse_args()
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dunlin-peers-")))
        log = stack.enter_context(open(directory / "log", "a"))

        def start(*command, output=log, stop=signal.SIGKILL):
            try:
                process = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output))
            except FileNotFoundError:
                sys.exit(f"cannot find {command[0]}")
            stack.callback(process.send_signal, stop)
            return process

        urls, is_ready = systems[arguments.system](start, directory)
        deadline = time.monotonic() + STARTUP_TIMEOUT_S
        while not is_ready():
            if time.monotonic() > deadline:
                sys.exit(f"{arguments.system} did not start:\n{(directory / 'log').read_text()}")
            time.sleep(0.2)
        if arguments.command:
            # SIGTERM lets `dunlin bench --local` stop its own nodes.
            sys.exit(start(*arguments.command, "--peer", ",".join(urls), output=None, stop=signal.SIGTERM).wait())
        print(",".join(urls), flush=True)
        signal.pause()


if __name__ == "__main__":
    main()
