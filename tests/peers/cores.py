#!/usr/bin/env python3
"""What a second core gives a node that is alone: one shard on one core against two shards on two (docs/benchmarks.md).

    tests/peers/cores.py DUNLIN...

Two separate nodes, one on each core, show what the machine allows. All take short turns, and each figure is divided by
that of the first build's one shard in the same turn. Each core that is loaded has a wrk of its own, whose requests are
pipelined so that it takes little; between its turns it is stopped. Whatever else runs has a free core beside one shard
only, so the ratios are rather too low.
"""

import argparse
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

from in_turn import KEYS, QUIET, ratio, scheduled, start

# A shared machine changes its speed within a second.
TURN_S = 0.2
# Until the load is steady, and until what was under way is answered.
PAUSE_S = 0.1

# Requests are made beforehand: to make them one by one would cost as much as to answer them. Each generator has all keys, so that
# two of them ask no more of a cache than one.
SCRIPT = """
local batches = {}
function init(arguments)
    local method, keys, depth = arguments[1], tonumber(arguments[2]), tonumber(arguments[3])
    local rest = method == "PUT" and "Content-Length: 100\\r\\n\\r\\n" .. string.rep("v", 100) or "\\r\\n"
    math.randomseed(tonumber(arguments[4]))
    local shuffled = {}
    for key = 1, keys do
        local place = math.random(key)
        shuffled[key] = shuffled[place]
        shuffled[place] = string.format("%s /kv/key%013d HTTP/1.1\\r\\nHost: n\\r\\n%s", method, key - 1, rest)
    end
    for batch = 1, keys / depth do
        batches[batch] = table.concat(shuffled, "", (batch - 1) * depth + 1, batch * depth)
    end
end
function request() return batches[math.random(#batches)] end
"""


class Node:
    """`dunlin dev` of one node, with a shard for each of these cores and all keys written."""

    def __init__(self, stack, program, cores):
        self.cores, self.generators = cores, []
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL, "text": True}
        environment = {**os.environ, "DUNLIN_NODE_SHARDS": str(len(cores))}
        dev = start(stack, [*pinned(cores), program, "dev", "--nodes", 1, "--http-port", 0], env=environment, **options)
        ready = next((line for line in dev.stdout if line.startswith("ready")), None)
        assert ready, f"`{program} dev` does not start"
        self.url = ready.split()[1]
        self.pids = [int(pid) for path in Path(f"/proc/{dev.pid}").glob("task/*/children") for pid in path.read_text().split()]
        fill = [program, "bench", "--url", self.url, "--keys", KEYS, "--workload", "get", "--duration", 3]
        subprocess.run(map(str, fill), check=True, **QUIET)

    def connect(self, stack, script, method, connections, depth):
        """Generators with so many connections each, stopped."""
        self.generators = []
        for core in self.cores:
            load = ["-t", 1, "-c", connections, "-d", "1h", "-s", script, self.url]
            load += ["--", method, KEYS, depth, random.getrandbits(30)]
            # A generator that took the core at each answer would cost a third of it.
            self.generators.append(start(stack, [*pinned([core]), "chrt", "--batch", 0, "wrk", *load], **QUIET))
            stack.callback(self.generators[-1].kill)
            # One after the other, so that each has connections at every thread.
            time.sleep(1)
        self.signal(signal.SIGSTOP)

    def signal(self, number):
        for generator in self.generators:
            assert generator.poll() is None, "wrk has ended"
            generator.send_signal(number)

    def counts(self):
        """Requests answered so far, seconds, and nanoseconds of its CPU."""
        connection = HTTPConnection(self.url.removeprefix("http://"))
        connection.request("GET", "/metrics")
        answer = connection.getresponse()
        now, (cpu_ns, _) = time.monotonic(), scheduled(self.pids)
        counts = re.findall(r'http_requests_total\{operation="(?:get|put)",status="(\d+)"\} (\d+)', answer.read().decode())
        assert counts and all(status.startswith("2") for status, _ in counts), counts
        return sum(int(count) for _, count in counts), now, cpu_ns


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dunlin", nargs="+")
    parser.add_argument("--methods", nargs="+", choices=["GET", "PUT"], default=["GET", "PUT"])
    parser.add_argument("--connections", type=int, nargs="+", default=[64], help="for each shard")
    parser.add_argument("--depth", type=int, default=8, help="requests that a connection sends at once")
    parser.add_argument("--turns", type=int, default=60)
    asked = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    first, second, *_ = sorted(os.sched_getaffinity(0))
    with ExitStack() as stack:
        script = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "load.lua"
        script.write_text(SCRIPT)
        setups = {}
        for build, program in enumerate(asked.dunlin, 1):
            for name, cores in {"one shard": [[first]], "two shards": [[first, second]], "two nodes": [[first], [second]]}.items():
                setups[f"{name}, build {build}: {program}"] = [Node(stack, program, own) for own in cores]
        for method in asked.methods:
            for connections in asked.connections:
                with ExitStack() as generators:
                    for node in sum(setups.values(), []):
                        node.connect(generators, script, method, connections, asked.depth)
                    print(f"{method}, {connections} connections a shard: medians; by the first: median (quartiles)")
                    compare(setups, asked.turns)


def compare(setups, turns):
    results = {name: [] for name in setups}
    for _ in range(turns):
        for name in random.sample(list(setups), len(setups)):
            results[name].append(turn(setups[name]))
    first_rates, first_cpu = zip(*next(iter(results.values())))
    for name, figures in results.items():
        rates, cpu = zip(*figures)
        print(f"  {median(rates):6.0f}/s {ratio(rates, first_rates)}  {median(cpu):5.1f} us {ratio(cpu, first_cpu)}  {name}", flush=True)


def turn(nodes):
    """Requests a second, and microseconds of the nodes' CPU for one."""
    for node in nodes:
        node.signal(signal.SIGCONT)
    time.sleep(PAUSE_S)
    before = [node.counts() for node in nodes]
    time.sleep(TURN_S)
    after = [node.counts() for node in nodes]
    for node in nodes:
        node.signal(signal.SIGSTOP)
    time.sleep(PAUSE_S)
    requests, seconds, cpu_ns = zip(*([late - early for early, late in zip(*pair)] for pair in zip(before, after)))
    return sum(count / took for count, took in zip(requests, seconds)), sum(cpu_ns) / 1000 / sum(requests)


def pinned(cores):
    return ["taskset", "-c", ",".join(map(str, cores))]


if __name__ == "__main__":
    main()
