#!/usr/bin/env python3
"""Measure what requests cost in local clusters of several sizes, and print a Markdown table.

    DUNLIN_BINARY=target/release/dunlin unshare --map-root-user --net tests/bench/scaling.py 3 12 30

A cell has the UDP packets, their kilobytes and the CPU milliseconds of all nodes together, without those of the idle
cluster. Each size takes about two minutes. Needs Linux, `ip`, and a network namespace without other traffic.
"""

import argparse
import http.client
import json
import os
import random
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from dev_cluster import binary, dev_cluster, wait_until

# The nodes exchange their history at the multiples of this time. Measurements avoid the second before and after.
HISTORY_INTERVAL_S = 10
# The end of a measurement has no requests, so that it includes the messages that follow a response.
SETTLE_S = 0.7
VALUE = "v" * 100


class Meter:
    """Reads the counters of the network namespace and of the nodes' processes."""

    def __init__(self):
        self.pids = []
        self._captured = (0, 0)
        self._idle_rates = [0, 0, 0]
        capture = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP)
        capture.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 20)
        threading.Thread(target=self._capture, args=[capture], daemon=True).start()

    def _capture(self, capture):
        while True:
            size = len(capture.recv(1 << 16))
            self._captured = (self._captured[0] + 1, self._captured[1] + size)

    def _read(self):
        names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if "Udp:" in line)
        # This is clock_getcpuclockid(3), which Python lacks.
        cpu_s = sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)
        return time.monotonic(), int(values[names.index("OutDatagrams")]), cpu_s, *self._captured

    def _during(self, action):
        before = self._read()
        action()
        seconds, packets, cpu_s, captured, size = (end - start for start, end in zip(before, self._read()))
        # The capture can miss packets in a burst, so it gives only their mean size.
        return seconds, [packets, packets * size / max(captured, 1) / 1000, cpu_s * 1000]

    def written_bytes(self):
        return sum(int(Path(f"/proc/{pid}/io").read_text().split("wchar:")[1].split()[0]) for pid in self.pids)

    def idle(self):
        """Return the cost per node and second. Later measurements subtract it."""
        await_window(8)
        seconds, quiet = self._during(lambda: time.sleep(8))
        self._idle_rates = [value / seconds for value in quiet]
        more_seconds, rest = self._during(lambda: time.sleep(2))
        return [(one + other) / (seconds + more_seconds) / len(self.pids) for one, other in zip(quiet, rest)]

    def cost(self, action):
        seconds, totals = self._during(action)
        return [total - rate * seconds for total, rate in zip(totals, self._idle_rates)]

    def per_request(self, request, rate, seconds=4):
        """Call `request` with a new number, one call at a time and up to `rate` times per second."""
        count = 0

        def load():
            nonlocal count
            start = time.time()
            while time.time() < start + seconds - SETTLE_S:
                request(count)
                count += 1
                sleep_until(start + count / rate)
            sleep_until(start + seconds)

        await_window(seconds)
        return [value / count for value in self.cost(load)]


def sleep_until(deadline):
    time.sleep(max(0, deadline - time.time()))


def await_window(seconds):
    offset = time.time() % HISTORY_INTERVAL_S
    if offset < 1 or offset + seconds > HISTORY_INTERVAL_S - 0.1:
        time.sleep((1 - offset) % HISTORY_INTERVAL_S)


class Client:
    """Sends each request over a new connection, and exits if it fails."""

    def __init__(self, cluster):
        self.urls = cluster.urls
        self._token = cluster.admin_token("node1")

    def open(self, url, method, path, body=None, headers=()):
        connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=120)
        connection.request(method, path, body, {"Connection": "close", **dict(headers)})
        response = connection.getresponse()
        if response.status >= 300:
            sys.exit(f"{method} {path}: {response.status} {response.read().decode()}")
        return response

    def send(self, method, path, body=None):
        return self.open(random.choice(self.urls), method, path, body).read()

    def admin(self, method, path, **body):
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        response = self.open(self.urls[0], method, f"/admin/{path}", json.dumps(body) if body else None, headers)
        return json.loads(response.read() or "null")

    def putter(self, prefix):
        return lambda number: self.send("PUT", f"/kv/{prefix}{number}", VALUE)

    def getter(self, path):
        return lambda _: self.send("GET", path)

    def transact(self, number):
        puts = [{"op": "put", "key": f"strong/{side}-{number}", "value": VALUE} for side in ("from", "to")]
        self.send("POST", "/txn", json.dumps({"then": puts}))

    def contend_for_lock(self, _):
        commands = [[binary(), "lock", "--url", url, "strong/lock", "--", "sleep", "0.1"] for url in self.urls[:2]]
        processes = [subprocess.Popen(command, stderr=subprocess.DEVNULL) for command in commands]
        if any([process.wait() for process in processes]):
            sys.exit("`dunlin lock` failed")


def measure(cluster, meter, namespaces):
    """Yield the name and the figures of each row."""
    client = Client(cluster)
    meter.pids = [cluster.pid(node) for node in cluster.nodes]
    client.admin("PUT", "namespaces/grouped/", partition_segments=1)
    for prefix, count in ("read-", 100), ("spread-", 10), ("grouped/a/", 10):
        for number in range(count):
            client.putter(prefix)(number)
    time.sleep(5)
    yield "Idle, per node and second", meter.idle()
    yield "GET", meter.per_request(lambda number: client.send("GET", f"/kv/read-{number % 100}"), 200)
    yield "PUT, up to 200 per second", meter.per_request(client.putter("fast-"), 200)
    yield "PUT, 10 per second", meter.per_request(client.putter("slow-"), 10, seconds=8)
    yield "Listing within a partition key", meter.per_request(client.getter("/kv?prefix=grouped/a/"), 200)
    yield "Listing across partitions", meter.per_request(client.getter("/kv?prefix=spread-"), 30)
    yield "Transaction on two keys", meter.per_request(client.transact, 30)
    yield "Lock with one waiter", meter.per_request(client.contend_for_lock, 5)
    client.admin("PUT", "namespaces/limited/", max_bytes=1 << 30)
    yield "PUT under a quota", meter.per_request(client.putter("limited/"), 30, seconds=8)
    with ExitStack() as watches:
        for url in cluster.urls:
            watches.enter_context(closing(client.open(url, "GET", "/watch?prefix=unrelated-")))
        yield "Idle with a watch on each node", meter.idle()
        yield "PUT with an unrelated watch on each node", meter.per_request(client.putter("watched-"), 30)
    yield "Join: MB written per node", [join(cluster, client, meter) / len(meter.pids) / 1e6]
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda number: client.admin("PUT", f"namespaces/n{number}/", sloppy=True), range(namespaces)))
    time.sleep(2)
    meter.idle()
    yield f"Scrape with {namespaces:,} namespaces", meter.per_request(client.getter("/metrics"), 30)


def join(cluster, client, meter):
    """Add a node, and return the bytes that the other nodes write to files meanwhile."""
    cluster.join("joined", client.admin("POST", "tickets", name="joined")["ticket"])
    wait_until(lambda: client.admin("GET", "layout")["waiting"])
    before = meter.written_bytes()
    command = [binary(), "cluster", "apply", "--url", cluster.urls[0], "--add", "joined", "--wait"]
    environment = {**os.environ, "DUNLIN_TOKEN": cluster.admin_token("node1")}
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    time.sleep(2)
    return meter.written_bytes() - before


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sizes", type=int, nargs="+", metavar="NODES")
    parser.add_argument("--partitions", default="1024")
    parser.add_argument("--namespaces", type=int, default=1000)
    arguments = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.environ.setdefault("DUNLIN_NODE_SHARDS", "1")
    os.environ.setdefault("DUNLIN_STORAGE_SEGMENT_BYTES", "4MiB")
    os.environ.setdefault("DUNLIN_LOG_LEVEL", "error")
    random.seed(1)
    meter = Meter()
    rows = {}
    for size in arguments.sizes:
        with dev_cluster("--nodes", str(size), "--partitions", arguments.partitions) as cluster:
            for name, figures in measure(cluster, meter, arguments.namespaces):
                cell = " / ".join(f"{figure:.1f}" for figure in figures)
                rows.setdefault(name, []).append(cell)
                print(f"{size} nodes: {name}: {cell}", file=sys.stderr)
    print("| Packets / kB / CPU ms |", *(f"{size} nodes |" for size in arguments.sizes))
    print("|---|" + "---|" * len(arguments.sizes))
    for name, cells in rows.items():
        print(f"| {name} |", *(f"{cell} |" for cell in cells))


if __name__ == "__main__":
    main()
