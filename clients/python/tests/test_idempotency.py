"""Writes with an idempotency key, when responses are lost and nodes are killed."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from dev_cluster import Cluster
from proxy import Call, Reply, proxy, refuse_idempotency_keys

from dunlin import Client, Compare, Condition, Increment, Put, errors
from dunlin.django import DunlinCache

INCREMENTS = int(os.environ.get("DUNLIN_TEST_INCREMENTS", "200"))
INCREMENTS_PER_KILL = 100
WRITERS = 4


@pytest.fixture
def lossy(cluster: Cluster) -> Iterator[str]:
    """The URL of a proxy that loses the first response to each write, and sends its repeat to another node."""
    seen = set()

    def respond(call: Call) -> Reply:
        name = call.headers.get("idempotency-key")
        if call.method == "GET" or (name is not None and name in seen):
            return call.forward(cluster.urls[1])
        seen.add(name)
        call.forward(cluster.urls[0])
        return Reply(502)

    with proxy(respond) as front:
        yield front.url


def test_repeated_call_has_the_first_result(connect: Any, lossy: str, key: str) -> None:
    db, strong = connect(lossy), "strong/" + key
    for _ in range(2):
        db.put(strong, "[]", only_if=Condition.ABSENT, idempotency_key=key + "a")
        assert db.patch(strong, [{"op": "add", "path": "/-", "value": 1}], idempotency_key=key + "b").json() == [1]
        db.delete(strong, only_if=Condition.PRESENT, idempotency_key=key + "c")
        assert db.increment(strong, idempotency_key=key + "d") == 1
    with pytest.raises(errors.IdempotencyKeyReused):
        db.increment(strong, 2, idempotency_key=key + "d")
    assert db.increment(strong) == 2
    assert db.txn([Compare(strong, value="0")], [Put(strong, "")], [Increment(strong)]).results == [3]


def test_update_of_a_strong_key_applies_once(connect: Any, lossy: str, key: str) -> None:
    db, strong = connect(lossy), "strong/" + key
    for _ in range(2):
        db.update(strong, lambda values: b"".join(value.value for value in values) + b"x")
    assert db.get(strong).value == b"xx"


def test_explicit_key_is_never_dropped(cluster: Cluster, key: str) -> None:
    old_node = refuse_idempotency_keys(cluster.urls[0], lambda call: call.forward(cluster.urls[0]))
    with proxy(old_node) as front, Client(front.url) as db:
        with pytest.raises(errors.ParameterInvalid):
            db.put(key, "", idempotency_key="a")
        with pytest.raises(ValueError, match="in parts"):
            db.put("strong/" + key, bytes(5 << 20), idempotency_key="a")
        with pytest.raises(ValueError, match="in a transaction"), db.transaction():
            db.increment("strong/" + key, idempotency_key="a")


def test_strong_django_cache_repeats_its_writes(lossy: str, key: str) -> None:
    cache = DunlinCache(lossy, {"OPTIONS": {"prefix": f"strong/{key}/", "repeat_writes": True}})
    assert cache.add("k", 1)
    cache.set("k", 5)
    assert cache.incr("k") == 6
    assert cache.touch("k")
    assert cache.delete("k")


@pytest.mark.parametrize("namespace", ["strong", "eventual"])
def test_django_increments_once_after_a_lost_response(db: Any, lossy: str, key: str, namespace: str) -> None:
    cache = DunlinCache(lossy, {"OPTIONS": {"prefix": f"{namespace}/{key}/"}})
    db.put(cache._stored_key("k", None), "5")
    assert [cache.incr("k"), cache.incr("k"), cache.get("k")] == [6, 7, 7]


@pytest.mark.parametrize("namespace", ["strong", "eventual"])
@pytest.mark.parametrize("write", ["set", "add", "set_many", "large"])
def test_late_write_of_django_does_not_undo_a_delete(cluster: Cluster, key: str, namespace: str, write: str) -> None:
    delayed: list[Call] = []

    def delay_first_write(call: Call) -> Reply:
        if call.method != "GET" and not delayed and (write != "large" or "/complete" in call.path):
            delayed.append(call)
            return Reply(504)
        return call.forward(cluster.urls[0])

    with proxy(delay_first_write) as front:
        cache = DunlinCache(front.url, {"OPTIONS": {"prefix": f"{namespace}/{key}/", "repeat_writes": True}})
        if write == "set_many":
            cache.set_many({"k": 1})
        else:
            (cache.add if write == "add" else cache.set)("k", os.urandom(2 << 20) if write == "large" else 1)
        assert cache.delete("k")
        delayed[0].forward(cluster.urls[1])
        assert cache.get("k") is None


@pytest.mark.parametrize("namespace", ["strong", "eventual"])
def test_django_cache_writes_without_idempotency_keys_by_default(cluster: Cluster, key: str, namespace: str) -> None:
    writes: list[Call] = []

    def record(call: Call) -> Reply:
        if call.method != "GET":
            writes.append(call)
        return call.forward(cluster.urls[0])

    with proxy(record) as front:
        cache = DunlinCache(front.url, {"OPTIONS": {"prefix": f"{namespace}/{key}/"}})
        assert cache.add("k", 1)
        cache.set("k", 5)
        assert cache.delete("k")
    assert {call.headers.get("idempotency-key") for call in writes} == {None}


def test_transaction_that_only_reads_runs_again_after_a_lost_commit(cluster: Cluster, key: str) -> None:
    commits: list[Call] = []

    def lose_first_transaction(call: Call) -> Reply:
        if "/commit" in call.path:
            commits.append(call)
        return Reply(502) if call in commits[:1] else call.forward(cluster.urls[0])

    with proxy(lose_first_transaction) as front, Client(front.url) as db:
        assert not db.transact(lambda: db.get("strong/" + key))
    assert ["idempotency-key" in call.headers for call in commits] == [False, False]


@pytest.mark.parametrize("has_committed", [False, True])
def test_transaction_applies_once_if_its_node_is_killed(own_cluster: Cluster, has_committed: bool) -> None:
    alive = [*own_cluster.urls]

    def kill_at_first_commit(call: Call) -> Reply:
        if "/commit" not in call.path or alive != own_cluster.urls:
            return call.forward(alive[0])
        if has_committed:
            call.forward(alive[0])
        own_cluster.kill("node1")
        del alive[0]
        return Reply(502)

    with proxy(kill_at_first_commit) as front, Client(front.url) as db:
        assert db.transact(lambda: db.increment("strong/count")) == 1
        assert db.get("strong/count").text == "1"


def test_increments_count_exactly_once_through_kills(own_cluster: Cluster) -> None:
    sums: list[int] = []
    with Client(own_cluster.urls) as db, ThreadPoolExecutor(WRITERS) as pool:
        while count := min(INCREMENTS_PER_KILL, INCREMENTS - len(sums)):
            calls = [pool.submit(db.increment, "strong/count") for _ in range(count)]
            random.choice(calls[: count // 2 + 1]).result()
            node = random.choice([*own_cluster.nodes])
            own_cluster.kill(node)
            sums += [call.result() for call in calls]
            own_cluster.start(node)
        assert sorted(sums) == [*range(1, INCREMENTS + 1)]
        assert db.get("strong/count").text == str(INCREMENTS)
