#!/usr/bin/env python3
"""Fail one local node of Dunlin, and then the leader of etcd, while `dunlin bench` sends requests to the other nodes.

    DUNLIN_BINARY=target/release/dunlin tests/bench/failover.py --nodes 5 --fault freeze

Prints a Markdown table of the requests that were due after the fault, and draws latency over time.
Both systems have their default timeouts. Needs Linux, and etcd on the PATH.
"""

import argparse
import json
import math
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import peers
from dev_cluster import binary, dev_cluster, wait_until

FAULTS = {"kill": (signal.SIGKILL, "killed"), "freeze": (signal.SIGSTOP, "frozen")}
DUNLIN_KINDS = {
    "Plain GET": "--workload get",
    "Plain PUT": "--workload put",
    "Counter": "--workload counters",
    "Conditional PUT": "--mix create=1",
    "Strong GET": "--workload get --strong",
    "Strong PUT": "--workload put --strong",
    "Transaction": "--workload txn --strong",
}
ETCD_KINDS = {"etcd GET, losing its leader": "--workload get", "etcd PUT, losing its leader": "--workload put"}
RATE = 100
# The times before and after the fault that are reported, and the length of an interval in the benchmark's timeline.
BEFORE_S = 2
AFTER_S = 4
INTERVAL_MS = 100
WARM_UP_S = 5


def measure(arguments, directory, kinds, urls, fail):
    """Run all kinds at once and call `fail`. Return the intervals of each kind around that time."""
    bench = [arguments.tools / "dunlin", "bench", "--url", ",".join(urls), "--keys", "5000", "--warm-up", "0"]
    for options in kinds.values():
        if options.startswith("--workload put"):
            subprocess.run([*bench, *options.split(), "--duration", "0.1"], stdout=subprocess.DEVNULL, check=True)
    fault_at = math.ceil(time.time()) + WARM_UP_S + BEFORE_S
    duration = WARM_UP_S + BEFORE_S + AFTER_S + 2
    # Even if all requests hang after the fault, none of the reported ones waits for a connection.
    bench += ["--no-prepare", f"--rate={RATE}", f"--duration={duration}", f"--connections={RATE * (AFTER_S + 1)}"]
    with ExitStack() as stack:
        runs = []
        for seed, (name, options) in enumerate(kinds.items()):
            command = [*bench, *options.split(), f"--seed={seed}", "--json", directory / name]
            runs.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL)))
        time.sleep(fault_at - time.time())
        fail()
    starts = range((fault_at - BEFORE_S) * 1000, (fault_at + AFTER_S) * 1000, INTERVAL_MS)
    results = {}
    for name, run in zip(kinds, runs):
        if not (directory / name).exists():
            sys.exit(f"{name}: `dunlin bench` exited with status {run.returncode}")
        timeline = json.loads((directory / name).read_text())["stages"][0]["timeline"]
        results[name] = [timeline[str(start)] for start in starts]
    return results


def measure_dunlin(arguments, directory, fault):
    with dev_cluster("--nodes", str(arguments.nodes), "--partitions", "1024") as cluster:
        urls = cluster.urls[1:]
        create = [binary(), "namespace", "set", "counters/", "--type", "counter", "--url", urls[0]]
        subprocess.run(create, stdout=subprocess.DEVNULL, check=True)
        try:
            return measure(arguments, directory, DUNLIN_KINDS, urls, lambda: cluster.kill("node1", fault))
        finally:
            if fault == signal.SIGSTOP:
                cluster.kill("node1")


def is_leader(url):
    with urllib.request.urlopen(url.replace("etcd:", "http:") + "/metrics", timeout=5) as response:
        return b"\netcd_server_is_leader 1" in response.read()


def measure_etcd(arguments, directory, fault):
    with ExitStack() as stack:
        members = []

        def start(*command):
            members.append(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)))
            stack.callback(members[-1].kill)

        urls, is_ready = peers.etcd(start, directory, nodes=arguments.nodes)
        wait_until(is_ready)
        leader = [is_leader(url) for url in urls].index(True)
        del urls[leader]
        return measure(arguments, directory, ETCD_KINDS, urls, lambda: members[leader].send_signal(fault))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, choices=[3, 5], default=3)
    parser.add_argument("--fault", choices=FAULTS, default="kill")
    parser.add_argument("--svg", type=Path, default="target/failover.svg")
    parser.add_argument("--tools", type=Path, default="target/release", help="directory with `dunlin` and `chaos`")
    arguments = parser.parse_args()
    if not shutil.which("etcd"):
        sys.exit("cannot find etcd")
    fault, participle = FAULTS[arguments.fault]
    with tempfile.TemporaryDirectory(prefix="dunlin-failover-") as directory:
        results = measure_dunlin(arguments, Path(directory), fault) | measure_etcd(arguments, Path(directory), fault)
    case = f"One of {arguments.nodes} {participle}"
    print(f"| {case} | Failed of {RATE * AFTER_S} | Slowest | Earlier requests that failed |\n|---|---|---|---|")
    rows = [["Seconds", *(start / 1000 for start in range(0, (BEFORE_S + AFTER_S) * 1000, INTERVAL_MS))]]
    first = BEFORE_S * 1000 // INTERVAL_MS
    for name, intervals in results.items():
        failed = [interval["failed"] for interval in intervals]
        slowest = [interval["max_us"] / 1000 for interval in intervals]
        print(f"| {name} | {sum(failed[first:])} | {max(slowest[first:]):,.0f} ms | {sum(failed[:first])} |")
        rows.append([f"{name}: {sum(failed)} failed", *slowest])
    title = f"{case} at {BEFORE_S} s: slowest request in ms, by start time in s. The scales differ."
    table = "".join(f"| {' | '.join(map(str, row))} |\n" for row in rows)
    chart = subprocess.check_output([arguments.tools / "chaos", "chart", title], input=table, text=True)
    arguments.svg.write_text(chart)


if __name__ == "__main__":
    main()
