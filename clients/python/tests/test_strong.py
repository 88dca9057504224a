"""Tests transactions and locks against a real cluster."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import io
import json
import signal
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import anyio
import pytest
from dev_cluster import TIMEOUT_SECONDS, Cluster, wait_until
from proxy import Call, Reply, proxy, refuse_idempotency_keys

from dunlin import AsyncClient, Client, Compare, Condition, Entry, Get, Increment, Options, Put, Touch, errors


@pytest.fixture
def key() -> str:
    """A unique strong key."""
    return f"strong/{uuid.uuid4()}"


@pytest.fixture
def db(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.urls) as client:
        yield client


@pytest.fixture
def other(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.urls) as client:
        yield client


def test_exception_discards_its_block_and_the_blocks_within(db: Client, other: Client, key: str) -> None:
    with db.transaction():
        db.put(key, "outer")
        with suppress(KeyError), db.transaction():
            db.put(key, "middle")
            with db.transaction():
                db.put(key, "inner")
            raise KeyError
        assert db.get(key).text == "outer"
        assert not other.get(key)
    assert other.get(key).text == "outer"
    with suppress(KeyError), db.transaction():
        db.delete(key)
        raise KeyError
    assert db.get(key).text == "outer"


def test_transact_runs_again_after_a_conflict(db: Client, other: Client, key: str) -> None:
    seen: list[str] = []

    def append() -> None:
        seen.append(db.get(key).text)
        if len(seen) == 1:
            other.put(key, "changed")
        db.put(key, seen[-1] + "!")

    first = db.put(key, "first").revision
    db.transact(append)
    entry = db.get(key)
    assert (seen, entry.text) == (["first", "changed"], "changed!")
    assert first is not None
    assert entry.revision is not None
    assert entry.revision > first


def test_lock_excludes_others_and_has_increasing_revisions(db: Client, key: str) -> None:
    events: list[int] = []

    def hold(_: int) -> None:
        with db.lock(key, ttl=60) as lock:
            events.append(lock.revision)
            with pytest.raises(errors.LockHeld), db.lock(key, wait=0):
                pass
            events.append(lock.revision)

    with ThreadPoolExecutor(3) as pool:
        [*pool.map(hold, range(3))]
    assert events == sorted(events)
    assert len(set(events)) == 3


def test_second_lock_of_the_holder_fails_at_once(db: Client, cluster: Cluster, key: str) -> None:
    async def nest() -> None:
        async with AsyncClient(cluster.urls) as client, client.lock(key):
            with pytest.raises(errors.LockHeld, match="not reentrant"):
                async with client.with_options(timeout=5).lock(key.encode()):
                    pass

    asyncio.run(asyncio.wait_for(nest(), TIMEOUT_SECONDS))
    for _ in range(2):
        with db.lock(key) as lock, db.lock(key + "/other"):
            with pytest.raises(errors.LockHeld, match="not reentrant"), db.lock(key, wait=TIMEOUT_SECONDS):
                pass
            with Client(cluster.urls) as new, pytest.raises(errors.LockHeld, match="not reentrant"):
                new.lock(key, wait=TIMEOUT_SECONDS).__enter__()
            assert listed_lock(db, key).revision == lock.revision


def test_other_callers_wait_for_a_lock_even_if_they_share_a_thread_or_a_context(db: Client, key: str) -> None:
    def take(holder: str) -> None:
        with pytest.raises(errors.LockHeld, match=holder), db.lock(key, wait=0.05):
            pass

    # A thread pool runs the dependencies of several FastAPI requests in one thread, each in its own context.
    other_request = copy_context()
    with db.lock(key), ThreadPoolExecutor(1) as pool:
        other_request.run(take, "another client")
        pool.submit(copy_context().run, take, "started this one").result()


def test_task_of_the_holder_waits_and_is_told_who_holds_the_lock(cluster: Cluster, key: str) -> None:
    async def take(client: AsyncClient, wait: float) -> None:
        async with client.lock(key, wait=wait):
            pass

    async def nest() -> None:
        async with AsyncClient(cluster.urls) as client:
            async with client.lock(key):
                patient = asyncio.create_task(take(client, TIMEOUT_SECONDS))
                with pytest.raises(errors.LockHeld, match="has started this one"):
                    await asyncio.create_task(take(client, 0.05))
            await patient

    asyncio.run(nest())


def test_deleted_lock_is_lost_and_eventual_key_is_refused(db: Client, key: str) -> None:
    def lose() -> None:
        with db.lock(key, ttl=1) as lock:
            db.delete(key)
            wait_until(lambda: lock.lost)

    with pytest.raises(errors.LockLost):
        lose()
    with pytest.raises(errors.NotStrong), db.lock("eventual"):
        pass


def test_tasks_of_the_asyncio_client_have_separate_transactions(cluster: Cluster, key: str) -> None:
    async def run() -> str:
        async with AsyncClient(cluster.urls) as db:

            async def increment() -> None:
                await db.put(key, str(int((await db.get(key)).text) + 1))

            await db.put(key, "0")
            async with db.lock(key + "/lock", ttl=60):
                await asyncio.gather(*(db.transact(increment) for _ in range(4)))
            return (await db.get(key)).text

    assert asyncio.run(run()) == "4"


def test_error_from_inconsistent_reads_does_not_reach_the_caller(db: Client, other: Client, key: str) -> None:
    def follow_pointer() -> str:
        target = db.get(key).text
        other.put(key, key + "/new")
        return db.get(target).text

    db.put(key, key + "/old")
    with pytest.raises(errors.TransactionConflict), db.transaction():
        follow_pointer()
    db.put(key, key + "/old")
    db.put(key + "/new", "value")
    assert db.transact(follow_pointer) == "value"


def test_read_only_transaction_finishes_although_its_keys_always_change(db: Client, other: Client, key: str) -> None:
    def audit() -> int:
        db.get(key)
        db.batch([Get(key + "/batch")])
        other.increment(key + "/batch")
        return other.increment(key)

    assert db.transact(audit) == 2


def test_increment_and_touch(db: Client, key: str) -> None:
    with pytest.raises(errors.NotFound):
        db.touch(key, 60)
    assert db.increment(key, -5, ttl=600) == -5
    created = db.head(key).expires_at
    assert db.batch([Increment(key, 7), Touch(key, 6000)])[0] == 2
    assert created is not None
    assert db.head(key).expires_at not in (None, created)
    assert db.transact(lambda: db.increment(key)) == 3
    with pytest.raises(errors.NotIncrementable):
        db.increment(key, 2**63 - 1)
    assert db.get(key).text == "3"


def listed_lock(db: Client, key: str) -> Entry:
    return next(entry for entry in db.entries(key) if entry.key == key)


def count_waiters(db: Client, key: str) -> int:
    if len(key) > 1011:
        key = key[:967] + base64.urlsafe_b64encode(hashlib.sha256(key.encode()).digest()).decode()
    queue = db.get(key + "#dunlin-queue")
    return len(json.loads(queue.text)) if queue else 0


def test_lock_skips_a_crashed_waiter(cluster: Cluster, db: Client, key: str) -> None:
    with db.lock(key):
        body = json.dumps({"key": key, "holder": "crashed", "wait": "100ms", "keep_place": True}).encode()
        request = Request(cluster.urls[0] + "/locks/acquire", body, {"Content-Type": "application/json"})
        with pytest.raises(HTTPError, match="409"):
            build_opener(ProxyHandler({})).open(request)
    # The entry expires after 3.5 seconds, and its queue after five.
    time.sleep(3.7)
    with db.lock(key, wait=0):
        assert count_waiters(db, key) == 0


def test_waiters_are_served_in_order_and_do_not_block_renewals(cluster: Cluster, other: Client, key: str) -> None:
    key = key.ljust(1024, "k")
    order: list[int] = []

    async def wait(db: AsyncClient, number: int) -> None:
        async with db.lock(key, ttl=60):
            order.append(number)

    async def run() -> None:
        tasks: list[asyncio.Task[None]] = []
        async with AsyncClient(cluster.urls, max_connections=1) as db:
            async with db.lock(key, ttl=1) as lock:
                for number in range(5):
                    tasks.append(asyncio.create_task(wait(db, number)))
                    await asyncio.to_thread(wait_until, lambda: count_waiters(other, key) == len(tasks))
                expiry = listed_lock(other, key).only.expires_at
                await asyncio.to_thread(wait_until, lambda: listed_lock(other, key).only.expires_at != expiry)
                assert listed_lock(other, key).revision == lock.revision
            await asyncio.gather(wait(db, 5), *tasks)

    asyncio.run(run())
    assert order == [*range(6)]
    assert not [*other.list(key.rstrip("k"))]


def test_waiters_beyond_the_limit_poll(cluster: Cluster, other: Client, key: str, monkeypatch: Any) -> None:
    monkeypatch.setattr("dunlin._lock.MAX_WAITING_REQUESTS", 1)

    async def take(db: AsyncClient, name: str, wait: float | None = None) -> None:
        async with db.lock(name, wait=wait):
            pass

    async def run() -> None:
        async with AsyncClient(cluster.urls) as db:
            async with db.lock(key):
                queued = asyncio.create_task(take(db, key))
                await asyncio.to_thread(wait_until, lambda: count_waiters(other, key) == 1)
                async with db.lock(key + "/inner"):
                    polling = asyncio.create_task(take(db, key + "/inner"))
                    with pytest.raises(errors.LockHeld, match="another client"):
                        await asyncio.create_task(take(db, key + "/inner", wait=0.2))
                    assert count_waiters(other, key + "/inner") == 0
                await polling
            await queued

    asyncio.run(run())


def test_lock_and_transaction_survive_a_frozen_node(own_cluster: Cluster, key: str) -> None:
    frozen: list[str] = []

    def freeze_own_node(db: Client) -> int:
        if not frozen and (transaction := db._operations.transaction.get()):
            frozen.extend(name for name, url in own_cluster.nodes.items() if url == transaction.url)
            own_cluster.kill(frozen[0], signal.SIGSTOP)
        return db.increment(key)

    try:
        with Client(own_cluster.urls, options=Options(retry_for=60.0)) as db, db.lock(key + "/lock", ttl=1) as lock:
            lease_end = time.monotonic() + lock._lease
            assert db.transact(lambda: freeze_own_node(db)) == 1
            wait_until(lambda: time.monotonic() > lease_end + 1)
    finally:
        own_cluster.kill(frozen[0], signal.SIGCONT)


def test_commit_stays_unknown_if_its_repeat_is_not_found(cluster: Cluster, other: Client, key: str) -> None:
    commits: list[Reply] = []

    def forget_commit(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        if "/commit" not in call.path:
            return reply
        commits.append(reply)
        if len(commits) == 2:
            headers = {"dunlin-cluster": reply.headers["dunlin-cluster"]}
            return Reply(404, headers, b'{"code": "transaction_not_found"}')
        return Reply(502) if len(commits) == 1 else reply

    old_node = refuse_idempotency_keys(cluster.urls[0], forget_commit)
    with proxy(old_node) as front, Client(front.url) as db, pytest.raises(errors.OutcomeUnknown):
        db.transact(lambda: db.increment(key))
    assert other.get(key).text == "1"


@pytest.mark.parametrize("default", [{"r": 1}, {"r": 2}, {"w": 2}, {"w": "quorum"}, {"sloppy": False}])
def test_default_quorum_affects_only_eventual_keys(cluster: Cluster, key: str, default: dict[str, Any]) -> None:
    with Client(cluster.urls, options=Options(**default)) as db:
        db.put(key, "0")
        db.put_file(key, io.BytesIO(b"1"))
        assert (db.get(key).text, db.head(key).size, [*db.stream(key)]) == ("1", 1, [b"1"])
        assert [entry.text for entry in db.entries(key)] == ["1"]
        assert [found.key for found in db.find("1", prefix=key)] == [key]
        results: Any = db.batch([Put(key, "5"), Put("eventual/" + key, ""), Increment(key), Get(key)])
        assert (results[2], results[3].text) == (6, "6")
        assert results[1].acks >= 2
        with db.lock(key + "/lock", ttl=60), db.transaction():
            for _ in range(2):
                db.update(key, lambda values: values[0].text + "0")
        assert db.increment(key) == 601
        db.delete(key)
        assert db.txn(then=[Put(key, "")])
        assert db.delete_prefix(key) == 1


def test_listing_of_strong_keys_ignores_a_low_read_quorum(cluster: Cluster, key: str) -> None:
    paths = []

    def record(call: Call) -> Reply:
        paths.append(call.path)
        return call.forward(cluster.urls[0])

    with proxy(record) as front, Client(front.url, options=Options(r=1)) as db:
        for prefix, has_quorum in ((key, False), ("eventual/" + key, True)):
            db.put(prefix, "")
            db.count(prefix)
            assert paths[-1].endswith("&r=1") == has_quorum


@pytest.mark.parametrize("quorum", ["all", 3])
def test_quorum_above_a_majority_is_refused(db: Client, key: str, quorum: int | str) -> None:
    db.put(key, "0")
    writer, reader = db.with_options(w=quorum), db.with_options(r=quorum)
    for write in (
        lambda: writer.put(key, "1"),
        lambda: writer.post("1", prefix=key),
        lambda: writer.put_file(key, io.BytesIO(b"1")),
        lambda: writer.update(key, lambda _: "1"),
        lambda: writer.increment(key),
        lambda: writer.touch(key, 0.001),
        lambda: writer.delete(key),
        lambda: writer.delete_prefix(key),
        lambda: writer.txn(then=[Put(key, "1")]),
        lambda: writer.transact(lambda: writer.put(key, "1")),
        lambda: writer.transact(lambda: writer.batch([Put(key, "1")])),
    ):
        with pytest.raises(errors.ParameterInvalid, match=r"2 of 3 replicas.*with_options\(w=None\)"):
            write()
    for read in (
        lambda: reader.get(key),
        lambda: reader.head(key),
        lambda: reader.txn(then=[Get(key)]),
        lambda: reader.transact(lambda: reader.get(key)),
    ):
        with pytest.raises(errors.ParameterInvalid, match=r"with_options\(r=None\)"):
            read()
    results: Any = writer.batch([Put(key, "1"), Put("eventual/" + key, ""), Get(key)], return_exceptions=True)
    assert isinstance(results[0], errors.ParameterInvalid)
    assert (results[1].acks, results[2].text) == (3, "0")
    with writer.lock(key + "/lock"):
        assert writer.get(key).text == "0"
    with pytest.raises(errors.NotStrong):
        writer.txn(then=[Put("eventual/" + key, "")])


def test_all_replicas_of_a_single_node_are_its_majority(dunlin_client: Client) -> None:
    assert dunlin_client.with_options(w="all").put("strong/a", "").acks == 1
    with pytest.raises(errors.ParameterInvalid, match="1 of 1 replicas"):
        dunlin_client.with_options(w=2).put("strong/a", "")


def test_txn_is_repeated_only_if_it_cannot_write_twice(cluster: Cluster, other: Client, key: str) -> None:
    bodies = []

    def lose_first_response(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        if call.method != "POST":
            return reply
        bodies.append(call.body)
        return Reply(502) if bodies.count(call.body) == 1 else reply

    other.put(key, "0")
    options = Options(repeat_writes=True)
    old_node = refuse_idempotency_keys(cluster.urls[0], lose_first_response)
    with proxy(old_node) as front, Client(front.url, options=options) as db:
        with pytest.raises(errors.OutcomeUnknown):
            db.txn([Compare(key, exists=True)], [Increment(key)])
        with pytest.raises(errors.OutcomeUnknown):
            db.txn([Compare(key, value="1")], [Put(key, "2")], [Put(key, "refused")])
        with pytest.raises(errors.OutcomeUnknown, match="comparison is false"):
            db.txn([Compare(key + "/marker", exists=False)], [Put(key + "/marker", ""), Increment(key)])
    assert other.get(key).text == "3"


def test_client_of_a_transaction_belongs_to_it_in_other_threads(db: Client, key: str) -> None:
    with ThreadPoolExecutor(1) as pool:
        with suppress(KeyError), db.transaction() as tx:
            pool.submit(tx.put, key, "discarded").result()
            pool.submit(tx.transact, lambda: tx.put(key, "nested")).result()
            assert not pool.submit(db.get, key).result()
            with tx.lock(key + "/lock", ttl=60):
                assert pool.submit(listed_lock, db, key + "/lock").result()
            raise KeyError
        with pytest.raises(errors.TransactionNotFound):
            tx.put(key, "late")
    assert not db.get(key)


def test_rollback_beside_a_write_of_another_thread_prevents_the_commit(db: Client, key: str) -> None:
    def run(*, is_within: bool) -> None:
        with ThreadPoolExecutor(1) as pool, db.transaction() as outer:
            db.put(key, "outer")
            with suppress(KeyError), db.transaction() as inner:
                pool.submit((inner if is_within else outer).put, key, "thread").result()
                raise KeyError

    with pytest.raises(errors.TransactionNotFound, match="one at a time"):
        run(is_within=False)
    assert not db.get(key)
    run(is_within=True)
    assert db.get(key).text == "outer"


def test_synchronous_lock_and_transaction_refuse_a_coroutine_function(db: Client, key: str) -> None:
    async def view() -> None:
        pass

    protectors: list[Any] = [db.lock(key), db.transaction(), db.transact]
    for protect in protectors:
        with pytest.raises(TypeError, match="the function"):
            protect(view)
    assert db.lock(key, ttl=60)(listed_lock)(db, key)
    for read in (db.get, db.head):
        with pytest.raises(errors.KeyIsLock, match="is a held lock"):
            db.lock(key, ttl=60)(read)(key)


def test_write_after_the_rollback_of_its_block_is_refused(db: Client, key: str) -> None:
    with ThreadPoolExecutor(1) as pool, db.transaction():
        db.put(key, "outer")
        with suppress(KeyError), db.transaction() as inner:
            raise KeyError
        with pytest.raises(errors.TransactionNotFound, match="discarded"):
            pool.submit(inner.put, key, "late").result()
    assert db.get(key).text == "outer"


def test_write_that_a_rollback_overtakes_prevents_the_commit(cluster: Cluster, other: Client, key: str) -> None:
    steps = []

    def delay_put(call: Call) -> Reply:
        if call.method == "PUT":
            steps.append("sent")
            wait_until(lambda: "rolled back" in steps)
        return call.forward(cluster.urls[0])

    def run(db: Client) -> None:
        with db.transaction(), ThreadPoolExecutor(1) as pool:
            with suppress(KeyError), db.transaction() as inner:
                pool.submit(inner.put, key, "late")
                wait_until(lambda: "sent" in steps)
                raise KeyError
            steps.append("rolled back")

    with proxy(delay_put) as front, Client(front.url) as db, pytest.raises(errors.TransactionNotFound):
        run(db)
    assert not other.get(key)


def test_write_with_an_unknown_outcome_prevents_the_commit(cluster: Cluster, other: Client, key: str) -> None:
    puts = []

    def lose_response(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        if call.method != "PUT":
            return reply
        puts.append(call)
        return Reply(502)

    with (
        proxy(lose_response) as front,
        Client(front.url) as db,
        pytest.raises(errors.TransactionNotFound, match="a write"),
        db.transaction(),
        suppress(errors.OutcomeUnknown),
    ):
        db.with_options(repeat_writes=True).put(key, "unknown")
    assert len(puts) == 1
    assert not other.get(key)


def test_failed_operation_of_a_batch_discards_the_transaction(db: Client, key: str) -> None:
    with pytest.raises(errors.NotIncrementable), db.transaction():
        db.batch([Put(key, "text"), Increment(key)])
    with db.transaction():
        [result] = db.batch([Put(key, "", only_if=Condition.PRESENT)])
    assert isinstance(result, errors.PreconditionFailed)


def test_protected_function_must_not_return_a_generator(db: Client, key: str) -> None:
    with pytest.raises(TypeError, match="generator"):
        db.transact(lambda: db.entries(key))
    with pytest.raises(TypeError, match="generator"):
        db.lock(key, ttl=60)(lambda: db.entries(key))()


def test_unused_transaction_that_ends_in_another_context_warns(db: Client) -> None:
    block = db.transaction()
    copy_context().run(block.__enter__)
    with pytest.warns(RuntimeWarning, match="as tx"):
        block.__exit__(None, None, None)


def test_cancel_scope_ends_a_lock_and_a_transaction(cluster: Cluster, key: str) -> None:
    async def run() -> None:
        async with AsyncClient(cluster.urls) as db:
            with anyio.CancelScope() as scope:
                async with db.lock(f"{key}/lock", ttl=600), db.transaction(exclusive=f"{key}/data/", ttl=300):
                    scope.cancel()
                    await anyio.sleep_forever()
            async with db.lock(f"{key}/lock", ttl=600, wait=60):
                await db.transact(lambda: db.put(f"{key}/data/a", "writable"))

    asyncio.run(run())


@pytest.mark.parametrize("wait", [0, None])
def test_lock_refuses_a_key_with_data(db: Client, key: str, wait: int | None) -> None:
    db.put(key, "data")
    with pytest.raises(errors.WrongType, match="separate key"), db.lock(key, ttl=0.5, wait=wait):
        pass
    assert [entry.text for entry in db.entries(key)] == ["data"]
