"""Tests one client across forks, threads, event loops, cancellations and signals."""

from __future__ import annotations

import asyncio
import gc
import itertools
import multiprocessing
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
from dev_cluster import TIMEOUT_SECONDS, Cluster
from proxy import Call, Reply, proxy

from dunlin import AsyncClient, Client, Options, Put, errors

ONCE = Options(retry_for=0.0)
KEYS = [f"sharing/{number}" for number in range(4)]

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


@pytest.fixture
def db(cluster: Cluster) -> Iterator[Client]:
    """A client with an open connection. Each of `KEYS` has its name as its value."""
    with Client(cluster.urls[0], options=ONCE, max_connections=1) as client:
        client.batch(Put(key, key) for key in KEYS)
        yield client


@contextmanager
def forked(work: Callable[[], object]) -> Iterator[None]:
    """Runs `work` in a child process during a block, and checks that it succeeds."""
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    try:
        yield
        child.join(TIMEOUT_SECONDS)
        assert child.exitcode == 0
    finally:
        child.kill()


@contextmanager
def handling(handler: Callable[..., object]) -> Iterator[None]:
    previous = signal.signal(signal.SIGUSR1, handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_processes_and_threads_get_their_own_responses(db: Client) -> None:
    cluster_id = db.cluster_id

    def read(key: str) -> None:
        assert db.cluster_id == cluster_id
        assert {db.get(key).text for _ in range(30)} == {key}

    def read_and_close(key: str) -> None:
        with db, ThreadPoolExecutor() as threads:
            threads.submit(read, key).result()

    # The first child inherits a request limit that is used up.
    with db._sessions.current()._requests, forked(lambda: read_and_close(KEYS[0])):
        read(KEYS[1])
    with forked(lambda: read_and_close(KEYS[0])), ThreadPoolExecutor() as pool:
        [*pool.map(read, KEYS[1:])]


def test_child_leaves_transaction_and_lock_to_its_parent(db: Client, key: str) -> None:
    key = "strong/" + key
    locking = db.lock(key + "/lock", ttl=600)
    transaction = db.transaction()

    def end_blocks() -> None:
        with pytest.raises(RuntimeError, match="parent"):
            db.put(key, "child")
        with pytest.raises(RuntimeError, match="parent"):
            transaction.__exit__(None, None, None)
        with pytest.raises(errors.LockLost):
            locking.__exit__(None, None, None)
        assert not db.get(key)

    def exit_process() -> None:
        for block in (transaction, locking):
            assert not block.__exit__(SystemExit, SystemExit(), None)

    with locking, transaction, forked(end_blocks), forked(exit_process):
        db.put(key, "parent")
    assert db.get(key).text == "parent"


def test_watch_continues_in_parent_and_child(db: Client, key: str) -> None:
    with closing(db.watch(key)) as events:
        assert next(events).type == "synced"
        with forked(lambda: next(event for event in events if event.key == key)):
            db.put(key, "value")
        db.put(key + "/last", "value")
        assert next(event.key for event in events if event.type == "put") == key


def test_asyncio_client_serves_several_loops_and_processes(db: Client, cluster: Cluster) -> None:
    client = AsyncClient(cluster.urls[0], options=ONCE, max_connections=1)

    async def read() -> None:
        assert [entry.text for entry in await asyncio.gather(*map(client.get, KEYS))] == KEYS

    async def read_and_close() -> None:
        async with client:
            await read()

    asyncio.run(read())
    with ThreadPoolExecutor() as pool:
        [*pool.map(lambda _: asyncio.run(read()), range(3))]
    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(read())
        with forked(lambda: asyncio.run(read_and_close())):
            loop.run_until_complete(read())
        loop.run_until_complete(read_and_close())


@pytest.mark.parametrize("seed", [0, 1])
def test_resources_return_however_clients_and_loops_are_dropped(cluster: Cluster, key: str, seed: int) -> None:
    # A name needs the resolver's threads.
    urls = ",".join(cluster.urls).replace("127.0.0.1", "localhost", 1)
    command = [sys.executable, str(Path(__file__).with_name("resource_programs.py")), urls, str(seed), key]
    result = subprocess.run(command, capture_output=True, text=True, timeout=2 * TIMEOUT_SECONDS)
    assert result.returncode == 0, result.stderr


def test_cancellation_ends_only_its_own_request(db: Client, cluster: Cluster) -> None:
    async def run() -> None:
        async with AsyncClient(cluster.urls[0], options=ONCE, max_connections=1) as client:
            for steps in range(40):
                # The first cancellation closes the open connection, so the second request has to connect.
                for _ in range(2):
                    task = asyncio.create_task(client.get(KEYS[0]))
                    for _ in range(steps):
                        await asyncio.sleep(0)
                    is_cancelled = task.cancel()
                    await asyncio.wait([task])
                    assert task.cancelled() == is_cancelled
                assert (await client.get(KEYS[1])).text == KEYS[1]

    asyncio.run(run())
    gc.collect()


def test_signal_handler_can_use_the_client_and_raise_at_any_point(db: Client) -> None:
    visited: set[object] = set()

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        point = (frame.f_code, frame.f_lineno, event)
        if point not in visited and frame.f_globals.get("__name__", "").startswith(("dunlin", "httpcore", "threading")):
            visited.add(point)
            assert db.get(KEYS[2]).text == KEYS[2]
            raise KeyboardInterrupt

    def run() -> None:
        known = -1
        while known < len(visited):
            known = len(visited)
            with suppress(KeyboardInterrupt):
                sys.setprofile(interrupt)
                assert db.get(KEYS[0]).text == KEYS[0]
            sys.setprofile(None)
            assert db.get(KEYS[1]).text == KEYS[1]
        assert known > 100

    # In a child process, a deadlock is a timeout.
    with forked(run):
        pass


def test_exception_of_a_signal_handler_reaches_the_caller_and_frees_the_lock(cluster: Cluster, key: str) -> None:
    main_thread = threading.get_ident()
    writes = itertools.count()

    def time_out(*_: Any) -> None:
        raise TimeoutError("alarm")

    def interrupt_first_write(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        if call.method == "POST" and next(writes) == 0:
            signal.pthread_kill(main_thread, signal.SIGUSR1)
        return reply

    with handling(time_out), proxy(interrupt_first_write) as front, Client(front.url, options=ONCE) as db:
        with pytest.raises(TimeoutError, match="alarm"), db.lock("strong/" + key, ttl=600):
            pass
        assert not db.get("strong/" + key)


@pytest.mark.parametrize("arguments", ["kept", "converted", "deleted"])
def test_signal_handler_is_not_part_of_the_interrupted_transaction(db: Client, key: str, arguments: str) -> None:
    def stop(number: int, frame: object) -> None:
        if arguments == "converted":
            number = signal.Signals(number)
        elif arguments == "deleted":
            del number, frame
        db.put(f"strong/{key}/status", "stopped")
        raise SystemExit

    with handling(stop), suppress(SystemExit), db.transaction():
        db.put(f"strong/{key}/work", "half")
        signal.raise_signal(signal.SIGUSR1)
    assert [entry.text for entry in db.entries(f"strong/{key}/")] == ["stopped"]


def test_interrupted_rollback_prevents_the_commit(db: Client, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def run() -> None:
        with suppress(SystemExit), db.transaction():
            db.put("strong/" + key, "half")
            monkeypatch.setattr("dunlin._strong.Transaction.discard", lambda *_: sys.exit())
            raise KeyError

    with pytest.raises(errors.TransactionNotFound, match="nested block"):
        db.transact(run)
    assert not db.get("strong/" + key)
