"""Standard request headers (RFC 9110, 9111 and 9530) are honored or refused."""

from __future__ import annotations

import gzip
import hashlib
import json
import time
from base64 import b64encode

import pytest

from node import SANDBOX_HEADERS, Node, Response

LARGE_BYTES = (1 << 20) + 1
PAST, FUTURE = "Sun, 06 Nov 1994 08:49:37 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"


def hashed(algorithm: str, body: bytes) -> str:
    return b64encode(hashlib.new(algorithm, body).digest()).decode()


def sha256(body: bytes) -> str:
    return f"sha-256=:{hashed('sha256', body)}:"


def put_chunked(node: Node, key: str, headers: dict[str, str], body: bytes, trailers: str = "") -> Response:
    head = node.head("PUT", key, {"Transfer-Encoding": "chunked", **headers}.items())
    with node.connect() as connection:
        connection.send(head + b"%x\r\n%b\r\n0\r\n%b\r\n" % (len(body), body, trailers.encode()))
        return connection.response("PUT")


@pytest.mark.parametrize(
    "headers",
    [
        [("Content-Range", "bytes 3-5/6")],
        [("Content-Type", "a/b"), ("Content-Type", "c/d")],
        [("Content-Digest", "crc32c=:AAAAAA==:")],
        [("Content-Digest", "sha-256=:?:")],
        [("Content-Disposition", "x" * 2048)],
        [("If-Unmodified-Since", PAST)],
        [("Dunlin_TTL", "5")],
    ],
)
def test_refused_header_changes_nothing(node: Node, key: str, headers: list[tuple[str, str]]) -> None:
    node.put(key, "old")
    node.request("PUT", key, headers, b"new").problem(400, "parameter_invalid")
    assert node.values(key) == {b"old"}


def test_content_that_would_be_misread_is_refused(node: Node, key: str) -> None:
    node.put(key, "old")
    put_chunked(node, key, {"Transfer-Encoding": "gzip, chunked"}, gzip.compress(b"")).problem(400, "parameter_invalid")
    put_chunked(node, key, {}, b"new", "If-None-Match: *\r\n").problem(400, "parameter_invalid")
    node.request("DELETE", key, body=b'{"if_match": "a token"}').problem(400, "request_malformed")
    delete = json.dumps({"ops": [{"op": "delete", "key": key.removeprefix("/kv/")}]}).encode()
    node.request("POST", "/batch", {"Accept": "text/xml"}, delete).problem(406, "not_acceptable")
    node.request("POST", "/batch", {"Content-Digest": sha256(b"")}, delete).problem(400, "digest_mismatch")
    assert node.values(key) == {b"old"}
    assert node.request("DELETE", key, {"Cache-Control": "no-cache"}, b"{}").status == 204


def test_caches_keep_a_value_no_longer_than_its_ttl(node: Node, key: str) -> None:
    node.put(key, b"v", cache_control="max-age=86400", dunlin_ttl="600")
    assert 0 < int(str(node.request("GET", key)["cache-control"]).removeprefix("max-age=")) <= 600
    assert node.request("GET", key, {"Cache-Control": "no-cache"})["cache-control"] == "max-age=86400"


def test_stored_headers_label_only_responses_that_are_the_value(node: Node, key: str) -> None:
    value = gzip.compress(b"{}")
    node.put(key, value, content_encoding="gzip", cache_control="max-age=60")
    for headers in [{}, {"Accept-Encoding": "identity"}, {"Accept-Encoding": "gzip, *;q=0"}]:
        read = node.request("GET", key, headers)
        assert (read.body, read["content-encoding"], read["cache-control"]) == (value, "gzip", "max-age=60")
    assert {name: read[name] for name in SANDBOX_HEADERS} == SANDBOX_HEADERS
    assert {"authorization", "cache-control"} <= set(str(read["vary"]).split(", "))
    assert node.request("GET", key, {"Cache-Control": "no-cache"})["vary"] == "*"
    same = node.request("GET", key, {"If-None-Match": f'"{read.context}"'})
    assert (same.status, same["cache-control"], same["vary"]) == (304, "max-age=60", read["vary"])

    for headers, status in [
        ({"Accept-Encoding": "gzip;q=0"}, 406),
        ({"Range": "bytes=999-"}, 416),
        ({"Accept": "multipart/mixed"}, 200),
    ]:
        other = node.request("GET", key, headers)
        assert (other.status, other["content-encoding"], other["cache-control"]) == (status, None, "no-cache")
    assert b"\r\ncontent-encoding: gzip\r\n" in other.body


def test_only_the_four_headers_can_be_stored(node: Node, key: str) -> None:
    for fields in [{"headers": {"set-cookie": "a=b"}}, {"metadata": {":content-encoding": "gzip"}}]:
        body = json.dumps({"key": key.removeprefix("/kv/"), **fields}).encode()
        node.request("POST", "/uploads", body=body).problem(400, "parameter_invalid")


def test_date_never_hides_a_write_of_the_same_second(node: Node, key: str) -> None:
    old = node.put(key, "old")
    date = str(node.put(key, "new")["last-modified"])
    for headers in [
        {"If-Modified-Since": date},
        {"If-Modified-Since": FUTURE},
        {"If-Modified-Since": FUTURE, "If-None-Match": f'"{old.context}"'},
        {"If-Unmodified-Since": PAST, "If-Match": "*"},
        {"If-Range": date, "Range": "bytes=1-"},
    ]:
        response = node.request("GET", key, headers)
        assert (response.status, response.body) == (200, b"new"), headers


def test_date_is_stable_and_holds_until_a_write_of_a_later_second(node: Node, key: str) -> None:
    date = str(node.put(key, "old")["last-modified"])
    assert node.request("GET", key, {"If-Unmodified-Since": date, "Range": "bytes=1-"}).body == b"old"
    # Longer than the default timeout, which a slow write can exceed.
    time.sleep(3.1)
    assert node.request("GET", key)["last-modified"] == date
    node.put(key, "new")
    node.request("GET", key, {"If-Unmodified-Since": date}).problem(412, "precondition_failed")


@pytest.mark.parametrize("seconds", [1, 2])
def test_date_of_a_removed_sibling_does_not_validate_an_older_one(node: Node, key: str, seconds: int) -> None:
    absent = node.request("GET", key).context
    node.put(key, "old", dunlin_context=absent)
    time.sleep(seconds)
    newer = node.put(key, "new", dunlin_context=absent)
    node.request("DELETE", key, {"Dunlin-Context": newer.context})
    assert node.request("GET", key, {"If-Modified-Since": str(newer["last-modified"])}).body == b"old"


def test_absent_key_is_404_whatever_the_condition(node: Node, key: str) -> None:
    for headers in [{"If-Match": "*"}, {"If-Match": '"other"'}, {"If-Unmodified-Since": PAST}]:
        node.request("GET", key, headers).problem(404, "not_found")


def test_range_needs_the_tag_of_the_stored_bytes(node: Node, key: str) -> None:
    token = node.put(key, "value").context
    for tag in [f'"{token}-gzip"', f'W/"{token}"', f'"{token}.json"']:
        assert node.request("GET", key, {"If-Match": tag}).status == 200
        node.request("GET", key, {"If-Match": tag, "Range": "bytes=1-"}).problem(412, "precondition_failed")
        assert node.request("GET", key, {"If-Match": f'{tag}, "{token}"', "Range": "bytes=1-"}).body == b"alue"


def test_every_digest_header_is_verified(node: Node, key: str) -> None:
    for name, text in [
        ("Content-Digest", f"unknown=:AA==:, {sha256(b'right')}"),
        ("Repr-Digest", f"sha-512=:{hashed('sha512', b'right')}:"),
        ("Digest", f"SHA-256={hashed('sha256', b'right')}"),
        ("Content-MD5", hashed("md5", b"right")),
    ]:
        assert node.request("PUT", key, {name: text}, b"right").status in (201, 204)
        for wrong in [b"wrong", b""]:
            node.request("PUT", key, {name: text}, wrong).problem(400, "digest_mismatch")
        assert node.values(key) == {b"right"}


@pytest.mark.parametrize("size", [3, LARGE_BYTES])
def test_digest_of_a_stream_is_verified_before_the_write(node: Node, key: str, size: int) -> None:
    right, wrong = b"r" * size, b"w" * size
    announced, trailer = {"Trailer": "Content-Digest"}, f"Content-Digest: {sha256(right)}\r\n"
    node.request("PUT", key, {"Content-Digest": sha256(right)}, wrong).problem(400, "digest_mismatch")
    put_chunked(node, key, announced, wrong, trailer).problem(400, "digest_mismatch")
    put_chunked(node, key, announced, wrong).problem(400, "parameter_invalid")
    put_chunked(node, key, {}, wrong, trailer).problem(400, "parameter_invalid")
    assert put_chunked(node, key, announced, right, trailer).status == 201


def test_part_with_a_wrong_digest_does_not_replace_the_stored_one(node: Node, key: str) -> None:
    upload = node.request("POST", "/uploads", body=json.dumps({"key": key.removeprefix("/kv/")}).encode())["location"]
    digest = {"Repr-Digest": sha256(b"right")}
    assert node.request("PUT", f"{upload}/1", digest, b"right").status == 204
    node.request("PUT", f"{upload}/1", digest, b"wrong").problem(400, "digest_mismatch")
    node.request("POST", f"{upload}/complete", digest).problem(400, "digest_mismatch")
    assert node.request("POST", f"{upload}/complete").status == 201
    assert node.values(key) == {b"right"}


def test_wanted_digests_cover_the_range_and_the_value(node: Node, key: str) -> None:
    node.put(key, "value")
    wanted = {"Want-Content-Digest": "sha-512=1, sha-256=9", "Want-Repr-Digest": "sha-256=1, sha-512=0"}
    response = node.request("GET", key, {"Range": "bytes=1-2", **wanted})
    assert (response["content-digest"], response["repr-digest"]) == (sha256(b"al"), sha256(b"value"))
