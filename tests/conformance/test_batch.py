"""POST /batch: several operations in one request, each with its own result."""

from __future__ import annotations

import json
from typing import Any

import pytest

from node import Node, Response


def batch(node: Node, *operations: dict[str, Any]) -> Response:
    body = json.dumps({"ops": operations}).encode()
    return node.request("POST", "/batch", {"Content-Type": "application/json"}, body)


def test_each_operation_has_its_own_result(node: Node, key: str) -> None:
    name = key.removeprefix("/kv/")
    put = {"op": "put", "key": name, "value": "x"}
    response = batch(node, put, {"op": "put", "key": name + "/b", "value_b64": "/w=="})
    assert response.status == 200
    assert [(result["status"], result["key"]) for result in response.json()["results"]] == [
        (201, name),
        (201, name + "/b"),
    ]
    assert node.request("GET", key + "/b").body == b"\xff"

    found = batch(node, {"op": "get", "key": name}, {"op": "get", "key": name + "/none"}).json()["results"]
    assert [result["status"] for result in found] == [200, 404]
    node.put(key, "meanwhile")
    old = {"op": "delete", "key": name, "context": found[0]["context"]}
    assert [result["status"] for result in batch(node, old).json()["results"]] == [204]
    assert node.values(key) == {b"meanwhile"}


@pytest.mark.parametrize("body", [b"", b"{", b"[]", b'{"ops":[{"op":"grow","key":"a"}]}', b'{"ops":[{"op":"put"}]}'])
def test_malformed_batch_is_rejected(node: Node, body: bytes) -> None:
    assert node.request("POST", "/batch", body=body).status == 400


def test_failed_operation_does_not_affect_the_others(node: Node, key: str) -> None:
    name = key.removeprefix("/kv/")
    node.write_siblings(key, "a", "b")
    refused = {"op": "put", "key": name, "value": "x", "if_none_match": "*"}
    results = batch(node, refused, {"op": "get", "key": name}, {"op": "put", "key": name + "/b", "value": ""}).json()
    assert [result["status"] for result in results["results"]] == [412, 409, 201]
    assert [result["problem"]["code"] for result in results["results"][:2]] == ["precondition_failed", "siblings"]
