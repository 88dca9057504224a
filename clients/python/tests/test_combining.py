"""Tests the batches that concurrent calls of the asyncio client share."""

import asyncio
import threading
from dataclasses import replace

import pytest
from dev_cluster import TIMEOUT_SECONDS
from proxy import Reply, proxy

from dunlin import AsyncClient, Client, Condition, Options, errors


def run(cluster, work, intercept=lambda _: None, **options):
    """Calls `work` with a client that has made a write, and a list of its further requests for keys."""
    calls = []

    def respond(call):
        if call.path.startswith(("/kv", "/batch")):
            calls.append(call)
        return intercept(call) or call.forward(cluster.urls[0])

    async def main(url):
        async with AsyncClient(url, options=Options(**options)) as db:
            await db.put("first", "")
            calls.clear()
            await asyncio.wait_for(work(db, calls), TIMEOUT_SECONDS)

    with proxy(respond) as front:
        asyncio.run(main(front.url))


def test_calls_share_a_request_and_have_the_results_of_single_calls(cluster, key):
    keys = [f"{key}/text", f"{key}/".encode() + b"\xff", f"{key}/absent", f"strong/{key}", f"{key}/text"]
    attributes = {"ttl": 600, "metadata": {"Team": "red"}, "headers": {"Content-Language": "nb"}}

    async def work(db, calls):
        writes = (
            db.put(keys[0], "é", **attributes),
            db.put(keys[1], b"\xff"),
            db.delete(keys[2]),
            db.put("k" * 2000, ""),
        )
        put, _, _, refused = await asyncio.gather(*writes, return_exceptions=True)
        assert [call.method for call in calls] == ["POST"]
        assert (put.created, put.acks >= 2, type(refused)) == (True, True, errors.KeyTooLong)
        await db.put(keys[3], "strong")
        calls.clear()
        together = await asyncio.gather(*map(db.get, keys))
        assert calls[0].body.count(b'"get"') == 4
        for entry, name in zip(together, keys, strict=True):
            # One state of a key can have several tokens.
            assert replace(await db.get(name), context=entry.context) == entry
        assert (together[0].only.metadata, together[0].only.expires_at) == ({"team": "red"}, put.expires_at)
        await db.put(keys[0], "next", only_if=together[0])

    run(cluster, work)


def test_siblings_and_large_values_are_read_whole(cluster, key):
    with Client(cluster.urls) as db:
        db.put(key + "/large", bytes(1_100_000))
        seen = db.put(key, "")
        for text in "ab":
            db.put(key, text, context=seen)

    async def work(db, _):
        large, conflict = await asyncio.gather(db.get(key + "/large"), db.get(key))
        assert (len(large.value), len(conflict.siblings)) == (1_100_000, 2)

    run(cluster, work)


def test_large_values_idempotency_keys_and_other_options_get_their_own_requests(cluster, key):
    async def work(db, calls):
        await asyncio.gather(
            *(db.put(key + name, bytes(100_000)) for name in "ab"),
            db.put("strong/" + key, ""),
            db.put(key + "c", "", only_if=Condition.ABSENT),
            db.delete(key + "d", idempotency_key=key),
            db.with_options(w="all").put(key + "e", ""),
            db.put(key + "f", ""),
        )
        assert all(call.path.startswith("/kv/") for call in calls)

    run(cluster, work)


def test_slow_key_holds_up_no_other_read(cluster, key):
    is_over = threading.Event()

    def hold(call):
        if "slow" in call.path or b"slow" in call.body:
            is_over.wait()

    async def work(db, _):
        slow = asyncio.create_task(db.get("slow"))
        try:
            assert not any(await asyncio.gather(db.get(key + "a"), db.get(key + "b")))
            assert not slow.done()
        finally:
            is_over.set()
        assert not await slow

    run(cluster, work, hold, timeout=60)


def test_cancellation_ends_only_its_own_call(cluster, key):
    async def work(db, _):
        for turns in range(1, 8):
            tasks = [asyncio.create_task(db.put(f"{key}/{turns}/{number}", "")) for number in range(3)]
            for _ in range(turns):
                await asyncio.sleep(0)
            is_canceled = tasks[0].cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            assert tasks[0].cancelled() == is_canceled
            assert all(result.created for result in results[1:])
        assert not await db.get(f"{key}/1/0")

    run(cluster, work)


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("max_connections", [1, 100])
def test_calls_that_have_started_finish_after_close(cluster, key, count, max_connections):
    async def main(turns):
        async with AsyncClient(cluster.urls[0], max_connections=max_connections) as db:
            seen = await db.put(key, "", context=await db.get(key))
            for text in "ab":
                await db.put(key, text, context=seen)
            tasks = [asyncio.create_task(db.get(key)) for _ in range(count)]
            for _ in range(turns):
                await asyncio.sleep(0)
        # A read of siblings is repeated after its batch.
        assert [len(entry.siblings) for entry in await asyncio.gather(*tasks)] == [2] * count

    for turns in (1, 2, 4):
        asyncio.run(main(turns))


@pytest.mark.parametrize(("status", "methods"), [(413, ["POST", "PUT", "PUT"]), (502, ["POST"])])
def test_writes_are_sent_alone_only_if_their_batch_was_refused(cluster, key, status, methods):
    async def work(db, calls):
        results = await asyncio.gather(db.put(key + "a", ""), db.put(key + "b", ""), return_exceptions=True)
        assert [call.method for call in calls] == methods
        assert {isinstance(result, errors.OutcomeUnknown) for result in results} == {status == 502}

    run(cluster, work, lambda call: Reply(status) if call.method == "POST" else None)
