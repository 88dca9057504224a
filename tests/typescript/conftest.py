"""Installs the packed client in a project, and serves that project to a browser."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from dev_cluster import TIMEOUT_SECONDS, Cluster, dev_cluster
from playwright.sync_api import Page, sync_playwright

from commands import CLIENT, HERE, run

# Keyv's test suite depends on sqlite3, whose install script would compile it.
INSTALL = ("npm", "install", "--ignore-scripts", "--prefer-offline", "--no-save", "--no-audit", "--no-fund")


@pytest.fixture(scope="session")
def project() -> Path:
    """The directory is reused, so that only the first run downloads the packages."""
    directory = (HERE / "../../target/typescript").resolve()
    shutil.copytree(HERE, directory, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.py", "__pycache__"))
    for stale in (CLIENT / "dist", directory / "node_modules/dunlin"):
        shutil.rmtree(stale, ignore_errors=True)
    run(CLIENT, *INSTALL)
    archive = run(CLIENT, "npm", "pack", "--pack-destination", str(directory)).split()[-1]
    run(directory, *INSTALL, f"./{archive}")
    return directory


@pytest.fixture
def origin(project: Path) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=project)) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://localhost:{server.server_port}"
        server.shutdown()


@pytest.fixture
def url(origin: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setenv("DUNLIN_NODE_ALLOWED_ORIGINS", origin)
    with dev_cluster("--nodes", "1") as cluster:
        yield cluster.urls[0]


@pytest.fixture
def cluster(origin: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Three nodes, with counters under counters/."""
    monkeypatch.setenv("DUNLIN_NODE_ALLOWED_ORIGINS", origin)
    with dev_cluster() as cluster:
        namespace = ("namespace", "set", "counters/", "--type", "counter", "--url", cluster.urls[0])
        run(HERE, os.environ["DUNLIN_BINARY"], *namespace)
        yield cluster


@pytest.fixture
def page(origin: str) -> Iterator[Page]:
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=os.environ["CHROMIUM"]).new_page()
        page.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page.goto(origin)
        yield page
