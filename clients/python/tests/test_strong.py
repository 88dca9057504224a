"""Tests transactions and locks against a real cluster."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from dev_cluster import Cluster, wait_until

from dunlin import AsyncClient, Client, Options, errors

PATIENT = Options(timeout=30.0, retry_for=60.0)


@pytest.fixture
def key() -> str:
    """A unique strong key."""
    return f"strong/{uuid.uuid4()}"


@pytest.fixture
def db(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.urls, options=PATIENT) as client:
        yield client


@pytest.fixture
def other(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.urls, options=PATIENT) as client:
        yield client


def test_exception_discards_its_block_and_the_blocks_within(db: Client, other: Client, key: str) -> None:
    with db.transaction():
        db.put(key, "outer")
        with suppress(KeyError), db.transaction():
            db.put(key, "middle")
            with db.transaction():
                db.put(key, "inner")
            raise KeyError
        assert db.get(key).text == "outer"
        assert not other.get(key)
    assert other.get(key).text == "outer"
    with suppress(KeyError), db.transaction():
        db.delete(key)
        raise KeyError
    assert db.get(key).text == "outer"


def test_transact_runs_again_after_a_conflict(db: Client, other: Client, key: str) -> None:
    seen: list[str] = []

    def append() -> None:
        seen.append(db.get(key).text)
        if len(seen) == 1:
            other.put(key, "changed")
        db.put(key, seen[-1] + "!")

    first = db.put(key, "first").revision
    db.transact(append)
    entry = db.get(key)
    assert (seen, entry.text) == (["first", "changed"], "changed!")
    assert first is not None
    assert entry.revision is not None
    assert entry.revision > first


def test_lock_excludes_others_and_has_increasing_revisions(db: Client, key: str) -> None:
    events: list[int] = []

    def hold(_: int) -> None:
        with db.lock(key, ttl=60) as lock:
            events.append(lock.revision)
            with pytest.raises(errors.LockHeld), db.lock(key, wait=0):
                pass
            events.append(lock.revision)

    with ThreadPoolExecutor(3) as pool:
        [*pool.map(hold, range(3))]
    assert events == sorted(events)
    assert len(set(events)) == 3


def test_deleted_lock_is_lost_and_eventual_key_is_refused(db: Client, key: str) -> None:
    def lose() -> None:
        with db.lock(key, ttl=1) as lock:
            db.delete(key)
            wait_until(lambda: lock.lost)

    with pytest.raises(errors.LockLost):
        lose()
    with pytest.raises(errors.NotStrong), db.lock("eventual"):
        pass


def test_tasks_of_the_asyncio_client_have_separate_transactions(cluster: Cluster, key: str) -> None:
    async def run() -> str:
        async with AsyncClient(cluster.urls, options=PATIENT) as db:

            async def increment() -> None:
                await db.put(key, str(int((await db.get(key)).text) + 1))

            await db.put(key, "0")
            async with db.lock(key + "/lock", ttl=60):
                await asyncio.gather(*(db.transact(increment) for _ in range(4)))
            return (await db.get(key)).text

    assert asyncio.run(run()) == "4"
