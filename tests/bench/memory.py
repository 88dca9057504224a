#!/usr/bin/env python3
"""Compare the speed of in-memory mode with the durable mode, and measure resident memory under overwrites.

Both run on three local nodes (see docs/guide/in-memory.md). Exits with status 1 if a node exceeds 1.5 times its limit
plus its idle size, or if an overwrite fails. Needs Linux and only the standard library.
"""

import argparse
import os
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from clusters import bench, memory_bytes

MIB = 1 << 20
MAX_MEMORY_RATIO = 1.5
# The value size in bytes, and the share of the limit that the values take.
OVERWRITES = [(100, 0.2), (4000, 0.5), (60_000, 0.8)]


class Cluster:
    """A running `dunlin dev`."""

    def __init__(self, binary, directory, urls):
        self.binary, self.directory, self.urls = binary, directory, urls

    def bench(self, *options):
        return bench(self.binary, self.urls, *options)

    def memory(self, field):
        """Return a field of each node's /proc/PID/status, in bytes."""
        return [memory_bytes(int(pid.read_text()), field) for pid in sorted(self.directory.glob("cluster/*/pid"))]


@contextmanager
def running(binary, consistency, *options, limit=None):
    with tempfile.TemporaryDirectory(prefix="dunlin-memory-") as scratch:
        directory = Path(scratch)
        command = [binary, "dev", "--data", directory / "cluster", "--http-port", "0", "--consistency", consistency]
        variables = os.environ | ({"DUNLIN_STORAGE_MAX_MEMORY_BYTES": str(limit)} if limit else {})
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        with subprocess.Popen([*command, *options], env=variables, text=True, **pipes) as dev:
            try:
                urls = dev.stdout.readline().split()[1:]
                if not urls:
                    raise SystemExit("the cluster did not start")
                yield Cluster(binary, directory, urls)
            finally:
                dev.terminate()


def compare_speed(binary, consistency, scale):
    rates = []
    for options in [], ["--memory"]:
        with running(binary, consistency, *options) as cluster:
            load = ["--keys", round(10_000 * scale), "--duration", f"{3000 * scale:.0f}ms", "--warm-up", "300ms"]
            stages = cluster.bench(*load, "--workload", "put,get")
            stages += cluster.bench(*load, "--workload", "put", "--no-prepare", "--connections", 1)
            rates.append([stage["per_second"] for stage in stages])
    for name, durable, memory in zip(["PUT", "GET", "PUT, 1 connection"], *rates):
        speeds = f"durable {durable:>9,.0f}/s   memory {memory:>9,.0f}/s"
        print(f"{consistency:<9}{name:<19}{speeds} {memory / durable:>6.2f} x", flush=True)


def measure_memory(binary, consistency, limit, value_bytes, share, scale):
    """Overwrite keys, and return whether the peak memory stayed within the bound without failed requests."""
    with running(binary, consistency, "--memory", limit=limit) as cluster:
        idle = cluster.memory("VmRSS")
        load = ["--keys", round(limit * share / value_bytes), "--value-size", value_bytes, "--connections", 16]
        duration = ["--duration", f"{8000 * scale:.0f}ms", "--warm-up", 0]
        (stage,) = cluster.bench(*load, *duration, "--workload", "put")
        ratio = max((peak - before) / limit for peak, before in zip(cluster.memory("VmHWM"), idle))
    written = stage["per_second"] * 8 * scale * value_bytes / limit
    print(
        f"{consistency:<9}{value_bytes:>6} byte values fill {share:.0%}: wrote {written:>5.1f} x the limit, "
        f"{stage['failed']} failed; peak memory is the idle size + {ratio:.2f} x the limit",
        flush=True,
    )
    return ratio <= MAX_MEMORY_RATIO and stage["failed"] == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binary", help="the dunlin binary")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the durations")
    parser.add_argument("--limit", type=int, default=64, help="storage.max_memory_bytes for the overwrites, in MiB")
    parser.add_argument("--steps", nargs="+", choices=["speed", "memory"], default=["speed", "memory"])
    arguments = parser.parse_args()
    binary, scale = str(Path(arguments.binary).resolve()), arguments.scale
    if "speed" in arguments.steps:
        for consistency in "eventual", "strong":
            compare_speed(binary, consistency, scale)
    if "memory" in arguments.steps:
        cases = [("eventual", *case) for case in OVERWRITES] + [("strong", 4000, 0.5)]
        results = [measure_memory(binary, mode, arguments.limit * MIB, *case, scale) for mode, *case in cases]
        raise SystemExit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
