#!/usr/bin/env python3
"""Print the CPU time that a call costs the caller, beside that of redis-py and ioredis, as rows of a table.

    DUNLIN_BINARY=target/release/dunlin tests/bench/clients/compare.py

With `--peer`, print the rate of 64 concurrent callers instead, beside that of the Redis clients on those servers.

    DUNLIN_BINARY=target/release/dunlin tests/bench/peers.py dynomite tests/bench/clients/compare.py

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
from contextlib import contextmanager, nullcontext
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PROJECT = ROOT / "target/client-costs"
DEFAULT_PARTITIONS = "1024"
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
def redis_server() -> Iterator[str]:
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
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", help="each turn has this many times 64 calls (default: 40, or 400 with --peer)")
    parser.add_argument("--peer", help="redis:// URLs, separated by commas")
    parser.add_argument("--turns", default="5")
    arguments = parser.parse_args()
    install()
    turns: dict[str, list[list[float]]] = defaultdict(list)
    figure, rounds = ("rate", "400") if arguments.peer else ("cpu", "40")
    peers = nullcontext(arguments.peer) if arguments.peer else redis_server()
    with dev_cluster("--partitions", DEFAULT_PARTITIONS) as cluster, peers as peer_urls:
        for program, script in (("venv/bin/python", "caller.py"), ("node", "caller.cjs")):
            options = (figure, ",".join(cluster.urls), peer_urls, arguments.rounds or rounds, arguments.turns)
            lines = run(program, HERE / script, *options)
            for name, *figures in map(json.loads, lines.splitlines()):
                turns[name].append(figures)
    for name, pairs in turns.items():
        ratio = median(own / peer for own, peer in pairs)
        print(f"| {name} | {median(own for own, _ in pairs):,.0f} | {ratio:.1f} |")


if __name__ == "__main__":
    main()
