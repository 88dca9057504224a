"""Authentication. These tests run only with --token."""

from __future__ import annotations

from dataclasses import replace

import pytest

from node import Node

BAD_CREDENTIALS = {
    "nothing": {},
    "an unknown token": {"Authorization": "Bearer dunlin_unknown"},
    "an empty token": {"Authorization": "Bearer "},
    "an unknown user": {"Authorization": "Basic bm9ib2R5Om5vdGhpbmc="},
    "another scheme": {"Authorization": "Digest x"},
}


@pytest.fixture(params=BAD_CREDENTIALS)
def unauthenticated(request: pytest.FixtureRequest, node: Node) -> Node:
    """A client of the same node with missing or invalid credentials."""
    if not node.credentials:
        pytest.skip("no --token: assuming that the node allows anonymous access")
    return replace(node, credentials=BAD_CREDENTIALS[request.param])


def test_unauthenticated_client_can_use_only_the_health_endpoints(unauthenticated: Node, node: Node, key: str) -> None:
    node.put(key, "secret")
    for method, target in [("GET", key), ("DELETE", key), ("GET", "/kv"), ("GET", "/metrics"), ("GET", "/cluster")]:
        response = unauthenticated.request(method, target)
        response.problem(401, "unauthenticated")
        assert response["www-authenticate"]
    unauthenticated.request("PUT", key, body=b"x").problem(401, "unauthenticated")
    assert node.request("GET", key).body == b"secret"
    assert unauthenticated.request("GET", "/livez").status == 200
    assert unauthenticated.request("GET", "/readyz").status in (200, 503)
