"""Tests the administration of namespaces, and the prediction of strong keys."""

import uuid

import pytest
from dev_cluster import dev_cluster

from dunlin import errors
from dunlin._strong_keys import MAX_FOLDERS, StrongKeys


def test_namespace_is_set_listed_and_deleted(connect):
    with dev_cluster("--nodes", "1") as cluster:
        db = connect(cluster.urls)
        db.set_namespace("bänk /", consistency="strong", ttl_ms=60_000)
        assert db.increment("bänk /a") == 1
        db.set_namespace("bänk /", ttl_ms=None)
        assert db.namespaces()["bänk /"] == {"consistency": "strong"}
        db.delete("bänk /a")
        db.delete_namespace("bänk /")
        assert "bänk /" not in db.namespaces()
        with pytest.raises(errors.InvalidRequest):
            db.set_namespace("logs/*", ttl_ms=1000)
        with pytest.raises(ValueError, match="all keys"):
            db.set_namespace("", ttl_ms=1000)


def test_folder_with_both_kinds_is_divided():
    keys = StrongKeys()
    keys.record(b"app/user-1", is_strong=False)
    assert [keys.predict(key) for key in (b"app/user-2/cart", b"app/orders/1")] == [False, None]
    keys.record(b"app/uid-1", is_strong=True)
    assert [keys.predict(key) for key in (b"app/user-2", b"app/uid-2", b"app/x")] == [False, True, None]


def test_many_folders_need_few_questions():
    keys, questions = StrongKeys(), 0
    for _ in range(5000):
        key = b"users/" + uuid.uuid4().hex.translate(str.maketrans("0123456789", "ghijklmnop")).encode() + b"/cart"
        questions += keys.predict(key) is None
        keys.record(key, is_strong=False)
    assert questions == MAX_FOLDERS + 1
