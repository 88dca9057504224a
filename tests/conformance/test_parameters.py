"""Query parameters. An unknown, repeated or out-of-range parameter gets a 400 that lists the allowed values."""

from __future__ import annotations

import json
import time
from datetime import datetime, timedelta, timezone

import pytest

from node import Node

EXPIRY_SECONDS = 20.0
"""How long a value may outlive its TTL before the test fails. Allows for clock skew between nodes."""


def assert_rejected(node: Node, method: str, target: str, code: str) -> None:
    problem = node.request(method, target, body=b"refused" if method == "PUT" else None).problem(400, code)
    assert "allowed" in problem


@pytest.mark.parametrize(("parameter", "other"), [("r", "w"), ("w", "r")])
def test_quorum_is_a_number_up_to_n_or_a_keyword(
    node: Node, key: str, replicas: int, parameter: str, other: str
) -> None:
    for value in ["1", str(replicas), "one", "quorum", "all"]:
        # A read is only guaranteed to return the write if R + W > N.
        target = f"{key}?{parameter}={value}&{other}=all"
        node.put(target, value)
        assert node.request("GET", target).body == value.encode()
        assert node.request("DELETE", target).status == 204
    for value in ["0", str(replicas + 1), "-1", "+1", "1.0", "", "most", "ALL", "99999999999999999999"]:
        for method in ["GET", "PUT", "DELETE"]:
            assert_rejected(node, method, f"{key}?{parameter}={value}", "parameter_invalid")
    assert node.request("GET", key).status == 404


def test_quorum_all_waits_for_every_replica(node: Node, key: str, replicas: int) -> None:
    assert node.put(key + "?w=all", "x")["dunlin-acks"] == f"{replicas}/{replicas}"
    assert node.request("GET", key + "?r=all")["dunlin-acks"] == f"{replicas}/{replicas}"


def test_sloppy_is_true_or_false(node: Node, key: str) -> None:
    for value in ["true", "false"]:
        node.put(f"{key}?sloppy={value}", value)
    for value in ["", "1", "True", "no"]:
        assert_rejected(node, "PUT", f"{key}?sloppy={value}", "parameter_invalid")


def test_timeout_has_units_and_bounds(node: Node, key: str) -> None:
    for value in ["15500ms", "20s", "1m", "60000", "60s", "20.5s", "20%20s", "20sec"]:
        assert node.request("GET", f"{key}?timeout={value}").status == 404
    for value in ["0", "60001", "61s", "2m", "1h", "-1s", "1.5", "1M", "1m1s", "", "s", "99999999999999999999s"]:
        assert_rejected(node, "GET", f"{key}?timeout={value}", "parameter_invalid")


@pytest.mark.parametrize("source", ["parameter", "header"])
def test_ttl_has_units_and_bounds(node: Node, key: str, source: str) -> None:
    def put(ttl: str) -> tuple[int, str | None]:
        target, headers = (f"{key}?ttl={ttl}", {}) if source == "parameter" else (key, {"Dunlin-TTL": ttl})
        response = node.request("PUT", target, headers, b"x")
        return response.status, response["dunlin-expires-at"]

    simple = [("600", 600), ("600s", 600), ("10m", 600), ("2h", 7200), ("7d", 604800), ("90000ms", 90)]
    for ttl, expected in [*simple, ("1.5h", 5400), ("1h30m", 5400), ("1w", 604800)]:
        status, expires_at = put(ttl)
        assert status in (201, 204)
        assert expires_at
        left = datetime.fromisoformat(expires_at.replace("Z", "+00:00")) - datetime.now(timezone.utc)
        assert abs(left - timedelta(seconds=expected)) < timedelta(seconds=60)
        assert node.request("GET", key)["dunlin-expires-at"] == expires_at
    for ttl in ["0", "-5", "30M", "soon", "36501d", "99999999999999999999", ""]:
        assert put(ttl)[0] == 400
    assert put("none") == (204, None)
    assert node.put(key, "x")["dunlin-expires-at"] is None


def test_ttl_is_rejected_if_repeated_or_on_a_read(node: Node, key: str) -> None:
    node.request("PUT", key + "?ttl=5m", {"Dunlin-TTL": "5m"}, b"x").problem(400, "parameter_invalid")
    assert_rejected(node, "GET", key + "?ttl=5m", "parameter_unknown")


def test_value_expires(node: Node, key: str) -> None:
    started = time.monotonic()
    node.put(key + "?ttl=1s", "x")
    while (response := node.request("GET", key)).status == 200:
        assert time.monotonic() - started < EXPIRY_SECONDS
        time.sleep(0.1)
    response.problem(404, "not_found")
    assert time.monotonic() - started > 0.5


def test_unknown_and_repeated_parameters_are_rejected(node: Node, key: str) -> None:
    for target in ["?x=1", "?R=1", "?r=1&x", "?prefix=a"]:
        for method in ["GET", "PUT", "DELETE"]:
            assert_rejected(node, method, key + target, "parameter_unknown")
    assert_rejected(node, "GET", key + "?r=1&r=1", "parameter_invalid")
    assert_rejected(node, "PUT", key + "?w=1&w=2", "parameter_invalid")
    assert_rejected(node, "PUT", key + "?resolve=newest", "parameter_unknown")
    assert_rejected(node, "GET", key + "?resolve=oldest", "parameter_invalid")
    assert_rejected(node, "GET", key + "?resolve=newest&sibling=x", "parameter_invalid")
    assert node.request("GET", key).status == 404


def test_parameter_values_are_percent_decoded(node: Node, key: str) -> None:
    assert node.request("GET", key + "?timeout=%320s&r=%6Fne").status == 404
    assert_rejected(node, "GET", key + "?timeout=%3", "parameter_invalid")


def test_explain_lists_the_replicas(node: Node, key: str, replicas: int) -> None:
    response = node.request("PUT", key + "?explain=1&w=all", body=b"x")
    if response.status == 400:
        pytest.skip(f"no explain: {response.json()['detail']}")
    explained = json.loads(response["dunlin-explain"] or "")
    assert explained["coordinator"]
    assert len({part["node"] for part in explained["replicas"]}) == replicas
    assert node.request("GET", key)["dunlin-explain"] is None
