#!/usr/bin/env python3
"""Measure finding keys by value on three local nodes, or check the results against SQLite.

The benchmark prints ratios: the cost of a lookup with ten matches and the memory of the index as the data grows tenfold,
the cost of an index for PUT, and the latency of GET during scans.

With --packages FILE it instead loads the output of `apt-cache dumpavail` as JSON, and compares twenty queries with SQLite:
with and without indexes, and with a replica down and stale. Needs Linux and only the standard library.
"""

import argparse
import http.client
import json
import re
import sqlite3
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from clusters import NODES, TIMEOUT_S, DunlinCluster, wait_until

MATCHES = 10
BATCH = 1000


class Cluster(DunlinCluster):
    def __init__(self, stack, binary, *options):
        super().__init__(stack, binary, *options)
        self.options, self.local = options, threading.local()

    def call(self, method, path, body=None, node=0):
        connections = self.local.__dict__
        key = (node, self.nodes[node].process.pid)
        if key not in connections or time.monotonic() - connections[key][1] > 1:
            connections[key] = [http.client.HTTPConnection(self.nodes[node].address, timeout=TIMEOUT_S), 0]
        connections[key][0].request(method, path, json.dumps(body).encode() if body is not None else None)
        response = connections[key][0].getresponse()
        text, connections[key][1] = response.read(), time.monotonic()
        if response.status >= 300:
            raise SystemExit(f"{method} {path}: {response.status} {text[:500]}")
        return json.loads(text)

    def write(self, records, nodes=NODES):
        """Write (key, value) pairs. A value of None is a delete."""

        def send(first):
            part = records[first : first + BATCH]
            ops = [
                {"op": "put", "key": key, "value": value} if value else {"op": "delete", "key": key}
                for key, value in part
            ]
            results = self.call("POST", "/batch?timeout=60s", {"ops": ops}, first // BATCH % nodes)["results"]
            if failed := [result for result in results if result["status"] >= 300]:
                raise SystemExit(f"a write failed: {failed[0]}")

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(send, range(0, len(records), BATCH)))

    def find(self, prefix, where, node=0):
        """Return the matching keys and the plan."""
        keys, page = [], {"next": ""}
        while "next" in page:
            query = {"prefix": prefix, "where": where, "limit": 1000, "cursor": page["next"], "timeout": "30s"}
            page = self.call("POST", "/query", query, node)
            keys += [item["key"] for item in page["items"]]
        return keys, page["plan"]

    def set_indexes(self, prefix, fields):
        self.call("PUT", f"/admin/namespaces/{prefix}", {"indexes": fields})

    def await_indexes(self):
        # Indexing starts within a second.
        time.sleep(1.5)
        if not wait_until(lambda: all(metric(node, "dunlin_index_files_missing") == 0 for node in self.nodes)):
            raise SystemExit("timed out waiting for the index files")

    def load(self, workload, keys, seconds, *options):
        return self.bench("--workload", workload, "--keys", max(keys // 100, 1), "--duration", f"{seconds}s", *options)


def metric(node, name):
    return float(re.search(rf"^{name} (\S+)$", node.get("/metrics").decode(), re.MULTILINE)[1])


def measure_writes(cluster, keys, seconds):
    rates = {False: [], True: []}
    for indexed in [False, True, True, False]:
        cluster.set_indexes("", [""] if indexed else [])
        cluster.await_indexes()
        rates[indexed].append(cluster.load("put", keys, seconds)["per_second"])
    plain, indexed = (statistics.mean(rates[indexed]) for indexed in (False, True))
    print(f"PUT: {plain:,.0f}/s without an index, {indexed / plain:.2f} x with one (target: at least 0.85)", flush=True)


def measure_lookups(cluster, keys, seconds):
    def record(number):
        return f"u/{number * 2654435761 % 2**32:08x}", f'{{"group":{number // MATCHES},"text":"{number:080}"}}'

    def look_up(group):
        began = time.perf_counter()
        found, plan = cluster.find("u/", [{"field": "/group", "eq": group}])
        if (len(found), plan) != (MATCHES, "index"):
            raise SystemExit(f"group {group} has {len(found)} matches by {plan}")
        return time.perf_counter() - began

    def resident_mib():
        return statistics.mean(metric(node, "process_resident_memory_bytes") for node in cluster.nodes) / 2**20

    costs = []
    for first, size in [(0, keys // 10), (keys // 10, keys)]:
        cluster.write([record(number) for number in range(first, size)])
        before = resident_mib()
        cluster.set_indexes("u/", ["/group"])
        cluster.await_indexes()
        costs.append(
            statistics.median(look_up(turn * 7919 % (size // MATCHES)) for turn in range(min(300, keys // MATCHES)))
        )
        files = metric(cluster.nodes[0], "dunlin_index_bytes") / 2**20
        memory = f"the index adds {resident_mib() - before:.1f} MiB of memory and {files:.1f} MiB of files per node"
        print(f"{size:>9,} keys: lookup {costs[-1] * 1000:.2f} ms; {memory}", flush=True)
        cluster.set_indexes("u/", [])
    print(f"lookup at ten times the keys: {costs[1] / costs[0]:.2f} x (target: at most 2)", flush=True)
    measure_scans(cluster, keys, seconds, costs[1])


def measure_scans(cluster, keys, seconds, lookup_seconds):
    def scan_until_done():
        while not done.is_set():
            cluster.call("POST", "/query", {"prefix": "u/", "where": nothing, "timeout": "5s"})

    def get_p99():
        return cluster.load("get", keys, seconds, "--rate", "1000")["latency"]["p99_us"] / 1000

    nothing, done, began = [{"field": "/group", "lt": 0}], threading.Event(), time.monotonic()
    cluster.find("u/", nothing)
    took = time.monotonic() - began
    print(f"scan: {keys / took:,.0f} keys/s, {took / lookup_seconds:,.0f} x a lookup", flush=True)
    idle = get_p99()
    with ThreadPoolExecutor(8) as pool:
        scans = [pool.submit(scan_until_done) for _ in range(8)]
        try:
            busy = get_p99()
        finally:
            done.set()
        for scan in scans:
            scan.result()
    print(f"GET p99: {idle:.2f} ms, {busy / idle:.2f} x during eight scans")


def text(name):
    return f"json_type(v, '$.{name}') = 'text' AND json_extract(v, '$.{name}')"


def number(name):
    return f"json_type(v, '$.{name}') = 'integer' AND json_extract(v, '$.{name}')"


def on(name, **comparisons):
    return {"field": f"/{name}", **comparisons}


INDEXES = ["/Section", "/Priority", "/Package", "/InstalledSize", "/Architecture"]
QUERIES = [
    ([on("Section", eq="games")], f"{text('Section')} = 'games'"),
    ([on("Package", eq="bash")], f"{text('Package')} = 'bash'"),
    ([on("Priority", eq="required")], f"{text('Priority')} = 'required'"),
    ([on("InstalledSize", eq=42.0)], f"{number('InstalledSize')} = 42"),
    ([on("InstalledSize", eq="42")], f"{text('InstalledSize')} = '42'"),
    ([on("Section", eq="net"), on("Size", gt=100000)], f"{text('Section')} = 'net' AND {number('Size')} > 100000"),
    (
        [on("Size", le=5000), on("Architecture", eq="all")],
        f"{number('Size')} <= 5000 AND {text('Architecture')} = 'all'",
    ),
    ([on("Priority", ne="optional")], f"{text('Priority')} != 'optional'"),
    ([on("MultiArch", ne="same")], f"{text('MultiArch')} != 'same'"),
    ([on("InstalledSize", ge=1000, lt=1100.5)], f"{number('InstalledSize')} BETWEEN 1000 AND 1100"),
    ([on("Version", lt="0.1")], f"{text('Version')} < '0.1'"),
    ([on("Homepage", starts_with="https://github.com/")], f"{text('Homepage')} GLOB 'https://github.com/*'"),
    ([on("Description", contains="editor")], f"{text('Description')} GLOB '*editor*'"),
    ([on("Maintainer", contains="é")], f"{text('Maintainer')} GLOB '*é*'"),
    ([on("Depends", contains="perl")], "EXISTS (SELECT 1 FROM json_each(v, '$.Depends') WHERE value = 'perl')"),
    ([on("Depends/0", eq="libc6")], f"{text('Depends[0]')} = 'libc6'"),
    ([on("Package", matches="^lib.*[0-9]-dev$")], f"{text('Package')} GLOB 'lib*[0-9]-dev'"),
    ([on("Homepage", exists=False)], "json_type(v, '$.Homepage') IS NULL"),
    ([on("Essential", exists=True)], "json_type(v, '$.Essential') IS NOT NULL"),
    ([{"matches": "(?i)sqlite"}], "v LIKE '%sqlite%'"),
]


def read_packages(path, limit):
    """Return at most `limit` evenly spaced packages by key."""
    stanzas, packages = Path(path).read_text().strip().split("\n\n"), {}
    for stanza in stanzas[:: -(-len(stanzas) // limit)]:
        fields = re.findall(r"^([\w-]+): ?(.*)$", stanza.replace("\n ", " "), re.MULTILINE)
        package = {name.replace("-", ""): value for name, value in fields}
        package |= {name: int(package[name]) for name in ("Size", "InstalledSize") if name in package}
        if "Depends" in package:
            package["Depends"] = [part.split()[0] for part in re.split("[,|]", package["Depends"])]
        packages[f"pkg/{package['Package']}"] = package
    return packages


def check_packages(cluster, packages):
    database = sqlite3.connect(":memory:")
    database.execute("CREATE TABLE packages (k TEXT PRIMARY KEY, v TEXT)")

    def write(changes, nodes):
        records = [(key, package and json.dumps(package, ensure_ascii=False)) for key, package in changes.items()]
        cluster.write(records, nodes)
        database.executemany("REPLACE INTO packages VALUES (?, ?)", records)
        database.execute("DELETE FROM packages WHERE v IS NULL")

    def compare(situation, node):
        matches, plans = 0, []
        for where, sql in QUERIES:
            expected = [key for (key,) in database.execute(f"SELECT k FROM packages WHERE {sql} ORDER BY k")]
            found, plan = cluster.find("pkg/", where, node)
            if found != expected:
                raise SystemExit(f"{situation}: {where} differs in {sorted(set(found) ^ set(expected))[:10]}")
            matches, plans = matches + len(found), [*plans, plan]
        print(
            f"{situation}: {len(plans)} queries agree on {matches:,} keys; {plans.count('index')} used an index",
            flush=True,
        )

    write(packages, NODES)
    compare(f"{len(packages):,} packages, no index", 0)
    cluster.set_indexes("pkg/", INDEXES)
    compare("while indexing", 0)
    cluster.await_indexes()
    compare("indexed", 1)
    keys = list(packages)
    for turn, fields in enumerate([INDEXES, []]):
        cluster.set_indexes("pkg/", fields)
        cluster.nodes[2].stop()
        changed = {key: packages[other] for key, other in zip(keys[turn::4], reversed(keys))}
        write(changed | dict.fromkeys(keys[2 + turn :: 20]), NODES - 1)
        compare("one replica down", 0)
        cluster.nodes[2].start(*cluster.options)
        cluster.wait_until_ready()
        compare("through a replica that missed writes", 2)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binary", help="the dunlin binary")
    parser.add_argument(
        "--keys", type=int, default=1_000_000, help="the larger data size, or the most packages to load"
    )
    parser.add_argument("--seconds", type=int, default=3, help="duration of each load")
    parser.add_argument("--packages", metavar="FILE", help="check queries on the output of `apt-cache dumpavail`")
    arguments = parser.parse_args()
    if arguments.packages:
        # Without hints and anti-entropy a restarted node stays stale. Small segments get index files.
        options = [
            "--repair-hint-bytes",
            "0",
            "--repair-anti-entropy-interval",
            "1h",
            "--storage-segment-bytes",
            "1MiB",
        ]
        with ExitStack() as stack:
            check_packages(
                Cluster(stack, arguments.binary, *options), read_packages(arguments.packages, arguments.keys)
            )
        return
    with ExitStack() as stack:
        measure_writes(Cluster(stack, arguments.binary), arguments.keys, arguments.seconds)
    with ExitStack() as stack:
        measure_lookups(Cluster(stack, arguments.binary), arguments.keys, arguments.seconds)


if __name__ == "__main__":
    main()
