"""Tests ranges, pages and generated keys."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from dev_cluster import Cluster
from proxy import Call, Reply, proxy

from dunlin import Client, Folder, Options, Put, errors


def test_options_hold_across_pages(db: Any, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dunlin._operations.PAGE_ITEMS", 2)
    keys = [key + name for name in ("a", "b/1", "b/2", "b\udcff/1", "c", "d/1")]
    db.batch([Put(name, "x") for name in keys])
    bounds = {"start": keys[1], "end": keys[5]}
    assert [one.key for one in db.list(key, **bounds)] == keys[1:5]
    assert [one.key for one in db.find("x", prefix=key, reverse=True, **bounds)] == keys[4:0:-1]
    assert [one.key for one in db.entries(key, reverse=True, limit=3)] == keys[:2:-1]
    assert not list(db.list(key, limit=0))
    assert (db.count(key), db.count(key, **bounds), db.count(key, limit=3), db.count(key, value="y")) == (6, 4, 3, 0)

    grouped = list(db.list(key, delimiter="/", reverse=True, limit=4))
    assert [one.key.removeprefix(key) for one in grouped] == ["d/", "c", "b\udcff/", "b/"]
    assert [isinstance(one, Folder) for one in grouped] == [True, False, True, True]

    first = db.page(key, end=keys[5], delimiter="/", limit=3)
    assert ([one.key for one in first.items], first.prefixes) == (keys[:1], [key + "b/", key + "b\udcff/"])
    last = db.page(key, end=keys[5], delimiter="/", limit=3, cursor=first.next)
    assert ([one.key for one in last.items], last.prefixes, last.next) == ([keys[4]], [], None)


def test_transaction_lists_its_generated_keys(cluster: Cluster, key: str) -> None:
    prefix = f"strong/{key}/"
    with Client(cluster.urls) as db:
        db.post("old", prefix=prefix)
        with db.transaction(exclusive=prefix):
            posted = db.post("new", prefix=prefix)
            assert [one.text for one in db.entries(prefix, reverse=True)] == ["new", "old"]
            assert db.count(prefix) == 2
        assert db.get(posted.key).text == "new"


def test_empty_page_is_followed_with_only_the_parameters_that_are_set(cluster: Cluster, key: str) -> None:
    sent = []

    def hide_first_page(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        if call.path.startswith("/kv?"):
            sent.append(dict(parse_qsl(urlsplit(call.path).query, keep_blank_values=True)))
            if len(sent) == 1:
                reply.body = json.dumps({**json.loads(reply.body), "items": []}).encode().ljust(len(reply.body))
        return reply

    with proxy(hide_first_page) as node, Client(node.url) as db:
        db.batch([Put(key + name, "") for name in "abc"])
        assert [one.key for one in db.list(key, start=key, limit=1)] == [key + "b"]
    assert [one.keys() - {"timeout", "prefix", "limit"} for one in sent] == [{"start"}, {"cursor"}]


def test_post_with_an_unknown_outcome_is_not_repeated(cluster: Cluster, key: str) -> None:
    def lose_response(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        return Reply(502) if call.method == "POST" else reply

    with proxy(lose_response) as node, Client(node.url, options=Options(repeat_writes=True)) as db:
        with pytest.raises(errors.OutcomeUnknown):
            db.post("once", prefix=key)
        assert db.count(key) == 1
