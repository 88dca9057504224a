"""Listings: every key exactly once, in byte order."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest

from node import SANDBOX_HEADERS, Node, Response, escaped, key_of

NDJSON = {"Accept": "application/x-ndjson"}
SUFFIXES = [b"", b"\x00", b" ", b"+", b"/", b"/..", b"//", b"A", b"a", b"a\x00", b"aa", b"b", b"\xc3\xbc", b"\xff"]
"""Key suffixes in byte order."""


@pytest.fixture(scope="module")
def prefix(node: Node, run_prefix: str) -> bytes:
    """The prefix of one key per suffix. Also writes a deleted key, and a key just outside the prefix."""
    prefix = f"{run_prefix}/listing".encode()
    for suffix in reversed(SUFFIXES):
        node.put(escaped(prefix + suffix), suffix, content_type="text/plain")
    node.put(escaped(prefix + b"deleted"), "x")
    assert node.request("DELETE", escaped(prefix + b"deleted")).status == 204
    node.put(escaped(prefix[:-1] + b"h"), "x")
    return prefix


def page(node: Node, prefix: bytes, more: str = "", headers: dict[str, str] | None = None) -> Response:
    response = node.request("GET", f"/kv?prefix={quote(prefix, safe='')}{more}", headers or {})
    assert response.status == 200, response.body
    assert {name: response[name] for name in SANDBOX_HEADERS} == SANDBOX_HEADERS
    return response


def pages(node: Node, prefix: bytes, more: str = "") -> Iterator[dict[str, Any]]:
    """Yields pages until one has no cursor."""
    cursor = ""
    while True:
        fields = page(node, prefix, more + cursor).json()
        assert fields.keys() <= {"items", "next"}
        yield fields
        if "next" not in fields:
            return
        cursor = f"&cursor={fields['next']}"


def suffixes(items: list[dict[str, Any]], prefix: bytes) -> list[bytes]:
    return [key_of(item).removeprefix(prefix) for item in items]


@pytest.mark.parametrize("limit", [1, 3, len(SUFFIXES), 1000])
def test_keys_are_listed_once_and_in_order_for_any_limit(node: Node, prefix: bytes, limit: int) -> None:
    found = list(pages(node, prefix, f"&limit={limit}"))
    assert all(len(fields["items"]) <= limit for fields in found)
    assert suffixes([item for fields in found for item in fields["items"]], prefix) == SUFFIXES


def test_start_is_an_inclusive_lower_bound(node: Node, prefix: bytes) -> None:
    for start, first in [(b"A", b"A"), (b"a\x00", b"a\x00"), (b"ab", b"b"), (b"", b"")]:
        fields = page(node, prefix, f"&start={quote(prefix + start, safe='')}").json()
        assert suffixes(fields["items"], prefix) == SUFFIXES[SUFFIXES.index(first) :]
    assert page(node, prefix, f"&start={quote(prefix, safe='')}%FF%FF").json() == {"items": []}


def range_pages(node: Node, prefix: bytes, bounds: str, more: str) -> list[dict[str, Any]]:
    """Returns all pages. Only the first request has the bounds, which the cursor must remember."""
    found = [page(node, prefix, bounds + more).json()]
    while "next" in found[-1]:
        assert len(found) < 100, "the listing does not advance"
        found.append(page(node, prefix, f"{more}&cursor={found[-1]['next']}").json())
    return found


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize(
    ("start", "end", "delimiter"),
    [
        (b"", None, b""),
        (b"A", b"b", b""),
        (b"a", b"a\x00", b""),
        (b"a", b"a", b""),
        (b"b", b"a", b""),
        (b"", b"", b""),
        (b"c", b"\xff\xff", b""),
        (b"", None, b"/"),
        (b"/.", b"//", b"/"),
        (b"/0", b"aa", b"/"),
        (b"", None, b".."),
        (b"c", None, b"\xff"),
        # The only key in this folder is deleted.
        (b"b", None, b"l"),
    ],
)
def test_range_matches_a_sorted_list(
    node: Node, prefix: bytes, start: bytes, end: bytes | None, delimiter: bytes, reverse: bool
) -> None:
    expected = set()
    for suffix in SUFFIXES:
        if suffix < start or (end is not None and suffix >= end):
            continue
        if delimiter and delimiter in suffix:
            expected.add((prefix + suffix.split(delimiter)[0] + delimiter, "folder"))
        else:
            expected.add((prefix + suffix, "key"))
    bounds = f"&start={quote(prefix + start)}" + ("" if end is None else f"&end={quote(prefix + end)}")
    more = f"&reverse={str(reverse).lower()}&delimiter={quote(delimiter)}"

    for limit in (1, 5):
        listed = []
        for fields in range_pages(node, prefix, bounds, f"{more}&limit={limit}"):
            keys = [key_of(item) for item in fields["items"]]
            assert keys == sorted(keys, reverse=reverse)
            folders = [*map(str.encode, fields.get("prefixes", [])), *map(b64decode, fields.get("prefixes_b64", []))]
            assert len(keys) + len(folders) <= limit
            listed += sorted([(key, "key") for key in keys] + [(name, "folder") for name in folders], reverse=reverse)
        assert listed == sorted(expected, reverse=reverse)

    for page_size in ("", "&limit=5"):
        counts = range_pages(node, prefix, bounds, f"{more}&count=true{page_size}")
        assert sum(fields["count"] for fields in counts) == len(expected)
        assert not any(fields.get("items") for fields in counts)


def test_bounds_outside_the_prefix_add_no_keys(node: Node, prefix: bytes) -> None:
    assert suffixes(page(node, prefix, "&start=a&end=z&reverse=true").json()["items"], prefix) == SUFFIXES[::-1]
    assert suffixes(page(node, prefix + b"\xff", "&reverse=true").json()["items"], prefix) == [b"\xff"]
    assert page(node, prefix, "&end=a&reverse=true").json() == {"items": []}


def test_ndjson_has_folders_between_the_keys(node: Node, prefix: bytes) -> None:
    more = f"&start={quote(prefix + b'+')}&end={quote(prefix + b'a')}&delimiter=/&reverse=true"
    after, folder, before = map(json.loads, page(node, prefix, more, NDJSON).body.splitlines())
    assert (suffixes([after, before], prefix), folder) == ([b"A", b"+"], {"prefix": prefix.decode() + "/"})


def test_cursor_is_valid_only_in_its_direction(node: Node, prefix: bytes) -> None:
    for first, second in [("true", "false"), ("false", "true")]:
        cursor = page(node, prefix, f"&limit=1&reverse={first}").json()["next"]
        path = f"/kv?prefix={quote(prefix)}&cursor={cursor}&reverse={second}"
        node.request("GET", path).problem(400, "parameter_invalid")


def test_order_by_without_an_index_names_the_command(node: Node, prefix: bytes) -> None:
    body = json.dumps({"prefix": prefix.decode(), "order_by": "/unindexed"}).encode()
    problem = node.request("POST", "/query", body=body).problem(400, "parameter_invalid")
    assert "dunlin namespace set" in problem["detail"]


def test_item_describes_the_newest_value(node: Node, prefix: bytes) -> None:
    item = page(node, prefix + b"aa").json()["items"][0]
    assert {"key", "size", "content_type", "modified", "siblings"} <= item.keys()
    assert (item["size"], item["content_type"], item["siblings"]) == (2, "text/plain", 1)
    assert "value" not in item


def test_values_parameter_adds_values_and_contexts(node: Node, prefix: bytes, key: str) -> None:
    items = page(node, prefix, "&values=true").json()["items"]
    values = [item["value"].encode() if "value" in item else None for item in items]
    assert values == [None if suffix == b"\xff" else suffix for suffix in SUFFIXES]
    assert items[-1]["value_b64"] == "/w=="
    node.put(key, "old")
    (item,) = page(node, key.removeprefix("/kv/").encode(), "&values=true").json()["items"]
    node.put(key, "new", dunlin_context=item["context"])
    assert node.values(key) == {b"new"}


def test_siblings_are_counted_and_returned(node: Node, key: str) -> None:
    node.write_siblings(key, "a", "b")
    (item,) = page(node, key.removeprefix("/kv/").encode(), "&values=true").json()["items"]
    assert item["siblings"] == 2
    assert {version["value"] for version in item["versions"]} == {"a", "b"}


def test_ndjson_streams_all_keys(node: Node, prefix: bytes) -> None:
    response = page(node, prefix, headers=NDJSON)
    assert response["content-type"] == "application/x-ndjson"
    assert suffixes([json.loads(line) for line in response.body.splitlines()], prefix) == SUFFIXES


def test_ndjson_with_a_limit_returns_one_page(node: Node, prefix: bytes) -> None:
    response = page(node, prefix, "&limit=2", NDJSON)
    assert suffixes([json.loads(line) for line in response.body.splitlines()], prefix) == SUFFIXES[:2]
    rest = page(node, prefix, f"&cursor={response['dunlin-next']}", NDJSON)
    assert suffixes([json.loads(line) for line in rest.body.splitlines()], prefix) == SUFFIXES[2:]


def test_prefix_without_keys_returns_an_empty_list(node: Node, prefix: bytes) -> None:
    assert page(node, prefix + b"none").json() == {"items": []}
    assert page(node, prefix + b"none", headers=NDJSON).body == b""


@pytest.mark.parametrize(
    ("query", "code"),
    [
        ("limit=0", "parameter_invalid"),
        ("limit=1001", "parameter_invalid"),
        ("limit=x", "parameter_invalid"),
        ("values=yes", "parameter_invalid"),
        ("reverse=yes", "parameter_invalid"),
        ("count=yes", "parameter_invalid"),
        ("end=" + "x" * 1025, "parameter_invalid"),
        ("cursor=x", "parameter_invalid"),
        ("prefix=%4", "parameter_invalid"),
        ("prefix=a&prefix=b", "parameter_invalid"),
        ("start=" + "x" * 1025, "parameter_invalid"),
        ("after=x", "parameter_unknown"),
        ("ttl=5", "parameter_unknown"),
    ],
)
def test_invalid_parameters_are_rejected(node: Node, query: str, code: str) -> None:
    node.request("GET", "/kv?" + query).problem(400, code)


def test_cursor_is_valid_only_with_its_prefix(node: Node, prefix: bytes) -> None:
    cursor = page(node, prefix, "&limit=1").json()["next"]
    node.request("GET", f"/kv?prefix=other&cursor={cursor}").problem(400, "parameter_invalid")
    node.request("GET", f"/kv?prefix={prefix.decode()}&cursor={cursor}&start=a").problem(400, "parameter_invalid")
    node.request("GET", f"/kv?prefix={prefix.decode()}&cursor={cursor[:-2]}").problem(400, "parameter_invalid")
