"""The administration of namespaces, as generators of HTTP requests."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import quote, unquote_to_bytes

from ._delivery import MAX_TIMEOUT_SECONDS, Request, Steps, deliver
from ._operations import Operations
from .values import key_bytes, key_text


def list_namespaces(operations: Operations) -> Steps[dict[str, dict[str, Any]]]:
    """Returns the settings of each namespace by its prefix."""
    request = Request("GET", "/admin/namespaces", operations.options.timeout)
    response = yield from deliver(request, operations.nodes, operations.options)
    return {key_text(unquote_to_bytes(each.pop("prefix"))): each for each in response.json()["namespaces"]}


def change_namespace(
    operations: Operations, prefix: str | bytes, changes: Mapping[str, object] | None, force: bool
) -> Steps[None]:
    """Changes some settings, or removes all if `changes` is `None`."""
    if not key_bytes(prefix):
        raise ValueError("an empty prefix would apply to all keys")
    # The server refuses an unescaped `*`, which is usually meant as a wildcard.
    path = "/admin/namespaces/" + quote(key_bytes(prefix), safe="*") + ("?force=true" if force else "")
    # A change of the schema responds only when all nodes have adopted it.
    request = Request("DELETE", path, MAX_TIMEOUT_SECONDS, results=frozenset({200, 204}), writes=True)
    if changes is not None:
        body = json.dumps(changes).encode()
        request = replace(request, method="PATCH", headers={"content-type": "application/json"}, body=body)
    try:
        yield from deliver(request, operations.nodes, replace(operations.options, repeat_writes=True))
    finally:
        operations.nodes.strong_keys.expire()
