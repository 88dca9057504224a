"""Tests the connections of both clients against servers that behave unusually."""

import asyncio
import gc
import io
import os
import socket
import subprocess
import sys
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from dev_cluster import TIMEOUT_SECONDS
from proxy import proxy

from dunlin import AsyncClient, Options, _large, errors
from dunlin._http import Reply

HEAD = b"HTTP/1.1 200 OK\r\ndunlin-cluster: " + b"7" * 32 + b"\r\n"
PLAIN = HEAD + b"content-length: 2\r\n\r\nok"


@contextmanager
def server(response):
    """Closes each connection after one response, without announcing that. Releases the semaphore each time."""
    closed, is_over = threading.Semaphore(0), threading.Event()

    def serve():
        while not is_over.is_set():
            with listener.accept()[0] as connection:
                request = connection.recv(1 << 16)
                if request:
                    connection.sendall(PLAIN if b"/livez" in request else response)
            closed.release()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}", closed
        finally:
            is_over.set()
            socket.create_connection(listener.getsockname()).close()
            thread.join()


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 103 Early Hints\r\ndunlin-meta-a: b\r\n\r\n" + PLAIN,
        HEAD + b"Transfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\ndunlin-meta-a: b\r\n\r\n",
    ],
)
def test_interim_responses_and_trailers_are_ignored(connect, response):
    with server(response) as (url, _):
        only = connect(url).get("k").only
    assert (only.text, only.metadata) == ("ok", {})


def test_response_leaves_nothing_for_the_next_one_of_its_connection():
    chunked = HEAD + b"transfer-encoding: chunked\r\n\r\n2\r\nno\r\n0\r\ndunlin-meta-a: b\r\n\r\n"
    reply = Reply()
    for first, is_head in [(chunked, False), (HEAD + b"content-length: 9\r\n\r\n", True)]:
        for response in (first, PLAIN):
            reply.expect("HEAD" if is_head and response is first else "GET")
            reply.feed(response)
            body = reply.take()
            assert (reply.is_complete, reply.keeps_connection) == (True, True)
        assert (body, [*reply.headers]) == (b"ok", ["dunlin-cluster", "content-length"])


@pytest.mark.parametrize("response", [b"SSH-2.0\r\n", HEAD, HEAD + b"content-length: 3\r\n\r\nok"])
def test_invalid_or_incomplete_response_is_an_error(connect, response):
    with server(response) as (url, _), pytest.raises(errors.OutcomeUnknown):
        connect(url, options=Options(retry_for=0)).get("k")


def test_connection_that_the_server_has_closed_is_not_used(connect):
    with server(PLAIN) as (url, closed):
        db = connect(url)
        db.get("k")
        while closed.acquire(timeout=0.2):
            pass
        assert db.with_options(retry_for=0).get("k").text == "ok"


def test_write_whose_reused_connection_breaks_is_not_sent_again(connect):
    writes = []

    def serve(connection):
        with connection:
            while request := connection.recv(1 << 16):
                if request.startswith((b"PUT", b"DELETE")):
                    writes.append(request)
                    return
                connection.sendall(HEAD + b"content-length: 2\r\n\r\n{}")

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        db = connect(f"http://127.0.0.1:{listener.getsockname()[1]}")
        for count, write in enumerate([lambda: db.put("k", ""), lambda: db.delete("k")], start=1):
            threads.submit(lambda: serve(listener.accept()[0]))
            with pytest.raises(errors.OutcomeUnknown):
                write()
            listener.setblocking(False)
            with pytest.raises(BlockingIOError):
                listener.accept()
            listener.setblocking(True)
            assert len(writes) == count


def test_asyncio_waits_for_a_slow_name_server_and_tries_each_address(cluster, key, monkeypatch):
    def resolve(_, port, *arguments):
        time.sleep(2.2)
        # The nodes do not listen on the first address.
        return [found for host in ("127.0.0.2", "127.0.0.1") for found in lookup(host, port, *arguments)]

    async def run():
        is_over = threading.Event()
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, is_over.wait)
        try:
            async with AsyncClient(cluster.urls[0].replace("127.0.0.1", "localhost")) as db:
                return await asyncio.wait_for(db.put(key, ""), TIMEOUT_SECONDS)
        finally:
            is_over.set()

    lookup = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    assert asyncio.run(run()).created


def test_only_the_asyncio_client_imports_aiohttp_and_a_child_leaves_its_connections_open(cluster):
    script = """if True:
        import asyncio, os, sys, dunlin
        dunlin.Client(sys.argv[1]).get("k")
        assert "aiohttp" not in sys.modules
        db, loop = dunlin.AsyncClient(sys.argv[1], options=dunlin.Options(retry_for=0)), asyncio.new_event_loop()
        loop.run_until_complete(db.put("forked", ""))
        if os.fork() == 0:
            sys.exit()
        os.wait()
        loop.run_until_complete(db.put("forked", ""))
        loop.run_until_complete(db.close())
    """
    command = [sys.executable, "-c", script, cluster.urls[0]]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert (result.returncode, result.stderr) == (0, "")


def test_client_that_is_never_closed_logs_nothing(cluster):
    script = """if True:
        import asyncio, gc, sys, dunlin
        async def drop():
            await dunlin.AsyncClient(sys.argv[1]).get("k")
            gc.collect()
            await asyncio.sleep(0)
        asyncio.run(drop())
        loop = asyncio.new_event_loop()
        loop.run_until_complete(dunlin.AsyncClient(sys.argv[1]).get("k"))
        loop.close()
        gc.collect()
        db = dunlin.AsyncClient(sys.argv[1])
        asyncio.new_event_loop().run_until_complete(db.get("k"))
    """
    command = [sys.executable, "-c", script, cluster.urls[0]]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert (result.returncode, result.stderr) == (0, "")


def test_calls_wait_for_a_connection_while_the_cluster_serves_others(cluster, key):
    def slowly(call):
        time.sleep(0.1)
        return call.forward(cluster.urls[0])

    async def run(url):
        # The last call waits for longer than one attempt may take.
        async with AsyncClient(url, max_connections=1, options=Options(retry_for=0)) as db:
            return await asyncio.gather(*(db.get(key) for _ in range(35)))

    with proxy(slowly) as front:
        assert not any(asyncio.run(run(front.url)))


def test_upload_holds_few_parts_without_the_garbage_collector(db, key, monkeypatch):
    part = 1 << 19
    monkeypatch.setattr(_large, "PART_BYTES", part)
    file = io.BytesIO(os.urandom(16 * part))
    gc.disable()
    tracemalloc.start()
    try:
        db.put_file(key, file)
        assert tracemalloc.get_traced_memory()[1] < 6 * part
    finally:
        tracemalloc.stop()
        gc.enable()


def test_greenlets_get_their_own_responses(cluster, key):
    script = """if True:
        from gevent import monkey; monkey.patch_all()
        import sys, gevent, dunlin
        db = dunlin.Client(sys.argv[1])
        def work(key):
            db.put(key, key)
            return all(db.get(key).text == key for _ in range(5))
        # The watch never ends, so the others finish only if its socket yields.
        watcher = gevent.spawn(lambda: [*db.watch(sys.argv[2] + "-idle")])
        workers = [gevent.spawn(work, f"{sys.argv[2]}/{number}") for number in range(8)]
        assert all(worker.get() for worker in workers) and not watcher.dead
    """
    subprocess.run([sys.executable, "-c", script, ",".join(cluster.urls), key], check=True, timeout=TIMEOUT_SECONDS)
