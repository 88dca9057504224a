"""Node selection and retry logic, without I/O.

`deliver` is a generator that yields attempts and receives their outcomes. Both clients drive it.
"""

from __future__ import annotations

import itertools
import json
import random
import time
from collections.abc import Generator, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias, TypeVar

from . import errors

T = TypeVar("T")

DEPRIORITIZE_SECONDS = 2.0
"""How long a failed node is tried last. This is about the time that a restart or failure detection takes."""

INITIAL_BACKOFF_SECONDS = 0.05
"""Initial backoff after all nodes have failed. It doubles each round, and a longer `Retry-After` overrides it."""

MAX_BACKOFF_SECONDS = 1.0
"""Maximum backoff."""


@dataclass(frozen=True)
class Options:
    """Request options. `None` selects the server's default."""

    r: int | str | None = None
    """Read quorum: a number, "one", "quorum" or "all"."""
    w: int | str | None = None
    """Write quorum: a number, "one", "quorum" or "all"."""
    sloppy: bool | None = None
    """Whether fallback nodes may replace unreachable replicas."""
    timeout: float = 2.0
    """Server-side timeout of one attempt in seconds, at most 60."""
    retry_for: float = 10.0
    """Seconds after which no new attempt starts. 0 disables retries."""
    repeat_writes: bool = False
    """Retries writes whose outcome is unknown. Such a write may be applied twice and overwrite a newer value."""


@dataclass(frozen=True)
class Request:
    """An HTTP request that can be sent to any node."""

    method: str
    path: str
    """The percent-encoded path and query."""
    timeout: float
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    results: frozenset[int] = frozenset({200})
    """The statuses that count as success."""
    writes: bool = False
    """Whether the request can modify data."""


@dataclass(frozen=True)
class Response:
    """An HTTP response. Header names are lowercase."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> dict[str, Any]:
        """Returns the body as a JSON object, or an empty one if it is not an object."""
        try:
            members = json.loads(self.body)
        except ValueError:
            return {}
        return members if isinstance(members, dict) else {}


@dataclass(frozen=True)
class ConnectionFailure:
    """A request that got no response."""

    sent: bool
    """Whether the request may have reached the node."""
    reason: str = ""


@dataclass(frozen=True)
class Attempt:
    """An instruction to send `request` to `url` after `after` seconds."""

    url: str
    request: Request
    after: float


Outcome: TypeAlias = Response | ConnectionFailure
Steps: TypeAlias = Generator[Attempt, Outcome, T]


class Nodes:
    """Round-robin selection of nodes. Nodes that failed recently come last."""

    def __init__(self, urls: Iterable[str]) -> None:
        self._urls = [url.rstrip("/") for url in urls]
        if not self._urls:
            raise ValueError("a client needs the URL of at least one node")
        self._counter = itertools.count(random.randrange(len(self._urls)))
        self._failed: dict[str, float] = {}

    def ordered(self) -> list[str]:
        """Returns all node URLs in the order in which to try them."""
        first = next(self._counter) % len(self._urls)
        since = time.monotonic() - DEPRIORITIZE_SECONDS
        return sorted(self._urls[first:] + self._urls[:first], key=lambda url: self._failed.get(url, since) > since)

    def failed(self, url: str) -> None:
        """Moves a node to the end of the order temporarily."""
        self._failed[url] = time.monotonic()


def deliver(request: Request, nodes: Nodes, options: Options, after: float = 0.0) -> Steps[Response]:
    """Tries the nodes in order until one succeeds, and raises the last error otherwise.

    A write is retried only if it certainly had no effect, or if `repeat_writes` is set. The first attempt starts
    after `after` seconds.
    """
    last_start = time.monotonic() + options.retry_for
    backoff, in_doubt = INITIAL_BACKOFF_SECONDS, False
    while True:
        retry_after = 0.0
        for url in nodes.ordered():
            outcome = yield Attempt(url, request, after)
            after = 0.0
            if isinstance(outcome, Response) and outcome.status in request.results:
                return outcome
            failure = _failure(outcome, url)
            in_doubt |= request.writes and isinstance(failure, errors.OutcomeUnknown)
            if not _is_retryable(failure, request, options) or time.monotonic() >= last_start:
                raise _final_error(failure, in_doubt)
            nodes.failed(url)
            retry_after = max(retry_after, _retry_after(outcome))
        if isinstance(failure, errors.DiskFull):
            raise _final_error(failure, in_doubt)
        # Jitter keeps clients from retrying in lockstep.
        after = max(retry_after, backoff) * random.uniform(1.0, 1.5)
        backoff = min(2 * backoff, MAX_BACKOFF_SECONDS)


def _failure(outcome: Outcome, url: str) -> errors.DunlinError:
    if isinstance(outcome, Response):
        return errors.from_answer(outcome.status, outcome.json())
    if outcome.sent:
        return errors.OutcomeUnknown(f"{url} did not respond to the request: {outcome.reason}")
    return errors.Unreachable(f"{url} is unreachable: {outcome.reason}")


def _is_retryable(failure: errors.DunlinError, request: Request, options: Options) -> bool:
    if isinstance(failure, errors.OutcomeUnknown):
        return options.repeat_writes or not request.writes
    return isinstance(failure, errors.Unavailable | errors.DiskFull)


def _final_error(failure: errors.DunlinError, in_doubt: bool) -> errors.DunlinError:
    """Returns the error to raise. After an attempt with an unknown outcome, the overall outcome is unknown too."""
    if not in_doubt or isinstance(failure, errors.OutcomeUnknown):
        return failure
    detail = f"an earlier attempt may have been applied; the last one failed: {failure}"
    return errors.OutcomeUnknown(detail, status=failure.status, members=failure.members)


def _retry_after(outcome: Outcome) -> float:
    text = outcome.headers.get("retry-after", "") if isinstance(outcome, Response) else ""
    return float(text) if text.isdecimal() else 0.0
