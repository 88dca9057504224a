"""Tests that an empty or missing selector never stands for all keys."""

import json

import pytest
from proxy import proxy

from dunlin import Client, errors


@pytest.mark.parametrize("method", ["list", "entries", "find", "find_entries", "count", "page"])
def test_empty_end_and_none_are_refused(db, key, method):
    with pytest.raises(ValueError, match="end is empty"):
        list(getattr(db, method)(prefix=key, end=""))
    for name in ("prefix", "start", "end"):
        with pytest.raises(TypeError, match="NoneType"):
            list(getattr(db, method)(**{name: None}))


@pytest.mark.parametrize("prefix", ["", b"", None, [], ["a/", ""], [None]])
def test_empty_prefix_gives_no_token_and_deletes_nothing(db, prefix):
    with pytest.raises((ValueError, TypeError)):
        db.create_scoped_token(prefix, role="write", ttl=60)
    with pytest.raises((ValueError, TypeError)):
        db.delete_prefix(prefix)


def test_empty_key_gives_no_token(db):
    with pytest.raises(errors.InvalidRequest, match="empty"):
        db.create_scoped_token(key="", role="write", ttl=60)


def test_empty_prefix_is_not_made_exclusive(dunlin_client):
    with pytest.raises(ValueError, match="all keys"), dunlin_client.transaction(exclusive=""):
        pass


def test_query_omits_unset_selectors(cluster):
    bodies = []

    def record(call):
        if call.method == "POST":
            bodies.append(json.loads(call.body))
        return call.forward(cluster.urls[0])

    with proxy(record) as front, Client(front.url) as db:
        assert not list(db.find("absent", prefix="selectors/"))
    assert set(bodies[0]) == {"prefix_b64", "value_b64", "limit"}
