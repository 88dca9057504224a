#!/usr/bin/env python3
"""Measure one binary, and rewrite the tables of README.md and docs/reference/benchmarks.md, and the failover chart.

    DUNLIN_BINARY=target/release/dunlin tests/bench/figures.py

The run takes about 25 minutes on an idle machine.
Needs Linux, Valgrind, and on the PATH etcd, dynomite, npm, redis-server, redis-cli, valkey-server and valkey-cli.
"""

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections import namedtuple
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))
from dev_cluster import binary, dev_cluster

ROOT = HERE.parents[1]
README = ROOT / "README.md"
BENCHMARKS = ROOT / "docs/reference/benchmarks.md"
CHART = ROOT / "docs/reference/failover.svg"
PROGRAMS = ["valgrind", "etcd", "dynomite", "npm", "redis-server", "redis-cli", "valkey-server", "valkey-cli"]
TURNS = "--turns 5 --duration 1 --warm-up 1"
DEFAULT_PARTITIONS = "1024"
# The names of a false condition in Dunlin and in etcd.
LOST_RACES = {"412", "comparison"}

# One `dunlin bench`: its options, and the name of each workload in the table.
Run = namedtuple("Run", ["options", "workloads"])
SINGLE_AND_BATCHED = [
    Run("--keys 50000", {"get": "GET", "put": "PUT", "put-delete": "PUT and DELETE"}),
    Run(
        "--keys 50000 --connections 12 --batch 64",
        {"get": "GET in batches", "put": "PUT in batches", "put-delete": "PUT and DELETE in batches"},
    ),
]
DYNOMITE = [
    *SINGLE_AND_BATCHED,
    Run("--keys 50000 --r 1", {"put": "PUT with `r=1`"}),
    Run("--keys 3000 --connections 1", {"get": "GET, 1 connection", "put": "PUT, 1 connection"}),
    Run("--keys 50000 --connections 256", {"get": "GET, 256 connections", "put": "PUT, 256 connections"}),
]
ETCD = [
    Run("--keys 20000 --strong", {"get": "GET", "put": "PUT", "cas": "Compare-and-set", "hot": "PUT of one key"}),
    Run("--keys 20000 --strong --idempotent", {"put": "PUT with an idempotency key"}),
    Run("--keys 20000 --strong", {"put-delete": "PUT and DELETE"}),
    Run("--keys 20000 --strong --partition-key", {"scan": "Scan within a partition key"}),
    Run("--keys 20000 --strong", {"scan": "Scan across partitions"}),
    Run("--keys 20000 --partition-key", {"scan": "Scan of eventual keys within a partition key"}),
    Run("--keys 20000", {"scan": "Scan of eventual keys across partitions"}),
]
TRANSACTIONS = [
    Run("--keys 20000 --strong --connections 16", {"txn": "Writes 2 keys"}),
    Run("--keys 20000 --strong --connections 16 --partition-key", {"txn": "Writes 2 keys within a partition key"}),
    Run(
        "--keys 20000 --strong --connections 16",
        {
            "txn-read": "Reads the same 8 keys",
            "txn-compare": "Compares one shared key, and writes another",
            "txn-overlap": "Writes 2 of the same 8 keys",
            "txn-hot": "Writes the same 2 keys",
        },
    ),
]
DUNLIN = [
    Run("--keys 20000", {"get": "GET", "put": "PUT"}),
    Run("--keys 20000 --strong", {"get": "Strong GET", "put": "Strong PUT", "txn": "Transaction"}),
]
# The columns of the README's table.
HEADLINES = ["GET", "PUT", "PUT and DELETE", "GET in batches", "PUT in batches"]
# The names that costs.py has for the workloads of `DUNLIN`.
COSTS = {"GET": "get", "PUT": "put", "Strong GET": "strong-get", "Strong PUT": "strong-put", "Transaction": "txn"}

# The turns of one workload on Dunlin and on the other system, in the format of `dunlin bench --json`.
Turns = namedtuple("Turns", ["own", "peer"])


def output_of(*command):
    print("==>", *command, file=sys.stderr, flush=True)
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def bench(options, wrapper=()):
    """Return the report of `dunlin bench`. A figure from a run with failed requests would be misleading."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "report.json")
        output_of(*wrapper, binary(), "bench", *options.split(), "--json", path)
        report = json.loads(path.read_text())
    for stage in report["stages"] + report["peer_stages"]:
        if set(stage["failures"]) - LOST_RACES:
            sys.exit(f"requests of {stage['name']} failed: {stage['failures']}")
    return report


def compare(runs, targets, wrapper=()):
    """Return the turns of each workload by its name in the table."""
    results = {}
    for options, workloads in runs:
        report = bench(f"{targets} {TURNS} {options} --workload {','.join(workloads)}", wrapper)
        for workload, name in workloads.items():
            sides = [report["stages"], report["peer_stages"]]
            results[name] = Turns(*([stage for stage in side if stage["name"] == workload] for side in sides))
    return results


def compare_with(system, runs):
    return compare(runs, "--local", wrapper=[HERE / "peers.py", system])


def compare_in_memory():
    """Compare a cluster in in-memory mode with a durable one."""
    with (
        dev_cluster("--partitions", DEFAULT_PARTITIONS, "--memory") as own,
        dev_cluster("--partitions", DEFAULT_PARTITIONS) as peer,
    ):
        return compare(DUNLIN, f"--url {','.join(own.urls)} --peer {','.join(peer.urls)}")


def count_instructions():
    """Return the instructions per request by the names of costs.py."""
    lines = output_of(HERE / "costs.py", *COSTS.values())
    counts = re.findall(r"^(\S+) +([\d,]+) instructions", lines, re.MULTILINE)
    return {name: int(count.replace(",", "")) for name, count in counts}


def fail_one_node(tools, nodes, fault, chart):
    """Return the cell of each kind of request."""
    table = output_of(HERE / "failover.py", f"--nodes={nodes}", f"--fault={fault}", "--svg", chart, "--tools", tools)
    cells = {}
    for line in table.splitlines()[2:]:
        name, failed, slowest, earlier = line.strip("| ").split(" | ")
        if earlier != "0":
            failed += f", and {earlier} sent earlier"
        cells[name] = f"{failed}; {slowest}"
    return cells


def rate(stages):
    return median(stage["per_second"] for stage in stages)


def ratio(turns):
    return f"{median(own['per_second'] / peer['per_second'] for own, peer in zip(*turns, strict=True)):.2f}"


def rounded(number):
    return f"{float(f'{number:.3g}'):,.0f}"


def latencies(stages):
    return ", ".join(f"{median(stage['latency'][key] for stage in stages) / 1000:.1f}" for key in ["p50_us", "p99_us"])


def comparison_rows(results):
    return [
        [name, rounded(rate(turns.own)), ratio(turns), latencies(turns.own), latencies(turns.peer)]
        for name, turns in results.items()
    ]


def other_rows():
    rows = []
    kinds = {"counters": "Increment", "hot": "PUT of one key", "increment": "Increment of one key"}
    for name, turns in compare([Run("--keys 20000", kinds)], "--local").items():
        rows.append([name, rounded(rate(turns.own))])
    large = bench(f"--local {TURNS} --keys 2000 --value-size 64KiB --workload put")["stages"]
    rows.append(["PUT of 64 KiB", rounded(rate(large))])
    return rows


def sustained_rows():
    stages = bench("--local --workload put --turns 12 --duration 10")["stages"]
    return [["PUT", f"{rate(stages[-3:]) / rate(stages[:3]):.2f}"]]


def client_rows(*wrapper):
    return [line.strip("| ").split(" | ") for line in output_of(*wrapper, HERE / "clients/compare.py").splitlines()]


def describe_machine():
    report = bench("--local --keys 100 --duration 0.1 --warm-up 0")
    machine = report["machine"]
    etcd = output_of("etcd", "--version").split()[2]
    return [[report["version"], f"{machine['processor']}, {machine['cores']} cores", etcd]]


def replace_table(text, heading, rows):
    """Replace the rows of the table whose first column has `heading`."""
    table = re.compile(rf"^(\| {re.escape(heading)} \|.*\n\|[-|]+\n)(?:\|.*\n)*", re.MULTILINE)
    body = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    text, count = table.subn(lambda match: match[1] + body, text)
    if count != 1:
        sys.exit(f"{count} tables start with {heading!r}")
    return text


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tools", default="target/release", help="directory with `dunlin` and `chaos`")
    arguments = parser.parse_args()
    if missing := [program for program in PROGRAMS if not shutil.which(program)]:
        sys.exit(f"cannot find {', '.join(missing)}")

    counts = count_instructions()
    chart = ROOT / "target/failover.svg"
    frozen = fail_one_node(arguments.tools, 5, "freeze", chart)
    killed = fail_one_node(arguments.tools, 3, "kill", chart)
    dynomite = compare_with("dynomite", DYNOMITE)
    valkey = compare_with("valkey", SINGLE_AND_BATCHED)
    etcd = compare_with("etcd", ETCD)
    transactions = compare_with("etcd-json", TRANSACTIONS)
    in_memory = compare_in_memory()
    others = other_rows()

    tables = {
        "Dunlin": describe_machine(),
        "Failed of 400 after the fault; slowest": [[name, killed[name], frozen[name]] for name in killed],
        "Eventual keys": comparison_rows(dynomite),
        "Eventual keys, against Valkey": [
            [name, ratio(turns), latencies(turns.peer)] for name, turns in valkey.items()
        ],
        "Strong keys, unless stated": comparison_rows(etcd),
        "Each transaction": comparison_rows(transactions),
        "Request": [[name, rounded(counts[key])] for name, key in COSTS.items()],
        "In memory": [[name, ratio(turns)] for name, turns in in_memory.items()],
        "Workload": others,
        "For two minutes": sustained_rows(),
        "Call": client_rows(),
        "64 concurrent callers": client_rows(HERE / "peers.py", "dynomite"),
    }
    page = BENCHMARKS.read_text()
    for heading, rows in tables.items():
        page = replace_table(page, heading, rows)
    peers = [
        ("etcd", "Strong", etcd),
        ("Dynomite on Redis with fsync", "Eventual", dynomite),
        ("Valkey with two replicas and fsync", "Eventual", valkey),
    ]
    summary = [
        [name, keys, *(ratio(results[column]) if column in results else "" for column in HEADLINES)]
        for name, keys, results in peers
    ]
    README.write_text(replace_table(README.read_text(), "Throughput relative to", summary))
    BENCHMARKS.write_text(page)
    shutil.copyfile(chart, CHART)


if __name__ == "__main__":
    main()
