"""Context tokens, siblings and conditions. A write supersedes exactly the values that its token covers."""

from __future__ import annotations

from base64 import b64decode
from email import message_from_bytes
from email.message import Message
from typing import Any

import pytest

from node import SANDBOX_HEADERS, Node

ENVELOPE = "application/vnd.dunlin.siblings+json"


def envelope(node: Node, key: str, query: str = "") -> dict[str, Any]:
    response = node.request("GET", key + query, {"Accept": ENVELOPE})
    assert (response.status, response["content-type"]) == (200, ENVELOPE)
    fields: dict[str, Any] = response.json()
    assert fields["context"] == response.context
    assert "/kv/" + fields["key"] == key
    return fields


def test_every_key_response_has_a_context_token(node: Node, key: str) -> None:
    responses = [
        node.request("GET", key),
        node.put(key, "a"),
        node.put(key, "b"),
        node.request("GET", key),
        node.request("HEAD", key),
        node.request("GET", key, {"If-None-Match": node.request("GET", key)["etag"] or ""}),
        node.request("DELETE", key),
        node.request("HEAD", key),
    ]
    assert [response.status for response in responses] == [404, 201, 204, 200, 200, 304, 204, 404]
    assert all(response.context for response in responses)
    node.write_siblings(key, "a", "b")
    assert node.request("GET", key).status == 409
    assert node.request("GET", key).context


def test_sequential_plain_writes_do_not_conflict(node: Node, key: str) -> None:
    for number in range(20):
        node.put(key, str(number))
        assert node.values(key) == {str(number).encode()}


def test_concurrent_writes_become_siblings(node: Node, key: str) -> None:
    seen = node.put(key, "seen").context
    node.put(key, "a", dunlin_context=seen)
    node.put(key, "b", dunlin_context=seen)
    assert node.values(key) == {b"a", b"b"}


def test_write_token_does_not_cover_siblings(node: Node, key: str) -> None:
    _, last = node.write_siblings(key, "a", "b")
    node.put(key, "c", dunlin_context=last.context)
    assert node.values(key) == {b"a", b"c"}


def test_delete_removes_only_the_values_in_its_context(node: Node, key: str) -> None:
    first, _ = node.write_siblings(key, "a", "b")
    assert node.request("DELETE", key, {"Dunlin-Context": first.context}).status == 204
    assert node.values(key) == {b"b"}
    # The token of an absent key does not cover later writes.
    absent = node.request("DELETE", key).context
    node.put(key, "c")
    assert node.request("DELETE", key, {"Dunlin-Context": absent}).status == 204
    assert node.values(key) == {b"c"}


def test_siblings_are_a_409_with_a_resolving_context(node: Node, key: str) -> None:
    node.write_siblings(key, "a", "b")
    response = node.request("GET", key)
    problem = response.problem(409, "siblings")
    assert {b64decode(sibling["value_b64"]) for sibling in problem["siblings"]} == {b"a", b"b"}
    assert problem["context"] == response.context
    assert {name: response[name] for name in SANDBOX_HEADERS} == SANDBOX_HEADERS
    assert node.put(key, "ab", dunlin_context=problem["context"]).status == 204
    assert node.values(key) == {b"ab"}


def test_envelope_has_the_same_shape_for_any_number_of_values(node: Node, key: str) -> None:
    assert envelope(node, key)["siblings"] == []
    node.put(key, "a", content_type="text/plain", dunlin_ttl="600")
    (one,) = envelope(node, key)["siblings"]
    assert {"id", "value", "content_type", "modified", "expires_at", "node"} <= one.keys()
    assert (one["value"], one["content_type"]) == ("a", "text/plain")
    assert one["expires_at"]
    assert node.request("DELETE", key).status == 204
    node.write_siblings(key, "a", "b")
    assert {sibling["value"] for sibling in envelope(node, key)["siblings"]} == {"a", "b"}


def test_non_utf8_value_is_base64(node: Node, key: str) -> None:
    node.put(key, b"\xff\x00")
    (only,) = envelope(node, key)["siblings"]
    assert b64decode(only["value_b64"]) == b"\xff\x00"
    assert "value" not in only


def test_multipart_returns_all_values_raw(node: Node, key: str) -> None:
    node.write_siblings(key, "a", "b\r\n--b")
    response = node.request("GET", key, {"Accept": "multipart/mixed"})
    assert (response.status, response["dunlin-siblings"]) == (200, "2")
    message = message_from_bytes(f"Content-Type: {response['content-type']}\r\n\r\n".encode() + response.body)
    parts = message.get_payload()
    assert isinstance(parts, list)
    assert all(isinstance(part, Message) and part["dunlin-sibling"] for part in parts)
    assert {part.get_payload(decode=True) for part in parts if isinstance(part, Message)} == {b"a", b"b\r\n--b"}


def test_selected_sibling_is_the_only_one_that_the_context_covers(node: Node, key: str) -> None:
    node.write_siblings(key, "a", "b")
    for sibling in envelope(node, key)["siblings"]:
        assert node.request("GET", f"{key}?sibling={sibling['id']}").body.decode() == sibling["value"]
    newest = node.request("GET", key + "?resolve=newest")
    assert (newest.status, newest["dunlin-siblings"]) == (200, "2")
    node.put(key, "c", dunlin_context=newest.context)
    assert node.values(key) == {b"a", b"b", b"c"} - {newest.body}
    node.request("GET", key + "?sibling=none").problem(404, "not_found")


def test_equal_values_of_writes_with_a_context_are_a_conflict(node: Node, key: str) -> None:
    node.write_siblings(key, "same", "same")
    assert node.request("GET", key).status == 409
    assert [sibling["value"] for sibling in envelope(node, key)["siblings"]] == ["same", "same"]


def test_equal_values_of_conditional_writes_are_a_conflict(node: Node, key: str) -> None:
    absent = node.request("GET", key).context
    node.put(key, "same", dunlin_context=absent, if_none_match="*")
    node.put(key, "same", dunlin_context=absent, if_match="*")
    assert node.request("GET", key).status == 409
    assert [sibling["value"] for sibling in envelope(node, key)["siblings"]] == ["same", "same"]


TOKEN_HEADERS = ["Dunlin-Context", "If-Match", "If-None-Match"]


def assert_token_rejected(node: Node, key: str, header: str, token: str) -> None:
    if header == "If-None-Match":
        assert node.request("GET", key, {header: f'"{token}"'}).status == node.request("GET", key).status
        return
    is_context = header == "Dunlin-Context"
    headers = {header: token if is_context else f'"{token}"'}
    status, code = (400, "token_invalid") if is_context else (412, "precondition_failed")
    node.request("PUT", key, headers, b"forged").problem(status, code)
    node.request("DELETE", key, headers).problem(status, code)
    node.request("GET", key, headers).problem(status, code)


@pytest.mark.parametrize("header", TOKEN_HEADERS)
def test_token_of_another_key_is_rejected(node: Node, key: str, header: str) -> None:
    node.put(key, "x")
    assert_token_rejected(node, key, header, node.put(key + "/other", "x").context)


def test_cache_with_an_invalid_etag_gets_the_value(node: Node, key: str) -> None:
    for status, token in [(304, node.put(key, "x").context), (200, node.put(key + "/other", "x").context)]:
        validators = {"If-None-Match": f'"{token}"', "If-Modified-Since": "Fri, 01 Jan 2100 00:00:00 GMT"}
        assert node.request("GET", key, validators).status == status


def test_modified_token_is_rejected(node: Node, key: str) -> None:
    token = node.put(key, "x").context
    for place, letter in enumerate(token):
        changed = token[:place] + ("B" if letter == "A" else "A") + token[place + 1 :]
        node.request("PUT", key, {"Dunlin-Context": changed}, b"forged").problem(400, "token_invalid")
    assert node.request("GET", key).body == b"x"


@pytest.mark.parametrize("header", TOKEN_HEADERS)
def test_truncated_or_extended_token_is_rejected(node: Node, key: str, header: str) -> None:
    token = node.put(key, "x").context
    for bad in [
        token[:-1],
        token[1:],
        token[: len(token) // 2],
        token[:4],
        token + "A",
        token + token,
        "A",
        token + "=",
    ]:
        assert_token_rejected(node, key, header, bad)
    node.request("PUT", key, {"Dunlin-Context": ""}, b"x").problem(400, "token_invalid")
    node.request("PUT", key, [("Dunlin-Context", token)] * 2, b"x").problem(400, "token_invalid")
    assert node.request("GET", key).body == b"x"


def test_failed_condition_writes_nothing_and_returns_no_context(node: Node, key: str) -> None:
    old = node.put(key, "old")["etag"] or ""
    node.put(key, "new")
    for method, headers in [
        ("PUT", {"If-Match": old}),
        ("DELETE", {"If-Match": old}),
        ("PUT", {"If-None-Match": "*"}),
        ("GET", {"If-Match": old}),
    ]:
        response = node.request(method, key, headers, b"x" if method == "PUT" else None)
        response.problem(412, "precondition_failed")
        assert response["dunlin-context"] is None
        assert response["etag"]
    assert node.request("GET", key).body == b"new"
    node.request("PUT", key + "/absent", {"If-Match": "*"}, b"x").problem(412, "precondition_failed")
    node.request("DELETE", key + "/absent", {"If-Match": "*"}).problem(412, "precondition_failed")


def test_conditional_write_reports_its_condition_mode(node: Node, key: str) -> None:
    responses = [node.request("PUT", key, {"If-None-Match": "*"}, b"1")]
    responses.append(node.request("PUT", key, {"If-Match": responses[-1]["etag"] or ""}, b"2"))
    responses.append(node.request("PUT", key, {"If-Match": "*"}, b"3"))
    responses.append(node.request("DELETE", key, {"If-Match": f"{responses[0]['etag']}, {responses[2]['etag']}"}))
    assert [response.status for response in responses] == [201, 204, 204, 204]
    assert {response["dunlin-condition"] for response in responses} <= {"best-effort", "linearizable"}
    assert node.put(key, "plain")["dunlin-condition"] is None


def test_unchanged_key_is_304(node: Node, key: str) -> None:
    tag = node.put(key, "x")["etag"] or ""
    for tags in [tag, f'{tag}, "{tag}"'.replace('""', '"'), "W/" + tag, "*"]:
        response = node.request("GET", key, {"If-None-Match": tags})
        assert (response.status, response.body) == (304, b"")
    node.put(key, "y")
    assert node.request("GET", key, {"If-None-Match": tag}).body == b"y"


def test_malformed_or_conflicting_conditions_are_rejected(node: Node, key: str) -> None:
    tag = node.put(key, "x")["etag"] or ""
    for headers in [{"If-Match": "*", "If-None-Match": "*"}, {"If-Match": tag.strip('"')}]:
        node.request("PUT", key, headers, b"y").problem(400, "parameter_invalid")
    assert node.request("GET", key).body == b"x"
