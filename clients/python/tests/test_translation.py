"""Tests the JSON encoding of batches. `test_clients` runs batches against real nodes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dunlin import Condition, Delete, Entry, Get, Put, Sibling, Written, errors
from dunlin._batches import Parts
from dunlin._delivery import Response
from dunlin._translation import batch_item_of, entry_of_item, result_of, sibling_of_response, written

SEEN = Written("k", "token", True, 2, 3)


def test_batch_encodes_headers_as_json_fields() -> None:
    assert batch_item_of(Get("k")) == {"op": "get", "key_b64": "aw=="}
    assert batch_item_of(Delete(b"k", context=SEEN)) == {"op": "delete", "key_b64": "aw==", "context": "token"}
    put = Put("k", Sibling(b"v", "a/b", {"c": "d"}), ttl=60, context="old", only_if=SEEN)
    assert batch_item_of(put) == {
        "op": "put",
        "key_b64": "aw==",
        "value_b64": "dg==",
        "content_type": "a/b",
        "metadata": {"c": "d"},
        "headers": {},
        "ttl": "60000ms",
        "context": "old",
        "if_match": '"token"',
    }
    assert batch_item_of(Delete("k", only_if=Condition.ABSENT))["if_none_match"] == "*"


def test_batch_results_match_single_calls() -> None:
    moment = "2026-12-17T18:00:00.000Z"
    output: dict[str, Any] = {"status": 200, "context": "t", "value": "v", "content_type": "a/b", "modified": moment}
    found = result_of(Get("k"), output)
    assert isinstance(found, Entry)
    assert (found.text, found.only.content_type, found.context) == ("v", "a/b", "t")
    assert result_of(Get("k"), {"status": 404, "context": "t", "problem": {}}) == Entry("k", "t", ())
    sibling = {"id": "a-1", "value_b64": "dg==", "content_type": "a/b", "modified": moment}
    problem = {"code": "siblings", "key": "k", "context": "t", "siblings": [sibling, {**sibling, "id": "b-1"}]}
    several = result_of(Get("k"), {"status": 409, "problem": problem})
    assert isinstance(several, Entry)
    assert [sibling.id for sibling in several.siblings] == ["a-1", "b-1"]

    done = {"status": 201, "context": "t", "acks": "2/3", "hinted": "1", "expires_at": moment}
    written = result_of(Put("k", "v"), done)
    assert isinstance(written, Written)
    assert (written.created, written.acks, written.replicas, written.hinted) == (True, 2, 3, 1)
    failed = result_of(Put("k", "v"), {"status": 504, "problem": {"code": "outcome_unknown", "detail": "?"}})
    assert isinstance(failed, errors.OutcomeUnknown)


def part_sizes(operations: list[Any]) -> list[int]:
    return [len(part) for part in Parts([*map(batch_item_of, operations)])]


def test_batch_is_split_at_the_server_limits() -> None:
    assert part_sizes([Put("k", b"x" * (5 << 20))] * 5) == [2, 2, 1]
    assert part_sizes([Get("k")] * 2001) == [1000, 1000, 1]
    assert part_sizes([]) == []
    assert len(part_sizes([Put("k" * 1000, b"x" * 10_000, metadata={"a": "b" * 4000})] * 1000)) == 2


def test_write_waits_for_an_earlier_read_of_its_key() -> None:
    operations: list[Any] = [Put("a", ""), Get("a"), Delete("a"), Get("b"), Delete("b"), Get("a"), Put("c", "")]
    assert [*Parts([*map(batch_item_of, operations)])] == [[0, 1, 3, 6], [2, 4, 5]]


def test_node_reads_each_large_value_about_twice() -> None:
    parts, requested, served = Parts([batch_item_of(Get(str(number))) for number in range(3000)]), 0, []
    for part in parts:
        requested += len(part)
        served += part[:80]
        parts.answered(part, part[80:], 200_000 * len(part[:80]))
    assert served == [*range(3000)]
    assert requested <= 4000


def test_listing_item_has_the_values_that_a_get_returns() -> None:
    newest, older = ({"value": text, "content_type": "t", "modified": "2030-01-01T00:00:00.000Z"} for text in "ba")
    conflict = {"key": "k", "context": "t", "siblings": 2, "versions": [newest, older]}
    assert [sibling.text for sibling in entry_of_item(conflict).siblings] == ["b", "a"]
    assert entry_of_item({**conflict, **newest}).text == "b"


def test_results_have_all_their_fields() -> None:
    response = Response(200, {}, b"")
    for result in (written("k", response), sibling_of_response(response)):
        assert vars(result) == vars(replace(result))
