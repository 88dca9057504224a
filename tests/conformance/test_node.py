"""Status and documentation endpoints, and the responses to unknown paths and methods."""

from __future__ import annotations

import pytest

from node import Node

ENDPOINTS = {
    "/kv/some-key": {"GET", "HEAD", "PUT", "DELETE"},
    "/kv": {"GET", "HEAD", "POST"},
    "/livez": {"GET", "HEAD"},
    "/readyz": {"GET", "HEAD"},
    "/metrics": {"GET", "HEAD"},
    "/cluster": {"GET", "HEAD"},
    "/cluster/ring": {"GET", "HEAD"},
    "/cluster/ring/some-key": {"GET", "HEAD"},
    "/batch": {"POST"},
    "/query": {"POST"},
    "/": {"GET", "HEAD"},
    "/ui/": {"GET", "HEAD"},
    "/cluster/nodes": {"GET", "HEAD"},
    "/whoami": {"GET", "HEAD"},
    "/openapi.json": {"GET", "HEAD"},
    "/docs": {"GET", "HEAD"},
    "/redoc": {"GET", "HEAD"},
}


@pytest.mark.parametrize("path", ENDPOINTS)
def test_unsupported_method_is_405_with_allow(node: Node, path: str) -> None:
    for method in sorted({"GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "BREW"} - ENDPOINTS[path]):
        response = node.request(method, path, body=b"")
        if method == "HEAD":
            assert (response.status, response.body) == (405, b"")
        else:
            response.problem(405, "method_not_allowed")
        assert {name.strip() for name in (response["allow"] or "").split(",")} == ENDPOINTS[path]


@pytest.mark.parametrize("path", ["/KV/a", "/kvs", "/livez/", "//livez", "/kv/../livez/..", "/metrics/x"])
def test_unknown_path_is_404(node: Node, path: str) -> None:
    node.request("GET", path).problem(404, "not_found")


def test_livez_and_readyz_report_health(node: Node) -> None:
    assert node.request("GET", "/livez").status == 200
    response = node.request("GET", "/readyz")
    fields = response.json()
    assert response.status == (200 if fields["ready"] else 503)
    assert bool(fields["reasons"]) != fields["ready"]


def test_metrics_are_openmetrics(node: Node) -> None:
    response = node.request("GET", "/metrics")
    assert (response["content-type"] or "").startswith("application/openmetrics-text")
    assert response.body.endswith(b"# EOF\n")
    assert b"\ndunlin_http_requests_total{" in response.body


def test_cluster_lists_the_members(node: Node) -> None:
    cluster = node.request("GET", "/cluster").json()
    assert {"node", "members", "layout_version", "replicas", "hints", "partitions_bootstrapping"} <= cluster.keys()
    for member in cluster["members"]:
        wanted = {"name", "id", "state", "incarnation", "addresses", "zone", "capacity", "version"}
        assert wanted <= member.keys()
        assert member["state"] in {"alive", "suspect", "down", "left"}
    assert cluster["node"]["id"] in [member["id"] for member in cluster["members"]]


def test_ring_reports_the_placement_of_a_key(node: Node, replicas: int) -> None:
    ring = node.request("GET", "/cluster/ring").json()["partitions"]
    assert [row["partition"] for row in ring] == list(range(len(ring)))
    place = node.request("GET", "/cluster/ring/a%2Fb/..").json()
    names = [primary["name"] for primary in place["primaries"]]
    assert sorted(names) == sorted(ring[place["partition"]]["primaries"])
    assert len(set(names)) == min(replicas, len(place["primaries"] + place["fallbacks"]))
    assert all(isinstance(other["up"], bool) for other in place["primaries"] + place["fallbacks"])
    node.request("GET", "/cluster/ring/%zz").problem(400, "key_encoding")


def test_openapi_document_is_served(node: Node) -> None:
    response = node.request("GET", "/openapi.json")
    document = response.json()
    assert response.status == 200
    assert document["openapi"].startswith("3.1")
    assert {"/kv", "/livez", "/readyz", "/metrics", "/cluster", "/batch"} <= document["paths"].keys()


@pytest.mark.parametrize("path", ["/docs", "/redoc"])
def test_documentation_page_loads_nothing_from_other_hosts(node: Node, path: str) -> None:
    response = node.request("GET", path)
    assert (response["content-type"] or "").startswith("text/html")
    assert b'src="http' not in response.body
    assert b"@import" not in response.body
