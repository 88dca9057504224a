"""Tests `update`, `resolve`, stored headers and repeated conditional writes."""

from __future__ import annotations

import gzip
import io
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from dev_cluster import Cluster
from proxy import Call, Reply, proxy, refuse_idempotency_keys

from dunlin import Client, Compare, Condition, Get, Options, Put, Sibling, errors

HEADERS = {"content-encoding": "gzip", "cache-control": "max-age=60"}


def add_one(values: tuple[Sibling, ...]) -> str:
    return str(1 + sum(int(value.text) for value in values))


@pytest.mark.parametrize("prefix", ["", "strong/"])
def test_racing_updates_all_count(cluster: Cluster, key: str, prefix: str) -> None:
    with Client(cluster.urls) as db, ThreadPoolExecutor(8) as pool:
        [*pool.map(lambda _: db.update(prefix + key, add_one), range(24))]
        assert db.get(prefix + key).text == "24"


def test_update_gives_up_if_the_key_keeps_changing(cluster: Cluster, key: str) -> None:
    with Client(cluster.urls) as db, pytest.raises(errors.PreconditionFailed):
        db.with_options(retry_for=0.01).update(key, lambda _: db.put(key, "other").key)


@pytest.mark.parametrize(("prefix", "size"), [("", 1), ("strong/", 1), ("", (1 << 20) + 1)])
def test_update_keeps_attributes(db: Any, key: str, prefix: str, size: int) -> None:
    key = prefix + key
    first = db.put_file(key, io.BytesIO(bytes(size)), content_type="a/b", metadata={"c": "d"}, headers=HEADERS, ttl=600)
    db.update(key, lambda values: values[0].value + b"!")
    head = db.head(key)
    assert (head.size, head.content_type, head.metadata, head.headers) == (size + 1, "a/b", {"c": "d"}, HEADERS)
    assert head.expires_at == first.expires_at


def test_resolve_keeps_attributes_and_values_are_not_decoded(db: Any, key: str) -> None:
    absent = db.get(key)
    packed = gzip.compress(b"text")
    db.put(key, "old", context=absent, ttl=300)
    [newest] = db.batch([Put(key, "new", "a/b", {"c": "d"}, 600, absent, headers=HEADERS)])
    for entry in (db.resolve(key, lambda _: packed), *db.batch([Get(key)]), *db.entries(key)):
        value = entry.only
        assert (value.value, value.content_type, value.metadata, value.headers) == (packed, "a/b", {"c": "d"}, HEADERS)
        assert value.expires_at == newest.expires_at
    assert [*db.stream(key)] == [packed]


def test_applied_write_without_a_response_has_an_unknown_outcome(connect: Any, cluster: Cluster, key: str) -> None:
    applied = set()

    def lose_first_response(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        if call.method == "GET" or call.body in applied:
            return reply
        applied.add(call.body)
        return Reply(502)

    with proxy(refuse_idempotency_keys(cluster.urls[0], lose_first_response)) as front:
        db = connect(front.url, options=Options(repeat_writes=True))
        with pytest.raises(errors.OutcomeUnknown):
            db.update(key, add_one)
        assert db.get(key).text == "1"
        [result] = db.batch([Put(key + "/new", "", only_if=Condition.ABSENT)], return_exceptions=True)
        assert isinstance(result, errors.OutcomeUnknown)
        with pytest.raises(errors.OutcomeUnknown):
            db.txn([Compare("strong/" + key, exists=False)], [Put("strong/" + key, "")])


@pytest.mark.parametrize("ttl", [6000, None])
@pytest.mark.parametrize("merge", [add_one, lambda values: values[0], lambda _: Sibling(b"3")])
def test_merge_keeps_the_latest_expiry(cluster: Cluster, key: str, ttl: int | None, merge: Any) -> None:
    with Client(cluster.urls) as db:
        absent = db.get(key)
        latest = db.put(key, "1", context=absent, ttl=ttl).expires_at
        db.put(key, "2", context=absent, ttl=600)
        kept = db.resolve(key, merge).only.expires_at
    assert kept == latest


def test_update_refuses_text_for_an_encoded_value(db: Any, key: str) -> None:
    db.put(key, gzip.compress(b"old"), headers=HEADERS)
    with pytest.raises(TypeError, match="content-encoding gzip"):
        db.update(key, lambda _: "new")
    assert gzip.decompress(db.get(key).only.value) == b"old"
    db.update(key, lambda _: Sibling(b"new"))
    assert db.get(key).only.headers == {}


def test_update_keeps_metadata_with_a_tab(db: Any, key: str) -> None:
    db.put(key, "1", metadata={"title": "a\tb"})
    db.update(key, lambda _: "2")
    assert db.get(key).only.metadata == {"title": "a\tb"}
