"""Prints the CPU time or the rate of the Python clients and of redis-py, as lines of JSON. See compare.py."""

import asyncio
import itertools
import json
import sys
import time
from collections.abc import Callable
from typing import Any

import redis
import redis.asyncio
from dunlin import AsyncClient, Client

VALUE = b"x" * 100
KEYS = [f"bench/{number}" for number in range(64)]
RATE_KEYS = [f"rate/{number}" for number in range(4096)]
CALLERS = 64

Call = Callable[[str], Any]


def measure(name: str, calls: list[Call], run: Callable[[Call], None], rounds: int, turns: int) -> None:
    """`calls` has Dunlin's call and that of Redis. `run` makes one call for each key."""
    for turn in range(turns + 1):
        micros = []
        for call in calls:
            started = time.process_time()
            for _ in range(rounds):
                run(call)
            micros.append((time.process_time() - started) * 1e6 / rounds / len(KEYS))
        # The first turn opens the connections.
        if turn > 0:
            print(json.dumps([name, *micros]))


def run_blocking(call: Call) -> None:
    for key in KEYS:
        call(key)


async def run_tasks(call: Call, tasks: int) -> None:
    async def work(keys: list[str]) -> None:
        for key in keys:
            await call(key)

    await asyncio.gather(*(work(KEYS[start::tasks]) for start in range(tasks)))


def pairs(db: Client | AsyncClient, peer: redis.Redis | redis.asyncio.Redis) -> dict[str, list[Call]]:
    return {"put": [lambda key: db.put(key, VALUE), lambda key: peer.set(key, VALUE)], "get": [db.get, peer.get]}


async def calls_per_second(calls: list[Call], count: int) -> float:
    """The callers use the connections in `calls` in turn."""
    keys = itertools.islice(itertools.cycle(RATE_KEYS), count)

    async def work(call: Call) -> None:
        for key in keys:
            await call(key)

    started = time.perf_counter()
    await asyncio.gather(*(work(calls[number % len(calls)]) for number in range(CALLERS)))
    return count / (time.perf_counter() - started)


async def print_rates(urls: str, peer_urls: str, rounds: int, turns: int) -> None:
    # Dynomite has neither HELLO nor CLIENT SETINFO.
    peers = [redis.asyncio.Redis.from_url(url, protocol=2, driver_info=None) for url in peer_urls.split(",")]
    async with AsyncClient(urls) as db:
        for name in ("put", "get"):
            own, others = zip(*(pairs(db, peer)[name] for peer in peers), strict=True)
            for turn in range(turns + 1):
                rates = [await calls_per_second([*calls], rounds * len(KEYS)) for calls in (own, others)]
                if turn > 0:
                    print(json.dumps([f"asyncio {name}", *rates]))
    for peer in peers:
        await peer.aclose()


def print_costs(urls: str, peer_url: str, rounds: int, turns: int) -> None:
    with Client(urls) as db, redis.Redis.from_url(peer_url) as peer:
        for name, calls in pairs(db, peer).items():
            measure(f"Python {name}", calls, run_blocking, rounds, turns)
    loop = asyncio.new_event_loop()
    async_db, async_peer = AsyncClient(urls), redis.asyncio.Redis.from_url(peer_url)
    both = pairs(async_db, async_peer)
    for name, calls in both.items():
        measure(f"asyncio {name}", calls, lambda call: loop.run_until_complete(run_tasks(call, 1)), rounds, turns)
    measure("asyncio get, 32 tasks", both["get"], lambda c: loop.run_until_complete(run_tasks(c, 32)), rounds, turns)
    loop.run_until_complete(async_db.close())
    loop.run_until_complete(async_peer.aclose())


def main() -> None:
    figure, urls, peer_urls, rounds, turns = sys.argv[1:]
    if figure == "rate":
        asyncio.run(print_rates(urls, peer_urls, int(rounds), int(turns)))
    else:
        print_costs(urls, peer_urls, int(rounds), int(turns))


if __name__ == "__main__":
    main()
