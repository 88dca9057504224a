"""Tests the order of one client's calls on a key, and the calls that wait in its queue."""

import asyncio
import gc
import io
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from dev_cluster import TIMEOUT_SECONDS
from proxy import Reply, proxy

from dunlin import AsyncClient, Client, Delete, Entry, Get, Options, Put, errors


def is_data(call):
    return call.path.startswith(("/kv/", "/batch", "/txn"))


def run(cluster, work, intercept=lambda _: None, **arguments):
    """Calls `work` with a client whose requests for data first go to `intercept`."""

    async def main(url):
        async with AsyncClient(url, **arguments) as db:
            await asyncio.wait_for(work(db), TIMEOUT_SECONDS)

    with proxy(lambda call: (is_data(call) and intercept(call)) or call.forward(cluster.urls[0])) as front:
        asyncio.run(main(front.url))


async def read(db, key, way):
    """Returns the number that a key has, or `None`."""
    if way == "get_file":
        file = io.BytesIO()
        with suppress(errors.NotFound):
            await db.get_file(key, file)
        return int(file.getvalue()) if file.getvalue() else None
    entry = await db.get(key) if way == "get" else (await db.batch([Get(key)]))[0]
    return int(entry.text) if entry else None


def random_call(rng, db, key, before):
    """Returns a call, the key's number after it, and whether the call returns that number."""
    number, total = rng.randrange(1000), (before or 0) + 1
    calls = [
        (lambda: read(db, key, rng.choice(["get", "get", "get_file", "batch"])), before, True),
        (lambda: read(db, key, "get"), before, True),
        (lambda: db.put(key, str(number)), number, False),
        (lambda: db.with_options(w="quorum").put(key.encode(), str(number)), number, False),
        (lambda: db.put_file(key, io.BytesIO(b"%d" % number)), number, False),
        (lambda: db.batch([Delete(key), Put(key, str(number))]), number, False),
        (lambda: db.delete(key), None, False),
        (lambda: db.update(key, lambda values: str(1 + sum(int(each.text) for each in values))), total, False),
    ]
    if key.startswith("strong/"):
        calls.append((lambda: db.increment(key), total, False))
        calls.append((lambda: db.txn(then=[Put(key, str(number))]), number, False))
    call, after, is_read = rng.choice(calls)
    return call(), after, is_read


@pytest.mark.parametrize(("seed", "max_connections"), [(0, 100), (1, 100), (2, 2)])
def test_gathered_calls_have_the_results_of_sequential_ones(cluster, key, seed, max_connections):
    rng, delays = random.Random(seed), random.Random(seed)
    model = dict.fromkeys([key + "a", key + "b", key + "c", "strong/" + key], 0)

    async def work(db):
        # These reads keep all other calls waiting, so the canceled ones are never sent.
        await db.batch(Put(name, "0") for name in model)
        tasks = [(asyncio.create_task(read(db, name, "get")), 0, True) for name in model]
        canceled = []
        for name in rng.choices([*model], k=40):
            if rng.random() < 0.2:
                canceled.append(asyncio.create_task(db.put(name, "canceled")))
            call, model[name], is_read = random_call(rng, db, name, model[name])
            tasks.append((asyncio.create_task(call), model[name], is_read))
        tasks += [(asyncio.create_task(read(db, name, "get")), number, True) for name, number in model.items()]
        await asyncio.sleep(0)
        for task in canceled:
            task.cancel()
        await asyncio.gather(*(task for task, _, _ in tasks))
        reads = [(task.result(), expected) for task, expected, is_read in tasks if is_read]
        assert [found for found, _ in reads] == [expected for _, expected in reads]

    run(cluster, work, lambda _: time.sleep(delays.choice([0, 0, 0.03])), max_connections=max_connections)


@pytest.mark.parametrize("method", ["head", "increment"])
def test_consecutive_reads_or_increments_overlap(cluster, key, method):
    everyone = threading.Barrier(3, timeout=TIMEOUT_SECONDS)

    def meet(_):
        everyone.wait()

    async def work(db):
        await asyncio.gather(*(getattr(db, method)("strong/" + key) for _ in range(3)))

    run(cluster, work, meet)
    assert not everyone.broken


def test_later_calls_proceed_after_an_unknown_outcome_or_a_cancellation(cluster, key):
    has_arrived, is_over = threading.Event(), threading.Event()

    def lose(call):
        if call.body == b"held":
            has_arrived.set()
            is_over.wait()
        return Reply(502) if call.body in (b"lost", b"held") else None

    async def work(db):
        tasks = [asyncio.create_task(db.put(key, text)) for text in ("lost", "held", "last")]
        reader = asyncio.create_task(db.get(key))
        try:
            await asyncio.to_thread(has_arrived.wait, TIMEOUT_SECONDS)
            tasks[1].cancel()
            assert (await reader).text == "last"
        finally:
            is_over.set()
        assert isinstance(tasks[0].exception(), errors.OutcomeUnknown)

    run(cluster, work, lose)


@pytest.mark.parametrize("way", ["alone", "combined", "batch", "txn"])
def test_canceled_write_keeps_its_turn_until_its_response(cluster, key, way, monkeypatch):
    monkeypatch.setattr("dunlin._concurrency.MAX_ABANDONED_SECONDS", 2 * TIMEOUT_SECONDS, raising=False)
    has_arrived, may_pass, has_passed = threading.Event(), threading.Event(), threading.Event()
    key = "strong/" + key if way == "txn" else key
    puts = [Put(key + "/other", "old"), Put(key, "old")]

    def hold_first(call):
        if has_arrived.is_set():
            return None
        has_arrived.set()
        may_pass.wait()
        reply = call.forward(cluster.urls[0])
        has_passed.set()
        return reply

    async def work(db):
        calls = {
            "alone": lambda: db.put(key, "old"),
            "combined": lambda: asyncio.gather(*(db.put(put.key, put.value) for put in puts)),
            "batch": lambda: db.batch(puts),
            "txn": lambda: db.txn(then=puts),
        }
        old = asyncio.ensure_future(calls[way]())
        try:
            await asyncio.to_thread(has_arrived.wait, TIMEOUT_SECONDS)
            old.cancel()
            with pytest.raises(asyncio.CancelledError):
                await old
            new = asyncio.create_task(db.put(key, "new"))
            await asyncio.wait([new], timeout=0.3)
        finally:
            may_pass.set()
        await asyncio.gather(new, asyncio.to_thread(has_passed.wait, TIMEOUT_SECONDS))
        assert (await db.get(key)).text == "new"

    run(cluster, work, hold_first, options=Options(timeout=60))


@pytest.mark.parametrize("end", ["client", "loop"])
def test_canceled_write_without_a_response_ends_with_its_client_or_loop(cluster, key, end, caplog):
    has_arrived, is_over = threading.Event(), threading.Event()

    def freeze(call):
        if is_data(call):
            has_arrived.set()
            is_over.wait()
        return call.forward(cluster.urls[0])

    async def main(db):
        put = asyncio.create_task(db.put(key, ""))
        await asyncio.to_thread(has_arrived.wait, TIMEOUT_SECONDS)
        put.cancel()
        await asyncio.wait([put])
        if end == "client":
            await asyncio.wait_for(db.close(), TIMEOUT_SECONDS)
            assert asyncio.all_tasks() == {asyncio.current_task()}

    with proxy(freeze) as front:
        try:
            asyncio.run(main(AsyncClient(front.url, options=Options(timeout=60))))
            gc.collect()
        finally:
            is_over.set()
    assert not caplog.records


@pytest.mark.parametrize(("seed", "max_connections"), [(0, 100), (1, 2)])
def test_calls_with_several_keys_have_a_turn_on_each(cluster, key, seed, max_connections):
    rng, delays = random.Random(seed), random.Random(seed)
    model = dict.fromkeys(f"strong/{key}/{name}" for name in "abcd")

    async def check(call, expected):
        results = await call
        entries = [each for each in getattr(results, "results", results) if isinstance(each, Entry)]
        assert [entry.text if entry else None for entry in entries] == expected

    async def work(db):
        checks = []
        for text in map(str, range(30)):
            names = rng.sample([*model], rng.randint(1, 3))
            items = [rng.choice([Get(name), Get(name), Put(name, text), Delete(name)]) for name in names]
            expected = [model[item.key] for item in items if isinstance(item, Get)]
            model.update({item.key: getattr(item, "value", None) for item in items if not isinstance(item, Get)})
            checks.append(check(db.batch(items) if rng.random() < 0.5 else db.txn(then=items), expected))
        await asyncio.gather(*checks, check(db.batch(map(Get, model)), [*model.values()]))

    run(cluster, work, lambda _: time.sleep(delays.choice([0, 0, 0.03])), max_connections=max_connections)


def test_call_within_another_does_not_wait_for_it(cluster, key):
    async def work(db):
        await db.put(key, "old")
        async for piece in db.stream(key):
            await db.put(key, piece + b"er")
        inner = []
        await db.update(key, lambda values: inner.append(asyncio.create_task(db.get(key))) or values[0].text + "!")
        assert (await inner[0]).text == "older!"

    run(cluster, work, max_connections=1)
    with Client(cluster.urls, max_connections=1) as db, ThreadPoolExecutor(2) as pool:
        updating = pool.submit(db.update, key, lambda _: db.get(key).text + pool.submit(db.get, key).result().text)
        updating.result(TIMEOUT_SECONDS)
        assert db.get(key).text == "older!older!"


@pytest.mark.parametrize("callers", ["tasks", "threads"])
def test_frozen_node_affects_only_the_calls_in_flight(cluster, key, callers):
    keys, limit, is_over = [f"{key}/{number}" for number in range(60)], 4, threading.Event()

    def freeze(call):
        if is_data(call):
            is_over.wait()
            return Reply(502)
        return call.forward(cluster.urls[0])

    async def in_tasks(urls):
        async with AsyncClient(urls, max_connections=limit) as db:
            return await asyncio.gather(*(db.put(name, "") for name in keys), return_exceptions=True)

    def in_threads(urls):
        with Client(urls, max_connections=limit) as db, ThreadPoolExecutor(len(keys)) as pool:
            return [future.exception() for future in [pool.submit(db.put, name, "") for name in keys]]

    with ExitStack() as stack:
        # All URLs have a proxy, so that they are equally near.
        healthy = [lambda call: call.forward(cluster.urls[1]), lambda call: call.forward(cluster.urls[2])]
        urls = [stack.enter_context(proxy(respond)).url for respond in (freeze, *healthy)]
        stack.callback(is_over.set)
        results = asyncio.run(in_tasks(urls)) if callers == "tasks" else in_threads(urls)
    failures = [type(result) for result in results if isinstance(result, Exception)]
    assert failures == [errors.OutcomeUnknown] * len(failures)
    assert len(failures) <= limit


def test_calls_behind_a_failing_key_do_not_each_retry_anew(cluster, key):
    bodies = []

    def refuse(call):
        bodies.append(call.body)
        problem = json.dumps({"type": "urn:dunlin:problem:too_few_replicas", "code": "too_few_replicas"}).encode()
        return Reply(503, {"content-length": str(len(problem))}, problem)

    async def work(db):
        results = await asyncio.gather(*(db.put(key, str(number)) for number in range(5)), return_exceptions=True)
        assert {type(result) for result in results} == {errors.TooFewReplicas}

    run(cluster, work, refuse, options=Options(retry_for=0.3))
    assert [body for body in bodies if body != b"0"] == [b"1", b"2", b"3", b"4"]


def test_queue_empties_without_requests_while_all_nodes_are_silent(cluster, key, monkeypatch):
    monkeypatch.setattr("dunlin._delivery.OUTAGE_SECONDS", 0.5)
    sent, is_over = [], threading.Event()

    def freeze(call):
        sent.append(call)
        is_over.wait()

    async def work(db):
        try:
            results = await asyncio.gather(*(db.put(key, "") for _ in range(20)), return_exceptions=True)
        finally:
            is_over.set()
        assert [type(result) for result in results] == [errors.OutcomeUnknown] + [errors.Unreachable] * 19

    run(cluster, work, freeze, options=Options(retry_for=0.5))
    assert len(sent) == 1


def test_reads_are_not_repeated_at_a_busy_node(cluster, key):
    requests, is_free = [], threading.Lock()

    def one_at_a_time(call):
        requests.append(call)
        with is_free:
            time.sleep(0.5)
            return call.forward(cluster.urls[0])

    async def work(db):
        await asyncio.gather(*(db.get(f"{key}/{number}") for number in range(60)))

    run(cluster, work, one_at_a_time, options=Options(timeout=60))
    # Two single reads find out that the node is busy.
    assert len([call for call in requests if call.method == "GET"]) <= 2
