#!/usr/bin/env python3
"""Measure large values on three local nodes (see docs/guide/benchmarking.md).

Throughput is printed as a multiple of that of three synced copies of the same file, and the latency of small requests as
a multiple of their latency without a transfer. Needs Linux, curl, and free space for ten times the value.
"""

import argparse
import hashlib
import os
import shutil
import subprocess
import threading
import time
from contextlib import ExitStack

from clusters import NODES, DunlinCluster, memory_bytes

MIB = 1 << 20


def memory_mib(node, field):
    return memory_bytes(node.process.pid, field) / MIB


class Benchmark(DunlinCluster):
    """A cluster, and a file of random bytes."""

    def __init__(self, stack, arguments):
        super().__init__(stack, arguments.binary)
        self.arguments = arguments
        self.file, digest = self.scratch / "value", hashlib.sha256()
        with open(self.file, "wb") as file:
            for block in (os.urandom(MIB) for _ in range(arguments.mib)):
                digest.update(block)
                file.write(block)
            os.fsync(file.fileno())
        self.digest = digest.digest()
        self.idle_mib = [memory_mib(node, "VmRSS") for node in self.nodes]
        self.growth_mib = 0

    def rate(self, action):
        began = time.monotonic()
        action()
        return self.arguments.mib / (time.monotonic() - began)

    def copy_three_times(self):
        for number in range(NODES):
            with open(self.file, "rb") as source, open(self.scratch / f"copy{number}", "wb") as copy:
                shutil.copyfileobj(source, copy, MIB)
                copy.flush()
                os.fsync(copy.fileno())

    def upload(self, key):
        subprocess.run(["curl", "-fsS", "--noproxy", "*", "-T", self.file, f"{self.nodes[0].url}/kv/{key}"], check=True)

    def download(self, key, node, halfway=lambda: None):
        command, digest = ["curl", "-fsS", "--noproxy", "*", f"{node.url}/kv/{key}"], hashlib.sha256()
        with subprocess.Popen(command, stdout=subprocess.PIPE) as curl:
            for number, block in enumerate(iter(lambda: curl.stdout.read(MIB), b"")):
                digest.update(block)
                if number == self.arguments.mib // 2:
                    halfway()
        if digest.digest() != self.digest:
            raise SystemExit(f"the download of {key} differs from the file")

    def small_requests(self, seconds, *options):
        """Return the p99 in milliseconds of small reads and writes at a fixed rate."""
        load = ["--keys", 1000, "--workload", "a", "--rate", self.arguments.rate, *options]
        return self.bench("--duration", f"{round(seconds * 1000)}ms", *load)["latency"]["p99_us"] / 1000

    def throughput(self):
        copies = self.rate(self.copy_three_times)
        for number in range(NODES):
            (self.scratch / f"copy{number}").unlink()
        print(f"three synced copies {copies:>8.0f} MiB/s")
        self.upload_rate = self.rate(lambda: self.upload("first"))
        print(f"upload              {self.upload_rate:>8.0f} MiB/s {self.upload_rate / copies:>6.2f} x (target: 0.33)")
        download = self.rate(lambda: self.download("first", self.nodes[1]))
        print(f"download            {download:>8.0f} MiB/s {download / copies:>6.2f} x", flush=True)

    def latency(self):
        seconds = min(self.arguments.mib / self.upload_rate, 10)
        before = self.small_requests(seconds)
        upload = threading.Thread(target=self.upload, args=["second"])
        upload.start()
        during = self.small_requests(seconds, "--no-prepare")
        upload.join()
        print(f"p99 of small requests: {before:.2f} ms, {during:.2f} ms during an upload, {during / before:.2f} x (target: 3)")

    def kill(self, node):
        self.observe_memory()
        node.process.kill()
        node.stop()

    def observe_memory(self):
        running = ((node, idle) for node, idle in zip(self.nodes, self.idle_mib) if node.process)
        self.growth_mib = max(self.growth_mib, *(memory_mib(node, "VmHWM") - idle for node, idle in running))

    def failures(self):
        timer = threading.Timer(self.arguments.mib / self.upload_rate / 3, self.kill, [self.nodes[2]])
        timer.start()
        self.upload("third")
        timer.join()
        self.nodes[2].start()
        self.wait_until_ready()
        self.download("third", self.nodes[2], halfway=lambda: self.kill(self.nodes[0]))
        self.observe_memory()
        print(f"same SHA-256 with a replica killed each way; node memory grew by {self.growth_mib:.0f} MiB (target: 128)")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binary", help="the dunlin binary")
    parser.add_argument("--mib", type=int, default=512, help="size of the value")
    parser.add_argument("--rate", type=int, default=500, help="small requests per second")
    with ExitStack() as stack:
        benchmark = Benchmark(stack, parser.parse_args())
        benchmark.throughput()
        benchmark.latency()
        benchmark.failures()


if __name__ == "__main__":
    main()
