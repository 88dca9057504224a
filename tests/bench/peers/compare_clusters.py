#!/usr/bin/env python3
"""Compare the throughput and CPU cost of Dunlin builds and Dynomite (see docs/guide/benchmarking.md).

    compare_clusters.py --dynomite PROGRAM DUNLIN...

The speed of a shared machine varies within seconds, so the clusters run in short alternating turns and each result is
divided by the first cluster's result in the same turn. The first DUNLIN binary generates the load for all builds.
Dynomite needs redis-server and redis-benchmark.
"""

import argparse
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median, quantiles

sys.path.insert(0, str(Path(__file__).parents[1]))
from clusters import NODES, plot_ratios

KEYS = 100_000
STARTUP_TIMEOUT_S = 30
# Time for the background tasks of an idle node to reach their slowest interval.
SETTLE_S = 40
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


class Dunlin:
    """A `dunlin dev` cluster with all keys preloaded."""

    def __init__(self, stack, scratch, program, generator):
        self.name, self.generator, self.report = program, generator, scratch / "report.json"
        cluster = start(stack, [program, "dev", "--http-port", "0"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        ready = next((line for line in cluster.stdout if line.startswith("ready")), None)
        assert ready, f"`{program} dev` failed to start"
        self.urls = ",".join(ready.split()[1:])
        children = Path(f"/proc/{cluster.pid}").glob("task/*/children")
        self.pids = [int(pid) for path in children for pid in path.read_text().split()]
        assert len(self.pids) == NODES, self.pids
        self.bench("--workload", "get", "--duration", "10")

    def turn(self, workload, connections):
        """Run one turn and return requests per second and server CPU microseconds per request."""
        stage = self.bench("--no-prepare", "--workload", workload, "--connections", connections, "--duration", "1")
        return stage["per_second"], stage["server_cpu_us_per_request"]

    def bench(self, *options):
        # With a fixed seed, every turn would read the same keys from the caches.
        load = ["--keys", KEYS, "--warm-up", "0", "--seed", random.getrandbits(32), *options]
        subprocess.run(map(str, [self.generator, "bench", "--url", self.urls, "--json", self.report, *load]), check=True, **QUIET)
        stage = json.loads(self.report.read_text())["stages"][-1]
        assert stage["failed"] == stage["misses"] == 0, stage["failures"]
        return stage


class Dynomite:
    """Three single-node racks, each on a Redis that fsyncs every write, with quorum reads and writes and no TLS."""

    name = "Dynomite"

    def __init__(self, stack, scratch, program):
        stores, peers, self.ports, statistics = free_ports(4)
        self.servers, self.requests = [], {}
        for node in range(NODES):
            (directory := scratch / f"rack{node}").mkdir()
            redis = ["--bind", host(node), "--port", stores[node], "--dir", directory, "--save", ""]
            self.servers.append(start(stack, ["redis-server", *redis, "--appendonly", "yes", "--appendfsync", "always"], **QUIET))
            seeds = "".join(f"  - {host(other)}:{peers[other]}:rack{other}:dc:1\n" for other in range(NODES) if other != node)
            (settings := directory / "dynomite.yml").write_text(
                f"dyn_o_mite:\n  datacenter: dc\n  rack: rack{node}\n  tokens: '1'\n  data_store: 0\n"
                f"  listen: {host(node)}:{self.ports[node]}\n  dyn_listen: {host(node)}:{peers[node]}\n  dyn_seeds:\n{seeds}"
                f"  stats_listen: {host(node)}:{statistics[node]}\n  servers:\n  - {host(node)}:{stores[node]}:1\n"
                "  read_consistency: DC_QUORUM\n  write_consistency: DC_QUORUM\n"
            )
            self.servers.append(start(stack, [program, "--conf-file", settings], **QUIET))
        self.pids = [server.pid for server in self.servers]
        wait_until(lambda: all(self.replicates(node, stores) for node in range(NODES)))
        # Keys are drawn at random, so after 5 * KEYS puts about one in 150 is still missing.
        self.load("put", 100, 5 * KEYS // 100)

    def replicates(self, node, stores):
        """Return whether a write through this node reaches every Redis."""
        redis_cli(host(node), self.ports[node], "set", f"from{node}", "here")
        return all(redis_cli(host(other), store, "get", f"from{node}") == "here" for other, store in enumerate(stores))

    def turn(self, workload, connections):
        """Run one turn, sized to last about a second at the rate of the previous turn."""
        each, cpu_us = self.requests.get((workload, connections), 100), self.cpu_us()
        per_second = self.load(workload, connections, each)
        self.requests[workload, connections] = max(1, int(per_second / connections))
        return per_second, (self.cpu_us() - cpu_us) / (each * connections)

    def load(self, workload, connections, each):
        """Send `each` requests per connection and return the rate, excluding the generators' startup time."""
        generators = []
        for node in range(min(NODES, connections)):
            share = len(range(node, connections, NODES))
            load = ["-t", {"put": "set", "get": "get"}[workload], "-c", share, "-n", share * each, "-r", KEYS, "-d", 100]
            command = map(str, ["redis-benchmark", "--csv", "-h", host(node), "-p", self.ports[node], *load])
            generators.append((share * each, subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)))
        return each * connections / max(requests / rate_of(generator) for requests, generator in generators)

    def cpu_us(self):
        """Return the CPU time of all servers, including the child processes that rewrite the Redis logs."""
        own_ns, _ = scheduled(self.pids)
        children_ticks = sum(int(ticks) for pid in self.pids for ticks in Path(f"/proc/{pid}/stat").read_text().split()[15:17])
        return own_ns / 1000 + children_ticks * 1e6 / os.sysconf("SC_CLK_TCK")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dunlin", nargs="+", help="Dunlin binaries to compare")
    parser.add_argument("--dynomite", help="the Dynomite binary")
    parser.add_argument("--connections", type=int, nargs="+", default=[64])
    parser.add_argument("--turns", type=int, default=30)
    parser.add_argument("--idle", type=int, metavar="SECONDS", help="measure the CPU use of idle clusters instead")
    parser.add_argument("--plot", metavar="FILE", help="draw the last cluster's ratios as SVG or PNG (needs matplotlib)")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        clusters = [Dynomite(stack, scratch, args.dynomite)] if args.dynomite else []
        clusters += [Dunlin(stack, scratch, program, args.dunlin[0]) for program in args.dunlin]
        if args.idle:
            return compare_idle(clusters, args.idle)
        ratios = {
            f"{workload.upper()}, connections: {connections}": compare(clusters, workload, connections, args.turns)
            for workload in ("get", "put")
            for connections in args.connections
        }
        if args.plot:
            plot_ratios(args.plot, f"Dunlin's rate as a multiple of {clusters[0].name}'s", ratios)


def compare(clusters, workload, connections, turns):
    """Print the results, and return the last cluster's rate in each turn as a multiple of the first cluster's."""
    results = {cluster: [] for cluster in clusters}
    for turn in range(turns):
        for cluster in clusters if turn % 2 else reversed(clusters):
            results[cluster].append(cluster.turn(workload, connections))
    print(f"{workload}, {connections} connections: median, then ratio to the first cluster as median (quartiles)")
    first_rates, first_cpu = zip(*results[clusters[0]])
    for cluster in clusters:
        rates, cpu = zip(*results[cluster])
        print(f"  {median(rates):6.0f}/s {ratio(rates, first_rates)}  {median(cpu):5.1f} us {ratio(cpu, first_cpu)}  {cluster.name}", flush=True)
    return [rate / first for rate, first in zip(rates, first_rates)]


def compare_idle(clusters, seconds):
    time.sleep(SETTLE_S)
    before = [scheduled(cluster.pids) for cluster in clusters]
    time.sleep(seconds)
    print(f"idle for {seconds} s: percent of a core, wake-ups per second per node")
    for cluster, (cpu_ns_before, runs_before) in zip(clusters, before):
        cpu_ns, runs = scheduled(cluster.pids)
        print(f"  {(cpu_ns - cpu_ns_before) / seconds / 1e7:.2f} %  {(runs - runs_before) / seconds / NODES:5.1f}  {cluster.name}")


def scheduled(pids):
    """Return the CPU nanoseconds and the number of time slices of all current threads of these processes."""
    threads = [path.read_text().split() for pid in pids for path in Path(f"/proc/{pid}").glob("task/*/schedstat")]
    return sum(int(thread[0]) for thread in threads), sum(int(thread[2]) for thread in threads)


def ratio(figures, firsts):
    low, middle, high = quantiles([figure / first for figure, first in zip(figures, firsts)])
    return f"{middle:.2f} ({low:.2f} to {high:.2f})"


def start(stack, command, **options):
    process = stack.enter_context(subprocess.Popen(list(map(str, command)), **options))
    stack.callback(process.terminate)
    return process


def host(node):
    """Return a distinct address per node, because Dynomite identifies peers by IP address."""
    return f"127.0.0.{node + 1}"


def free_ports(rows):
    """Return `rows` lists with one free port per node."""
    with ExitStack() as stack:
        port = lambda node: stack.enter_context(socket.create_server((host(node), 0))).getsockname()[1]
        return [[port(node) for node in range(NODES)] for _ in range(rows)]


def rate_of(generator):
    output, _ = generator.communicate()
    assert generator.returncode == 0, "redis-benchmark failed"
    return float(output.splitlines()[-1].split(",")[1].strip('"'))


def redis_cli(address, port, *command):
    return subprocess.run(["redis-cli", "-h", address, "-p", str(port), *command], capture_output=True, text=True).stdout.strip()


def wait_until(holds):
    deadline = time.monotonic() + STARTUP_TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, "timed out waiting for Dynomite's racks to connect"
        time.sleep(0.2)


if __name__ == "__main__":
    main()
