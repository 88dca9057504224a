"""Determines the client's cluster, and checks the origin of each response, without I/O."""

from __future__ import annotations

import logging
import math
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from . import errors
from ._delivery import PROBE_SECONDS, Attempt, ConnectionFailure, Nodes, Outcome, Request, Response, Steps

if TYPE_CHECKING:
    from ._concurrency import AsyncSession, Session

DISCOVERY_SECONDS = 5.0
"""How long a request waits for the URLs while none has responded. The probes normally time out earlier."""

REDISCOVERY_SECONDS = 0.1
"""How long a request waits for the remaining URLs while the cluster has no majority."""

REDISCOVERY_RATIO = 20
"""The time between two such waits, as a multiple of the last one. It is at most `PROBE_SECONDS`."""

POLL_SECONDS = 0.002
"""How often the first requests check whether the nodes have been identified and measured."""

REFUSALS = frozenset({301, 307, 308, 400, 401, 403, 405, 407, 421, 429})
"""Statuses with which a proxy refuses to forward a request. A 404 is none: it can be a missing page for a 502."""

TOO_LARGE = frozenset({413, 414, 431})
"""Statuses for a request that no other URL would accept either."""

LOG = logging.getLogger("dunlin")


class Identity:
    """The id of the client's cluster, and the ids that its URLs have shown. The client's id never changes."""

    def __init__(self, nodes: Nodes, cluster_id: str | None) -> None:
        if cluster_id is not None and not re.fullmatch("[0-9a-fA-F]{32}", cluster_id):
            raise ValueError(f"cluster_id is {cluster_id!r}, but must be the 32 hexadecimal digits of Dunlin-Cluster")
        self._nodes = nodes
        self._urls = nodes.ordered()
        self._majority = len(self._urls) // 2 + 1
        # Only the first item counts, so that racing threads agree without a lock.
        self._chosen = [] if cluster_id is None else [cluster_id.lower()]
        # Whether the id was configured, or has had a majority of the URLs.
        self._is_confirmed = cluster_id is not None
        self._shown: dict[str, str] = {}
        self._reported: set[str] = set()
        self._unreachable: dict[str, str] = {}
        self._wrong_paths: set[str] = set()
        self._has_found_node = False
        self._discover_at = -math.inf
        self.trusted: set[str] = set()
        """The URLs that have last shown the confirmed cluster. Their requests need no discovery and no `refusal`."""

    @property
    def cluster_id(self) -> str | None:
        """The id of the client's cluster, if it is known."""
        return self._chosen[0] if self._chosen else None

    def is_settled(self) -> bool:
        """Returns whether further responses are unnecessary for choosing the cluster."""
        if self._is_confirmed:
            return bool(self._shown)
        return not self._has_conflict() and len(self._shown) == len(self._urls)

    def is_discovery_due(self) -> bool:
        """Returns whether the next request must first ask the URLs for their cluster."""
        return not self.trusted and not self.is_settled() and time.monotonic() >= self._discover_at

    def discover(self, session: Session | AsyncSession, drive: Callable[..., Any]) -> Iterator[float]:
        """Asks the URLs for their cluster if that is due, and yields the seconds for which a call must wait."""
        if not self.is_discovery_due():
            return
        started = time.monotonic()
        deadline = started + (REDISCOVERY_SECONDS if self._has_found_node else DISCOVERY_SECONDS)
        if not (pending := session.discovery):
            pending = {*self._urls}
            for url in self._urls:
                session.start(drive, self._probe(url, pending))
            # Other requests share the probes only if no exception has kept one from starting.
            session.discovery = pending
        while pending and not self.is_settled() and time.monotonic() < deadline:
            yield POLL_SECONDS
        session.discovery = set()
        self._choose_unanimous()
        self._has_found_node = bool(self._shown)
        pause = min(REDISCOVERY_RATIO * (time.monotonic() - started), PROBE_SECONDS)
        self._discover_at = time.monotonic() + (pause if self._has_found_node else REDISCOVERY_SECONDS)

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
            self.trusted.discard(url)
        else:
            self._wrong_paths.discard(url)
            self._record(url, outcome)
        pending.discard(url)

    def refusal(self, url: str) -> ConnectionFailure | None:
        """Returns the reason why no request may be sent to `url`, if there is one."""
        if self._has_conflict():
            return self._conflict()
        if url in self._wrong_paths:
            return _wrong_path(url)
        reason = self._unreachable.get(url)
        if reason is not None and self.cluster_id is None and len(self._urls) > 1 and not self._shown:
            # The first node to start would otherwise decide on the cluster alone.
            return ConnectionFailure(False, reason)
        return None

    def check(self, attempt: Attempt, response: Response) -> Outcome:
        """Returns `response` if it comes from the requested endpoint of the client's cluster, and else a failure."""
        url = attempt.url
        shown = response.headers.get("dunlin-cluster")
        if url in self.trusted and shown == self._chosen[0] and response.status != 404:
            return response
        if shown is None:
            return response if _is_unavailable(response) else _not_from_node(attempt, response)
        if not self._is_confirmed or self._shown.get(url) != shown:
            self._record(url, response)
            self._choose_unanimous()
        if self._has_conflict():
            conflict = self._conflict()
            if attempt.request.writes and response.status != 421:
                return ConnectionFailure(True, conflict.reason, errors.OutcomeUnknown)
            return conflict
        if shown != self.cluster_id:
            return ConnectionFailure(False, self._describe(url, shown), errors.WrongCluster, response.status)
        if _is_unknown_endpoint(attempt.request, response):
            return _wrong_path(url)
        if self._is_confirmed and url not in self._wrong_paths:
            self.trusted.add(url)
        return response

    def _record(self, url: str, response: Response) -> None:
        self.trusted.discard(url)
        self._shown[url] = response.headers["dunlin-cluster"]
        shown = self._shown.copy()
        if not self._is_confirmed:
            [(leading, count)] = Counter(shown.values()).most_common(1)
            if count < self._majority:
                return
            if not self._chosen:
                self._chosen.append(leading)
            if leading != self.cluster_id:
                return
            self._is_confirmed = True
        for other_url, other_id in shown.items():
            if other_id == self.cluster_id:
                self._reported.discard(other_url)
            elif other_url not in self._reported:
                self._reported.add(other_url)
                self._nodes.failed(other_url)
                LOG.warning("%s", self._describe(other_url, other_id))

    def _ids(self) -> set[str]:
        return {shown for shown in (self.cluster_id, *self._shown.copy().values()) if shown is not None}

    def _choose_unanimous(self) -> None:
        if not self._chosen and len(ids := self._ids()) == 1:
            self._chosen.extend(ids)

    def _has_conflict(self) -> bool:
        return not self._is_confirmed and len(self._ids()) > 1

    def _conflict(self) -> ConnectionFailure:
        urls = ", ".join(f"{url} is in {self._shown.get(url) or 'an unknown cluster'}" for url in sorted(self._urls))
        if self.cluster_id is None:
            problem = "No cluster has a majority of the URLs"
        else:
            problem = f"This client has used {self.cluster_id}, which never had a majority of the URLs"
        remedy = "Create a client with cluster_id=, or with only the URLs of the right cluster"
        reason = f"the URLs lead to different clusters: {urls}. {problem}. {remedy}"
        return ConnectionFailure(False, reason, errors.WrongCluster)

    def _describe(self, url: str, shown: str) -> str:
        remedy = "Check the URL, and whether the node has started without its data directory"
        return f"{url} is not used, because it is in the cluster {shown} instead of {self.cluster_id}. {remedy}"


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
