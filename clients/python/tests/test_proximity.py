"""Tests that clients prefer near nodes, and that `local_quorum` stays in one zone, without I/O."""

from __future__ import annotations

import json
from contextlib import suppress
from unittest.mock import patch

from dunlin._delivery import Nodes, Request, Response

LOCATIONS = {"A": ("far", 0.06), "B": ("east", 0.004), "C": ("east", 0.001), "D": ("west", 0.0001)}


def measured(*, local_quorum_default: bool) -> Nodes:
    nodes = Nodes(LOCATIONS)
    members = [{"id": url, "zone": zone} for url, (zone, _) in LOCATIONS.items()]
    with patch("dunlin._delivery.time") as time:
        time.monotonic.return_value = 0.0
        assert nodes.awaits_measurements()
        for steps in nodes.due_measurements():
            url = next(steps).url
            status = {"node": {"id": url}, "members": members, "local_quorum_default": local_quorum_default}
            with suppress(StopIteration):
                while True:
                    time.monotonic.return_value += LOCATIONS[url][1]
                    steps.send(Response(200, {}, json.dumps(status).encode()))
        assert not nodes.awaits_measurements()
        assert not list(nodes.due_measurements())
    return nodes


def targets(nodes: Nodes, query: str = "") -> str:
    return "".join(sorted(nodes.ordered(Request("GET", "/kv/k" + query, 1.0))[0] for _ in range(6)))


def test_requests_spread_over_near_nodes_and_fail_over_to_far_ones() -> None:
    nodes = measured(local_quorum_default=False)
    assert (targets(nodes), targets(nodes, "?r=local_quorum")) == ("BBCCDD", "BBBCCC")
    for url in "BCD":
        nodes.failed(url)
    assert targets(nodes) == "AAAAAA"


def test_local_quorum_default_keeps_requests_in_a_zone_while_it_responds() -> None:
    nodes = measured(local_quorum_default=True)
    for outcome, expected in ((Response(503, {}, b""), "BBBCCC"), (None, "DDDDDD")):
        for url in "BC":
            nodes.failed(url, outcome)
        assert targets(nodes) == expected
