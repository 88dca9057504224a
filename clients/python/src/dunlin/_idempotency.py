"""The `Idempotency-Key` header, with which a cluster applies a repeated write only once."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, field

from .values import check_type

REPEAT_SECONDS = 300.0
"""How long the client relies on an idempotency key. The cluster remembers it for at least twice as long."""

OUTCOME_STATUSES = frozenset({404, 409, 412, 422})
"""The errors that are the outcome of all attempts with one idempotency key. Other errors concern only one attempt."""

REFUSAL_SECONDS = 10.0
"""How long a refusal is remembered. An upgrade or a change of the namespace can end it."""

MAX_VALUE_BYTES = 1 << 20
"""The largest value that a write with an idempotency key can have."""

MAX_REFUSALS = 1024
"""The number of scopes whose refusal is remembered."""


@dataclass(frozen=True)
class IdempotencyKey:
    """The idempotency key of one call."""

    text: str
    is_automatic: bool = False
    """Whether the client has generated the key, and omits it if the cluster refuses the header."""
    scope: bytes | None = None
    """The key or prefix to which such a refusal applies."""
    created: float = field(default_factory=time.time)
    """Unlike the monotonic clock, this one also advances while the machine is suspended."""

    def __post_init__(self) -> None:
        check_type("idempotency_key", self.text, str, "str")

    def is_recent(self) -> bool:
        """Returns whether the cluster still remembers all attempts of the call."""
        return abs(time.time() - self.created) < REPEAT_SECONDS


class AutomaticKeys:
    """Generates idempotency keys. It remembers refusals, so that a busy convergent counter needs only one request."""

    def __init__(self) -> None:
        self._refused_until: dict[bytes, float] = {}

    def generate(self, scope: bytes | None) -> IdempotencyKey | None:
        """Returns a new key, unless the cluster has just refused one for `scope`."""
        if scope is not None and time.monotonic() < self._refused_until.get(scope, 0.0):
            return None
        # The prefix tells the node that no other request has this key, which saves a consensus round.
        return IdempotencyKey("auto:" + os.urandom(16).hex(), is_automatic=True, scope=scope)

    def refused(self, key: IdempotencyKey) -> None:
        """Records that the cluster has refused the header."""
        if len(self._refused_until) >= MAX_REFUSALS:
            self._refused_until.clear()
        if key.scope is not None:
            self._refused_until[key.scope] = time.monotonic() + REFUSAL_SECONDS
