"""Values: arbitrary bytes up to a size limit, stored with their content type and metadata."""

from __future__ import annotations

import posixpath
import re
import uuid
from email.utils import parsedate_to_datetime
from urllib.parse import quote

import pytest

from node import SANDBOX_HEADERS, Node, key_of

CHUNKED = {"Transfer-Encoding": "chunked"}


def chunked(*chunks: bytes, end: bytes = b"0\r\n\r\n") -> bytes:
    return b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks) + end


def send(node: Node, key: str, headers: dict[str, str], body: bytes) -> tuple[int, str]:
    """Sends a PUT with a raw body. Returns the status and the error code."""
    with node.connect() as connection:
        connection.send(node.head("PUT", key, headers.items()) + body)
        response = connection.response("PUT")
    return response.status, response.json()["code"] if response.body else ""


def test_put_is_201_for_a_new_key_and_204_otherwise(node: Node, key: str) -> None:
    assert [node.put(key, value).status for value in "ab"] == [201, 204]
    assert node.request("DELETE", key).status == 204
    assert node.request("DELETE", key).status == 204
    assert node.put(key, "c").status == 201


def test_every_byte_round_trips_in_a_value(node: Node, key: str) -> None:
    value = bytes(range(256)) * 3
    node.put(key, value)
    response = node.request("GET", key)
    assert (response.status, response.body, response["content-length"]) == (200, value, "768")


def test_empty_value_is_stored(node: Node, key: str) -> None:
    node.put(key, "")
    response = node.request("GET", key)
    assert (response.status, response.body) == (200, b"")


def test_put_requires_content_length_or_chunked_encoding(node: Node, key: str) -> None:
    assert send(node, key, {}, b"") == (411, "length_required")
    assert send(node, "/kv", {}, b"")[0] in (405, 411)
    assert node.request("GET", key).status == 404


def test_chunked_body_is_accepted(node: Node, key: str) -> None:
    assert send(node, key, CHUNKED, chunked(b"hel", b"l", b"o"))[0] == 201
    assert node.request("GET", key).body == b"hello"
    with_extension = b"3;name=value\r\nabc\r\n" + chunked(end=b"0\r\nTrailer: x\r\n\r\n")
    assert send(node, key, CHUNKED, with_extension)[0] == 204
    assert node.request("GET", key).body == b"abc"
    assert send(node, key, CHUNKED, chunked())[0] == 204
    assert node.request("GET", key).body == b""


@pytest.mark.parametrize("body", [b"x\r\nabc\r\n0\r\n\r\n", b"3\r\nabcd\r\n0\r\n\r\n", b"-1\r\n\r\n", b"3 \r\nabc"])
def test_malformed_chunked_body_writes_nothing(node: Node, key: str, body: bytes) -> None:
    with node.connect() as connection:
        connection.send(node.head("PUT", key, CHUNKED.items()) + body)
        connection.finish()
        responses = connection.rest()
    assert not responses or responses.startswith(b"HTTP/1.1 400 ")
    assert node.request("GET", key).status == 404


@pytest.mark.parametrize("framing", ["length", "chunks"])
def test_values_are_accepted_up_to_the_limit(node: Node, key: str, max_value_bytes: int, framing: str) -> None:
    # With a limit of gigabytes, this tests the size from which values are stored in chunks instead.
    boundary = min(max_value_bytes, 1 << 20)
    for length in (boundary - 1, boundary, boundary + 1):
        value = b"x" * length
        if framing == "length":
            outcome = send(node, key, {"Content-Length": str(length)}, value)
        else:
            outcome = send(node, key, CHUNKED, chunked(value[:1000], value[1000:]))
        if length <= max_value_bytes:
            assert outcome[0] in (201, 204)
        else:
            assert outcome == (413, "value_too_large")
        assert len(node.request("GET", key).body) == min(length, max_value_bytes)


def test_post_generates_a_key(node: Node) -> None:
    responses = [node.request("POST", "/kv", body=b"x") for _ in range(2)]
    locations = [response["location"] or "" for response in responses]
    assert [response.status for response in responses] == [201, 201]
    assert all(re.fullmatch("/kv/[A-Za-z0-9_-]{22}", location) for location in locations)
    assert len(set(locations)) == 2
    for location, response in zip(locations, responses, strict=True):
        assert node.request("GET", location).context
        assert node.request("DELETE", location, {"Dunlin-Context": response.context}).status == 204
        assert node.request("GET", location).status == 404


def test_post_with_a_prefix_generates_keys_in_order(node: Node, key: str) -> None:
    prefix = key.removeprefix("/kv/") + "/"
    values = [b"", b"1", bytes(1_100_000), b"3", b"4"]
    keys = []
    for value in values:
        posted = node.request("POST", f"/kv?prefix={prefix}&ttl=1h", {"Dunlin-Meta-By": "ada"}, value)
        keys.append(posted.json()["key"])
        assert (posted.status, posted["location"]) == (201, "/kv/" + keys[-1])
        assert uuid.UUID(keys[-1].removeprefix(prefix)).version == 7
        read = node.request("GET", "/kv/" + keys[-1])
        assert (read.body, read["dunlin-meta-by"]) == (value, "ada")
        assert read["dunlin-expires-at"]
    assert [item["key"] for item in node.request("GET", f"/kv?prefix={prefix}").json()["items"]] == keys


@pytest.mark.parametrize("suffix", [b"/\xff +?#%2F\r\n", b"/../", b"//"])
def test_location_of_a_generated_key_survives_normalization(node: Node, key: str, suffix: bytes) -> None:
    prefix = key.removeprefix("/kv/").encode() + suffix
    posted = node.request("POST", f"/kv?prefix={quote(prefix)}", body=b"x")
    assert key_of(posted.json())[:-36] == prefix
    assert node.request("GET", posixpath.normpath(posted["location"] or "")).body == b"x"


def test_prefix_must_leave_room_for_the_generated_part(node: Node, run_prefix: str) -> None:
    assert node.request("POST", f"/kv?prefix={run_prefix:x<988}", body=b"").status == 201
    node.request("POST", f"/kv?prefix={run_prefix:x<989}", body=b"").problem(414, "key_too_long")


@pytest.mark.parametrize(
    ("sent", "stored"),
    [
        ("text/plain; charset=utf-8", "text/plain; charset=utf-8"),
        ("application/x-www-form-urlencoded", "application/octet-stream"),
        (None, "application/octet-stream"),
        ("text/html", "text/html"),
    ],
)
def test_content_type_round_trips_with_sandbox_headers(node: Node, key: str, sent: str | None, stored: str) -> None:
    node.put(key, "<script>", **({"Content_Type": sent} if sent else {}))
    for method in ["GET", "HEAD"]:
        response = node.request(method, key)
        assert response["content-type"] == stored
        assert {name: response[name] for name in SANDBOX_HEADERS} == SANDBOX_HEADERS


def test_metadata_is_stored_per_version(node: Node, key: str) -> None:
    node.put(key, "x", Dunlin_Meta_User="ada", dunlin_meta_colour="light grey")
    response = node.request("GET", key)
    assert (response["dunlin-meta-user"], response["dunlin-meta-colour"]) == ("ada", "light grey")
    node.put(key, "x")
    assert node.request("GET", key)["dunlin-meta-user"] is None


@pytest.mark.parametrize(("name", "limit"), [("Content-Type", 255), ("Dunlin-Meta-A", 4096 - len("a"))])
def test_content_type_and_metadata_sizes_are_limited(node: Node, key: str, name: str, limit: int) -> None:
    for length in (limit - 1, limit):
        assert node.request("PUT", key, {name: "x" * length}, b"").status in (201, 204)
        assert node.request("GET", key)[name] == "x" * length
    problem = node.request("PUT", key, {name: "x" * (limit + 1)}, b"").problem(400, "parameter_invalid")
    assert problem["limit"]


@pytest.mark.parametrize("state", ["one value", "no value", "siblings"])
def test_head_is_get_without_a_body(node: Node, key: str, state: str) -> None:
    if state == "one value":
        node.put(key, "hello")
    elif state == "siblings":
        node.write_siblings(key, "a", "b")
    get, head = node.request("GET", key), node.request("HEAD", key)
    assert (head.status, head.body) == (get.status, b"")
    changing = {"date", "dunlin-acks", "dunlin-hinted", "dunlin-context", "etag"}
    assert {(name.lower(), text) for name, text in head.headers.items() if name.lower() not in changing} == {
        (name.lower(), text) for name, text in get.headers.items() if name.lower() not in changing
    }


def test_responses_report_node_time_and_acks(node: Node, key: str, replicas: int) -> None:
    for response in [
        node.put(key, "x"),
        node.request("GET", key),
        node.request("DELETE", key),
        node.request("GET", key),
    ]:
        acks = re.fullmatch(r"(\d+)/(\d+)", response["dunlin-acks"] or "")
        assert acks
        assert 1 <= int(acks[1]) <= int(acks[2]) == replicas
        assert response["dunlin-node"]
        assert (response["last-modified"] is None) == (response.status == 404)
        if text := response["last-modified"]:
            assert parsedate_to_datetime(text)


def test_unacceptable_content_type_is_406(node: Node, key: str) -> None:
    node.put(key, "x", content_type="text/plain")
    for accepted in ["*/*", "text/*", "text/plain", "image/png, text/plain;q=0.1"]:
        assert node.request("GET", key, {"Accept": accepted}).status == 200
    node.request("GET", key, {"Accept": "image/png"}).problem(406, "not_acceptable")
