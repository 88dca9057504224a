"""Watches: the request, the parsing of the event stream, and the choice of the next node, without I/O."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any, Literal
from urllib.parse import quote

from ._delivery import Nodes, Options, Request, Response, Steps, deliver
from ._process import RANDOM
from ._translation import entry_of_item, key_of, listed
from .values import Entry, Listed, key_bytes

MAX_SILENCE_SECONDS = 15.0
"""A node that has sent nothing for this long counts as failed. It sends a heartbeat at least every 10 seconds."""

RECONNECT_SECONDS = 0.1
"""Mean pause before a watch reconnects. It is random, so that the watchers of a node do not all arrive at once."""

Prefixes = str | bytes | Iterable[str | bytes]
"""One prefix, or several."""


def prefix_list(prefix: Prefixes) -> list[bytes]:
    """Returns the bytes of each prefix. Raises `ValueError` if there is none."""
    prefixes = [prefix] if isinstance(prefix, str | bytes) else list(prefix)
    if not prefixes:
        raise ValueError('at least one prefix is required: "" matches all keys')
    return [key_bytes(each) for each in prefixes]


@dataclass(frozen=True)
class Event:
    """An instruction for the caller's copy of the watched keys."""

    type: Literal["put", "delete", "synced", "disconnected", "reset"]
    """`synced`: the copy is up to date. `disconnected`: it may be stale until the next `synced`.
    `reset`: clear the copy; all existing keys follow."""
    cursor: str
    """Pass it as `after` to resume the watch behind this event."""
    key: str = ""
    """The key of a put or delete."""
    listed: Listed | None = None
    """The metadata of a put."""
    entry: Entry | None = None
    """The values of a put, unless the watch omits them."""


class Watch:
    """One watch across its connections."""

    def __init__(
        self, nodes: Nodes, options: Options, prefix: Prefixes, values: bool, initial: bool, after: str | None
    ) -> None:
        self._nodes, self._options, self._cursor = nodes, options, after or ""
        flags = f"values={str(values).lower()}&initial={str(initial).lower()}"
        query = "&".join(f"prefix={quote(each, safe='')}" for each in prefix_list(prefix))
        self._path = f"/watch?{query}&{flags}"
        self._received = bytearray()
        self._pause = 0.0
        self._has_events = False

    def connect(self) -> Steps[Response]:
        """Opens a stream behind the last complete event. After the first one, it retries without a time limit."""
        request = Request("GET", self._path, MAX_SILENCE_SECONDS, {"last-event-id": self._cursor}, is_stream=True)
        request.is_queued = False
        response = yield from deliver(request, self._nodes, self._options, self._pause)
        self._options = replace(self._options, retry_for=float("inf"))
        self._pause = RECONNECT_SECONDS * RANDOM.uniform(0.5, 1.5)
        self._received.clear()
        self._has_events = False
        return response

    def disconnection(self, url: str) -> Event | None:
        """Leaves a node. Returns the event for the end of its stream, unless that had no events."""
        self._nodes.failed(url)
        return Event("disconnected", self._cursor) if self._has_events else None

    def receive(self, chunk: bytes) -> list[Event]:
        """Returns the events that a part of the stream completes."""
        start = max(0, len(self._received) - 1)
        self._received += chunk
        end = self._received.rfind(b"\n\n", start)
        if end < 0:
            return []
        blocks = self._received[:end].decode().split("\n\n")
        del self._received[: end + 2]
        events = [event for block in blocks if (event := self._parse(block))]
        self._has_events |= bool(events)
        return events

    def _parse(self, block: str) -> Event | None:
        # `splitlines` would also split at characters such as U+2028, which JSON does not escape.
        fields = {name: text for name, _, text in (line.partition(": ") for line in block.split("\n"))}
        self._cursor = fields.get("id", self._cursor)
        item: dict[str, Any] = json.loads(fields.get("data", "{}"))
        match fields.get("event"):
            case "put":
                entry = entry_of_item(item) if "context" in item else None
                return Event("put", self._cursor, key_of(item), listed(item), entry)
            case "delete":
                return Event("delete", self._cursor, key_of(item))
            case "synced":
                return Event("synced", self._cursor)
            case "reset":
                return Event("reset", self._cursor)
        return None
