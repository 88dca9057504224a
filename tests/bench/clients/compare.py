#!/usr/bin/env python3
"""Print the CPU time that a call costs the caller, beside that of redis-py and ioredis, as rows of a table.

    DUNLIN_BINARY=target/release/dunlin tests/bench/clients/compare.py

Needs redis-server and npm on the PATH, and installs the clients in target/client-costs. Use a release build:
while a caller waits for a slow server, its CPU caches go cold.
"""

import argparse
import json
import socket
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PROJECT = ROOT / "target/client-costs"
sys.path.insert(0, str(ROOT / "tests"))
from dev_cluster import dev_cluster, wait_until  # noqa: E402


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, cwd=PROJECT, text=True)


def install() -> None:
    PROJECT.mkdir(parents=True, exist_ok=True)
    run(sys.executable, "-m", "venv", "venv")
    run("venv/bin/pip", "install", "--disable-pip-version-check", "--editable", ROOT / "clients/python", "redis")
    run("npm", "install", "--prefix", ".", "--no-audit", "--no-fund", ROOT / "clients/typescript", "ioredis")


def is_listening(port: int) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def redis_server() -> Iterator[int]:
    """Like Dunlin, it syncs each write before the response."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    options = [
        "--bind",
        "127.0.0.1",
        "--port",
        str(port),
        "--save",
        "",
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
    ]
    with subprocess.Popen(["redis-server", *options], cwd=PROJECT, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: is_listening(port))
            yield port
        finally:
            server.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", default="40", help="each turn has this many times 64 calls")
    parser.add_argument("--turns", default="5")
    arguments = parser.parse_args()
    install()
    turns: dict[str, list[list[float]]] = defaultdict(list)
    with dev_cluster() as cluster, redis_server() as port:
        for program, script in (("venv/bin/python", "caller.py"), ("node", "caller.cjs")):
            lines = run(program, HERE / script, ",".join(cluster.urls), str(port), arguments.rounds, arguments.turns)
            for name, *micros in map(json.loads, lines.splitlines()):
                turns[name].append(micros)
    for name, pairs in turns.items():
        ratio = median(own / peer for own, peer in pairs)
        print(f"| {name} | {median(own for own, _ in pairs):.0f} | {ratio:.1f} |")


if __name__ == "__main__":
    main()
