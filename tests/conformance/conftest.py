"""Command-line options and fixtures. Every test gets its own key under a prefix that is unique to the run."""

from __future__ import annotations

import uuid
from collections.abc import Iterator

import pytest

from node import Node, escaped, key_of


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--url", help="the URL of the node to test, such as http://127.0.0.1:8101 (required)")
    parser.addoption("--token", help="a bearer token with read and write access to all keys")
    parser.addoption("--ca", help="the CA certificate (PEM) for an https URL")


@pytest.fixture(scope="session")
def node(pytestconfig: pytest.Config) -> Node:
    """The node under test."""
    url, token = pytestconfig.getoption("--url"), pytestconfig.getoption("--token")
    if url is None:
        pytest.exit("--url is required, for example --url http://127.0.0.1:8101", 2)
    return Node(url, {"Authorization": f"Bearer {token}"} if token else {}, pytestconfig.getoption("--ca"))


@pytest.fixture(scope="session")
def run_prefix(node: Node) -> Iterator[str]:
    """The prefix of all keys of this run. They are deleted when the run ends."""
    name = f"conformance-{uuid.uuid4()}"
    yield name
    while items := node.request("GET", f"/kv?prefix={name}&limit=1000").json()["items"]:
        for path in (escaped(key_of(item)) for item in items):
            context = node.request("HEAD", path).context
            assert node.request("DELETE", path, {"Dunlin-Context": context}).status == 204


@pytest.fixture
def key(run_prefix: str) -> str:
    """The path of a key that no other test uses."""
    return f"/kv/{run_prefix}/{uuid.uuid4()}"


@pytest.fixture(scope="session")
def replicas(node: Node) -> int:
    """The replication factor N."""
    replicas = node.request("GET", "/cluster").json()["replicas"]
    assert isinstance(replicas, int)
    return replicas


@pytest.fixture(scope="session")
def max_value_bytes(node: Node, run_prefix: str) -> int:
    """The node's value size limit, taken from its 413 response."""
    with node.connect() as connection:
        connection.send(node.head("PUT", f"/kv/{run_prefix}/limit", [("Content-Length", "99999999999")]))
        limit = connection.response("PUT").problem(413, "value_too_large")["limit"]
    assert isinstance(limit, int)
    return limit
