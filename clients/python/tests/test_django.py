"""Tests the properties of the Django cache that Django's own tests do not cover."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from dev_cluster import Cluster, wait_until
from django.core.exceptions import ImproperlyConfigured
from proxy import Call, Reply, proxy

from dunlin import Client
from dunlin.django import DunlinCache


@pytest.fixture(params=["eventual/", "strong/"])
def prefix(request: pytest.FixtureRequest, key: str) -> str:
    return f"{request.param}{key}/"


@pytest.fixture
def cache(cluster: Cluster, prefix: str) -> DunlinCache:
    return cache_at(cluster, prefix)


def cache_at(cluster: Cluster, prefix: str, key_prefix: str = "") -> DunlinCache:
    return DunlinCache(cluster.urls, {"OPTIONS": {"prefix": prefix}, "KEY_PREFIX": key_prefix})


def test_add_and_incr_are_atomic(cache: DunlinCache) -> None:
    async def increment_in_tasks() -> list[int]:
        return await asyncio.gather(*(cache.aincr("n") for _ in range(3)))

    with pytest.raises(ValueError, match="not found"):
        cache.incr("n")
    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(cache.add, ["n"] * 4, [0] * 4)) == 1
        assert sorted(pool.map(cache.incr, ["n"] * 6)) == [1, 2, 3, 4, 5, 6]
    assert sorted(asyncio.run(increment_in_tasks())) == [7, 8, 9]
    assert cache.incr("n", 2**63 - 1) == cache.get("n") == 2**63 + 8


def test_gathered_calls_on_a_key_keep_their_order(cache: DunlinCache) -> None:
    async def gather() -> list[object]:
        calls = [cache.aget_or_set("k", 7), cache.aset("k", 1), cache.aincr("k"), cache.aget("k"), cache.adelete("k")]
        return await asyncio.gather(*calls, cache.aget("k"), cache.aadd("k", 5), cache.adecr("k"))

    assert asyncio.run(gather()) == [7, None, 2, 2, True, None, True, 4]


def test_touch_changes_the_expiry_and_incr_keeps_it(cache: DunlinCache, cluster: Cluster, prefix: str) -> None:
    stored_key = f"{prefix}::1:n"
    with Client(cluster.urls) as db:
        cache.set("n", 1, None)
        assert db.get(stored_key).only.expires_at is None
        assert cache.touch("n", 600)
        expiry = db.get(stored_key).only.expires_at
        assert expiry is not None
        assert cache.incr("n") == 2
        assert db.get(stored_key).only.expires_at == expiry
        assert cache.touch("n", None)
        assert db.get(stored_key).only.expires_at is None
    assert not cache.add("n", 3, 0)
    cache.set("n", 3, 0)
    assert not cache.touch("n")


@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
def test_batches_take_any_key_and_large_values(cache: DunlinCache) -> None:
    data = {"": None, "a//../b?\0\ud800": True, "é" * 999: "1", "é" * 999 + "x": -1, "large": bytes(1 << 20)}
    assert cache.set_many(data) == []
    assert cache.get_many([*data, "absent"]) == data
    assert {key: cache.get(key, "absent") for key in data} == data
    cache.delete_many([*data, "absent"])
    assert cache.get_many(data) == {}


def test_set_many_sends_most_values_once(cluster: Cluster, prefix: str) -> None:
    sent: list[dict[str, str]] = []

    def record(call: Call) -> Reply:
        if call.path.startswith("/batch"):
            sent.extend(item for item in json.loads(call.body)["ops"] if item["op"] == "put")
        return call.forward(cluster.urls[0])

    with proxy(record) as front:
        cache = DunlinCache(front.url, {"OPTIONS": {"prefix": prefix}})
        # The keys are new, then exist, and then differ from the first ones in both ways.
        for numbers, most in [(range(20), 20), (range(20), 25), (range(30), 45), (range(-10, 10), 30)]:
            data = {f"k{number}": (most, number) for number in numbers}
            sent.clear()
            assert cache.set_many(data) == []
            assert len(data) <= len(sent) <= most
            assert all("if_match" in item or "if_none_match" in item for item in sent)
            assert cache.get_many(data) == data


def test_clear_leaves_other_caches(cache: DunlinCache, cluster: Cluster, prefix: str) -> None:
    others = [cache_at(cluster, prefix, ":1"), cache_at(cluster, f"{prefix}sessions/")]
    for each in (cache, *others):
        each.set("a", "value", version=2)
    cache.clear()
    assert [each.has_key("a", version=2) for each in (cache, *others)] == [False, True, True]


def test_set_wins_over_a_concurrent_touch(cluster: Cluster, key: str) -> None:
    cache = cache_at(cluster, key)
    cache.set("a", "old")
    cache.set("b", "new")
    with Client(cluster.urls) as db:
        untouched = db.get(f"{key}::1:a")
        cache.touch("a")
        db.put(untouched.key, db.get(f"{key}::1:b").only, context=untouched)
        assert len(db.get(untouched.key).siblings) == 1
    assert cache.get("a") == "new"


def test_large_sibling_can_win_and_is_not_deleted(cluster: Cluster, key: str) -> None:
    cache, large = cache_at(cluster, key), bytes(1 << 20)
    with Client(cluster.urls) as db:
        absent = db.get(f"{key}::1:a")
        cache.set("a", large)
        db.put(absent.key, "1", context=absent)
        assert cache.get("a") == large
        assert cache.get_many(["a"]) == {"a": large}
        assert db.head(absent.key).siblings == 2
        assert cache.touch("a", 600)
        assert db.head(absent.key).siblings == 1
    assert cache.get("a") == large


def test_incr_supersedes_a_large_sibling(cluster: Cluster, key: str) -> None:
    cache = cache_at(cluster, key)
    with Client(cluster.urls) as db:
        absent = db.get(f"{key}::1:a")
        cache.set("a", 1)
        db.put(absent.key, bytes(2 << 20), context=absent)
        assert cache.incr("a") == 2
        assert db.get(absent.key).text == "2"


def test_unknown_option_is_refused() -> None:
    with pytest.raises(ImproperlyConfigured, match="MAX_ENTRIES"):
        DunlinCache("http://127.0.0.1:1", {"OPTIONS": {"MAX_ENTRIES": 10}})


def test_unset_prefix_or_location_is_refused() -> None:
    with pytest.raises(ImproperlyConfigured, match="prefix"):
        DunlinCache("http://127.0.0.1:1", {"OPTIONS": {"prefix": None}})
    with pytest.raises(ImproperlyConfigured, match="LOCATION"):
        DunlinCache("", {})


def test_forked_worker_shares_a_session_with_the_settings_of_the_guide(cluster: Cluster) -> None:
    guide = (Path(__file__).parents[3] / "docs/guide/django.md").read_text()
    settings = "".join(re.findall(r"```python\n(.*?)```", guide, re.DOTALL))
    for port, url in enumerate(cluster.urls, start=8101):
        settings = settings.replace(f"http://127.0.0.1:{port}", url)
    program = """
import importlib, os
os.environ["DJANGO_SETTINGS_MODULE"] = "__main__"
Session = importlib.import_module(SESSION_ENGINE).SessionStore
session = Session()
session.create()
if os.fork() == 0:
    session["user"] = "ada"
    session.save()
else:
    os.wait()
    assert Session(session.session_key)["user"] == "ada"
"""
    subprocess.run([sys.executable, "-c", settings + program], check=True)


@pytest.mark.parametrize("timeout", [0.0001, 0.001])
def test_timeout_that_passes_during_the_call_expires_the_value(cache: DunlinCache, timeout: float) -> None:
    cache.set("touched", 1)
    assert cache.touch("touched", timeout)
    cache.set("set", 1, timeout)
    wait_until(lambda: not cache.get_many(["touched", "set"]))
