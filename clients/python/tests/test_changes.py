"""The history of a namespace in both clients, and the worker of its guide."""

from __future__ import annotations

import asyncio
import queue
import re
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import pytest
from dev_cluster import TIMEOUT_SECONDS, Cluster, wait_until
from proxy import Call, Reply, proxy
from test_watch import has_watcher

from dunlin import AsyncClient, Client, Delete, Put, errors

HISTORY: dict[str, Any] = {"consistency": "strong", "history_ms": 3_600_000}


def test_changes_have_their_values_and_resume_at_a_cursor(db: Any, key: str) -> None:
    prefix = f"{key}/"
    db.set_namespace(prefix, **HISTORY)
    first = db.put(prefix + "a", '{"n": 1}', metadata={"by": "ada"}, ttl=3600)
    [start] = db.change_pages(prefix, since="now")
    binary = prefix.encode() + b"\xff"
    db.txn(then=[Delete(prefix + "a"), Put(binary, b"\xfe")])
    db.put(binary, bytes((1 << 20) + 1))

    put, delete = db.changes(key=prefix + "a", page_size=1)
    assert (put.kind, put.revision, put.previous) == ("put", first.revision, None)
    assert (put.new.json(), put.new.metadata, put.new.expires_at) == ({"n": 1}, {"by": "ada"}, first.expires_at)
    assert (delete.kind, delete.new, delete.previous, delete.caller) == ("delete", None, put.new, "anonymous")
    small, large = db.changes(key=binary)
    assert (small.new.value, small.transaction) == (b"\xfe", delete.transaction)
    assert (large.new.truncated, large.new.size) == (True, (1 << 20) + 1)
    with pytest.raises(errors.ValueOmitted):
        _ = large.new.value
    assert (start.changes, start.lag_ms, delete.transaction_changes, put.touched) == ([], 0, 2, False)
    assert sum(len([*db.changes(prefix, shard=f"{index}/3")]) for index in range(3)) == 4
    with pytest.raises(errors.DunlinError, match="is not from the same prefix"):
        [*db.changes(prefix, cursor="A" * 100_000)]
    assert len([*db.changes(prefix, cursor=start.next, since="now", page_size=2)]) == 3
    since = put.time.astimezone(timezone(timedelta(hours=5)))
    assert [*db.changes(key=prefix + "a", since=since)] == [put, delete]
    assert [*db.changes(prefix, since=since + timedelta(hours=1))] == []

    with pytest.raises(errors.ConfirmationRequired):
        db.set_namespace(prefix, history_ms=None)
    db.set_namespace(prefix, history_ms=None, force=True)
    db.set_namespace(prefix, **HISTORY)
    with pytest.raises(errors.HistoryGone):
        [*db.changes(prefix, cursor=start.next, follow=True)]


def test_mistaken_selections_are_refused(db: Any) -> None:
    with pytest.raises(errors.NoHistory):
        [*db.changes("without-history/")]
    with pytest.raises(ValueError, match="either prefix or key"):
        [*db.changes("a/", key="a/1")]
    with pytest.raises(TypeError):
        [*db.changes(key=None)]
    with pytest.raises(ValueError, match="time zone"):
        [*db.changes("a/", since=datetime(2027, 1, 1))]


def test_follower_leaves_the_connections_to_others_and_survives_a_kill(own_cluster: Cluster) -> None:
    async def follow() -> None:
        async with AsyncClient(own_cluster.urls, max_connections=1) as db:
            await db.set_namespace("h/", **HISTORY)
            changes = db.changes("h/", since="now", follow=True)
            pending = asyncio.ensure_future(anext(changes))
            while not (waiting := [node for node, url in own_cluster.nodes.items() if has_watcher(url)]):
                await asyncio.sleep(0.05)
            await db.get("other")
            assert has_watcher(own_cluster.nodes[waiting[0]])
            own_cluster.kill(waiting[0])
            # This blocks the event loop, so the write precedes the follower's next request.
            with Client(own_cluster.urls) as writer:
                writer.put("h/a", "1")
            assert (await pending).key == "h/a"

    asyncio.run(asyncio.wait_for(follow(), TIMEOUT_SECONDS))


def test_workers_of_the_guide_handle_each_change_once_through_kills(own_cluster: Cluster) -> None:
    guide = (Path(__file__).parents[3] / "docs/guide/history.md").read_text()
    [recipe] = re.findall(r"```python\n(.*?)```", guide, re.DOTALL)
    commits: queue.Queue[tuple[Call, queue.Queue[Reply]]] = queue.Queue()
    expected: Counter[str] = Counter()
    url = own_cluster.urls[0]

    def hold_commits(call: Call) -> Reply:
        if not call.path.startswith("/txn") or b"increment" not in call.body:
            return call.forward(url)
        reply: queue.Queue[Reply] = queue.Queue()
        commits.put((call, reply))
        return reply.get(timeout=TIMEOUT_SECONDS)

    def start(urls: list[str]) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-c", recipe.replace("Client()", f"Client({urls!r})")]
        worker = cleanup.enter_context(subprocess.Popen(command))
        cleanup.callback(worker.kill)
        return worker

    def place_order(key: str) -> None:
        for state in ("placed", "paid", "shipped"):
            db.put(key, state)
            expected[state] += 1
        db.touch(key, 1000)

    def kill_at_commit() -> Call:
        place_order("orders/1")
        worker = start([gateway.url])
        call, reply = commits.get(timeout=TIMEOUT_SECONDS)
        worker.kill()
        worker.wait()
        reply.put(Reply(502))
        # This saves the time until the lock expires.
        for lock in db.entries("strong/report/lock/"):
            db.delete(lock.key)
        return call

    def counts() -> dict[str, int]:
        return {entry.key.rpartition("/")[2]: int(entry.text) for entry in db.entries("strong/report/count/")}

    with proxy(hold_commits) as gateway, ExitStack() as cleanup:
        db = cleanup.enter_context(Client(own_cluster.urls))
        db.set_namespace("orders/", **HISTORY)
        # One commit is lost, and one applies without a response.
        kill_at_commit()
        assert kill_at_commit().forward(url).status == 200
        assert counts() == expected
        # Two commits start at the same cursor, and both arrive late.
        earlier, later = kill_at_commit(), kill_at_commit()
        assert b'"succeeded":true' in earlier.forward(url).body
        assert b'"succeeded":false' in later.forward(url).body
        db.put(b"orders/\xff", b"\xfe")
        db.put("orders/large", bytes((1 << 20) + 1))
        expected["other"] = 2
        workers = [start(own_cluster.urls), start(own_cluster.urls)]
        wait_until(lambda: counts() == expected)
        for number in range(10):
            place_order(f"orders/{number}")
            if number == 5:
                own_cluster.kill("node1")
        wait_until(lambda: counts() == expected)
        assert [worker.poll() for worker in workers] == [None, None]
