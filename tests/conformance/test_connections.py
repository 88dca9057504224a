"""Connection handling: keep-alive, pipelining, framing and request smuggling."""

from __future__ import annotations

import pytest

from node import Node

BODY = b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n"
"""A value that looks like a request."""


def test_connection_is_reused_for_sequential_requests(node: Node, key: str) -> None:
    with node.connect() as connection:
        for method, status in [("GET", 404), ("HEAD", 404), ("PUT", 201), ("HEAD", 200), ("GET", 200), ("DELETE", 204)]:
            length = [("Content-Length", str(len(BODY)))] if method == "PUT" else []
            connection.send(node.head(method, key, length) + (BODY if method == "PUT" else b""))
            assert connection.response(method).status == status


def test_pipelined_requests_get_responses_in_order(node: Node, key: str) -> None:
    put = node.head("PUT", key, [("Content-Length", "1")])
    with node.connect() as connection:
        connection.send(put + b"a" + node.head("GET", key) + put + b"b" + node.head("GET", key))
        responses = [connection.response(method) for method in ["PUT", "GET", "PUT", "GET"]]
    assert [response.status for response in responses] == [201, 200, 204, 200]
    assert [response.body for response in responses] == [b"", b"a", b"", b"b"]


@pytest.mark.parametrize("target", ["?x=1", "?w=99", "%zz"])
def test_body_of_a_rejected_write_is_not_parsed_as_a_request(node: Node, key: str, target: str) -> None:
    with node.connect() as connection:
        connection.send(node.head("PUT", key + target, [("Content-Length", str(len(BODY)))]) + BODY)
        assert connection.response("PUT").status == 400
        connection.send(node.head("GET", key))
        connection.finish()
        rest = connection.rest()
    # The node must either respond to the GET or close the connection.
    assert rest == b"" or rest.startswith(b"HTTP/1.1 404 ")


def test_expect_100_continue_is_supported(node: Node, key: str) -> None:
    offer = [("Content-Length", "5"), ("Expect", "100-continue")]
    with node.connect() as connection:
        connection.send(node.head("PUT", key, offer))
        assert connection.line() == b"HTTP/1.1 100 Continue\r\n"
        assert connection.line() == b"\r\n"
        connection.send(b"hello")
        assert connection.response("PUT").status == 201


def test_connection_close_header_is_honored(node: Node) -> None:
    with node.connect() as connection:
        connection.send(node.head("GET", "/livez", [("Connection", "close")]))
        assert connection.response().status == 200
        assert connection.is_closed()


def test_http_1_0_is_supported(node: Node) -> None:
    with node.connect() as connection:
        connection.send(node.head("GET", "/livez").replace(b"HTTP/1.1", b"HTTP/1.0"))
        assert connection.response().status == 200
        assert connection.is_closed()


@pytest.mark.parametrize(
    "framing",
    [
        [("Content-Length", "5"), ("Content-Length", "6")],
        [("Content-Length", "5, 6")],
        [("Content-Length", "+5")],
        [("Content-Length", "-5")],
        [("Content-Length", "0x5")],
        [("Content-Length", "5"), ("Transfer-Encoding", "chunked")],
        [("Transfer-Encoding", "chunked"), ("Content-Length", "5")],
        [("Transfer-Encoding", "chunked, identity")],
        [("Transfer-Encoding", "xchunked")],
        [("Transfer-Encoding", " chunked"), ("Transfer-Encoding", "cow")],
        [("Transfer-Encoding ", "chunked"), ("Content-Length", "5")],
    ],
    ids=lambda framing: "; ".join(f"{name}: {value}" for name, value in framing),
)
def test_ambiguous_framing_does_not_smuggle_a_request(node: Node, key: str, framing: list[tuple[str, str]]) -> None:
    smuggled = node.head("PUT", key + "/smuggled", [("Content-Length", "1")]) + b"x"
    with node.connect() as connection:
        connection.send(node.head("PUT", key, framing) + b"0\r\n\r\n" + smuggled)
        connection.finish()
        responses = connection.rest()
    assert responses.count(b"HTTP/1.1 ") <= 1, responses
    assert node.request("GET", key + "/smuggled").status == 404


@pytest.mark.parametrize(
    "request_bytes",
    [b"\r\n\r\n\r\n", b"hello\r\n\r\n", b"GET /livez\r\n\r\n", b"GET /livez HTTP/9.9\r\n\r\n", b"\x16\x03\x01"],
)
def test_invalid_http_closes_the_connection(node: Node, request_bytes: bytes) -> None:
    with node.connect() as connection:
        connection.send(request_bytes)
        connection.finish()
        rest = connection.rest()
    assert rest == b"" or rest.startswith(b"HTTP/1.1 400 "), rest
    assert node.request("GET", "/livez").status == 200


def test_header_size_and_count_are_limited(node: Node) -> None:
    for headers in [[("X-Long", "x" * 70_000)], [(f"X-{number}", "x") for number in range(200)]]:
        assert node.request("GET", "/livez", headers).status == 431
