"""Clients that are generated from /openapi.json without options or edits.

Each program in `generated` puts, gets and deletes a binary value, uses a condition, a batch, a transaction and a lock,
and reads an error.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import openapi_generator_cli
import pytest
from dev_cluster import dev_cluster

PROGRAMS = Path(__file__).parent / "generated"
GENERATOR = Path(openapi_generator_cli.__file__).with_name("openapi-generator.jar")
TOOLS = Path(sys.executable).parent


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    """Starts a node, and saves its document as openapi.json."""
    with dev_cluster("--nodes", "1") as cluster:
        urllib.request.urlretrieve(f"{cluster.urls[0]}/openapi.json", tmp_path / "openapi.json")
        yield cluster.urls[0]


def run(directory: Path, *command: str | Path, **variables: str) -> None:
    subprocess.run(command, cwd=directory, env=os.environ | variables, check=True)


def generate(directory: Path, *options: str) -> None:
    run(directory, "java", "-jar", GENERATOR, "generate", "-i", "openapi.json", *options)


def test_go(url: str, tmp_path: Path) -> None:
    generate(tmp_path, "-g", "go", "-o", "src/openapi")
    shutil.copy(PROGRAMS / "main.go", tmp_path)
    # Debian has the one module that the client needs.
    run(tmp_path, "go", "run", "main.go", url, GO111MODULE="off", GOPATH=f"{tmp_path}:/usr/share/gocode")


def test_java(url: str, tmp_path: Path) -> None:
    # The default library needs OkHttp 4 and Gson on Fire, which only Maven Central has. These options select the HTTP
    # client of the JDK, and Jackson, which the generator includes.
    generate(tmp_path, "-g", "java", "--library", "native", "-p", "openApiNullable=false")
    libraries = f"{GENERATOR}:/usr/share/java/httpmime.jar:/usr/share/java/geronimo-annotation-1.3-spec.jar:classes"
    sources = [*tmp_path.glob("src/main/**/*.java"), PROGRAMS / "Main.java"]
    run(tmp_path, "javac", "-proc:none", "-parameters", "-cp", libraries, "-d", "classes", *sources)
    run(tmp_path, "java", "-ea", "-cp", libraries, "Main", url)


def test_python(url: str, tmp_path: Path) -> None:
    generator = [TOOLS / "openapi-python-client", "generate", "--path", "openapi.json", "--fail-on-warning"]
    run(tmp_path, *generator, PATH=f"{TOOLS}:{os.environ['PATH']}")
    run(tmp_path, sys.executable, PROGRAMS / "main.py", url, PYTHONPATH=str(tmp_path / "dunlin-client"))


def test_typescript(url: str, tmp_path: Path) -> None:
    for name in ("package.json", "package-lock.json", ".npmrc"):
        shutil.copy(Path(__file__).parents[1] / "typescript" / name, tmp_path)
    shutil.copy(PROGRAMS / "main.ts", tmp_path)
    run(tmp_path, "npm", "ci", "--prefer-offline", "--no-audit", "--no-fund")
    run(tmp_path, "npx", "openapi-typescript", "openapi.json", "--output", "dunlin.d.ts")
    run(tmp_path, "npx", "tsc", "--strict", "--skipLibCheck", "--module", "nodenext", "main.ts")
    run(tmp_path, "node", "main.js", url)
