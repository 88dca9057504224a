"""A TCP proxy for each node, which makes the node appear slow, frozen or dead."""

import asyncio
import base64
import json
import re
import socket
import threading
from collections.abc import Callable
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from urllib.parse import urlsplit

# As at a real node, a burst of connections must not overflow the queue.
BACKLOG = 1024
# The default timeout of a node.
LATE_SECONDS = 2
WRITE = re.compile(rb"(PUT|PATCH|DELETE) /(?!kv/companion)|POST /(txn|locks/|uploads/[^ ]*/complete)")
OVERLOAD = re.compile(rb'(HTTP/1\.1 |"status":)50[34]')
REQUEST = re.compile(rb"[A-Z]+ /\S* HTTP/1\.1\r\n")


@dataclass
class Trap:
    """Applies `fault` to the node that gets a write, `before` or `after` the node applies it."""

    fault: str
    when: str
    # The number of writes that pass first.
    skip: int = 0
    # The time after which a freeze ends by itself.
    seconds: float | None = None
    # Runs after the write, before the client notices the fault.
    action: Callable = lambda: None


class RecordingReader(asyncio.StreamReader):
    """Also records what arrives while nobody reads."""

    def __init__(self, record):
        super().__init__()
        self._record = record

    def feed_data(self, data):
        self._record.extend(data)
        super().feed_data(data)


def is_write(request):
    """Returns whether the start of a request shows a write, other than that of a companion."""
    if not request.startswith(b"POST /batch"):
        return WRITE.match(request)
    try:
        operations = json.loads(request.partition(b"\r\n\r\n")[2])["ops"]
    except ValueError:
        return False
    writes = [each for each in operations if each["op"] != "get"]
    keys = [each["key"].encode() if "key" in each else base64.b64decode(each["key_b64"]) for each in writes]
    return any(not key.startswith(b"companion") for key in keys)


def bound_socket(port):
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    listener.bind(("127.0.0.1", port))
    return listener


class Node:
    def __init__(self, network, url):
        self._network, self._target = network, urlsplit(url).port
        # This socket keeps the port while the node is dead. It refuses connections, because it does not listen.
        self.reservation = bound_socket(0)
        self._port = self.reservation.getsockname()[1]
        self.url = f"http://127.0.0.1:{self._port}"
        self._server, self._transports, self._running = None, set(), asyncio.Event()
        # The bytes that the client has sent on each connection.
        self.received = []
        # Returns the delay of the next piece of a request or response, in seconds.
        self.delay = None
        # How often the node itself has been late or has refused a request, as on a busy machine.
        self.overloads = 0

    async def heal(self):
        self._running.set()
        loop = asyncio.get_running_loop()
        if not self._server:
            self._server = await loop.create_server(self._accept, sock=bound_socket(self._port), backlog=BACKLOG)

    async def freeze(self):
        self._running.clear()

    async def kill(self):
        if self._server:
            self._server.close()
        self._server = None
        for transport in self._transports:
            transport.abort()
        self._running.set()
        # The sockets close in the next turn of the loop.
        await asyncio.sleep(0)

    async def _spring(self, trap):
        await getattr(self, trap.fault)()
        if trap.seconds is not None:
            asyncio.get_running_loop().call_later(trap.seconds, self._running.set)
        await self._running.wait()

    def _count_overload(self):
        self.overloads += 1

    def _accept(self):
        self.received.append(bytearray())
        return asyncio.StreamReaderProtocol(RecordingReader(self.received[-1]), self._serve)

    async def _serve(self, from_client, to_client):
        try:
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self._target)
        except ConnectionError:
            to_client.transport.abort()
            return
        transports = {to_client.transport, to_node.transport}
        self._transports |= transports
        network, traps, request, timers = self._network, [], bytearray(), []

        async def on_request(data):
            if REQUEST.match(data):
                request.clear()
                network.requests.append(data.partition(b"\r\n\r\n")[0].decode())
                if network.marked is None and network.mark and re.search(network.mark["mark"], network.requests[-1]):
                    network.marked = self
                    if network.mark.get("freeze"):
                        await self.freeze()
                        await self._running.wait()
            request.extend(data)
            if network.trap and is_write(request):
                network.trap.skip -= 1
                if network.trap.skip < 0:
                    traps.append(network.trap)
                    network.trap = None
                    if traps[0].when == "before":
                        await self._spring(traps.pop())
            if not timers:
                timers.append(asyncio.get_running_loop().call_later(LATE_SECONDS, self._count_overload))

        async def on_response(data):
            if OVERLOAD.search(data):
                self._count_overload()
            if traps:
                await asyncio.to_thread(traps[0].action)
                await self._spring(traps.pop())

        async def copy(reader, writer, inspect):
            with suppress(ConnectionError):
                while self._server and (data := await reader.read(1 << 16)):
                    if reader is from_node and timers:
                        timers.pop().cancel()
                    if self.delay:
                        await asyncio.sleep(self.delay())
                    await self._running.wait()
                    await inspect(data)
                    if writer.is_closing():
                        break
                    writer.write(data)
            writer.close()

        await asyncio.gather(copy(from_client, to_node, on_request), copy(from_node, to_client, on_response))
        self._transports -= transports
        if timers:
            timers.pop().cancel()


class Network:
    """`trap` is the `Trap` that waits for a write, if any. `requests` has the head of each request.

    `marked` is the first node that gets a request which matches the step `mark`.
    """

    def __init__(self, loop, urls):
        self._loop, self.trap, self.requests = loop, None, []
        self.mark = self.marked = None
        self.nodes = [Node(self, url) for url in urls]
        self.urls = [node.url for node in self.nodes]

    def apply(self, fault, numbers=None):
        for number, node in enumerate(self.nodes, start=1):
            if numbers is None or number in numbers or (node is self.marked and "marked" in numbers):
                asyncio.run_coroutine_threadsafe(getattr(node, fault)(), self._loop).result()


@contextmanager
def faulty_network(urls):
    loop, stopped = asyncio.new_event_loop(), asyncio.Event()

    async def serve():
        await stopped.wait()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    network = Network(loop, urls)
    try:
        network.apply("heal")
        yield network
    finally:
        network.apply("kill")
        loop.call_soon_threadsafe(stopped.set)
        thread.join()
        loop.close()
        for node in network.nodes:
            node.reservation.close()
