"""Tests that single-key requests go to the replicas of their keys."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from urllib.request import urlopen

import httpx
import pytest
from dev_cluster import Cluster, dev_cluster, wait_until

from dunlin import Client, _placement, errors
from dunlin._delivery import ConnectionFailure, Nodes, Options, Outcome, Request, Response, deliver

REFRESH_REQUESTS = 10
FORWARDED = 'dunlin_events_total{event="command_forwarded"}'


@pytest.fixture(autouse=True)
def _early_refresh(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_placement, "REFRESH_REQUESTS", REFRESH_REQUESTS)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """A cluster with four nodes and three replicas."""
    with dev_cluster("--nodes", "4") as cluster:
        yield cluster


def forwarded_writes(cluster: Cluster, db: Any) -> int:
    """Writes 60 keys and returns how many of the writes the nodes forwarded."""

    def total() -> int:
        lines = []
        for url in cluster.urls:
            with urlopen(url + "/metrics", timeout=60) as response:
                lines += response.read().decode().splitlines()
        return sum(int(line.split()[-1]) for line in lines if line.startswith(FORWARDED))

    before = total()
    for number in range(60):
        db.put(b"routed/\xff %d" % number, "value")
    return total() - before


def test_writes_are_forwarded_without_routing(cluster: Cluster) -> None:
    with Client(cluster.urls[0]) as db:
        assert forwarded_writes(cluster, db) > 0


def test_routed_writes_are_not_forwarded(cluster: Cluster, db: Any) -> None:
    # The first writes precede the ring, and a node that has just started may forward writes of its own keys.
    wait_until(lambda: forwarded_writes(cluster, db) == 0)


def test_partition_keys_select_the_same_primaries_as_on_the_server(cluster: Cluster) -> None:
    placement = _placement.Placement()
    with httpx.Client(base_url=cluster.urls[0], trust_env=False, timeout=60) as http:
        http.put("/admin/namespaces/ch%C3%A4t", json={"partition_segments": 2}).raise_for_status()
        placement.update(http.get("/cluster/ring").json())
        for key in ["chät", "chät/a", "chät/a/b", "chät/a/b/", "chät/a/b/c/d", "chäts/a/b", "chät///a", "x/a/b/c"]:
            primaries = http.get(f"/cluster/ring/{key}").json()["primaries"]
            assert placement.primaries(key.encode()) == [node["name"] for node in primaries], key
    assert placement.primaries_of_prefix("chät/a/b/".encode()) == placement.primaries("chät/a/b/c".encode())
    assert placement.primaries_of_prefix("chät/a/b".encode()) == []


def ring(*primaries: str) -> Response:
    return Response(200, {}, json.dumps({"partitions": [{"primaries": primaries}]}).encode())


@dataclass
class FakeCluster:
    """Responds to a client's attempts. The URL of each node is its name in upper case."""

    nodes: Nodes = field(default_factory=lambda: Nodes("ABCD"))
    ring: Outcome = field(default_factory=lambda: ring("c", "unlisted", "a"))
    unresponsive: str = ""
    ring_requests: int = 0

    def send(self, method: str) -> str:
        """Delivers one request and returns the URL that served it."""
        steps = deliver(Request(method, "/kv/k", 1.0, writes=method != "GET", key=b"k"), self.nodes, Options())
        attempt = next(steps)
        while True:
            outcome: Outcome = Response(200, {"dunlin-node": attempt.url.lower()}, b"")
            if attempt.request.path == "/cluster/ring":
                self.ring_requests += 1
                outcome = self.ring
            elif attempt.url == self.unresponsive:
                outcome = ConnectionFailure(sent=True)
            try:
                attempt = steps.send(outcome)
            except StopIteration:
                return attempt.url

    def targets(self, method: str) -> set[str]:
        """Returns the URLs that serve requests after a refresh has had time to happen."""
        served = [self.send(method) for _ in range(REFRESH_REQUESTS + 100)]
        return set(served[REFRESH_REQUESTS:])


def test_writes_go_to_the_first_primary_and_reads_to_all_primaries() -> None:
    fake = FakeCluster()
    assert (fake.targets("PUT"), fake.targets("GET"), fake.ring_requests) == ({"C"}, {"A", "C"}, 1)


def test_layout_change_is_followed_and_failed_refresh_keeps_the_ring(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_placement, "REFRESH_SECONDS", 0)
    fake = FakeCluster()
    assert fake.targets("PUT") == {"C"}
    for fake.ring in (ring("b"), Response(503, {}, b"")):
        assert fake.targets("PUT") == {"B"}


@pytest.mark.parametrize(
    "outcome",
    [Response(403, {}, b'{"code": "forbidden"}'), Response(200, {}, b'{"partitions": [1]}'), ConnectionFailure(True)],
)
def test_requests_succeed_without_a_ring(outcome: Outcome) -> None:
    fake = FakeCluster(ring=outcome)
    assert len(fake.targets("PUT")) >= 3
    assert fake.ring_requests == 1


def test_ring_is_not_fetched_with_one_url_or_without_the_key_hash(monkeypatch: pytest.MonkeyPatch) -> None:
    single, several = FakeCluster(Nodes("A")), FakeCluster()
    assert (single.targets("PUT"), single.ring_requests) == ({"A"}, 0)
    monkeypatch.setattr(_placement, "HAS_KEY_HASH", False)
    assert (several.targets("PUT"), several.ring_requests) == (set("ABCD"), 0)


def test_write_avoids_a_primary_that_left_an_outcome_unknown() -> None:
    fake = FakeCluster()
    assert fake.targets("PUT") == {"C"}
    fake.unresponsive = "C"
    with pytest.raises(errors.OutcomeUnknown):
        fake.send("PUT")
    assert fake.send("PUT") == "A"


def test_failed_node_is_used_only_after_a_successful_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dunlin._delivery.PROBE_SECONDS", 0)
    fake = FakeCluster(unresponsive="C")
    assert "C" not in fake.targets("GET")
    fake.unresponsive = ""
    for outcome in (ConnectionFailure(sent=True), Response(503, {}, b""), Response(200, {}, b"")):
        assert "C" not in fake.targets("PUT")
        [probe] = fake.nodes.due_probes()
        assert next(probe).url == "C"
        with pytest.raises(StopIteration):
            probe.send(outcome)
    assert fake.targets("PUT") == {"C"}
