"""Divides the operations of a batch into requests that fit the server's limits."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

MAX_OPERATIONS = 1000
"""Operations per request, which is the server's maximum."""

BATCH_CONCURRENCY = 32
"""Number of batch operations that a node runs concurrently. Each such group adds one timeout."""

MAX_REQUEST_BYTES = 15 << 20
"""The estimated size of a request. The server's limit is 16 MiB."""

MAX_RESPONSE_BYTES = 16 << 20
"""The server's limit for the values in a response."""

Item = Mapping[str, Any]
"""An encoded operation."""


def stages(items: Sequence[Item]) -> list[list[int]]:
    """Returns the positions of the operations in groups, each of which must finish before the next one starts.

    A write comes in a later group than a read of its key, because that read may have to be repeated.
    """
    groups: list[list[int]] = []
    last: dict[str, tuple[int, bool]] = {}
    for index, item in enumerate(items):
        stage, was_read = last.get(item["key_b64"], (0, False))
        is_read = item["op"] == "get"
        if was_read and not is_read:
            stage += 1
        last[item["key_b64"]] = (stage, is_read)
        if stage == len(groups):
            groups.append([])
        groups[stage].append(index)
    return groups


class Parts:
    """Yields the positions of the operations of each request, with as many reads as probably fit into its response."""

    def __init__(self, items: Sequence[Item]) -> None:
        self._items = items
        self._pending: list[int] = []
        self._max_reads = MAX_OPERATIONS

    def __iter__(self) -> Iterator[list[int]]:
        for stage in stages(self._items):
            self._pending = stage[::-1]
            while self._pending:
                yield self._take()

    def answered(self, part: Sequence[int], omitted: Sequence[int], response_bytes: int) -> bool:
        """Schedules the reads that a response has omitted, unless it has omitted all. Returns whether it has."""
        served = sum(self._items[index]["op"] == "get" for index in part) - len(omitted)
        if omitted and served:
            self._max_reads = served
            self._pending += reversed(omitted)
        elif not omitted and response_bytes < MAX_RESPONSE_BYTES // 2:
            self._max_reads = min(2 * self._max_reads, MAX_OPERATIONS)
        return bool(omitted and served)

    def _take(self) -> list[int]:
        part: list[int] = []
        size = reads = 0
        while self._pending and len(part) < MAX_OPERATIONS:
            item = self._items[self._pending[-1]]
            size += _size(item)
            reads += item["op"] == "get"
            if part and (size > MAX_REQUEST_BYTES or reads > self._max_reads):
                break
            part.append(self._pending.pop())
        return part


def _size(item: Item) -> int:
    """Returns the approximate length of an operation as JSON, without copying its value."""
    return len(ascii({**item, "value_b64": ""})) * 2 + len(item.get("value_b64", ""))
