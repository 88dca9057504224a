"""A cached copy of the ring, which maps each key to the names of its primary replicas."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote_to_bytes

try:
    from xxhash import xxh3_64_intdigest

    HAS_KEY_HASH = True
except ImportError:
    HAS_KEY_HASH = False

REFRESH_SECONDS = 30.0
"""Minimum time between two requests for the ring."""

REFRESH_REQUESTS = 100
"""Single-key requests before each request for the ring. A client that sends fewer would not recover the cost."""


class Placement:
    """The primaries of each partition. A race between threads causes at most an extra or a later refresh."""

    def __init__(self) -> None:
        self._partitions: list[list[str]] = []
        self._rules: list[tuple[bytes, int]] = []
        self._requests = 0
        self._refreshed = -math.inf
        self.is_known = False

    def primaries(self, key: bytes) -> list[str]:
        """Returns the names of a key's primaries in preference order, or no names if the ring is unknown."""
        partitions = self._partitions
        # The top bits of the hash select the partition. The number of partitions is a power of two.
        return partitions[(xxh3_64_intdigest(self.partition_key(key)) * len(partitions)) >> 64] if partitions else []

    def primaries_of_prefix(self, prefix: bytes) -> list[str]:
        """Returns the primaries of all keys with a prefix, or no names unless they share a partition key."""
        return [] if self.partition_key(prefix) == prefix else self.primaries(prefix)

    def partition_key(self, key: bytes) -> bytes:
        """Returns the start of the key that selects its partition, which may be the whole key."""
        for prefix, segments in self._rules:
            if key.startswith(prefix):
                # Unless the prefix ends with a slash, a slash right after it ends no segment.
                start = len(prefix) if prefix.endswith(b"/") else len(prefix) + 1
                return key[:start] + b"/".join(key[start:].split(b"/")[:segments])
        return key

    def count_request(self) -> bool:
        """Counts a single-key request. Returns whether its sender should fetch the ring and call `update`."""
        if not HAS_KEY_HASH:
            return False
        self._requests += 1
        if self._requests <= REFRESH_REQUESTS or time.monotonic() < self._refreshed + REFRESH_SECONDS:
            return False
        self._requests, self._refreshed = 0, time.monotonic()
        return True

    def update(self, ring: Mapping[str, Any]) -> None:
        """Takes the body of `GET /cluster/ring`. Any other body, such as an error, leaves the placement unchanged."""
        try:
            self._partitions = [[str(name) for name in row["primaries"]] for row in ring["partitions"]]
            self.is_known = True
            rules = ring.get("partition_keys", [])
            self._rules = [(unquote_to_bytes(rule["prefix"]), rule["segments"]) for rule in rules]
        except (KeyError, TypeError):
            return
