#!/usr/bin/env python3
"""Measure bootstrap, hinted handoff and anti-entropy on three local nodes (see docs/guide/benchmarking.md).

Rates are printed as multiples of the rate at which `dunlin bench` wrote the same keys, so that results from different
machines and build profiles can be compared. Needs Linux and only the standard library.
"""

import argparse
import time
from contextlib import ExitStack

from clusters import POLL_S, DunlinCluster, wait_until

# A step that takes longer is cut short, and its rate is computed from the progress so far.
STEP_TIMEOUT_S = 20
STEPS = ["idle", "light", "hints", "repair", "half"]


class Benchmark(DunlinCluster):
    """A cluster whose last node recovers from the other two."""

    def __init__(self, stack, arguments):
        super().__init__(stack, arguments.binary)
        self.arguments, self.keys = arguments, arguments.keys
        *self.sources, self.receiver = self.nodes
        began, cpu = time.monotonic(), self.cpu_seconds()
        self.write_all_keys(self.nodes)
        self.write_rate = self.keys / (time.monotonic() - began)
        self.report("client writes", self.keys, began, cpu)

    def load(self, nodes, *options):
        return self.bench("--keys", self.keys, "--value-size", self.arguments.value_size, *options, nodes=nodes)

    def write_all_keys(self, nodes):
        self.load(nodes, "--workload", "get", "--duration", "10ms")

    def cpu_seconds(self):
        return [node.cpu_seconds() for node in self.nodes]

    def report(self, name, keys, began, cpu_before):
        rate = keys / (time.monotonic() - began)
        *sources, receiver = ((now - then) * 1e6 / max(keys, 1) for now, then in zip(self.cpu_seconds(), cpu_before))
        cpu = f"CPU per key: {sum(sources):.1f} us on the sources, {receiver:.1f} us on the receiver"
        print(f"{name:<28}{rate:>9,.0f} keys/s {rate / self.write_rate:>6.2f} x   {cpu}", flush=True)

    def measure(self, name, is_done, count_keys):
        """Start the receiver, and report the rate at which it recovers. Its startup time is not included."""
        self.receiver.start()
        began, cpu = time.monotonic(), self.cpu_seconds()
        keys = self.keys if wait_until(is_done, STEP_TIMEOUT_S) else count_keys()
        self.report(name, keys, began, cpu)
        self.wait_until_ready()

    def received_keys(self):
        return sum(transfer["objects"] for transfer in self.receiver.status()["transfers"])

    def is_bootstrapped(self):
        return self.receiver.status()["ready"]

    def idle(self):
        self.receiver.wipe()
        self.measure("bootstrap, idle", self.is_bootstrapped, self.received_keys)

    def light(self):
        next_get = 0

        def is_done():
            nonlocal next_get
            if time.monotonic() >= next_get:
                next_get = time.monotonic() + 0.5
                self.sources[0].get("/kv/absent")
            return self.is_bootstrapped()

        self.receiver.wipe()
        self.measure("bootstrap, two GETs/s", is_done, self.received_keys)

    def hints(self):
        def held():
            return sum(node.hints() for node in self.sources)

        self.receiver.stop()
        self.write_all_keys(self.sources)
        if not wait_until(lambda: held() >= self.keys, STEP_TIMEOUT_S):
            raise SystemExit(f"only {held()} writes left a hint; use fewer keys")
        self.measure("hinted handoff", lambda: held() == 0, lambda: self.keys - held())

    def repair(self):
        def repaired_keys():
            pairs = zip(expected, self.receiver.partitions())
            return sum(source["keys"] for source, copy in pairs if source["data"] == copy["data"])

        def is_done():
            # Listing the partitions is expensive enough to disturb the result.
            time.sleep(2 * POLL_S)
            return repaired_keys() == self.keys

        self.receiver.stop()
        for node in self.sources:
            node.stop()
            node.start("--repair-hint-bytes", "0")
        wait_until(lambda: all(node.status()["ready"] for node in self.sources), STEP_TIMEOUT_S)
        self.write_all_keys(self.sources)
        # The status is refreshed five times per second.
        time.sleep(0.5)
        expected = self.sources[0].partitions()
        self.measure("anti-entropy without hints", is_done, repaired_keys)

    def half(self):
        def run(name, seconds):
            stage = self.load(self.sources, *workload, "--rate", rate, "--duration", seconds)
            p50, p99 = (stage["latency"][key] / 1000 for key in ("p50_us", "p99_us"))
            each = " ".join(f"{second['p99_us'] / 1000:.1f}" for second in stage["each_second"])
            print(f"{name:<28}p50 {p50:.2f} ms, p99 {p99:.2f} ms, {stage['failed']} failed; p99 by second: {each}")
            return p99

        workload, seconds = ["--no-prepare", "--workload", self.arguments.workload], self.arguments.seconds
        rate = round(self.load(self.sources, *workload, "--duration", 3)["per_second"] / 2)
        print(f"half load is {rate:,} requests/s of workload {self.arguments.workload}")
        before = run("half load", seconds)
        self.receiver.wipe()
        self.receiver.start()
        early, began = self.received_keys(), time.monotonic()
        during = run("half load, bootstrap", seconds)
        copied = (self.received_keys() - early) / (time.monotonic() - began)
        note = "; it finished early, so use more keys" if self.is_bootstrapped() else ""
        print(f"p99 grew {during / before:.2f} x while bootstrap copied {copied:,.0f} keys/s{note}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binary", help="the dunlin binary")
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--value-size", default="100", help="as for `dunlin bench`")
    parser.add_argument("--workload", default="a", help="the workload at half load, as for `dunlin bench`")
    parser.add_argument("--seconds", type=int, default=8, help="duration of each latency measurement")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS)
    arguments = parser.parse_args()
    with ExitStack() as stack:
        benchmark = Benchmark(stack, arguments)
        for step in arguments.steps:
            getattr(benchmark, step)()


if __name__ == "__main__":
    main()
