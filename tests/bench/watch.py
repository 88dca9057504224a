#!/usr/bin/env python3
"""Measure watches on three local nodes, beside etcd if it is installed (see docs/guide/benchmarking.md).

Prints the delay from the start of a write to its event, with one watcher and with many, and the write throughput with
watchers as a multiple of that without. The writer and the watchers use different nodes. etcd is reached through its
JSON gateway, so that both systems get the same client. Needs Linux and only the standard library.
"""

import argparse
import http.client
import json
import resource
import select
import shutil
import socket
import time
from contextlib import ExitStack
from statistics import median, quantiles

from clusters import DunlinCluster, EtcdCluster, encoded

TIMEOUT_S = 30


class Dunlin(DunlinCluster):
    name, established = "Dunlin", b"synced"

    def watch(self, prefix):
        return f"GET /watch?prefix={prefix}&values=true HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()

    def put(self, key, value):
        """Return the arguments of the request, and the bytes that identify its event."""
        return ("PUT", f"/kv/{key}", value), value

    def writes_per_second(self, seconds):
        return self.bench("--workload", "put", "--no-prepare", "--keys", 10_000, "--duration", seconds)["per_second"]


class Etcd(EtcdCluster):
    name, established = "etcd", b"created"

    def watch(self, prefix):
        body = json.dumps({"create_request": {"key": encoded(prefix.encode()), "range_end": encoded(prefix.encode() + b"\xff")}})
        return f"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()

    def put(self, key, value):
        return self.http_put(key.encode(), value), encoded(value).encode()


def open_watchers(stack, system, prefixes):
    """Return one established watch per prefix, all at the second node."""
    host, port = system.addresses[1].split(":")
    watchers = [stack.enter_context(socket.create_connection((host, port), TIMEOUT_S)) for _ in prefixes]
    for watcher, prefix in zip(watchers, prefixes):
        watcher.sendall(system.watch(prefix))
    receive(watchers, system.established)
    return watchers


def receive(watchers, marker):
    """Read from all watchers until each has received the marker."""
    waiting = {watcher.fileno(): (watcher, bytearray()) for watcher in watchers}
    with select.epoll() as poll:
        for descriptor in waiting:
            poll.register(descriptor, select.EPOLLIN)
        while waiting:
            ready = poll.poll(TIMEOUT_S)
            assert ready, f"{len(waiting)} watchers did not receive {marker}"
            for descriptor, _ in ready:
                watcher, received = waiting[descriptor]
                chunk = watcher.recv(1 << 16)
                assert chunk, f"a stream has ended: {received[-300:]}"
                received += chunk
                if marker in received:
                    poll.unregister(descriptor)
                    del waiting[descriptor]


def delays_ms(system, watchers, writes):
    """Return the times from the start of each write until all watchers have its event."""
    with ExitStack() as stack:
        streams = open_watchers(stack, system, ["watched/"] * watchers)
        writer = http.client.HTTPConnection(system.addresses[0], timeout=TIMEOUT_S)
        stack.callback(writer.close)
        delays = []
        for number in range(writes):
            request, marker = system.put(f"watched/{number % 10}", f"value-{time.monotonic_ns():024}".encode())
            began = time.monotonic()
            writer.request(*request)
            receive(streams, marker)
            delays.append(1000 * (time.monotonic() - began))
            response = writer.getresponse()
            assert response.status < 300, response.read()
            response.read()
            time.sleep(0.005)
        return delays


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the Dunlin binary")
    parser.add_argument("--etcd", default=shutil.which("etcd"), help="the etcd binary")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the watchers, writes and durations")
    arguments = parser.parse_args()
    many, seconds = max(2, round(1000 * arguments.scale)), max(1, round(3 * arguments.scale))
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    with ExitStack() as stack:
        dunlin = Dunlin(stack, arguments.binary)

        # This comes first, because the nodes keep recording changes for some minutes after the last watch.
        dunlin.writes_per_second(seconds)
        unwatched = median(dunlin.writes_per_second(seconds) for _ in range(3))
        print(f"writes per second before any watch: {unwatched:.0f}")
        for label, prefixes in [(f"{many} watchers of other keys", [f"idle/{n}/" for n in range(many)]), ("a stalled watcher of all keys", [""])]:
            with ExitStack() as watching:
                open_watchers(watching, dunlin, prefixes)
                rate = median(dunlin.writes_per_second(seconds) for _ in range(3))
            print(f"  with {label}: {rate / unwatched:.2f}x")

        systems = [dunlin] + ([Etcd(stack, arguments.etcd)] if arguments.etcd else [])
        for watchers, writes in [(1, 500), (many, 50)]:
            results = [delays_ms(system, watchers, max(5, round(writes * arguments.scale))) for system in systems]
            for system, delays in zip(systems, results):
                ratio = f", {median(delays) / median(results[-1]):.2f}x etcd's median" if system is not systems[-1] else ""
                p99 = quantiles(delays, n=100, method="inclusive")[-1]
                print(f"{system.name}, write to event at {watchers} watchers: median {median(delays):.2f} ms, p99 {p99:.2f} ms{ratio}")


if __name__ == "__main__":
    main()
