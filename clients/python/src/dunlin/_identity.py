"""Determines the client's cluster, and checks the origin of each response, without I/O."""

from __future__ import annotations

import logging
import math
import re
import time
from dataclasses import dataclass
from itertools import combinations

from . import errors
from ._delivery import PROBE_SECONDS, Attempt, ConnectionFailure, Nodes, Outcome, Request, Response, Steps

DISCOVERY_SECONDS = 5.0
"""How long a request waits for the URLs while none has responded. The probes normally time out earlier."""

REDISCOVERY_SECONDS = 0.1
"""How long a request waits for the remaining URLs while the cluster has no majority."""

REDISCOVERY_RATIO = 20
"""The time between two such waits, as a multiple of the last one. It is at most `PROBE_SECONDS`."""

REFUSALS = frozenset({301, 307, 308, 400, 401, 403, 405, 407, 421, 429})
"""Statuses with which a proxy refuses to forward a request. A 404 is none: it can be a missing page for a 502."""

TOO_LARGE = frozenset({413, 414, 431})
"""Statuses for a request that no other URL would accept either."""

UNKNOWN_CLUSTER = "0" * 32
"""No cluster has this id, so a node that has one refuses the request until the client has checked that node."""

MAX_MEMBER_READS = 8
"""How often the client asks a URL for the members of an upgraded node. A load balancer may choose older nodes."""

MEMBERS = Request("GET", "/cluster", PROBE_SECONDS, is_checked=False)

LOG = logging.getLogger("dunlin")


@dataclass(frozen=True)
class Origin:
    """A cluster, as one of its nodes describes it."""

    id: str | None = None
    """`None` for a node of version 0.1.0."""
    members: frozenset[str] = frozenset()
    """Empty if unknown. Node ids are random, so they identify a cluster whose nodes show no cluster id."""

    def matches(self, other: Origin) -> bool:
        """Returns whether both have the same id, a common member, or neither an id nor members."""
        if self.id and other.id:
            return self.id == other.id
        return self == other or not self.members.isdisjoint(other.members)

    def differs_from(self, other: Origin) -> bool:
        """Returns whether both are certainly different clusters."""
        is_comparable = (self.id and other.id) or (self.members and other.members)
        return bool(is_comparable) and not self.matches(other)

    def __str__(self) -> str:
        if self.id:
            return self.id
        return f"the cluster of node {min(self.members)}" if self.members else "an unknown cluster"


class Identity:
    """The id of the client's cluster, and the ids that its URLs have shown. The client's id never changes.

    Nodes of version 0.1.0 show no id, and are compared by the member ids of `GET /cluster`.
    """

    def __init__(self, nodes: Nodes, cluster_id: str | None) -> None:
        if cluster_id is not None and not re.fullmatch("[0-9a-fA-F]{32}", cluster_id):
            raise ValueError(f"cluster_id is {cluster_id!r}, but must be the 32 hexadecimal digits of Dunlin-Cluster")
        self._nodes = nodes
        self._urls = nodes.ordered()
        self._majority = len(self._urls) // 2 + 1
        # Only the first item counts, so that racing threads agree without a lock.
        self._chosen = [] if cluster_id is None else [cluster_id.lower()]
        self._members: frozenset[str] = frozenset()
        # Whether the cluster was configured, or has had a majority of the URLs.
        self._is_confirmed = cluster_id is not None
        self._shown: dict[str, Origin] = {}
        # URLs whose last response cannot be compared with the client's cluster without their members.
        self._unverified: set[str] = set()
        self._reported: set[str] = set()
        self._unreachable: dict[str, str] = {}
        self._wrong_paths: set[str] = set()
        self._has_found_node = False
        self._discover_at = -math.inf

    @property
    def cluster_id(self) -> str | None:
        """The id of the client's cluster, if it is known."""
        return self._chosen[0] if self._chosen else None

    @property
    def _cluster(self) -> Origin:
        return Origin(self.cluster_id, self._members)

    def id_to_send(self, request: Request) -> str | None:
        """Returns the value of the `Dunlin-Cluster` request header."""
        is_first_contact = len(self._urls) == 1 and not self._shown
        if is_first_contact or not request.is_checked or request.path == MEMBERS.path:
            return self.cluster_id
        return self.cluster_id or UNKNOWN_CLUSTER

    def is_settled(self) -> bool:
        """Returns whether further responses are unnecessary for choosing the cluster."""
        if self._is_confirmed:
            return bool(self._shown)
        return not self._has_conflict() and len(self._shown) == len(self._urls)

    def is_discovery_due(self) -> bool:
        """Returns whether the next request must first ask the URLs for their cluster."""
        return not self.is_settled() and time.monotonic() >= self._discover_at

    def discovery_timeout(self) -> float:
        """Returns how many seconds a request waits for `probes`."""
        return REDISCOVERY_SECONDS if self._has_found_node else DISCOVERY_SECONDS

    def probes(self, pending: set[str]) -> list[Steps[None]]:
        """Returns a probe for each URL. The URL is in `pending` until its probe has ended."""
        pending.update(self._urls)
        return [self._probe(url, pending) for url in self._urls]

    def _probe(self, url: str, pending: set[str]) -> Steps[None]:
        outcome = yield Attempt(url, Request("GET", "/livez", PROBE_SECONDS / 2, is_checked=False), 0.0)
        if isinstance(outcome, ConnectionFailure):
            self._unreachable[url] = outcome.reason
        elif outcome.status >= 500 and not outcome.is_from_node:
            self._unreachable[url] = f"a proxy has responded with the status {outcome.status}"
        else:
            self._unreachable.pop(url, None)
        if isinstance(outcome, ConnectionFailure) or not outcome.is_from_node:
            self._nodes.failed(url)
        elif outcome.status == 404 or "dunlin-context" in outcome.headers:
            # With a URL that ends in /kv, other requests would succeed for the wrong keys.
            self._wrong_paths.add(url)
        else:
            self._wrong_paths.discard(url)
            has_id = "dunlin-cluster" in outcome.headers
            failure = None
            if len(self._urls) > 1 or not has_id:
                failure = yield from self._read_members(url)
            if has_id or failure is None:
                self._record(url, outcome)
        pending.discard(url)

    def verify(self, url: str) -> Steps[ConnectionFailure | None]:
        """Reads the members at `url` if necessary. Returns the reason why it may get no request, if there is one."""
        is_new = url not in self._shown and self.cluster_id is None and bool(self._members)
        needs_members = is_new or url in self._unverified
        if needs_members and url not in self._wrong_paths and (failure := (yield from self._read_members(url))):
            return failure
        return self._refusal(url)

    def _read_members(self, url: str) -> Steps[ConnectionFailure | None]:
        has_shown_id = self._shown.get(url, Origin()).id is not None
        for _ in range(MAX_MEMBER_READS):
            outcome = yield Attempt(url, MEMBERS, 0.0)
            if isinstance(outcome, ConnectionFailure):
                return ConnectionFailure(False, outcome.reason)
            if outcome.status >= 500:
                return ConnectionFailure(False, f"it has responded with the status {outcome.status}")
            if not outcome.is_from_node:
                # A proxy may forward only the paths of the data API.
                break
            self._record(url, outcome, _members_of(outcome))
            if self.cluster_id or not has_shown_id or "dunlin-cluster" in outcome.headers:
                break
        self._unverified.discard(url)
        return None

    def end_discovery(self, waited: float) -> None:
        """Chooses the cluster if the URLs that have responded within `waited` seconds agree."""
        self._choose_unanimous()
        self._has_found_node = bool(self._shown)
        pause = min(REDISCOVERY_RATIO * waited, PROBE_SECONDS) if self._has_found_node else REDISCOVERY_SECONDS
        self._discover_at = time.monotonic() + pause

    def _refusal(self, url: str) -> ConnectionFailure | None:
        if self._has_conflict():
            return self._conflict()
        if url in self._wrong_paths:
            return _wrong_path(url)
        origin = self._shown.get(url, Origin())
        if origin.id is None and origin.differs_from(self._cluster):
            # This node is too old to refuse the request. It may have been repaired before the next one.
            self._unverified.add(url)
            return ConnectionFailure(False, self._describe(url, origin), errors.WrongCluster)
        reason = self._unreachable.get(url)
        if reason is not None and self.cluster_id is None and len(self._urls) > 1 and not self._shown:
            # The first node to start would otherwise decide on the cluster alone.
            return ConnectionFailure(False, reason)
        return None

    def check(self, attempt: Attempt, response: Response) -> Outcome:
        """Returns `response` if it comes from the requested endpoint of the client's cluster, and else a failure."""
        url = attempt.url
        if not response.is_from_node:
            return response if _is_unavailable(response) else _not_from_node(attempt, response)
        members = _members_of(response) if attempt.request.path == MEMBERS.path else frozenset()
        origin = self._record(url, response, members)
        self._choose_unanimous()
        if self._has_conflict():
            conflict = self._conflict()
            if attempt.request.writes and response.status != 421:
                return ConnectionFailure(True, conflict.reason, errors.OutcomeUnknown)
            return conflict
        if origin.id not in (None, self.cluster_id) or origin.differs_from(self._cluster):
            if self.cluster_id is None:
                self._unverified.add(url)
            return ConnectionFailure(False, self._describe(url, origin), errors.WrongCluster, response.status)
        if response.status == 421:
            return ConnectionFailure(False, "the request was sent before the cluster id was known", status=421)
        if _is_unknown_endpoint(attempt.request, response):
            return _wrong_path(url)
        return response

    def _record(self, url: str, response: Response, members: frozenset[str] = frozenset()) -> Origin:
        origin = Origin(response.headers.get("dunlin-cluster"), members)
        known = self._shown.get(url)
        if known is not None and known.id == origin.id and not members:
            return known
        if known is None and origin == Origin():
            self._unverified.add(url)
        self._shown[url] = origin
        shown = self._shown.copy()
        if self._cluster == Origin() and self._has_majority(origin):
            self._adopt(origin)
        for other in (*shown.values(), origin):
            if other.matches(self._cluster):
                self._adopt(other)
        if self._cluster != Origin() and self._has_majority(self._cluster):
            self._is_confirmed = True
        if self._is_confirmed:
            self._report(shown)
        return origin

    def _report(self, shown: dict[str, Origin]) -> None:
        for url, origin in shown.items():
            if not origin.differs_from(self._cluster):
                self._reported.discard(url)
            elif url not in self._reported:
                self._reported.add(url)
                self._nodes.failed(url)
                LOG.warning("%s", self._describe(url, origin))

    def _adopt(self, origin: Origin) -> None:
        if origin.id and not self._chosen:
            self._chosen.append(origin.id)
        if origin.members and origin.id in (None, self.cluster_id):
            self._members = origin.members

    def _has_majority(self, cluster: Origin) -> bool:
        return sum(origin.matches(cluster) for origin in self._shown.copy().values()) >= self._majority

    def _choose_unanimous(self) -> None:
        if self._cluster != Origin() or self._has_conflict():
            return
        # An origin without members comes last, because it cannot contradict nodes that show no id.
        for origin in sorted(self._shown.copy().values(), key=lambda origin: not origin.members):
            if self._cluster == Origin() or origin.matches(self._cluster):
                self._adopt(origin)

    def _has_conflict(self) -> bool:
        if self._is_confirmed:
            return False
        origins = {self._cluster, *self._shown.copy().values()}
        return any(first.differs_from(second) for first, second in combinations(origins, 2))

    def _conflict(self) -> ConnectionFailure:
        urls = ", ".join(f"{url} is in {self._shown.get(url, Origin())}" for url in sorted(self._urls))
        if self._cluster == Origin():
            problem = "No cluster has a majority of the URLs"
        else:
            problem = f"This client has used {self._cluster}, which never had a majority of the URLs"
        remedy = "Create a client with cluster_id=, or with only the URLs of the right cluster"
        reason = f"the URLs lead to different clusters: {urls}. {problem}. {remedy}"
        return ConnectionFailure(False, reason, errors.WrongCluster)

    def _describe(self, url: str, shown: Origin) -> str:
        remedy = "Check the URL, and whether the node has started without its data directory"
        return f"{url} is not used, because its cluster is {shown} instead of {self._cluster}. {remedy}"


def _members_of(response: Response) -> frozenset[str]:
    members = response.json().get("members")
    if not isinstance(members, list):
        return frozenset()
    return frozenset(str(member["id"]) for member in members if isinstance(member, dict) and "id" in member)


def _is_unavailable(response: Response) -> bool:
    """Recognizes the 503 of the proxies in `configs/` and of a node at its connection limit. Nothing was written."""
    return response.status == 503 and str(response.json().get("type")).startswith("urn:dunlin:problem:")


def _not_from_node(attempt: Attempt, response: Response) -> ConnectionFailure:
    status = response.status
    if status in TOO_LARGE:
        reason = f"{attempt.url} has refused the size of the request with the status {status}"
        return ConnectionFailure(False, reason, errors.InvalidRequest, status)
    reason = f"the response of {attempt.url} (status {status}) is not from a Dunlin node: check the URL and any proxy"
    if status >= 500 or (attempt.request.writes and status not in REFUSALS):
        return ConnectionFailure(True, reason, errors.OutcomeUnknown, status)
    return ConnectionFailure(False, reason, errors.Misdirected, status)


def _is_unknown_endpoint(request: Request, response: Response) -> bool:
    if response.status != 404 or "dunlin-context" in response.headers:
        return False
    # The 404 of a key without a value has a context.
    if request.key is not None and not request.writes and not request.is_in_transaction:
        return True
    return str(response.json().get("detail")).startswith("no such endpoint")


def _wrong_path(url: str) -> ConnectionFailure:
    return ConnectionFailure(False, f"{url} is not the root of a node's API: correct its path", errors.Misdirected)
