#!/usr/bin/env python3
"""Count the instructions, allocations and system calls of each kind of request on three real nodes, with Callgrind.

    DUNLIN_BINARY=target/count/dunlin tests/bench/costs.py [get put ...]

Each workload runs twice for the same time, once with an eighth of the requests. The difference is the cost of the
requests, and the rest is periodic work, which Callgrind's slowdown would otherwise inflate. Needs Linux and Valgrind.
"""

import argparse
import http.client
import json
import os
import random
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter, namedtuple
from contextlib import ExitStack, suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from dev_cluster import binary, wait_until

BASELINE = Path(__file__).with_suffix(".json")
NODES = ["a", "b", "c"]
CONNECTIONS = 64
KEYS = 4096
BATCH_KEYS = 64
VALUE = random.Random(0).randbytes(50).hex()
LIGHT_LOAD_DIVISOR = 8
# The nodes finish the work that follows a response within this time.
SETTLE_S = 0.5
MAX_PORT_ATTEMPTS = 100
MAX_WARM_UP_ATTEMPTS = 3
UNITS = ["instructions", "allocations", "system calls"]
ALLOCATOR = re.compile(r"__rust_(alloc|alloc_zeroed|realloc)$")
# The light run does not account for this periodic work. The first function runs more often under load, and the
# maintenance of the store falls into one of the runs by chance.
PERIODIC = ("ShardDriver::publish_status", "Scrubber::scrub_segment", "Compactor::compact", "jobs::Job<D>::run")
FUNCTION_OR_CALL = re.compile(r"^(?:(c?fn)=\((\d+)\) ?(.*)|calls=(\d+).*\n\S+ (\d+))", re.MULTILINE)


def key(prefix, number):
    return f"{prefix}{number * 2654435761 % KEYS:016}"


def transaction(number):
    puts = [{"op": "put", "key": key("strong/", 2 * number + offset), "value": VALUE} for offset in (0, 1)]
    return "POST", "/txn", json.dumps({"then": puts})


def batch(number, **fields):
    operations = [{"key": key("", BATCH_KEYS * number + offset), **fields} for offset in range(BATCH_KEYS)]
    return "POST", "/batch", json.dumps({"ops": operations})


# In each round, every connection sends one request. `request` returns the request with a given number. Its costs are
# divided by `keys`.
Workload = namedtuple("Workload", ["rounds", "connections", "request", "keys"], defaults=[1])
WORKLOADS = {
    "get": Workload(192, CONNECTIONS, lambda number: ("GET", key("/kv/", number), "")),
    "put": Workload(96, CONNECTIONS, lambda number: ("PUT", key("/kv/", number), VALUE)),
    "batch-get": Workload(64, 3, lambda number: batch(number, op="get"), BATCH_KEYS),
    "batch-put": Workload(32, 3, lambda number: batch(number, op="put", value=VALUE), BATCH_KEYS),
    "strong-get": Workload(96, CONNECTIONS, lambda number: ("GET", key("/kv/strong/", number), "")),
    "strong-put": Workload(32, CONNECTIONS, lambda number: ("PUT", key("/kv/strong/", number), VALUE)),
    # With more connections, transactions time out under Callgrind.
    "txn": Workload(64, 6, transaction),
}


class Cluster:
    """Three nodes with one shard each and otherwise the default settings, under Callgrind."""

    def __init__(self, stack):
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        with ExitStack() as reserved:
            ports = [reserve_ports(reserved) for _ in NODES]
        peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip(NODES, ports))
        run(binary(), "cluster", "init", "--nodes", peers, "--dir", self._directory)
        self._nodes = [self._start(stack, name, port) for name, port in zip(NODES, ports)]
        for port in ports:
            wait_until(lambda port=port: is_ready(port))
        run(binary(), "namespace", "set", "strong/", "--consistency", "strong", "--url", f"http://127.0.0.1:{ports[0]}")
        self._addresses = [("127.0.0.1", ports[number % len(ports)]) for number in range(CONNECTIONS)]
        self._connections = []
        self._stack = stack
        self._sent = 0
        self._failure = None

    def _start(self, stack, name, port):
        command = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--collect-systime=yes", "--fair-sched=yes"]
        command += [f"--callgrind-out-file={self._directory / name}.out", binary(), "serve", "--node-shards=1"]
        command += [f"--config={self._directory / name}/node.toml", f"--node-http-address=127.0.0.1:{port}"]
        # Requests take about fifty times as long as usual.
        environment = os.environ | {"DUNLIN_DEFAULTS_TIMEOUT": "60s"}
        node = stack.enter_context(subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL))
        stack.callback(node.kill)
        return node

    def send(self, workload, rounds, seconds=0):
        """Send `rounds` requests on each connection, spread over at least `seconds`. Return the time taken."""
        started = time.monotonic()
        for done in range(1, rounds + 1):
            for connection in self._connections:
                method, path, body = workload.request(self._sent)
                self._sent += 1
                length = f"Content-Length: {len(body)}\r\n" if body else ""
                connection.sendall(f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{length}\r\n{body}".encode())
            for connection in self._connections:
                response = http.client.HTTPResponse(connection)
                response.begin()
                text = response.read()
                if response.status >= 300:
                    self._failure = text
            time.sleep(max(0, started + seconds * done / rounds - time.monotonic()))
        return time.monotonic() - started

    def warm_up(self, workload, rounds):
        """Connect, and repeat `send` until no request fails. Nodes stall while Callgrind translates their code."""
        # The nodes close the connections that an earlier workload has left idle.
        for connection in self._connections:
            connection.close()
        addresses = self._addresses[: workload.connections]
        self._connections = [self._stack.enter_context(socket.create_connection(address)) for address in addresses]
        for _ in range(MAX_WARM_UP_ATTEMPTS):
            self._failure = None
            self.send(workload, rounds)
            if not self._failure:
                return
        sys.exit(f"requests keep failing: {self._failure}")

    def control(self, *words):
        """Send a monitor command to Callgrind in each node."""
        for node in self._nodes:
            run("vgdb", f"--pid={node.pid}", *words)

    def count(self, workload, rounds, seconds=0, profiles=None):
        """Like `send`, but also return the totals of all nodes. Saves their profiles under the prefix `profiles`."""
        self.control("zero")
        seconds = self.send(workload, rounds, seconds)
        if self._failure:
            sys.exit(f"a request has failed: {self._failure}")
        time.sleep(SETTLE_S)
        self.control("dump")
        totals = Counter()
        for name in NODES:
            (path,) = self._directory.glob(f"{name}.out.*")
            profile = path.read_text()
            path.unlink()
            totals.update(totals_of(profile))
            if profiles:
                Path(f"{profiles}.{name}").write_text(profile)
        return seconds, totals


def run(*command):
    result = subprocess.run(command, capture_output=True, text=True)
    if result.returncode != 0:
        sys.exit(result.stderr)


def reserve_ports(stack):
    """Return a port that is free for TCP and UDP, and whose successor is free for UDP."""
    for _ in range(MAX_PORT_ATTEMPTS):
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        with suppress(OSError, OverflowError):
            for offset in (0, 1):
                stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", port + offset))
            return port
    sys.exit("found no free ports")


def is_ready(port):
    connection = http.client.HTTPConnection("127.0.0.1", port)
    try:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()


def totals_of(profile):
    """Parse Callgrind's format, in which a function's name follows only the first use of its number."""
    instructions, system_calls = re.search(r"^totals: (\d+) (\d+)", profile, re.MULTILINE).groups()
    totals = Counter({"instructions": int(instructions), "all instructions": int(instructions)})
    totals["system calls"] = int(system_calls)
    names, current = {}, {}
    for kind, number, name, calls, cost in FUNCTION_OR_CALL.findall(profile):
        if kind:
            current[kind] = names.setdefault(number, name)
        elif ALLOCATOR.search(current["cfn"]):
            totals["allocations"] += int(calls)
        elif current["cfn"].startswith("clock_gettime"):
            # This is a system call only under Valgrind.
            totals["system calls"] -= int(calls)
        elif current["cfn"].endswith(PERIODIC):
            totals["instructions"] -= int(cost)
    return totals


def measure(cluster, name, directory):
    workload = WORKLOADS[name]
    rounds = workload.rounds
    keys_per_round = workload.connections * workload.keys
    light_rounds = rounds // LIGHT_LOAD_DIVISOR
    cluster.warm_up(workload, light_rounds)
    seconds, full = cluster.count(workload, rounds, profiles=directory / name)
    _, light = cluster.count(workload, light_rounds, seconds, profiles=directory / f"{name}-light")
    costs = {unit: (full[unit] - light[unit]) / (rounds - light_rounds) / keys_per_round for unit in UNITS}
    periodic = full["all instructions"] - costs["instructions"] * rounds * keys_per_round
    costs["periodic instructions/s"] = periodic / (seconds + SETTLE_S)
    return {unit: round(cost, 2) if cost < 1000 else round(cost) for unit, cost in costs.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("workloads", nargs="*", default=list(WORKLOADS), help=", ".join(WORKLOADS))
    parser.add_argument("--profiles", type=Path, default="target/costs", help="directory for Callgrind's profiles")
    parser.add_argument("--save", action="store_true", help="make the results the new baseline")
    arguments = parser.parse_args()
    if unknown := set(arguments.workloads) - set(WORKLOADS):
        parser.error(f"unknown workloads: {', '.join(unknown)}")
    arguments.profiles.mkdir(parents=True, exist_ok=True)
    baseline = json.loads(BASELINE.read_text())
    print("Per request or key of a batch on all nodes together, with the ratio to the baseline:")
    with ExitStack() as stack:
        cluster = Cluster(stack)
        for name in sorted({"strong-put" if name.startswith(("strong", "txn")) else "put" for name in arguments.workloads}):
            cluster.warm_up(WORKLOADS[name], KEYS // CONNECTIONS)
        cluster.control("instrumentation", "on")
        for name in arguments.workloads:
            costs = measure(cluster, name, arguments.profiles)
            before = baseline.get(name, costs)
            cells = [f"{cost:>11,} {unit} ({cost / before[unit]:.2f})" for unit, cost in costs.items()]
            print(f"{name:<10}", *cells, flush=True)
            baseline[name] = costs
    if arguments.save:
        BASELINE.write_text(json.dumps(baseline, indent=2) + "\n")


if __name__ == "__main__":
    main()
