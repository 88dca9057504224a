"""Compiles the examples of the TypeScript guide against the packed client, and runs them."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
from playwright.sync_api import Error, Page

from commands import HERE, run

GUIDE = (HERE / "../../docs/guide/typescript.md").read_text()
EXAMPLE = "\n".join(re.findall(r"```ts\n(.*?)```", GUIDE, re.DOTALL))
EXPECTED = re.findall(r"// prints (.*)", EXAMPLE)


@pytest.fixture
def example(project: Path, url: str) -> Path:
    """Writes example.ts and its bundle example.js, for a cluster that requires a token."""
    token = run(project, os.environ["DUNLIN_BINARY"], "token", "create", "--role", "admin", "--url", url).strip()
    (project / "example.ts").write_text(re.sub(r"http://127.0.0.1:810\d", url, EXAMPLE).replace("YOUR_TOKEN", token))
    run(project, "npx", "esbuild", "example.ts", "--bundle", "--format=esm", "--outfile=example.js")
    return project / "example.js"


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
    # The client retries until `retryFor` has passed.
    example.write_text(example.read_text().replace("{ token:", "{ retryFor: 0, token:"))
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
