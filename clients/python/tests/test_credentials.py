"""Tests TLS and credentials against an echo server."""

from __future__ import annotations

import ssl
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import trustme

from dunlin import Client, errors


class Echo(BaseHTTPRequestHandler):
    """Responds with the credentials of the request."""

    def do_GET(self) -> None:
        assert isinstance(self.connection, ssl.SSLSocket)
        certificate = self.connection.getpeercert() or {}
        body = f"{self.headers['authorization']} {'subjectAltName' in certificate}".encode()
        self.send_response(200)
        self.send_header("Dunlin-Cluster", "7" * 32)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Disables logging."""


@dataclass(frozen=True)
class Server:
    url: str
    ca: Path
    certificate: tuple[Path, Path]


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    authority = trustme.CA()
    ca, certificate, key = tmp_path / "ca.pem", tmp_path / "ada.pem", tmp_path / "ada-key.pem"
    authority.cert_pem.write_to_path(ca)
    client = authority.issue_cert("ada@example.org")
    client.cert_chain_pems[0].write_to_path(certificate)
    client.private_key_pem.write_to_path(key)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(ca))
    context.verify_mode = ssl.CERT_OPTIONAL
    authority.issue_cert("127.0.0.1").configure_cert(context)
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as listening:
        listening.socket = context.wrap_socket(listening.socket, server_side=True)
        threading.Thread(target=listening.serve_forever).start()
        yield Server(f"https://127.0.0.1:{listening.server_port}", ca, (certificate, key))
        listening.shutdown()


def test_credentials_and_client_certificate_are_sent(connect: Any, server: Server) -> None:
    assert connect(server.url, ca=server.ca, token="secret").get("k").text == "Bearer secret False"
    db = connect(server.url, ca=server.ca, user=("ada", "lövelace"), certificate=server.certificate)
    assert db.get("k").text == "Basic YWRhOmzDtnZlbGFjZQ== True"


def test_untrusted_server_is_rejected(connect: Any, server: Server) -> None:
    with pytest.raises(errors.Unreachable, match="certificate verify failed"):
        connect(server.url, token="secret").with_options(retry_for=0).get("k")


def test_token_and_user_are_mutually_exclusive() -> None:
    with pytest.raises(ValueError, match="not both"):
        Client(token="secret", user=("ada", "lovelace"))
