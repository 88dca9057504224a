"""Convergent counters."""

from __future__ import annotations

from typing import Any

import httpx
import pytest
from dev_cluster import Cluster
from proxy import Call, Reply, proxy

from dunlin import Client, Increment, Options, errors


@pytest.fixture
def counter(cluster: Cluster, key: str) -> str:
    """A unique key in a counter namespace."""
    with httpx.Client(base_url=cluster.urls[0], trust_env=False, timeout=60) as http:
        http.put("/admin/namespaces/counters/", json={"type": "counter"}).raise_for_status()
    return f"counters/{key}"


def test_increment_uses_the_quorums_of_the_client(db: Any, counter: str) -> None:
    db = db.with_options(w="all")
    assert db.increment(counter, 5) == 5
    assert db.batch([Increment(counter, -2)]) == [3]
    assert db.with_options(w="quorum").increment(f"strong/{counter}") == 1
    with pytest.raises(errors.InvalidRequest):
        db.with_options(w=9).increment(counter)
    with pytest.raises(errors.WrongType):
        db.put(counter, "7")
    assert db.get(counter).text == "3"


def test_increment_with_an_unknown_outcome_is_not_repeated(cluster: Cluster, counter: str) -> None:
    def lose_response(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        return Reply(502) if call.method == "POST" and reply.status == 200 else reply

    with proxy(lose_response) as node, Client(node.url, options=Options(repeat_writes=True)) as db:
        with pytest.raises(errors.OutcomeUnknown):
            db.increment(counter)
        with pytest.raises(errors.OutcomeUnknown):
            db.batch([Increment(counter)])
        assert db.get(counter).text == "2"
