"""Tells from `GET /cluster/namespaces` which keys are strong."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import unquote_to_bytes

MAX_AGE_SECONDS = 10.0
"""How long the client relies on a list of namespaces, unless a response contradicts it."""


class StrongKeys:
    """The prefixes of the strong namespaces. A race between threads causes at most another request."""

    def __init__(self) -> None:
        self._prefixes: tuple[bytes, ...] = ()
        self._expires_at = -math.inf

    def includes(self, key: bytes) -> bool | None:
        """Returns whether a key is strong, or `None` if the list must be fetched."""
        return key.startswith(self._prefixes) if time.monotonic() < self._expires_at else None

    def update(self, namespaces: Sequence[Mapping[str, Any]]) -> None:
        """Takes the list of a response."""
        strong = (each["prefix"] for each in namespaces if each.get("consistency") == "strong")
        self._prefixes = tuple(map(unquote_to_bytes, strong))
        self._expires_at = time.monotonic() + MAX_AGE_SECONDS

    def observe(self, key: bytes, *, is_strong: bool) -> None:
        """Takes the kind of a key from a response."""
        if key.startswith(self._prefixes) != is_strong:
            self.expire()

    def expire(self) -> None:
        """Makes the next write fetch the list."""
        self._expires_at = -math.inf
