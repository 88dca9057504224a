"""Tests both clients while nodes are killed or restarted."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from dev_cluster import Cluster

from dunlin import AsyncClient, Client, errors

WRITERS = 4
WRITES_BEFORE_KILL = 20
WRITES_AFTER_KILL = 40


class Tally:
    """The outcome of each write and the time of the kill."""

    def __init__(self) -> None:
        self.acknowledged: list[str] = []
        self.unknown: list[str] = []
        self.attempted: list[str] = []
        self.under_way = threading.Event()
        self.killed = threading.Event()

    def add(self, key: str) -> None:
        self.acknowledged.append(key)
        if len(self.acknowledged) > WRITERS * WRITES_BEFORE_KILL:
            self.under_way.set()

    def keys(self, name: str, writer: int) -> Iterator[str]:
        """Continues beyond the kill, however fast the writer is."""
        numbers = itertools.count()
        before_kill = itertools.takewhile(lambda _: not self.killed.is_set(), numbers)
        for number in itertools.chain(before_kill, itertools.islice(numbers, WRITES_AFTER_KILL)):
            key = f"{name}/{writer}/{number}"
            self.attempted.append(key)
            yield key


def write_without_retries(urls: list[str], tally: Tally) -> None:
    """Writes from several threads without retrying unknown outcomes."""

    def work(writer: int) -> None:
        for key in tally.keys("sync", writer):
            try:
                db.put(key, key)
                tally.add(key)
            except errors.OutcomeUnknown:
                tally.unknown.append(key)

    with Client(urls) as db, ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(work, range(WRITERS)))


async def write_with_retries(urls: list[str], tally: Tally) -> None:
    """Writes from several tasks with `repeat_writes`, so that no write should fail."""

    async def work(writer: int) -> None:
        for key in tally.keys("async", writer):
            await db.put(key, key)
            tally.add(key)

    async with AsyncClient(urls).with_options(repeat_writes=True) as db:
        await asyncio.gather(*(work(writer) for writer in range(WRITERS)))


def test_both_clients_fail_over_when_a_node_is_killed(own_cluster: Cluster) -> None:
    plain, steady = Tally(), Tally()
    with ThreadPoolExecutor() as pool:
        writing = [pool.submit(lambda: asyncio.run(write_with_retries(own_cluster.urls, steady)))]
        try:
            # The threads start second, because they would take most of the interpreter's time from the event loop.
            assert steady.under_way.wait(60)
            writing.append(pool.submit(write_without_retries, own_cluster.urls, plain))
            assert plain.under_way.wait(60)
            own_cluster.kill("node2")
        finally:
            for tally in (plain, steady):
                tally.killed.set()
        for work in writing:
            work.result(120)

    assert sorted(steady.acknowledged) == sorted(steady.attempted)
    assert sorted(plain.acknowledged + plain.unknown) == sorted(plain.attempted)
    # Only writes in flight at the time of the kill may have an unknown outcome.
    assert len(plain.unknown) <= WRITERS
    with Client(own_cluster.urls) as db:
        found = {entry.key: entry.text for entry in db.entries()}
    assert {key: key for key in plain.acknowledged + steady.acknowledged}.items() <= found.items()


def test_no_request_fails_during_a_rolling_restart(own_cluster: Cluster) -> None:
    """Simulates a rolling upgrade under load, without retrying unknown outcomes."""
    over = threading.Event()

    def work(writer: int) -> int:
        for number in itertools.count():
            key = f"{writer}/{number % 10}"
            db.put(key, str(number))
            # Only strict quorums guarantee read-your-writes, so the value is not checked.
            assert db.get(key)
            if over.is_set():
                return number
        raise AssertionError("counting never ends")

    with Client(own_cluster.urls) as db, ThreadPoolExecutor(WRITERS) as pool:
        working = [pool.submit(work, writer) for writer in range(WRITERS)]
        try:
            for node in own_cluster.nodes:
                own_cluster.stop(node)
                own_cluster.start(node)
        finally:
            over.set()
        assert all(work.result(60) > 3 for work in working)
