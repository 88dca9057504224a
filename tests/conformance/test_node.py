"""Status and documentation endpoints, and the responses to unknown paths and methods."""

from __future__ import annotations

import pytest

from node import Node

ENDPOINTS = {
    "/kv/some-key": {"GET", "HEAD", "PUT", "PATCH", "DELETE"},
    "/kv": {"GET", "HEAD", "POST"},
    "/livez": {"GET", "HEAD"},
    "/readyz": {"GET", "HEAD"},
    "/metrics": {"GET", "HEAD"},
    "/cluster": {"GET", "HEAD"},
    "/cluster/ring": {"GET", "HEAD"},
    "/cluster/ring/some-key": {"GET", "HEAD"},
    "/batch": {"POST"},
    "/query": {"POST"},
    "/locks/acquire": {"POST"},
    "/": {"GET", "HEAD"},
    "/ui/": {"GET", "HEAD"},
    "/cluster/nodes": {"GET", "HEAD"},
    "/cluster/history": {"GET", "HEAD"},
    "/cluster/events": {"GET", "HEAD"},
    "/auth/scoped-tokens": {"POST"},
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


def test_no_other_origin_is_allowed_by_default(node: Node) -> None:
    origin = {"Origin": "https://app.example"}
    assert node.request("GET", "/kv", origin)["access-control-allow-origin"] is None
    preflight = node.request("OPTIONS", "/kv/k", {**origin, "Access-Control-Request-Method": "PUT"})
    assert preflight.status == 403 and b"node.allowed_origins" in preflight.body


def test_compatibility_route_without_its_prefix_names_the_route(node: Node) -> None:
    for method, path, status in [("GET", "/set", 404), ("POST", "/add_value", 404), ("DELETE", "/kv", 405)]:
        response = node.request(method, f"{path}?key=a")
        assert response.status == status and f"/compat{path}" in response.json()["detail"]
    assert b"/compat" not in node.request("GET", "/unknown").body


def test_metrics_are_prometheus_text_by_default(node: Node) -> None:
    for accept in ["*/*", "application/openmetrics-text;q=0.5,text/plain"]:
        response = node.request("GET", "/metrics", {"Accept": accept})
        assert (response["content-type"] or "").startswith("text/plain; version=0.0.4")
        lines = [line.split() for line in response.body.decode().splitlines()]
        types = {line[2]: line[3] for line in lines if line[1] == "TYPE"}
        assert set(types.values()) == {"counter", "gauge", "histogram"}
        for name in {line[0].split("{")[0] for line in lines} - {"#"}:
            assert name in types or types[name.rpartition("_")[0]] == "histogram"


def test_metrics_are_openmetrics_on_request(node: Node) -> None:
    accept = "application/openmetrics-text;version=1.0.0;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1"
    response = node.request("GET", "/metrics", {"Accept": accept})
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
