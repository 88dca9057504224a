"""Node selection and retry logic, without I/O.

`deliver` is a generator that yields attempts and receives their outcomes. Both clients drive it.
"""

from __future__ import annotations

import itertools
import json
import math
import re
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, TypeAlias, TypeVar

from . import errors
from ._http import CHECK_SECONDS
from ._idempotency import OUTCOME_STATUSES, AutomaticKeys, IdempotencyKey
from ._placement import Placement
from ._process import RANDOM
from ._proximity import TOLERANCE_SECONDS, Proximity
from ._strong_keys import StrongKeys
from .values import check_type

T = TypeVar("T")

PROBE_SECONDS = 2.0
"""The time between the probes of a failed node. This is about the time that a restart or failure detection takes."""

INITIAL_BACKOFF_SECONDS = 0.05
"""Initial backoff after all nodes have failed. It doubles each round, and a longer `Retry-After` overrides it."""

MAX_BACKOFF_SECONDS = 1.0
"""Maximum backoff."""

MAX_TIMEOUT_SECONDS = 60
"""The longest timeout that the server accepts."""

OUTAGE_SECONDS = 10.0
"""If all nodes are silent for this long, the calls in the queue whose `retry_for` has passed fail without a request."""

MAX_MISDIRECTED_ROUNDS = 6
"""How often in a row all URLs may lead to wrong servers. A load balancer may choose a right one in the next round."""

NORMALIZED_SEGMENTS = frozenset({b"", b".", b".."})
"""A key with such a segment becomes another key if a proxy decodes and normalizes the path."""

HEADER_NAME = re.compile("[-0-9A-Za-z!#$%&'*+.^_`|~]+")
HEADER_VALUE = re.compile("[\t -~]*")

RING_SECONDS = 1.0
"""Timeout for fetching the ring. The request that triggered the refresh waits for it."""

MEASURE_SECONDS = 30.0
"""The time between two measurements of a node's zone and round-trip time."""

SAMPLES = 8
"""A node counts as far only if this many samples are slow, because a busy machine delays some of them."""

INITIAL_WAIT_SECONDS = 0.2
"""How long the first requests wait for further samples after the first one."""

MAX_INITIAL_WAIT_SECONDS = 2.0
"""How long the first requests wait for the measurements if no node responds."""


@dataclass(frozen=True)
class Options:
    """Request options. `None` selects the server's default.

    Strong keys always use a majority. They ignore `sloppy` and a lower `r` or `w`, and refuse a higher one.
    """

    r: int | str | None = None
    """Read quorum: a number, "one", "quorum", "local_quorum" or "all". With 1, a plain write reads no other replica."""
    w: int | str | None = None
    """Write quorum: a number, "one", "quorum", "local_quorum" or "all"."""
    sloppy: bool | None = None
    """Whether fallback nodes may replace unreachable replicas."""
    timeout: float = 2.0
    """Server-side timeout of one attempt in seconds, at most 60."""
    retry_for: float = 10.0
    """Seconds after which no new attempt starts. 0 disables retries."""
    repeat_writes: bool = False
    """Retries writes with an unknown outcome, except increments and patches. A retry may overwrite a newer value."""

    def __post_init__(self) -> None:
        # The client itself uses these options. The server checks the others.
        check_type("timeout", self.timeout, (int, float), "a number of seconds")
        check_type("retry_for", self.retry_for, (int, float), "a number of seconds")
        check_type("repeat_writes", self.repeat_writes, bool, "bool")
        if not 0 < self.timeout <= MAX_TIMEOUT_SECONDS:
            raise ValueError(f"timeout must be above 0 and at most {MAX_TIMEOUT_SECONDS} seconds")
        if not self.retry_for >= 0:
            raise ValueError("retry_for must be at least 0")


@dataclass(slots=True)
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
    prefix: bytes = b""
    """The prefix to route by, for listings and generated keys."""
    preferred: str | None = None
    """The URL of a node that is tried first, even if it has failed."""
    strong_path: str | None = None
    """The path without `r`, `w` and `sloppy`, which is used if the node refuses them for a strong key."""
    check_strong: Callable[[], Steps[None]] | None = None
    """Runs before `strong_path` is used, and raises an error if that would weaken the request."""
    is_checked: bool = True
    """Whether the client checks the origin of the response. Otherwise the sender does."""
    idempotency_key: IdempotencyKey | None = None
    protects_strong_key: bool = False
    """Whether the write gets an idempotency key if it is conditional, or if `key` is strong."""
    fails_fast: bool = False
    """Whether the first failure is final if nothing was written, because the caller has a faster alternative."""
    is_combinable: bool = False
    """Whether the next attempt can be an operation in a batch of concurrent calls."""
    is_shared: bool = False
    """Whether concurrent attempts with this path can share a response."""
    is_stream: bool = False
    is_queued: bool = True
    """Whether the request counts toward `max_connections`. One that waits for other clients must not."""
    turn: int | None = None
    """Selects among nodes of equal rank. A request keeps it, so that each one advances the rotation by one node."""

    @property
    def applies_once(self) -> bool:
        """Whether a repeat writes nothing and returns the first outcome."""
        return self.idempotency_key is not None and self.idempotency_key.is_recent()

    @property
    def is_conditional(self) -> bool:
        """Whether the effect of a write depends on the current value."""
        return self.method == "PATCH" or "if-match" in self.headers or "if-none-match" in self.headers

    @property
    def is_in_transaction(self) -> bool:
        """Whether the request is served by the node that began its transaction."""
        return "dunlin-transaction" in self.headers or self.path.startswith("/transactions/")


@dataclass(slots=True)
class Response:
    """An HTTP response. Header names are lowercase."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    url: str = ""
    """The URL of the node that has responded."""
    is_repeat: bool = False
    """Whether an earlier attempt of this write may have been applied."""
    result: Mapping[str, Any] | None = None
    """The result of the operation, if the request has shared a batch."""
    stream: Any = None
    """The connection from which the receiver reads the body of a successful watch, and which it closes."""

    @property
    def is_from_node(self) -> bool:
        """Whether a Dunlin node of any cluster has sent the response."""
        return "dunlin-cluster" in self.headers

    def json(self) -> dict[str, Any]:
        """Returns the body as a JSON object, or an empty one if it is not an object."""
        try:
            members = json.loads(self.body)
        except (json.JSONDecodeError, UnicodeDecodeError):
            return {}
        return members if isinstance(members, dict) else {}


@dataclass(frozen=True)
class ConnectionFailure:
    """A request that got no complete response from the client's cluster."""

    sent: bool
    """Whether the request may have reached the node."""
    reason: str = ""
    kind: type[errors.DunlinError] | None = None
    """The error to raise, unless the network has failed."""
    status: int | None = None
    """The status of a response from another server."""


@dataclass(frozen=True)
class Waited(ConnectionFailure):
    """An attempt that was not sent, because it had to wait in the client's queue. The next one is sent at once."""

    sent: bool = False
    queued_at: float = 0.0
    served_at: float = math.inf
    """When the cluster has last served one of the calls on its key that the attempt has waited for."""


@dataclass(slots=True)
class Attempt:
    """An instruction to send `request` to `url` after `after` seconds."""

    url: str
    request: Request
    after: float
    is_movable: bool = False
    """Whether the outcome can be `Waited`, after which the sender chooses the node again."""


Outcome: TypeAlias = Response | ConnectionFailure
Steps: TypeAlias = Generator[Attempt, Outcome, T]
Ranks: TypeAlias = dict[str, tuple[float, ...]]


class Nodes:
    """Selects among the user's URLs: near nodes first, failed nodes last, and a key's primaries first among equals.

    A request that may use `local_quorum` tries all responding nodes of a zone before the next zone.

    The `Dunlin-Node` header of each response shows which node a URL leads to, so no other address is ever used.
    """

    def __init__(self, urls: Iterable[str]) -> None:
        self._urls = [*dict.fromkeys(url.rstrip("/") for url in urls)]
        if not self._urls:
            raise ValueError("a client needs the URL of at least one node")
        self.count = len(self._urls)
        self._alive_at: dict[str, float] = {}
        self._counter = itertools.count(RANDOM.randrange(len(self._urls)))
        self._batch_turn = RANDOM.randrange(len(self._urls))
        self._probe_at: dict[str, float] = {}
        self._names: dict[str, str] = {}
        self._preserves_paths: set[str] = set()
        self._placement = Placement()
        self._silent: set[str] = set()
        self._proximity = Proximity(self._urls)
        self._measure_at = dict.fromkeys(self._urls if len(self._urls) > 1 else (), -math.inf)
        self._first_measure_at = -math.inf
        """No time in `_measure_at` is earlier."""
        self._unmeasured = set(self._measure_at)
        self._wait_until = math.inf
        self._orders: dict[tuple[bool, str | None], tuple[Ranks, list[list[str]]]] = {}
        """Caches `_orders_of`. Each change replaces it, so that a racing thread stores no stale ranks."""
        self.responded_at = -math.inf
        """When the cluster has last served a request."""
        self.automatic_keys = AutomaticKeys()
        self.strong_keys = StrongKeys()
        self.strong_replicas = (0, -math.inf)
        """The replication factor that a read of a strong key has last shown, and when."""

    def ordered(self, request: Request | None = None) -> Sequence[str]:
        """Returns all node URLs in the order in which to try them."""
        choice = (False, None) if request is None else ("=local_quorum" in request.path, request.preferred)
        cache = self._orders
        if choice not in cache:
            cache[choice] = _orders_of(self._ranks(*choice))
        ranks, orders = cache[choice]
        if request is None:
            turn = next(self._counter)
        elif request.is_combinable:
            turn = self._batch_turn
        else:
            turn = request.turn = next(self._counter) if request.turn is None else request.turn
        order = orders[turn % len(orders)]
        # A URL that has never responded keeps its turn, because otherwise its name would remain unknown.
        if not self._placement.is_known or request is None or order[0] not in self._names:
            return order
        if request.key is not None:
            primaries = self._placement.primaries(request.key)
        else:
            primaries = self._placement.primaries_of_prefix(request.prefix)
        # Any primary can serve a read, but the others forward conditional and strong writes to the first one.
        return self._routed(order, ranks, primaries if request.writes else _rotated(primaries, turn))

    def end_batch_turn(self) -> None:
        """Selects the next node for calls that can share a batch. With a turn for each call, batches would be small."""
        self._batch_turn += 1

    def _routed(self, order: Sequence[str], ranks: Ranks, primaries: list[str]) -> list[str]:
        """Moves `primaries` to the front of the URLs of equal rank."""
        positions = {name: position for position, name in enumerate(primaries)}
        return sorted(order, key=lambda url: (ranks[url], positions.get(self._names.get(url, ""), len(positions))))

    def _ranks(self, has_local_quorum: bool, preferred: str | None) -> Ranks:
        is_local = has_local_quorum or self._proximity.has_local_quorum_default()
        zones = self._proximity.zone_ranks() if is_local else {}
        ranks: Ranks = {}
        for url, distance in self._proximity.distance_ranks().items():
            zone = zones[url] if is_local else 0
            ranks[url] = (url != preferred, url in self._silent, zone, url in self._probe_at, distance)
        return ranks

    def responded(self, url: str, response: Response) -> None:
        """Records that a URL works, and which node it leads to."""
        self._names[url] = response.headers.get("dunlin-node", "")
        self.responded_at = time.monotonic()
        if url in self._probe_at or url in self._silent:
            self._recovered(url)

    def _recovered(self, url: str) -> None:
        self._probe_at.pop(url, None)
        self._silent.discard(url)
        self._orders = {}

    def failed(self, url: str, outcome: Outcome | None = None) -> None:
        """Moves a node to the end of the order until a probe or a request succeeds there."""
        if isinstance(outcome, Response):
            self._silent.discard(url)
        else:
            self._silent.add(url)
        if len(self._urls) > 1:
            self._probe_at[url] = time.monotonic() + PROBE_SECONDS
        self._orders = {}

    def interrupted(self, url: str) -> None:
        """Avoids a node until it passes a probe. A caller with a short deadline never sees a frozen node time out."""
        if len(self._urls) > 1:
            self._probe_at.setdefault(url, time.monotonic())
            self._orders = {}

    def are_all_silent(self) -> bool:
        """Returns whether the latest request to each node has got no response."""
        return len(self._silent) == self.count

    def has_due_checks(self) -> bool:
        """Returns whether `due_probes`, `due_measurements` or `awaits_measurements` may have a result."""
        return time.monotonic() >= self._first_measure_at or bool(self._probe_at or self._unmeasured)

    def due_probes(self) -> Iterator[Steps[None]]:
        """Yields the probes of failed nodes that should start now."""
        for url, probe_at in self._probe_at.copy().items():
            if time.monotonic() >= probe_at:
                self._probe_at[url] = time.monotonic() + PROBE_SECONDS
                yield self._probe(url)

    def _probe(self, url: str) -> Steps[None]:
        # A node that is cut off from its peers responds, but is not ready.
        outcome = yield Attempt(url, Request("GET", "/readyz", PROBE_SECONDS / 2), 0.0)
        if isinstance(outcome, Response) and outcome.status < 500:
            self._recovered(url)
        elif isinstance(outcome, ConnectionFailure) and url in self._probe_at:
            self._silent.add(url)
            self._orders = {}

    def is_frozen(self, url: str, timeout: float) -> Steps[bool]:
        """Returns whether a node is silent while another one responds. Otherwise the client's link may be the cause."""
        started = time.monotonic()
        if self.count == 1 or started < self._alive_at.get(url, -math.inf) + CHECK_SECONDS / 2:
            return False
        probe = Request("GET", "/livez", timeout, is_checked=False)
        # A node that shuts down refuses new connections at once, but finishes its requests.
        if isinstance((yield Attempt(url, probe, 0.0)), Response) or time.monotonic() < started + CHECK_SECONDS:
            self._alive_at[url] = time.monotonic()
            return False
        other = next(each for each in self.ordered() if each != url)
        return isinstance((yield Attempt(other, probe, 0.0)), Response)

    def due_measurements(self) -> Iterator[Steps[None]]:
        """Yields the measurements of zones and round-trip times that should start now."""
        now = time.monotonic()
        for url, measure_at in self._measure_at.items():
            if now >= measure_at:
                self._wait_until = min(self._wait_until, now + MAX_INITIAL_WAIT_SECONDS)
                # A measurement is repeated if it fails, or if a fork or the end of an event loop interrupts it.
                self._measure_at[url] = now + PROBE_SECONDS
                yield self._measure(url)
        self._first_measure_at = min(self._measure_at.values(), default=math.inf)

    def awaits_measurements(self) -> bool:
        """Returns whether requests should wait, because the nearest zone is not known yet."""
        return bool(self._unmeasured) and time.monotonic() < self._wait_until

    def _measure(self, url: str) -> Steps[None]:
        location = self._proximity.locations[url]
        # This request also opens the connection, so that no sample includes a handshake.
        outcome = yield Attempt(url, Request("GET", "/cluster", PROBE_SECONDS / 2), 0.0)
        if isinstance(outcome, Response) and outcome.status < 500:
            location.update(outcome.json())
            self._orders = {}
            for _ in range(SAMPLES):
                sent_at = time.monotonic()
                if isinstance((yield Attempt(url, Request("GET", "/livez", PROBE_SECONDS / 2), 0.0)), Response):
                    location.round_trip = min(location.round_trip, time.monotonic() - sent_at)
                    self._orders = {}
                    self._wait_until = min(self._wait_until, time.monotonic() + INITIAL_WAIT_SECONDS)
                if location.round_trip <= TOLERANCE_SECONDS:
                    break
            self._measure_at[url] = time.monotonic() + MEASURE_SECONDS
        self._unmeasured.discard(url)

    def may_change_key(self, url: str, key: bytes | None) -> bool:
        """Returns whether a proxy at `url` may normalize the path of `key`."""
        if not key or NORMALIZED_SEGMENTS.isdisjoint(key.removesuffix(b"/").split(b"/")):
            return False
        return url not in self._preserves_paths

    def check_paths(self, attempt: Attempt) -> Steps[ConnectionFailure | None]:
        """Returns a failure unless the URL of `attempt` turns out to preserve paths."""
        url = attempt.url
        for path in ("/livez%2F..%2Flivez", "/%2Flivez"):
            outcome = yield replace(attempt, request=Request("GET", path, attempt.request.timeout, is_checked=False))
            attempt = Attempt(url, attempt.request, 0.0)
            if isinstance(outcome, ConnectionFailure):
                return replace(outcome, sent=False)
            if outcome.status >= 500 or outcome.status == 421:
                return ConnectionFailure(False, f"it has responded with the status {outcome.status}")
            if outcome.status == 200 and outcome.is_from_node:
                reason = f"a proxy at {url} would change this key: configure it not to normalize paths"
                return ConnectionFailure(False, reason, errors.Misdirected)
        self._preserves_paths.add(url)
        return None

    def count_request(self) -> bool:
        """Counts a request that can be routed, and returns whether its sender should call `refresh_placement`."""
        return len(self._urls) > 1 and self._placement.count_request()

    def refresh_placement(self) -> Steps[None]:
        """Fetches the ring. A failure is not an error, because any node can serve any request."""
        url = self.ordered()[0]
        outcome = yield Attempt(url, Request("GET", "/cluster/ring", RING_SECONDS), 0.0)
        if isinstance(outcome, Response):
            self._placement.update(outcome.json())
        else:
            self.failed(url)


def deliver(request: Request, nodes: Nodes, options: Options, after: float = 0.0) -> Steps[Response]:
    """Tries the nodes in order until one succeeds, and raises the last error otherwise.

    A write is retried only if it certainly had no effect, if it has an idempotency key, or if `repeat_writes` is set.
    The first attempt starts after `after` seconds.
    """
    for name, text in request.headers.items():
        _check_header(name, text)
    if request.idempotency_key is not None and not request.idempotency_key.is_automatic:
        _check_header("idempotency-key", request.idempotency_key.text)
    if (request.key is not None or request.prefix) and nodes.count_request():
        yield from nodes.refresh_placement()
    last_start = time.monotonic() + options.retry_for
    backoff, in_doubt = INITIAL_BACKOFF_SECONDS, False
    misdirected_rounds = 0
    while True:
        retry_after = 0.0
        misdirected_rounds += 1
        untried = nodes.ordered(request)
        while untried:
            url, outcome = untried[0], None
            attempt, after = Attempt(url, request, after, is_movable=True), 0.0
            if request.protects_strong_key and not _protect(request, nodes):
                outcome = yield from _protect_after_fetch(attempt, nodes)
                attempt.after = 0.0
            if outcome is None and nodes.may_change_key(url, request.key):
                outcome = yield from nodes.check_paths(attempt)
                attempt.after = 0.0
            if outcome is None:
                outcome = yield attempt
            if isinstance(outcome, Response) and outcome.status in (400, 507):
                reduced = yield from _without_option(url, request, outcome, nodes)
                # During an upgrade, another node may have accepted the idempotency key.
                if reduced is not None and (not in_doubt or _is_repeatable(reduced, options)):
                    request = reduced
                    continue
            if isinstance(outcome, Response) and outcome.status in request.results:
                nodes.responded(url, outcome)
                _record_kind(request, outcome, nodes)
                return replace(outcome, is_repeat=True) if in_doubt and not request.applies_once else outcome
            if isinstance(outcome, Waited):
                # The time in the queue counts as retrying only while the calls ahead fail.
                served_at = max(outcome.queued_at, min(outcome.served_at, nodes.responded_at))
                last_start += served_at - outcome.queued_at
                if nodes.are_all_silent() and time.monotonic() >= max(last_start, served_at + OUTAGE_SECONDS):
                    raise final_error(errors.Unreachable("no node has responded to the earlier calls"), in_doubt)
                untried = [each for each in nodes.ordered(request) if each in untried]
                continue
            failure, request.is_combinable = _failure(outcome, url), False
            is_transient = isinstance(failure, errors.Unavailable | errors.OutcomeUnknown | errors.DiskFull)
            if isinstance(outcome, Response) and not is_transient:
                nodes.responded_at = time.monotonic()
            if isinstance(outcome, Response) and _is_outcome_of_all_attempts(failure, request):
                raise failure
            if not isinstance(failure, errors.Misdirected):
                misdirected_rounds = 0
            in_doubt |= request.writes and isinstance(failure, errors.OutcomeUnknown)
            # A healthy node responds with an error if the node of the transaction has failed.
            is_forwarded = isinstance(outcome, Response) and request.is_in_transaction and url != request.preferred
            # A final failure counts too. Otherwise the caller's next write of the key would go to the same node.
            if not is_forwarded and is_transient:
                nodes.failed(url, outcome)
            if in_doubt and not _is_repeatable(request, options):
                raise final_error(failure, in_doubt)
            if not is_transient or time.monotonic() >= last_start:
                raise final_error(failure, in_doubt)
            if in_doubt:
                request = replace(request, preferred=None)
            elif request.fails_fast:
                raise failure
            retry_after = max(retry_after, _retry_after(outcome))
            untried = [each for each in nodes.ordered(request) if each in untried[1:]]
        if isinstance(failure, errors.DiskFull) or misdirected_rounds >= MAX_MISDIRECTED_ROUNDS:
            raise final_error(failure, in_doubt)
        # Jitter keeps clients from retrying in lockstep.
        after = max(retry_after, backoff) * RANDOM.uniform(1.0, 1.5)
        backoff = min(2 * backoff, MAX_BACKOFF_SECONDS)


def _orders_of(ranks: Ranks) -> tuple[Ranks, list[list[str]]]:
    """Returns `ranks`, and the order of the URLs for each turn. URLs of equal rank take turns."""
    tiers = [[*tier] for _, tier in itertools.groupby(sorted(ranks, key=ranks.__getitem__), ranks.get)]
    # This spreads the requests evenly over the first tier, and their failovers over the second.
    turns = math.lcm(*map(len, tiers[:2]))
    return ranks, [[url for tier in tiers for url in _rotated(tier, turn)] for turn in range(turns)]


def _rotated(items: list[str], turn: int) -> list[str]:
    start = turn % len(items) if items else 0
    return items[start:] + items[:start]


def _protect(request: Request, nodes: Nodes, *, if_unknown: bool | None = None) -> bool:
    """Adds an idempotency key to a write if it is conditional or its key is strong. Returns false if it cannot tell."""
    key = request.key or b""
    needs_key = request.is_conditional or nodes.strong_keys.includes(key)
    if needs_key is None and if_unknown is None:
        return False
    if if_unknown if needs_key is None else needs_key:
        request.idempotency_key = nodes.automatic_keys.generate(key)
    request.protects_strong_key = False
    return True


def fetch_namespaces(url: str, nodes: Nodes, timeout: float, *, before: Attempt | None = None) -> Steps[Outcome]:
    """Asks one node which keys are strong. If a proxy withholds the list, all keys count as eventual."""
    request = Request("GET", "/cluster/namespaces", timeout, is_shared=True)
    answer = yield Attempt(url, request, before.after if before else 0.0, is_movable=before is not None)
    if nodes.strong_keys.includes(b"") is None:
        if isinstance(answer, Response) and answer.status == 200:
            nodes.strong_keys.update(answer.json().get("namespaces", []))
        elif answer.status in (403, 404, 405):
            nodes.strong_keys.update([])
    return answer


def _protect_after_fetch(attempt: Attempt, nodes: Nodes) -> Steps[Outcome | None]:
    """Returns the outcome of `attempt` if the fetch shows that its node cannot serve it."""
    answer = yield from fetch_namespaces(attempt.url, nodes, attempt.request.timeout, before=attempt)
    if isinstance(answer, ConnectionFailure) and answer.status is None and answer.kind is None:
        return replace(answer, sent=False) if answer.sent else answer
    if isinstance(answer, Response) and answer.status == 503:
        return answer
    # The write reports any other failure itself.
    _protect(attempt.request, nodes, if_unknown=True)
    return None


def _record_kind(request: Request, response: Response, nodes: Nodes) -> None:
    if request.key is not None and response.status in (200, 201, 204) and request.path.startswith("/kv/"):
        result = response.result
        is_strong = response.headers.get("dunlin-consistency") == "strong" if result is None else "revision" in result
        nodes.strong_keys.observe(request.key, is_strong=is_strong)


@lru_cache(maxsize=64)
def _check_header(name: str, text: str) -> None:
    """Raises `ValueError` for a header that HTTP cannot transmit unchanged (RFC 9110, section 5)."""
    if not HEADER_NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not a valid header name")
    if not HEADER_VALUE.fullmatch(text) or text != text.strip():
        raise ValueError(f"{name} is invalid: header values must be printable ASCII without surrounding spaces")


def is_quorum_of_strong_key(problem: Mapping[str, Any]) -> bool:
    """Returns whether an error refuses `r`, `w` or `sloppy` whatever its value, which only a strong key does."""
    return problem.get("parameter") in ("r", "w", "sloppy") and "allowed" not in problem


def _without_option(url: str, request: Request, outcome: Response, nodes: Nodes) -> Steps[Request | None]:
    """Returns the request to send instead if the node has refused a default quorum or an automatic idempotency key."""
    if request.strong_path is not None and (yield from _refuses_quorum(url, request, outcome)):
        if request.check_strong is not None:
            yield from request.check_strong()
        return replace(request, path=request.strong_path, strong_path=None)
    key = request.idempotency_key
    if key is not None and key.is_automatic and outcome.json().get("parameter") == "Idempotency-Key":
        nodes.automatic_keys.refused(key)
        return replace(request, idempotency_key=None)
    return None


def _refuses_quorum(url: str, request: Request, outcome: Outcome) -> Steps[bool]:
    if request.method == "HEAD":
        # Only a body tells a strong key from an invalid quorum.
        outcome = yield Attempt(url, replace(request, method="GET"), 0.0)
    return isinstance(outcome, Response) and is_quorum_of_strong_key(outcome.json())


def _failure(outcome: Outcome, url: str) -> errors.DunlinError:
    if isinstance(outcome, Response):
        return errors.from_answer(outcome.status, outcome.json())
    if outcome.kind is not None:
        return outcome.kind(outcome.reason, status=outcome.status)
    if outcome.sent:
        return errors.OutcomeUnknown(f"{url} did not respond to the request: {outcome.reason}")
    return errors.Unreachable(f"{url} is unreachable: {outcome.reason}")


def _is_repeatable(request: Request, options: Options) -> bool:
    return options.repeat_writes or request.applies_once


def _is_outcome_of_all_attempts(failure: errors.DunlinError, request: Request) -> bool:
    if request.is_in_transaction and isinstance(failure, errors.TransactionConflict):
        return True
    return request.applies_once and failure.status in OUTCOME_STATUSES


def final_error(failure: errors.DunlinError, in_doubt: bool) -> errors.DunlinError:
    """Returns the error to raise. After an attempt with an unknown outcome, the overall outcome is unknown too."""
    if not in_doubt or isinstance(failure, errors.OutcomeUnknown):
        return failure
    detail = f"an earlier attempt may have been applied; the last one failed: {failure}"
    return errors.OutcomeUnknown(detail, status=failure.status, members=failure.members)


def _retry_after(outcome: Outcome) -> float:
    text = outcome.headers.get("retry-after", "") if isinstance(outcome, Response) else ""
    return float(text) if text.isdecimal() else 0.0
