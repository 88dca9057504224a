"""Tests uploads, downloads and omitted values in both clients."""

from __future__ import annotations

import io
import os
import uuid
from typing import Any

import anyio
import pytest
from dev_cluster import Cluster
from proxy import Call, Reply, proxy

from dunlin import Client, Condition, Get, Put, _large, errors

VALUE = os.urandom((1 << 20) + 1000)


@pytest.fixture
def key(monkeypatch: pytest.MonkeyPatch) -> str:
    """A unique key. Small parts let `VALUE` have several."""
    monkeypatch.setattr(_large, "PART_BYTES", 400_000)
    return f"large/{uuid.uuid4()}"


def test_file_round_trips_and_is_omitted_from_json(db: Any, key: str) -> None:
    assert db.put_file(key, io.BytesIO(VALUE), content_type="video/mp4", metadata={"a": "b"}, ttl=600).created
    target = io.BytesIO()
    assert (db.get_file(key, target), target.getvalue()) == (len(VALUE), VALUE)
    assert b"".join(db.stream(key, start=len(VALUE) - 5)) == VALUE[-5:]
    head = db.head(key)
    assert (head.size, head.content_type, head.metadata) == (len(VALUE), "video/mp4", {"a": "b"})
    assert head.expires_at
    for entry in [*db.entries(key), *db.batch([Get(key)])]:
        assert entry
        assert [omitted.size for omitted in entry.omitted] == [len(VALUE)]
        with pytest.raises(errors.ValueOmitted):
            _ = entry.value
    with pytest.raises(errors.PreconditionFailed):
        db.put_file(key, io.BytesIO(b"other"), only_if=Condition.ABSENT)
    db.put_file(key, io.BytesIO())
    assert list(db.stream(key)) == []


def test_upload_resumes_from_its_parts(db: Any, key: str) -> None:
    upload = db.begin_upload(key)
    db.put_part(upload, 2, b"world")
    assert db.upload_parts(upload) == {2: 5}
    with pytest.raises(errors.PartMissing):
        db.complete_upload(upload)
    db.put_part(upload, 1, b"hello ")
    db.complete_upload(upload)
    assert db.get(key).value == b"hello world"
    upload = db.begin_upload(key)
    db.abort_upload(upload)
    with pytest.raises(errors.NotFound):
        db.upload_parts(upload)


def test_download_never_mixes_versions(cluster: Cluster, key: str) -> None:
    with Client(cluster.urls) as db:
        db.put(key, VALUE)
        head = db.head(key)
        assert [*db.stream(key, start=len(VALUE) - 1, only_if=head)] == [VALUE[-1:]]
        ranges = iter(db.stream(key))
        next(ranges)
        db.put(key, VALUE[::-1])
        with pytest.raises(errors.PreconditionFailed):
            next(ranges)
        with pytest.raises(errors.PreconditionFailed):
            next(db.stream(key, start=5, only_if=head))


def test_download_refuses_a_wrong_range(cluster: Cluster, key: str) -> None:
    def first_bytes(call: Call) -> Reply:
        if "range" in call.headers:
            call.headers["range"] = "bytes=0-1"
        return call.forward(cluster.urls[0])

    with proxy(first_bytes) as front, Client(front.url) as db:
        db.put(key, "abcd")
        with pytest.raises(errors.DunlinError, match="requested range"):
            db.get_file(key, io.BytesIO())


def test_large_sibling_is_read_by_id_and_merged(db: Any, key: str) -> None:
    absent = db.get(key)
    db.put(key, "small", context=absent)
    db.put(key, VALUE, context=absent)
    [omitted] = db.get(key).omitted
    assert b"".join(db.stream(key, sibling=omitted.id)) == VALUE
    with pytest.raises(errors.ValueOmitted, match="resolve"):
        db.delete(key, only_if=db.get(key))
    assert db.resolve(key, lambda siblings: b"".join(each.value for each in siblings)).value == VALUE + b"small"


@pytest.mark.parametrize("changed_before", ["sibling=", "PUT "])
def test_update_merges_a_sibling_that_arrives_between_its_requests(
    cluster: Cluster, key: str, changed_before: str
) -> None:
    late = [b"late"]

    def write_once(call: Call) -> Reply:
        if late and changed_before in f"{call.method} {call.path}":
            other.put(key, late.pop(), context=absent)
        return call.forward(cluster.urls[0])

    with Client(cluster.urls) as other, proxy(write_once) as front, Client(front.url) as db:
        absent = other.get(key)
        other.put(key, VALUE, context=absent)
        other.put(key, VALUE + b"2", context=absent)
        db.update(key, lambda siblings: str([len(each.value) for each in siblings]))
        assert other.get(key).json() == [4, len(VALUE) + 1, len(VALUE)]


def test_large_put_of_a_strong_key_works_with_a_default_quorum(
    db: Any, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_large, "MAX_PUT_BYTES", 1)
    db.with_options(w=2).put("strong/" + key, "text")
    value = db.get("strong/" + key).only
    assert (value.text, value.content_type) == ("text", "text/plain; charset=utf-8")


def test_download_continues_after_a_short_write(db: Any, key: str) -> None:
    received = bytearray()

    class Socket(io.RawIOBase):
        def write(self, data: Any) -> int:
            received.append(data[0])
            return 1

    db.put(key, "abc")
    assert db.get_file(key, Socket()) == 3
    assert received == b"abc"


def test_asynchronous_file_is_refused(db: Any, key: str) -> None:
    db.put(key, "abc")
    for transfer in (db.get_file, db.put_file):
        with pytest.raises(TypeError, match="asynchronous"):
            transfer(key, anyio.wrap_file(io.BytesIO()))


def test_batch_fetches_the_values_that_exceed_one_response(db: Any, key: str) -> None:
    value = "v" * 1_000_000
    db.put(key, value)
    assert [entry.text == value for entry in db.batch([Get(key)] * 18)] == [True] * 18
    # A repeated read would see the later write.
    before = db.get(key).value
    assert [entry.value for entry in db.batch([*[Get(key)] * 18, Put(key, "new")])[:18]] == [before] * 18
