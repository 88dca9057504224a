"""Watches in both clients."""

from __future__ import annotations

import asyncio
import urllib.request
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest
from dev_cluster import Cluster

from dunlin import AsyncClient, Client, Event, Options, errors

Open = Callable[..., Iterator[Event]]


@pytest.fixture(params=["sync", "async"])
def watch(request: pytest.FixtureRequest) -> Iterator[Open]:
    """Provides a function that opens a watch with the synchronous and the asyncio client in turn."""

    def events(urls: list[str], *args: Any, **named: Any) -> Generator[Event, None, None]:
        options = named.pop("options", None)
        if request.param == "sync":
            with Client(urls, options=options) as db:
                yield from db.watch(*args, **named)
            return
        with closing(asyncio.new_event_loop()) as loop:
            client = AsyncClient(urls, options=options)
            stream = client.watch(*args, **named)
            try:
                while True:
                    yield loop.run_until_complete(anext(stream))
            finally:
                loop.run_until_complete(stream.aclose())
                loop.run_until_complete(client.close())
                loop.run_until_complete(loop.shutdown_asyncgens())

    # The garbage collector could otherwise close a watch while the event loop of a later test is running.
    with ExitStack() as watches:
        yield lambda *args, **named: watches.enter_context(closing(events(*args, **named)))


def until(events: Iterator[Event], kind: str, key: str = "") -> Event:
    return next(event for event in events if (event.type, event.key) == (kind, key))


def has_watcher(url: str) -> bool:
    with urllib.request.urlopen(url + "/metrics") as response:
        return b"\ndunlin_watchers 1\n" in response.read()


def test_watch_resumes_after_a_cursor_and_after_a_kill(watch: Open, own_cluster: Cluster) -> None:
    urls = own_cluster.urls
    with Client(urls, options=Options(repeat_writes=True)) as db:
        db.put("w/old", "a\u2028b\n\nc")
        first = watch(urls, "w/", initial=True)
        entry = until(first, "put", "w/old").entry
        assert entry is not None
        assert entry.text == "a\u2028b\n\nc"
        cursor = until(first, "synced").cursor
        db.delete("w/old")
        own_cluster.kill(next(node for node, url in own_cluster.nodes.items() if has_watcher(url)))
        db.put("w/new", "1")
        until(first, "put", "w/new")
        second = watch(urls, "w/", values=False, after=cursor)
        until(second, "delete", "w/old")
        db.put("w/last", "1")
        assert until(second, "put", "w/last").entry is None


def test_watch_raises_errors_of_its_first_connection(watch: Open, cluster: Cluster) -> None:
    with pytest.raises(errors.DunlinError, match="Last-Event-ID"):
        next(watch(cluster.urls, after="garbage"))
    with pytest.raises(errors.Unreachable):
        next(watch(["http://127.0.0.1:1"], options=Options(retry_for=0)))


def test_visitor_watches_several_prefixes_with_a_scoped_token(cluster: Cluster) -> None:
    with Client(cluster.urls) as backend:
        token = backend.create_scoped_token("visitor/", role="write", ttl=3600, subject="ada", history=True)
    with Client(cluster.urls, token=token) as db:
        for name in "abc":
            db.put(f"visitor/{name}", "v")
        with closing(db.watch(["visitor/c", b"visitor/a"], initial=True)) as events:
            assert {next(events).key, next(events).key} == {"visitor/a", "visitor/c"}
        with pytest.raises(errors.Forbidden):
            next(db.watch(["visitor/a", "other/"]))
        with pytest.raises(ValueError, match="at least one prefix"):
            next(db.watch([]))


def test_scoped_token_for_a_key_reaches_no_longer_key(cluster: Cluster) -> None:
    with Client(cluster.urls) as backend:
        token = backend.create_scoped_token(key=b"invoice/\xff", role="write", ttl=3600)
        with pytest.raises(ValueError, match="either a prefix or a key"):
            backend.create_scoped_token("invoice/", key="invoice/1", role="read", ttl=3600)
        with pytest.raises(ValueError, match="all keys"):
            backend.create_scoped_token("", role="read", ttl=3600)
    with Client(cluster.urls, token=token) as db:
        db.put(b"invoice/\xff", "v")
        assert db.get(b"invoice/\xff").text == "v"
        with pytest.raises(errors.Forbidden):
            db.get(b"invoice/\xff0")
