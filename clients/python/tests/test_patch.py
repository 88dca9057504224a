"""Partial updates."""

from __future__ import annotations

from typing import Any

import pytest
from dev_cluster import Cluster
from proxy import Call, Reply, proxy, refuse_idempotency_keys

from dunlin import Options, Patch, errors

APPEND = [{"op": "add", "path": "/-", "value": 1}]


@pytest.mark.parametrize("prefix", ["", "strong/"])
def test_patch_returns_the_new_value_or_raises(db: Any, key: str, prefix: str) -> None:
    key = prefix + key
    with pytest.raises(errors.NotFound):
        db.patch(key, {})
    first = db.put(key, '{"a":1.10,"b":0}', ttl=600)
    entry = db.patch(key, {"b": None, "c": [1]}, only_if=first)
    assert (entry.text, entry.only.expires_at) == ('{"a":1.10,"c":[1]}', first.expires_at)
    with pytest.raises(errors.PatchTestFailed):
        db.patch(key, [{"op": "test", "path": "/a", "value": 2}])
    patches = [Patch(key, {}, only_if=first), Patch(key, '{"c": 2.50}', "none", entry)]
    stale, patched = db.batch(patches, return_exceptions=True)
    assert isinstance(stale, errors.PreconditionFailed)
    assert (patched.text, patched.only.expires_at) == ('{"a":1.10,"c":2.50}', None)


def test_patch_with_an_unknown_outcome_is_not_repeated(connect: Any, cluster: Cluster, key: str) -> None:
    def lose_response(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        return Reply(502) if call.method in ("PATCH", "POST") else reply

    key = "strong/" + key
    with proxy(refuse_idempotency_keys(cluster.urls[0], lose_response)) as front:
        db = connect(front.url, options=Options(repeat_writes=True))
        db.put(key, "[]")
        with pytest.raises(errors.OutcomeUnknown):
            db.patch(key, APPEND)
        with pytest.raises(errors.OutcomeUnknown):
            db.batch([Patch(key, APPEND)])
        with pytest.raises(errors.OutcomeUnknown):
            db.txn([], [Patch(key, APPEND)])
        assert db.get(key).json() == [1, 1, 1]
