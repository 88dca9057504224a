"""Runs the packed TypeScript client in bundles, in each runtime, and with each version of undici."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from dev_cluster import TIMEOUT_SECONDS, dev_cluster

HERE = Path(__file__).parent
CLIENT = (HERE / "../../clients/typescript").resolve()
INSTALL = ("npm", "install", "--ignore-scripts", "--prefer-offline", "--no-save", "--no-audit", "--no-fund")
NODES = {version: os.environ[f"NODE_{version}"] for version in (20, 26)}
# The tests must not reach for updates.
ENVIRONMENT = {**os.environ, "DENO_NO_UPDATE_CHECK": "1", "DO_NOT_TRACK": "1"}
EXPECTED = {
    "value": 4,
    "headers": {},
    "size": 1_500_000,
    "cached": "new",
    "reentry": "lock_held",
    "unsent": "unreachable",
    "order": "paid",
}
WORKER = """
using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
  services = [
    (name = "main", worker = (modules = [(name = "worker", esModule = embed "worker.js")], %s)),
    (name = "internet", network = (allow = ["local"])),
  ],
  sockets = [(name = "http", address = "127.0.0.1:0", service = "main")],
);
"""


def run(directory: Path, *command: str | Path) -> str:
    result = subprocess.run(
        command, cwd=directory, env=ENVIRONMENT, capture_output=True, text=True, timeout=5 * TIMEOUT_SECONDS
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def program(project: Path, pattern: str) -> Path:
    """Returns a program from the package for this platform, which needs no install script."""
    return min(project.glob(f"node_modules/{pattern}"))


def bundle(project: Path, entry: str, target: Path, *options: str) -> Path:
    run(project, program(project, "@esbuild/*/bin/esbuild"), entry, "--bundle", f"--outfile={target}", *options)
    return target


@pytest.fixture(scope="session")
def project() -> Path:
    """The directory is reused, so that only the first run downloads the runtimes."""
    directory = (HERE / "../../target/runtimes").resolve()
    shutil.copytree(HERE, directory, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.py", "__pycache__"))
    shutil.rmtree(directory / "node_modules/dunlin", ignore_errors=True)
    archive = run(CLIENT, "npm", "pack", "--pack-destination", directory).split()[-1]
    run(directory, *INSTALL, f"./{archive}")
    return directory


@pytest.fixture(scope="session")
def node() -> Iterator[str]:
    with dev_cluster("--nodes", "1") as cluster:
        yield cluster.urls[0]


@pytest.fixture
def urls(node: str) -> Iterator[str]:
    """The proxy loses the response to a write of `order`, and changes that key. It passes repeats."""
    seen: list[object] = []

    class Proxy(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def forward(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            connection = HTTPConnection(node.removeprefix("http://"))
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            content = response.read()
            if self.path.startswith("/kv/order") and seen[-1:] != [(self.command, body)]:
                seen.append((self.command, body))
                connection.request("PUT", "/kv/order", b"paid", {"content-type": "text/plain"})
                connection.getresponse().read()
                self.close_connection = True
                if body == b"timed out":
                    self.send_error(504)
            else:
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(content)
            connection.close()

        do_GET = do_PUT = do_POST = do_DELETE = forward

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        Thread(target=server.serve_forever).start()
        ports = {"proxy": server.server_port, "closed": closed.getsockname()[1]}
        yield json.dumps({"node": node, **{name: f"http://127.0.0.1:{port}" for name, port in ports.items()}})
        server.shutdown()


@pytest.mark.parametrize("version", NODES)
@pytest.mark.parametrize("form", ["installed", "esm", "cjs"])
def test_node(project: Path, urls: str, tmp_path: Path, version: int, form: str) -> None:
    main = project / "main.js"
    if form != "installed":
        # No package is installed beside the bundle.
        target = tmp_path / ("main.mjs" if form == "esm" else "main.cjs")
        main = bundle(project, "main.js", target, "--platform=node", f"--format={form}")
    assert run(tmp_path, NODES[version], "--version").startswith(f"v{version}.")
    assert json.loads(run(tmp_path, NODES[version], main, urls)) == EXPECTED


@pytest.mark.parametrize(("version", "undici"), [(20, 6), (20, 7), (26, 6), (26, 7), (26, 8)])
def test_dispatcher_gets_all_requests_and_repeats_no_write(project: Path, urls: str, version: int, undici: int) -> None:
    run(project, NODES[version], "dispatchers.js", urls, f"undici{undici}")


def test_bun(project: Path, urls: str) -> None:
    assert json.loads(run(project, program(project, "@oven/*/bin/bun"), "--no-install", "main.js", urls)) == EXPECTED


def test_deno(project: Path, urls: str) -> None:
    deno = program(project, "@deno/*/deno")
    assert json.loads(run(project, deno, "run", "--no-lock", "--allow-net=127.0.0.1", "main.js", urls)) == EXPECTED


@pytest.mark.parametrize(
    "settings",
    ['compatibilityDate = "2026-12-01"', 'compatibilityDate = "2025-10-01", compatibilityFlags = ["nodejs_compat"]'],
)
def test_workerd(project: Path, urls: str, tmp_path: Path, settings: str) -> None:
    bundle(project, "program.js", tmp_path / "worker.js", "--format=esm", "--conditions=workerd,worker,browser")
    (tmp_path / "config.capnp").write_text(WORKER % settings)
    command = [program(project, "@cloudflare/*/bin/workerd"), "serve", "config.capnp", "--control-fd=1"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE) as worker:
        try:
            assert worker.stdout
            connection = HTTPConnection("127.0.0.1", json.loads(worker.stdout.readline())["port"], TIMEOUT_SECONDS)
            connection.request("POST", "/", urls)
            assert json.load(connection.getresponse()) == EXPECTED
        finally:
            worker.kill()
