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
from ._placement import Placement

T = TypeVar("T")

DEPRIORITIZE_SECONDS = 2.0
"""How long a failed node is tried last. This is about the time that a restart or failure detection takes."""

INITIAL_BACKOFF_SECONDS = 0.05
"""Initial backoff after all nodes have failed. It doubles each round, and a longer `Retry-After` overrides it."""

MAX_BACKOFF_SECONDS = 1.0
"""Maximum backoff."""

RING_SECONDS = 1.0
"""Timeout for fetching the ring. The request that triggered the refresh waits for it."""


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
    key: bytes | None = None
    """The key to route by, for single-key requests."""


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
    """Selects among the user's URLs: a key's primaries first, then round-robin. Nodes that failed recently come last.

    The `Dunlin-Node` header of each response shows which node a URL leads to, so no other address is ever used.
    """

    def __init__(self, urls: Iterable[str]) -> None:
        self._urls = [url.rstrip("/") for url in urls]
        if not self._urls:
            raise ValueError("a client needs the URL of at least one node")
        self._counter = itertools.count(random.randrange(len(self._urls)))
        self._failed: dict[str, float] = {}
        self._names: dict[str, str] = {}
        self._placement = Placement()

    def ordered(self, request: Request | None = None) -> list[str]:
        """Returns all node URLs in the order in which to try them."""
        first = next(self._counter) % len(self._urls)
        urls = self._urls[first:] + self._urls[:first]
        # A URL that has never responded keeps its turn, because otherwise its name would remain unknown.
        if request is not None and request.key is not None and urls[0] in self._names:
            primaries = self._placement.primaries(request.key)
            # Any primary can serve a read, but the others forward conditional and strong writes to the first one.
            if not request.writes:
                primaries = random.sample(primaries, len(primaries))
            ranks = {name: rank for rank, name in enumerate(primaries)}
            urls.sort(key=lambda url: ranks.get(self._names.get(url, ""), len(ranks)))
        since = time.monotonic() - DEPRIORITIZE_SECONDS
        return sorted(urls, key=lambda url: self._failed.get(url, since) > since)

    def responded(self, url: str, response: Response) -> None:
        """Records which node a URL leads to."""
        self._names[url] = response.headers.get("dunlin-node", "")

    def failed(self, url: str) -> None:
        """Moves a node to the end of the order temporarily."""
        self._failed[url] = time.monotonic()

    def refresh_placement(self) -> Steps[None]:
        """Fetches the ring if that is due. A failure is not an error, because any node can serve any request."""
        if len(self._urls) == 1 or not self._placement.count_request():
            return
        url = self.ordered()[0]
        outcome = yield Attempt(url, Request("GET", "/cluster/ring", RING_SECONDS), 0.0)
        if isinstance(outcome, Response):
            self._placement.update(outcome.json())
        else:
            self.failed(url)


def deliver(request: Request, nodes: Nodes, options: Options, after: float = 0.0) -> Steps[Response]:
    """Tries the nodes in order until one succeeds, and raises the last error otherwise.

    A write is retried only if it certainly had no effect, or if `repeat_writes` is set. The first attempt starts
    after `after` seconds.
    """
    if request.key is not None:
        yield from nodes.refresh_placement()
    last_start = time.monotonic() + options.retry_for
    backoff, in_doubt = INITIAL_BACKOFF_SECONDS, False
    while True:
        retry_after = 0.0
        for url in nodes.ordered(request):
            outcome = yield Attempt(url, request, after)
            after = 0.0
            if isinstance(outcome, Response) and outcome.status in request.results:
                nodes.responded(url, outcome)
                return outcome
            failure = _failure(outcome, url)
            in_doubt |= request.writes and isinstance(failure, errors.OutcomeUnknown)
            # A final failure counts too. Otherwise the caller's next write of the key would go to the same node.
            if isinstance(failure, errors.Unavailable | errors.OutcomeUnknown | errors.DiskFull):
                nodes.failed(url)
            if not _is_retryable(failure, request, options) or time.monotonic() >= last_start:
                raise _final_error(failure, in_doubt)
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
