"""Ranks nodes and zones by round-trip time."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

TOLERANCE_SECONDS = 0.01
"""Differences in round-trip time up to this are noise. It allows for the interpreter's thread switches of 5 ms."""


@dataclass
class Location:
    """The zone and the distance of one node."""

    zone: str | None = None
    round_trip: float = math.inf
    """The lowest round-trip time so far, in seconds. Unlike an average, it does not depend on the load."""
    local_quorum_default: bool = False

    def update(self, status: Mapping[str, Any]) -> None:
        """Takes the body of the node's `GET /cluster`. Any other body, such as an error, changes nothing."""
        try:
            self.zone = {member["id"]: str(member["zone"]) for member in status["members"]}[status["node"]["id"]]
            self.local_quorum_default = bool(status["local_quorum_default"])
        except (KeyError, TypeError):
            return


class Proximity:
    """The ranks of a client's URLs. Lower ranks are tried first."""

    def __init__(self, urls: Sequence[str]) -> None:
        self.locations = {url: Location() for url in urls}
        self._zones: dict[str, int] = {}

    def has_local_quorum_default(self) -> bool:
        """Returns whether a request may use `local_quorum` without asking for it."""
        return any(location.local_quorum_default for location in self.locations.values())

    def distance_ranks(self) -> dict[str, float]:
        """Returns the rank of each URL. Equally near nodes have the same rank."""
        ranks, nearest = {}, -math.inf
        for round_trip, url in sorted((location.round_trip, url) for url, location in self.locations.items()):
            if round_trip > 1.5 * nearest + TOLERANCE_SECONDS:
                nearest = round_trip
            ranks[url] = nearest
        return ranks

    def zone_ranks(self) -> dict[str, float]:
        """Returns the rank of each URL's zone: by distance, and then in the order of the URLs.

        A zone keeps its first rank, because a change of zone would end read-your-writes.
        """
        ranks = {}
        for url in sorted(self.locations, key=self.distance_ranks().__getitem__):
            zone = self.locations[url].zone
            ranks[url] = math.inf if zone is None else self._zones.setdefault(zone, len(self._zones))
        return ranks
