#!/usr/bin/env python3
"""Compare strong keys with etcd, on three local nodes each (see docs/guide/benchmarking.md).

Both systems sync every write and serve linearizable reads, with their default settings. Each gets its native protocol
from a minimal load generator, over the same number of connections, which are spread over all nodes. The speed of a
shared machine varies within seconds, so the systems run in short alternating turns. Needs Linux and `etcd`.
"""

import argparse
import itertools
import json
import random
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

from clusters import NODES, TIMEOUT_S, DunlinCluster, EtcdCluster, plot_ratios, run, send, succeeds

WORKLOADS = {
    "get": "reads",
    "put": "writes",
    "cas": "compare-and-set",
    "txn": "two-key transactions",
    "hot": "one hot key",
    "scan": "scans (eventual keys)",
}
SCAN_KEYS = 100
VALUE_BYTES = 100
# Enough keys that the killed Dunlin node is almost certainly the proposer of one.
PAUSE_CLIENTS = 24
# Clients retry quickly, so that the pause is the cluster's and not that of a request sent just before the kill.
PAUSE_REQUEST_TIMEOUT_S = 0.2
PAUSE_OBSERVED_S = 6


def key_name(number):
    """Return the key that `dunlin bench --strong` uses."""
    return b"strong/key%013d" % number


class Dunlin(DunlinCluster):
    def __init__(self, stack, arguments):
        super().__init__(stack, arguments.binary)
        self.arguments, self.processes = arguments, [node.process for node in self.nodes]
        run(self.binary, "namespace", "set", "strong/", "--consistency", "strong", "--url", self.nodes[0].url)
        self.load("--strong", "--workload", "get", "--duration", "10ms")
        if "scan" in arguments.workloads:
            self.load("--workload", "get", "--duration", "10ms")

    def turn(self, workload, seconds):
        """Return the number of successful operations, the number of failed ones, and the time taken."""
        mix = ["--mix", "scan=1", "--scan-length", SCAN_KEYS] if workload == "scan" else ["--strong", "--workload", workload]
        stage = self.load("--no-prepare", *mix, "--duration", seconds)
        assert stage["misses"] == 0, "some keys were not loaded"
        return stage["latency"]["count"], stage["failed"], stage["seconds"]

    def load(self, *options):
        load = ["--keys", self.arguments.keys, "--connections", self.arguments.connections, "--value-size", VALUE_BYTES]
        return self.bench(*load, "--seed", random.getrandbits(32), *options)

    def victim(self):
        """Every node is the proposer of a third of the partitions."""
        return 0

    def http_put(self, key):
        return "PUT", f"/kv/{key.decode()}", b"x"


class Etcd(EtcdCluster):
    def __init__(self, stack, arguments):
        super().__init__(stack, arguments.etcd)
        self.arguments = arguments
        self.connections = [
            stack.enter_context(closing(GrpcConnection(self.addresses[number % NODES]))) for number in range(arguments.connections)
        ]
        _, failed, _ = self.drive(self.put(key_name(number)) for number in range(arguments.keys))
        assert not failed, "some keys were not loaded"

    def turn(self, workload, seconds):
        deadline = time.monotonic() + seconds
        operation = {"hot": lambda: self.put(key_name(0)), "put": lambda: self.put(self.any_key())}.get(workload)
        operation = operation or getattr(self, workload)
        return self.drive(operation() for _ in iter(lambda: time.monotonic() < deadline, False))

    def any_key(self):
        return key_name(random.randrange(self.arguments.keys))

    # Each operation yields gRPC calls, receives their responses, and returns whether it succeeded. The field numbers
    # are those of etcd's api/etcdserverpb/rpc.proto.

    def get(self):
        return bool((yield b"Range", field(1, self.any_key())))

    def put(self, key):
        return bool((yield b"Put", put_request(key)))

    def scan(self):
        # Like Dunlin's listing, this returns no values. With an open range, etcd would count all remaining keys.
        first = random.randrange(self.arguments.keys)
        return bool((yield b"Range", field(1, key_name(first)) + field(2, key_name(first + SCAN_KEYS)) + field(8, 1)))

    def cas(self):
        key = self.any_key()
        found = yield b"Range", field(1, key)
        if not found:
            return False
        revision = fields(fields(found)[2])[3]
        is_unchanged = field(2, 2) + field(3, key) + field(6, revision)
        response = yield b"Txn", field(1, is_unchanged) + field(2, field(2, put_request(key)))
        return bool(fields(response).get(2))

    def txn(self):
        # etcd refuses a transaction that writes one key twice.
        keys = {self.any_key(), self.any_key()}
        return bool((yield b"Txn", b"".join(field(2, field(2, put_request(key))) for key in keys)))

    def drive(self, operations):
        """Run the operations in a closed loop on all connections. The result is that of `Dunlin.turn`."""
        running, results, began = {}, [], time.monotonic()

        def advance(connection, operation, response):
            try:
                if operation is None:
                    running.pop(connection.socket.fileno(), None)
                else:
                    connection.call(*operation.send(response))
                    running[connection.socket.fileno()] = connection, operation
            except StopIteration as ended:
                results.append(ended.value)
                advance(connection, next(operations, None), None)

        with select.epoll() as poll:
            for connection in self.connections:
                poll.register(connection.socket, select.EPOLLIN)
                advance(connection, next(operations, None), None)
            while running:
                events = poll.poll(TIMEOUT_S)
                assert events, "etcd does not respond"
                for descriptor, _ in events:
                    if descriptor not in running:
                        poll.unregister(descriptor)
                    elif (response := running[descriptor][0].receive()) is not None:
                        advance(*running[descriptor], response)
        return sum(results), len(results) - sum(results), time.monotonic() - began

    def victim(self):
        """Return the leader. The loss of a follower causes no pause."""
        statuses = [json.loads(send(address, 5, "POST", "/v3/maintenance/status", b"{}")[1]) for address in self.addresses]
        return next(number for number, status in enumerate(statuses) if status["leader"] == status["header"]["member_id"])


class GrpcConnection:
    """Just enough HTTP/2 (RFC 9113) for one small gRPC call at a time.

    etcd's JSON gateway would lower its throughput, and a full gRPC library would take CPU time from its nodes.
    """

    DATA, HEADERS, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 4, 6, 7, 8
    END_STREAM = ACK = 1
    END_HEADERS = 4

    def __init__(self, address):
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream, self.input, self.message = -1, b"", b""
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(self.SETTINGS, 0, 0, b"")
        self.socket.sendall(preface + frame(self.WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)))

    def close(self):
        self.socket.close()

    def call(self, method, request):
        self.stream, self.message = self.stream + 2, b""
        path = b"/etcdserverpb.KV/" + method
        # HPACK (RFC 7541): POST, http, then the path, authority and content type as literals.
        headers = b"\x83\x86\x04%c%s\x01\x04etcd\x0f\x10\x10application/grpc" % (len(path), path)
        data = frame(self.DATA, self.END_STREAM, self.stream, struct.pack(">BI", 0, len(request)) + request)
        self.socket.sendall(frame(self.HEADERS, self.END_HEADERS, self.stream, headers) + data)

    def receive(self):
        """Read from the socket. Return the response once it is complete. A failed call has an empty one."""
        received, response = self.socket.recv(65536), None
        assert received, "etcd closed a connection"
        self.input += received
        while len(self.input) >= (end := 9 + int.from_bytes(self.input[:3], "big")):
            kind, flags, payload, self.input = self.input[3], self.input[4], self.input[9:end], self.input[end:]
            assert kind != self.GOAWAY, payload
            if kind == self.DATA:
                self.message += payload
            elif kind == self.HEADERS and flags & self.END_STREAM:
                response = self.message[5:]
            elif kind in (self.SETTINGS, self.PING) and not flags & self.ACK:
                self.socket.sendall(frame(kind, self.ACK, 0, payload if kind == self.PING else b""))
        return response


def frame(kind, flags, stream, payload):
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    """Encode an integer or bytes as a protocol buffers field."""
    return varint(number << 3) + varint(value) if isinstance(value, int) else varint(number << 3 | 2) + varint(len(value)) + value


def fields(message):
    """Decode a protocol buffers message that has only integer and bytes fields."""
    decoded, rest = {}, iter(message)
    for tag in rest:
        value = 0
        for shift, byte in zip(itertools.count(0, 7), rest):
            value |= (byte & 127) << shift
            if byte < 128:
                break
        decoded[tag >> 3] = bytes(itertools.islice(rest, value)) if tag & 2 else value
    return decoded


def put_request(key):
    return field(1, key) + field(2, random.randbytes(VALUE_BYTES))


def pause_after_kill(system):
    """Kill a node, and return the longest time for which a client of another node could not write its key."""
    victim = system.victim()
    survivors = [address for number, address in enumerate(system.addresses) if number != victim]
    kill_at = time.monotonic() + 1
    end = kill_at + PAUSE_OBSERVED_S

    def longest_gap(client):
        written = [kill_at]
        while time.monotonic() < end:
            if succeeds(survivors[client % len(survivors)], PAUSE_REQUEST_TIMEOUT_S, *system.http_put(key_name(client))):
                written.append(max(kill_at, time.monotonic()))
            time.sleep(0.05)
        return max(later - earlier for earlier, later in zip(written, [*written[1:], end]))

    with ThreadPoolExecutor(PAUSE_CLIENTS) as pool:
        gaps = pool.map(longest_gap, range(PAUSE_CLIENTS))
        time.sleep(max(0, kill_at - time.monotonic()))
        system.processes[victim].kill()
        return max(gaps)


def cpu_ns(system):
    paths = (path for process in system.processes for path in Path(f"/proc/{process.pid}").glob("task/*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in paths)


def compare(systems, workload, arguments):
    rates, cpu_us, failures = ({system: [] for system in systems} for _ in range(3))
    for system in systems:
        system.turn(workload, arguments.seconds / 2)
    for turn in range(arguments.turns):
        for system in systems if turn % 2 else reversed(systems):
            before = cpu_ns(system)
            done, failed, seconds = system.turn(workload, arguments.seconds)
            assert done, f"no operation of {type(system).__name__} succeeded"
            # Dunlin finishes storing writes after it has responded, and etcd commits its database every 100 ms.
            time.sleep(0.2)
            rates[system].append(done / seconds)
            cpu_us[system].append((cpu_ns(system) - before) / 1000 / done)
            failures[system].append(failed / (done + failed))
    ratios = sorted(ours / theirs for ours, theirs in zip(*rates.values()))
    columns = (f"{median(rates[s]):>9,.0f}/s {median(cpu_us[s]):>6.0f} us {max(failures[s]):>6.1%}" for s in systems)
    print(f"{WORKLOADS[workload]:<22}{median(ratios):>5.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})", *columns, flush=True)
    return ratios


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binary", help="the dunlin binary")
    parser.add_argument("--etcd", default="etcd", help="the etcd binary")
    parser.add_argument("--connections", type=int, default=64)
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of each turn")
    parser.add_argument("--workloads", nargs="*", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--plot", metavar="FILE", help="draw the ratios as SVG or PNG (needs matplotlib)")
    arguments = parser.parse_args()
    if not shutil.which(arguments.etcd):
        parser.error(f"cannot find {arguments.etcd}; install etcd or pass --etcd")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    version = subprocess.run([arguments.etcd, "--version"], check=True, capture_output=True, text=True).stdout.split()[2]
    with ExitStack() as stack:
        systems = [Dunlin(stack, arguments), Etcd(stack, arguments)]
        print(f"{arguments.connections} connections. For each system: rate, CPU of all nodes per operation, and failures or conflicts")
        print(f"{'':<22}{'ratio (range)':<19} {'Dunlin':>11}{'':<17} {'etcd ' + version:>11}")
        ratios = {WORKLOADS[workload]: compare(systems, workload, arguments) for workload in arguments.workloads}
        if arguments.plot:
            plot_ratios(arguments.plot, f"Dunlin's rate as a multiple of etcd's, {arguments.connections} connections", ratios)
        ours, theirs = map(pause_after_kill, systems)
        print(f"longest pause after a kill: Dunlin {ours:.2f} s (any node), etcd {theirs:.2f} s (its leader)")


if __name__ == "__main__":
    main()
