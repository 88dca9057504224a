"""Runs the shipped proxy configurations. Only addresses, paths, the cluster id and the user are changed."""

from __future__ import annotations

import os
import re
import socket
import ssl
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPMessage, HTTPSConnection
from pathlib import Path

import trustme
from dev_cluster import TIMEOUT_SECONDS
from playwright.sync_api import Browser, Page

CONFIGS = Path(__file__).resolve().parents[2] / "configs"
NAMES = ["nginx", "haproxy"]


@dataclass
class Response:
    status: int
    headers: HTTPMessage
    body: bytes


class Proxy:
    """A client of a running proxy. It neither retries requests nor normalizes paths."""

    def __init__(self, name: str, port: int, authority: trustme.CA) -> None:
        self.name = name
        self.url = f"https://127.0.0.1:{port}"
        self._port = port
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authority.configure_trust(self._tls)

    def connect(self) -> closing[HTTPSConnection]:
        return closing(HTTPSConnection("127.0.0.1", self._port, timeout=TIMEOUT_SECONDS, context=self._tls))

    def send(
        self, method: str, path: str, body: str | Iterable[bytes] | None = None, headers: dict[str, str] | None = None
    ) -> Response:
        with self.connect() as connection:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    def succeed(
        self, method: str, path: str, body: str | Iterable[bytes] | None = None, headers: dict[str, str] | None = None
    ) -> Response:
        response = self.send(method, path, body, headers)
        assert response.status < 300, f"{self.name}: {method} {path}: {response.body!r}"
        return response

    def open_page(self, browser: Browser) -> Page:
        """Returns a page with the proxy's origin, loaded over HTTP/2."""
        page = browser.new_page(ignore_https_errors=True)
        page.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page.goto(self.url + "/livez")
        assert page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
        return page


@contextmanager
def running_proxy(name: str, node_urls: list[str], cluster_id: str | None = None) -> Iterator[Proxy]:
    """The proxy inherits its listening socket, so that clients can connect at once."""
    with tempfile.TemporaryDirectory() as directory, socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        port = listener.getsockname()[1]
        authority = trustme.CA()
        certificate = authority.issue_cert("127.0.0.1")
        certificate.cert_chain_pems[0].write_to_path(f"{directory}/proxy.pem")
        certificate.private_key_pem.write_to_path(f"{directory}/proxy.pem.key")

        config = Path(directory, "config")
        if name == "nginx":
            text = (CONFIGS / "nginx.conf").read_text().replace("listen 8100", f"listen 127.0.0.1:{port}")
            text = text.replace("/var/log/nginx/error.log", "stderr").replace("/run/", f"{directory}/")
            for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]:
                text = text.replace("\nhttp {", f"\nhttp {{ {kind}_temp_path {directory}/{kind};")
            command = ["nginx", "-e", "stderr", "-g", "daemon off;", "-c", config]
        else:
            text = (CONFIGS / "haproxy.cfg").read_text().replace("bind :8100", f"bind fd@{listener.fileno()}")
            text = text.replace("abns@dunlin", f"abns@dunlin-{port}")
            command = ["haproxy", "-f", config]
        for number, url in enumerate(node_urls, start=1):
            text = text.replace(f"10.0.0.{number}:8101", url.removeprefix("http://"))
        if cluster_id is not None:
            text = text.replace('Dunlin-Cluster ""', f"Dunlin-Cluster {cluster_id}")
            text = text.replace("hdr Host localhost", f"hdr Host localhost hdr Dunlin-Cluster {cluster_id}")
        text = re.sub(r"(?m)^ *(user|group) .*$", "", text)
        config.write_text(text.replace("/etc/ssl/dunlin", directory))

        environment = {**os.environ, "NGINX": f"{listener.fileno()};"}
        with subprocess.Popen(command, env=environment, pass_fds=[listener.fileno()]) as process:
            listener.close()
            try:
                yield Proxy(name, port, authority)
            finally:
                process.terminate()
