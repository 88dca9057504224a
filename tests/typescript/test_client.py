"""Tests the packed client in Node.js and Chromium, and its adapter with Keyv's test suite."""

from __future__ import annotations

import json
import signal
from pathlib import Path

import pytest
from dev_cluster import Cluster
from playwright.sync_api import Page

from commands import CLIENT, run


def test_source_is_formatted_and_schemas_are_current(project: Path, url: str) -> None:
    run(CLIENT, "npm", "run", "lint")
    (project / "src").mkdir(exist_ok=True)
    run(project, "node", str(CLIENT / "generate.js"), url)
    assert (project / "src/schemas.ts").read_text() == (CLIENT / "src/schemas.ts").read_text(), "run `npm run generate`"


def test_scenarios_pass_in_node(project: Path, cluster: Cluster) -> None:
    script = f"""
        import "./intercept.js";
        import {{ run }} from "./scenarios.js";
        const failures = await run({json.dumps(cluster.urls)}, (name) => process.kill({cluster.pid("node1")}, name));
        console.log(failures.join("\\n"));"""
    failures = run(project, "node", "--input-type=module", "--eval", script).strip()
    assert not failures, failures


def test_scenarios_pass_in_chromium(project: Path, cluster: Cluster, page: Page) -> None:
    run(project, "npx", "esbuild", "scenarios.js", "--bundle", "--format=esm", "--outfile=bundle.js")
    page.expose_function("signalNode", lambda name: cluster.kill("node1", signal.Signals[name]))
    script = "async (urls) => (await import('/bundle.js')).run(urls, signalNode)"
    failures = page.wait_for_function(script, arg=cluster.urls).json_value()
    assert not failures, "\n".join(failures)


def test_adapter_passes_the_keyv_test_suite(project: Path, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DUNLIN_URL", url)
    print(run(project, "npx", "vitest", "run", "keyv.test.js"))


@pytest.mark.parametrize("file", ["adapters.test.cjs", "connections.test.cjs", "order.test.cjs"])
def test_node_program_survives_failures(project: Path, url: str, file: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DUNLIN_URL", url)
    print(run(project, "node", file))


def test_types_resolve_without_exports(project: Path) -> None:
    modules = ["dunlin", "dunlin/keyv", "dunlin/express", "dunlin/testing"]
    (project / "classic.ts").write_text("".join(f'export * as m{i} from "{name}";\n' for i, name in enumerate(modules)))
    run(project, "npx", "tsc", "--noEmit", "--module", "commonjs", "classic.ts")


def test_integrations_work_from_commonjs(project: Path) -> None:
    # Without this, a recent Node.js would load the ES modules, which an older one or Jest cannot.
    can_require_modules = run(project, "node", "--print", "process.features.require_module").strip() == "true"
    flags = ["--no-experimental-require-module"] if can_require_modules else []
    print(run(project, "node", *flags, "integrations.test.cjs"))
