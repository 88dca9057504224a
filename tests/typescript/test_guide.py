"""Compiles the examples of the TypeScript guide against a node's OpenAPI document, and runs them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from dev_cluster import TIMEOUT_SECONDS, dev_cluster
from playwright.sync_api import Error, Page, sync_playwright

HERE = Path(__file__).parent
GUIDE = (HERE / "../../docs/guide/typescript.md").read_text()
EXAMPLE = "\n".join(re.findall(r"```ts\n(.*?)```", GUIDE, re.DOTALL))
EXPECTED = re.findall(r"// prints (.*)", EXAMPLE)


def run(directory: Path, *command: str) -> str:
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=5 * TIMEOUT_SECONDS)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture(scope="session")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("typescript")
    shutil.copytree(HERE, directory, dirs_exist_ok=True)
    run(directory, "npm", "install", "--no-audit", "--no-fund")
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
def example(project: Path, url: str) -> Path:
    """Writes example.ts and its bundle example.js, for a cluster that requires a token."""
    token = run(project, os.environ["DUNLIN_BINARY"], "token", "create", "--role", "admin", "--url", url).strip()
    (project / "example.ts").write_text(EXAMPLE.replace("http://127.0.0.1:8101", url).replace("YOUR_TOKEN", token))
    run(project, "npx", "esbuild", "example.ts", "--bundle", "--format=esm", "--outfile=example.js")
    return project / "example.js"


@pytest.fixture
def page(origin: str) -> Iterator[Page]:
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=os.environ["CHROMIUM"]).new_page()
        page.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page.goto(origin)
        yield page


def test_example_compiles_without_casts_and_runs_in_node(project: Path, url: str, example: Path) -> None:
    assert EXPECTED
    assert not re.search(r"\b(as|any)\b|@ts-", EXAMPLE)
    run(project, "npx", "openapi-typescript", f"{url}/openapi.json", "--output", "dunlin.d.ts")
    run(project, "npx", "tsc", "--strict", "--noEmit", "--module", "nodenext", "example.ts", "coverage.ts")
    assert run(project, "node", example.name).splitlines() == EXPECTED


def test_example_runs_only_on_the_allowed_origin(page: Page, origin: str, example: Path) -> None:
    script = """async (path) => {
        const lines = [];
        console.log = (line) => lines.push(String(line));
        await import(path);
        return lines;
    }"""
    assert page.wait_for_function(script, arg=f"/{example.name}").json_value() == EXPECTED
    page.goto(origin.replace("localhost", "127.0.0.1"))
    with pytest.raises(Error, match="Failed to fetch"):
        page.wait_for_function(script, arg=f"/{example.name}")


def test_event_source_and_cached_metadata_work_across_origins(page: Page, url: str) -> None:
    script = """async (url) => {
        await fetch(`${url}/kv/a b`, { method: "PUT", body: "v", headers: { "Dunlin-Meta-Team": "red" } });
        await (await fetch(`${url}/kv/a b`)).text();
        const revalidated = await fetch(`${url}/kv/a b`);
        const source = new EventSource(`${url}/watch?${new URLSearchParams({ prefix: "a b", initial: true })}`);
        const event = await new Promise((resolve) => source.addEventListener("put", resolve));
        source.close();
        return [JSON.parse(event.data).key, revalidated.headers.get("Dunlin-Meta-Team")];
    }"""
    assert page.wait_for_function(script, arg=url).json_value() == ["a b", "red"]
