"""Tests finding keys by value against a real cluster."""

from __future__ import annotations

import asyncio
import json
import uuid
from typing import Any

import pytest
from dev_cluster import Cluster

from dunlin import AsyncClient, Client, DunlinError, errors


def test_both_clients_find_keys_by_value_and_by_field(cluster: Cluster) -> None:
    prefix = f"{uuid.uuid4()}/"
    adults = [{"field": "/age", "ge": 18}]

    async def find_async() -> list[str]:
        async with AsyncClient(cluster.urls) as db:
            keys = [found.key async for found in db.find(b"\xff", prefix=prefix)]
            return keys + [entry.key async for entry in db.find_entries(where=adults, prefix=prefix)]

    with Client(cluster.urls) as db:
        for name, value in [("a", b'{"age": 17}'), ("b", b'{"age": 18}'), ("binary", b"\xff"), ("empty", b"")]:
            db.put(prefix + name, value)
        assert [found.key for found in db.with_options(w="all").find("", prefix=prefix)] == [prefix + "empty"]
        assert [json.loads(entry.text) for entry in db.find_entries(where=adults, prefix=prefix)] == [{"age": 18}]
        assert not list(db.find(where=adults, prefix=prefix, start=prefix + "c"))
        missing: Any = None
        for search in (lambda: list(db.find(missing)), lambda: db.count(value=missing), lambda: db.page(value=missing)):
            with pytest.raises(TypeError, match="the value to find"):
                search()
        with pytest.raises(DunlinError, match=r"where\[0\]\.field"):
            list(db.find(where=[{"field": "age", "ge": 18}]))
    assert asyncio.run(find_async()) == [prefix + "binary", prefix + "b"]


def test_query_fails_if_it_cannot_examine_a_value(db: Any, key: str) -> None:
    adults = [{"field": "/age", "ge": 18}]
    db.put(key + "/a", b"compressed", headers={"content-encoding": "gzip"})
    db.put(key + "/b", '{"age": 18}')
    for search in (db.find, db.find_entries, db.count, db.page):
        with pytest.raises(errors.ValuesSkipped, match="at least 1 "):
            list(search(prefix=key, where=adults))
    counts: list[int] = []
    for search in (db.find, db.find_entries):
        assert [found.key for found in search(prefix=key, where=adults, on_skipped=counts.append)] == [key + "/b"]
    assert db.count(key, where=adults, on_skipped=counts.append) == 1
    assert db.page(key, where=adults, on_skipped=counts.append).skipped == 1
    assert counts == [1, 1, 1, 1]
