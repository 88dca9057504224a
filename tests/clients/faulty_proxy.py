"""A TCP proxy for each node, which makes the node appear frozen or dead."""

import asyncio
import base64
import json
import re
import socket
import threading
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

WRITE = re.compile(rb"(PUT|PATCH|DELETE) /(?!kv/companion)|POST /(txn|locks/|uploads/[^ ]*/complete)")
REQUEST = re.compile(rb"[A-Z]+ /\S* HTTP/1\.1\r\n")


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

    async def heal(self):
        self._running.set()
        self._server = self._server or await asyncio.start_server(self._serve, sock=bound_socket(self._port))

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

    async def _serve(self, from_client, to_client):
        from_node, to_node = await asyncio.open_connection("127.0.0.1", self._target)
        transports = {to_client.transport, to_node.transport}
        self._transports |= transports
        network, traps, request = self._network, [], bytearray()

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
                traps.append(network.trap)
                network.trap = None
                if traps[0].when == "before":
                    await self.kill()

        async def on_response(_):
            if traps:
                await asyncio.to_thread(traps[0].action)
                await self.kill()

        async def copy(reader, writer, inspect):
            with suppress(ConnectionError):
                while self._server and (data := await reader.read(1 << 16)):
                    await self._running.wait()
                    await inspect(data)
                    if writer.is_closing():
                        break
                    writer.write(data)
            writer.close()

        await asyncio.gather(copy(from_client, to_node, on_request), copy(from_node, to_client, on_response))
        self._transports -= transports


class Network:
    """`trap` kills the node that gets the next write. `requests` has the head of each request.

    `marked` is the first node that gets a request which matches the step `mark`.
    """

    def __init__(self, loop, urls):
        self._loop, self.trap, self.requests = loop, None, []
        self.mark = self.marked = None
        self.nodes = [Node(self, url) for url in urls]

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
