"""Tests both clients against a real cluster."""

from __future__ import annotations

import inspect
import io
import re
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import httpx
import pytest
from dev_cluster import Cluster

import generate_sync
from dunlin import AsyncClient, Client, Compare, Condition, Delete, DunlinError, Entry, Get, Put, Sibling, errors

ROOT = Path(__file__).parents[3]


def write_siblings(db: Any, key: str, *values: str) -> Entry:
    """Writes the values concurrently so that they become siblings."""
    absent = db.get(key)
    for value in values:
        db.put(key, value, context=absent)
    entry: Entry = db.get(key)
    return entry


def test_put_get_and_delete(db: Any, key: str) -> None:
    assert not db.get(key)
    written = db.put(key, "hello")
    assert written.created
    assert (written.key, written.replicas) == (key, 3)
    assert written.acks >= 2
    entry = db.get(key)
    assert (entry.value, entry.text, entry.only.content_type) == (b"hello", "hello", "text/plain; charset=utf-8")
    assert not db.put(key, b"[1]", context=entry).created
    assert db.get(key).json() == [1]
    assert db.get(key).only.content_type == "application/octet-stream"
    db.delete(key)
    db.delete(key)
    with pytest.raises(errors.NotFound):
        _ = db.get(key).value


@pytest.mark.parametrize("key", [b"..", b".", b"a/../b//./c/", b"/", b"%41+ ?#&", bytes(range(256)), "grün".encode()])
def test_arbitrary_keys_round_trip(db: Any, key: bytes) -> None:
    written = db.put(key, key)
    assert written.key.encode("utf-8", "surrogateescape") == key
    assert db.get(key).value == key
    assert key in [found.key.encode("utf-8", "surrogateescape") for found in db.list(key)]
    assert key in [found.value for found in db.entries(key)]
    db.delete(key)


def test_post_generates_a_key(db: Any) -> None:
    written = db.post(b"", metadata={"by": "nobody"})
    assert written.created
    assert db.get(written.key).value == b""
    assert db.get(written.key).only.metadata == {"by": "nobody"}


def test_content_type_metadata_and_expiry_round_trip(db: Any, key: str) -> None:
    written = db.put(key, b"x", content_type="image/png", metadata={"a": "1", "b": "2"}, ttl=timedelta(hours=1))
    head = db.head(key)
    assert head
    assert (head.size, head.content_type, head.metadata) == (1, "image/png", {"a": "1", "b": "2"})
    assert head.expires_at == written.expires_at == db.get(key).only.expires_at
    assert timedelta(minutes=59) < head.expires_at - datetime.now(timezone.utc) < timedelta(minutes=61)
    # Writing the sibling back preserves its attributes.
    db.put("copy/" + key, db.get(key).only)
    copy = db.head("copy/" + key)
    assert (copy.content_type, copy.metadata) == (head.content_type, head.metadata)
    assert abs(copy.expires_at - head.expires_at) < timedelta(seconds=10)


def test_siblings_can_be_read_and_resolved(db: Any, key: str) -> None:
    entry = write_siblings(db, key, "a", "b")
    assert [sibling.text for sibling in entry.siblings] == ["b", "a"]
    assert all(sibling.id and sibling.node and sibling.modified for sibling in entry.siblings)
    with pytest.raises(errors.SiblingsFound):
        _ = entry.value
    assert db.head(key).siblings == 2
    assert [found.siblings for found in db.list(key)] == [2]
    assert [found.siblings for found in db.entries(key)] == [entry.siblings]

    merged = db.resolve(key, lambda siblings: "".join(sorted(sibling.text for sibling in siblings)))
    assert merged.text == "ab"
    assert db.resolve(key, lambda _: pytest.fail("there is nothing to settle")).text == "ab"


def test_resolve_can_keep_one_sibling_unchanged(db: Any, key: str) -> None:
    write_siblings(db, key, "a", "b")
    winner = db.resolve(key, lambda siblings: min(siblings, key=lambda sibling: sibling.value)).only
    assert (winner.text, winner.content_type) == ("a", "text/plain; charset=utf-8")


def test_large_siblings_are_not_truncated(db: Any, key: str) -> None:
    entry = write_siblings(db, key, "a" * 900_000, "b" * 900_000)
    assert sorted(sibling.text[0] for sibling in entry.siblings) == ["a", "b"]
    assert not entry.truncated


def test_update_receives_zero_one_or_several_values(db: Any, key: str) -> None:
    def longer(siblings: tuple[Sibling, ...]) -> str:
        return "+".join(["x", *sorted(sibling.text for sibling in siblings)])

    for expected in ["x", "x+x"]:
        db.update(key, longer)
        assert db.get(key).text == expected
    seen = db.get(key)
    db.put(key, "1", context=seen)
    db.put(key, "2", context=seen.context)
    db.update(key, longer)
    assert db.get(key).text == "x+1+2"


def test_permanent_sibling_does_not_get_the_default_ttl(cluster: Cluster) -> None:
    url, settings = cluster.urls[0], {"ttl_ms": 600_000}
    httpx.put(f"{url}/admin/namespaces/expiring/", json=settings, trust_env=False, timeout=60).raise_for_status()
    with Client(url) as db:
        db.put("expiring/a", "1", ttl="none")
        db.put("expiring/copy", db.get("expiring/a").only)
        db.put("expiring/new", Sibling(b"1"))
        assert db.get("expiring/copy").only.expires_at is None
        assert db.get("expiring/new").only.expires_at is not None


def test_failed_condition_writes_nothing(db: Any, key: str) -> None:
    with pytest.raises(errors.PreconditionFailed):
        db.put(key, "1", only_if=Condition.PRESENT)
    db.put(key, "1", only_if=Condition.ABSENT)
    with pytest.raises(errors.PreconditionFailed):
        db.put(key, "2", only_if=Condition.ABSENT)
    seen = db.get(key)
    db.put(key, "2", only_if=seen)
    writes: list[Callable[[], Any]] = [
        lambda: db.put(key, "3", only_if=seen),
        lambda: db.delete(key, only_if=seen),
    ]
    for write in writes:
        with pytest.raises(errors.PreconditionFailed):
            write()
    assert db.get(key).text == "2"
    db.delete(key, only_if=db.head(key))
    assert not db.head(key)


def test_listing_spans_pages(db: Any, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dunlin._operations.PAGE_ITEMS", 3)
    names = [f"{key}/{number}" for number in range(7)]
    for name in reversed(names):
        db.put(name, name)
    assert [found.key for found in db.list(key + "/")] == names
    assert [found.text for found in db.entries(key + "/", start=names[2])] == names[2:]
    assert list(db.list(key + "/none")) == []


def test_batch_returns_a_result_per_operation(db: Any, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dunlin._batches.MAX_OPERATIONS", 4)
    write_siblings(db, key + "/siblings", "a", "b")
    first, other, absent, siblings, refused, too_long = db.batch(
        [
            Put(key, "1", metadata={"a": "b"}, ttl=600),
            Put(key + "/\udcff", b"\xff", only_if=Condition.ABSENT),
            Get(key + "/absent"),
            Get(key + "/siblings"),
            Put(key, "2", only_if=Condition.ABSENT),
            Put("x" * 1025, ""),
        ],
        return_exceptions=True,
    )
    assert first.created
    assert first.expires_at
    assert other.key == key + "/\udcff"
    assert not absent
    assert sorted(sibling.text for sibling in siblings.siblings) == ["a", "b"]
    assert isinstance(refused, errors.PreconditionFailed)
    assert isinstance(too_long, errors.KeyTooLong)

    one, two, gone = db.batch([Get(key), Get(other.key), Delete(key, context=first)])
    assert (one.text, one.only.content_type, one.only.metadata) == ("1", "text/plain; charset=utf-8", {"a": "b"})
    assert two.value == b"\xff"
    assert not gone.created
    assert not db.get(key)
    assert db.batch([]) == []


def test_invalid_requests_raise_specific_errors(db: Any, key: str) -> None:
    other = db.put(key + "/other", "x")
    requests: list[tuple[type[Exception], Callable[[], Any]]] = [
        (errors.KeyEmpty, lambda: db.get("")),
        (errors.KeyTooLong, lambda: db.get("x" * 1025)),
        (errors.TokenInvalid, lambda: db.put(key, "x", context=other)),
        (errors.ParameterInvalid, lambda: db.with_options(w=4).put(key, "x")),
        (errors.ParameterInvalid, lambda: db.put(key, "x", metadata={"long": "x" * 5000})),
        (ValueError, lambda: db.put(key, "x", metadata={"line": "a\r\nb: c"})),
    ]
    for kind, request in requests:
        with pytest.raises(kind):
            request()
    [too_large] = db.batch([Put(key, b"x" * ((1 << 20) + 1))], return_exceptions=True)
    assert isinstance(too_large, errors.ValueTooLarge)
    assert not db.get(key)


def test_every_error_code_has_a_class() -> None:
    section = (ROOT / "docs/reference/http-api.md").read_text().split("## Errors")[1].split("\n## ")[0]
    codes = re.findall(r"^\| `([a-z_]+)` \| \d+", section, re.MULTILINE)
    assert len(codes) > 20
    assert set(codes) <= set(DunlinError.by_code)


def test_both_clients_have_the_same_methods() -> None:
    def methods(client: type) -> dict[str, tuple[list[str], str | None]]:
        found = inspect.getmembers(client, inspect.isfunction)
        return {name: (list(inspect.signature(f).parameters), f.__doc__) for name, f in found if name[0] != "_"}

    assert methods(Client) == methods(AsyncClient)


def test_generated_client_is_up_to_date() -> None:
    assert generate_sync.TARGET.read_text(encoding="utf-8") == generate_sync.generate(), "run generate_sync.py"


def test_txn_runs_the_branch_that_its_comparisons_select(db: Any, key: str) -> None:
    key = f"strong/{key}"
    create = [Compare(key, exists=False), Compare(key, revision=0)], [Put(key, "")], [Get(key)]
    first, second = db.txn(*create), db.txn(*create)
    assert (first.succeeded, second.succeeded, second.results[0].revision) == (True, False, first.results[0].revision)
    assert not db.txn([Compare(key, value=b"\xff")], [Delete(key)])
    assert db.txn([Compare(key, value="")], [Delete(key)])
    assert not db.get(key)


def test_txn_is_refused_within_a_transaction(cluster: Cluster) -> None:
    with Client(",".join(cluster.urls)) as db, db.transaction(), pytest.raises(ValueError, match="commits at once"):
        db.txn(then=[Put("strong/never", "")])


def test_delete_prefix_deletes_only_its_keys(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dunlin._operations.PAGE_ITEMS", 2)
    url, steps = cluster.urls[0], list[int]()
    with Client(url) as db:
        db.batch(Put(key, "") for key in (b"old/a", b"old/b c", b"old/\xff", b"old0"))
        settings = {"blind_writes": "reject"}
        httpx.put(f"{url}/admin/namespaces/old/", json=settings, trust_env=False, timeout=60).raise_for_status()
        with pytest.raises(ValueError, match="empty prefix"):
            db.delete_prefix("")
        assert db.delete_prefix("old/", progress=steps.append) == steps[-1] == 3
        assert [listed.key for listed in db.list("old")] == ["old0"]


def test_wrong_types_are_named_and_write_nothing(db: Any, key: str) -> None:
    calls: dict[str, Callable[[], object]] = {
        "json.dumps": lambda: db.put(key, {"a": 1}),
        "value has the type NoneType": lambda: db.put(key, None),
        "a key": lambda: db.get(7),
        "a duration": lambda: db.put(key, "", ttl="10m"),
        "metadata": lambda: db.put(key, "", metadata={"a": 1}),
        "only_if": lambda: db.put(key, "", only_if=True),
        "an operation": lambda: db.batch([*[Put(key, "")] * 1000, {"op": "get"}]),
        "where": lambda: [*db.find(where={"field": "/a", "eq": 1})],
        "open binary file": lambda: db.put_file(key, "film.mp4"),
        '"rb"': lambda: db.put_file(key, io.StringIO("text")),
    }
    for message, call in calls.items():
        with pytest.raises(TypeError, match=message):
            call()
    assert not db.get(key)


@pytest.mark.parametrize("kind", ["eventual/", "strong/"])
def test_state_of_an_absent_key_requires_absence(db: Any, key: str, kind: str) -> None:
    key = kind + key
    for read in (db.get, db.head, db.delete, lambda key: db.batch([Get(key)])[0]):
        absent = read(key)
        assert db.put(key, "first", only_if=absent).created
        with pytest.raises(errors.PreconditionFailed):
            db.put(key, "second", only_if=absent)
        db.delete(key)
        puts = [Put(key, "first", only_if=absent), Put(key, "second", only_if=absent)]
        first, second = db.batch(puts, return_exceptions=True)
        assert first.created
        assert isinstance(second, errors.PreconditionFailed)
        db.delete(key)
    with pytest.raises(errors.PreconditionFailed):
        db.put(key + "/other", "", only_if=db.get(key))
