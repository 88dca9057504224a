"""Clients that are generated from /openapi.json as the guide describes.

In `generated`, each main program uses a real node: it puts, gets, patches and deletes a value, uses a condition, a
batch, a transaction and a lock, and reads an error. The other programs call every operation: see operations.py.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import openapi_generator_cli
import pytest
from dev_cluster import dev_cluster

from operations import LATER, Call, Document, later_release

PROGRAMS = Path(__file__).parent / "generated"
GENERATOR = Path(openapi_generator_cli.__file__).with_name("openapi-generator.jar")
DEBIAN_VALIDATOR = "/usr/share/gocode/src/gopkg.in/validator.v2"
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


def read_calls(directory: Path) -> list[Call]:
    return [*Document(json.loads((directory / "openapi.json").read_text())).calls()]


def check_calls(directory: Path, *command: str | Path, by_position: bool = False, **variables: str) -> None:
    """Runs a program that makes all calls. With `by_position`, the path parameters are apart from the named ones."""
    calls, described, faults = read_calls(directory), [], []
    for call in calls:
        named = [each for each in call.parameters if not by_position or each["in"] != "path"]
        described.append(
            {
                "tag": call.operation["tags"][0],
                "id": call.operation["operationId"],
                "path": [*call.arguments("path").values()],
                "arguments": {re.sub("[-_]", "", each["name"].lower()): each["value"] for each in named},
                "body": call.body,
            }
        )
    (directory / "calls.json").write_text(json.dumps(described))
    with later_release(calls, faults) as url:
        output = subprocess.check_output([*command, url], cwd=directory, env=os.environ | variables, text=True)
    for call, result in zip(calls, output.splitlines(), strict=True):
        if result != ("ok" if call.status < 300 else LATER):
            faults.append(f"{call}: {result}")
    assert not faults, "\n".join(faults)


def typescript_call(call: Call) -> str:
    """Returns source text, because the generated client consists of types, which only the compiler can check."""
    options = {
        "params": {place: call.arguments(place) for place in ("path", "query", "header") if call.arguments(place)}
    }
    serializer = ""
    if call.body:
        options |= {"body": call.body["value"], "headers": {"Content-Type": call.body["type"]}}
        serializer = "" if "json" in call.body["type"] else ", bodySerializer: (body: unknown) => body"
    if call.response and "json" not in call.response["type"]:
        options["parseAs"] = "text"
    result = f'await api.{call.method}("{call.path}", {json.dumps(options)[:-1]}{serializer}}})'
    return f"report({result});"


def test_go(url: str, tmp_path: Path) -> None:
    generate(tmp_path, "-g", "go", "--type-mappings", "file=[]byte", "-o", "src/openapi")
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    # Debian has the one module that the client needs. Unlike the release that go.mod names, it refuses all but structs.
    validator = shutil.copytree(DEBIAN_VALIDATOR, tmp_path / "src/gopkg.in/validator.v2") / "validator.go"
    validator.write_text(validator.read_text().replace("return ErrUnsupported", "return nil", 1))
    variables = {"GO111MODULE": "off", "GOPATH": str(tmp_path), "TMPDIR": str(temporary)}
    run(tmp_path, "go", "run", PROGRAMS / "main.go", url, **variables)
    check_calls(tmp_path, "go", "run", PROGRAMS / "calls.go", by_position=True, **variables)
    assert [*temporary.iterdir()] == []


def test_java(url: str, tmp_path: Path) -> None:
    # The default library needs OkHttp 4 and Gson on Fire, which only Maven Central has. These options select the HTTP
    # client of the JDK, and Jackson, which the generator includes.
    generate(tmp_path, "-g", "java", "--library", "native", "-p", "openApiNullable=false")
    libraries = f"{GENERATOR}:/usr/share/java/httpmime.jar:/usr/share/java/geronimo-annotation-1.3-spec.jar:classes"
    sources = [*tmp_path.glob("src/main/**/*.java"), *PROGRAMS.glob("*.java")]
    run(tmp_path, "javac", "-proc:none", "-parameters", "-cp", libraries, "-d", "classes", *sources)
    java = ["java", "-ea", f"-Djava.io.tmpdir={tmp_path}", "-cp", libraries]
    run(tmp_path, *java, "Main", url)
    check_calls(tmp_path, *java, "Calls")


def test_python(url: str, tmp_path: Path) -> None:
    generator = [TOOLS / "openapi-python-client", "generate", "--path", "openapi.json", "--fail-on-warning"]
    run(tmp_path, *generator, PATH=f"{TOOLS}:{os.environ['PATH']}")
    run(tmp_path, sys.executable, PROGRAMS / "main.py", url, PYTHONPATH=str(tmp_path / "dunlin-client"))
    check_calls(tmp_path, sys.executable, PROGRAMS / "calls.py", PYTHONPATH=str(tmp_path / "dunlin-client"))


def test_typescript(url: str, tmp_path: Path) -> None:
    for name in ("package.json", "package-lock.json", ".npmrc"):
        shutil.copy(Path(__file__).parents[1] / "typescript" / name, tmp_path)
    shutil.copy(PROGRAMS / "main.ts", tmp_path)
    calls = "\n".join(map(typescript_call, read_calls(tmp_path)))
    (tmp_path / "calls.ts").write_text((PROGRAMS / "calls.ts").read_text() + calls)
    run(tmp_path, "npm", "ci", "--prefer-offline", "--no-audit", "--no-fund")
    run(tmp_path, "npx", "openapi-typescript", "openapi.json", "--output", "dunlin.d.ts")
    run(tmp_path, "npx", "tsc", "--strict", "--skipLibCheck", "--module", "nodenext", "main.ts", "calls.ts")
    run(tmp_path, "node", "main.js", url)
    check_calls(tmp_path, "node", "calls.js")
