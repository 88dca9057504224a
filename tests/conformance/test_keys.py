"""Keys: 1 to 1024 arbitrary bytes, percent-decoded once and never normalized."""

from __future__ import annotations

import pytest

from node import Node, escaped

MAX_KEY_BYTES = 1024


def test_key_may_contain_every_byte(node: Node, run_prefix: str) -> None:
    key = run_prefix.encode() + bytes(range(256))
    node.put(escaped(key), key)
    lowercase = "/kv/" + "".join(f"%{byte:02x}" for byte in key)
    assert node.request("GET", escaped(key)).body == node.request("GET", lowercase).body == key


@pytest.mark.parametrize("byte", range(256))
def test_keys_that_differ_in_one_byte_are_distinct(node: Node, key: str, byte: int) -> None:
    node.put(f"{key}%{byte:02X}", "here")
    assert node.request("GET", f"{key}%{byte ^ 1:02X}").status == 404
    assert node.request("GET", f"{key}%{byte:02X}").body == b"here"


def test_unescaped_character_equals_its_escape(node: Node, key: str) -> None:
    for character in "azAZ09-._~!$&'()*+,;=:@/":
        node.put(key + character, character)
        assert node.request("GET", f"{key}%{ord(character):02X}").body == character.encode()


def test_plus_is_not_a_space(node: Node, key: str) -> None:
    node.put(key + "/a+b", "plus")
    assert node.request("GET", key + "/a%2Bb").body == b"plus"
    assert node.request("GET", key + "/a%20b").status == 404


def test_path_is_decoded_once(node: Node, key: str) -> None:
    node.put(key + "/%2541", "percent")
    assert node.request("GET", key + "/A").status == 404
    assert node.request("GET", key + "/%25%34%31").body == b"percent"


def test_path_is_not_normalized(node: Node, key: str) -> None:
    names = ["/a/../b", "/b", "//b", "/./b", "/b/", "/b/.", "/b/..", "/%2E%2E/c", "/a/b/..//", "/a/%2e./../b"]
    for name in names:
        node.put(key + name, name)
    for name in names:
        assert node.request("GET", key + name).body == name.encode()
    assert node.request("GET", key + "/../c").body == b"/%2E%2E/c"


@pytest.mark.parametrize("escape", ["%", "%4", "%zz", "%+1", "%%41", "%4%31", "a%"])
@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
def test_malformed_escape_is_rejected(node: Node, key: str, method: str, escape: str) -> None:
    body = b"" if method == "PUT" else None
    node.request(method, f"{key}/{escape}", body=body).problem(400, "key_encoding")


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
def test_empty_key_is_rejected(node: Node, method: str) -> None:
    node.request(method, "/kv/", body=b"" if method == "PUT" else None).problem(400, "key_empty")


def test_key_is_limited_to_1024_decoded_bytes(node: Node, run_prefix: str) -> None:
    assert node.request("GET", "/kv/%00").status in (200, 404, 409)
    for length, letter in [(MAX_KEY_BYTES - 1, b"x"), (MAX_KEY_BYTES, b"\xff")]:
        key = run_prefix.encode().ljust(length, letter)
        node.put(escaped(key), "long")
        assert node.request("GET", escaped(key)).body == b"long"
    too_long = escaped(run_prefix.encode().ljust(MAX_KEY_BYTES + 1, b"\xff"))
    for method in ["GET", "PUT", "DELETE"]:
        problem = node.request(method, too_long, body=b"" if method == "PUT" else None).problem(414, "key_too_long")
        assert problem["limit"] == MAX_KEY_BYTES


def test_unescaped_non_ascii_bytes_round_trip_or_are_rejected(node: Node, key: str) -> None:
    target = key.encode() + b"/\xc3\xbc\xff"
    with node.connect() as connection:
        connection.send(node.head("PUT", target, [("Content-Length", "1")]) + b"x")
        status = connection.response("PUT").status
    assert status in (201, 400)
    assert node.request("GET", key + "/%C3%BC%FF").status == (200 if status == 201 else 404)


def test_absolute_form_target_is_accepted(node: Node, key: str) -> None:
    node.put(key + "/a/../b", "x")
    assert node.request("GET", node.url.rstrip("/") + key + "/a/../b").body == b"x"
