"""Commands handle input at their stated limits within 1 GiB of memory. These tests are not part of the sample."""

from __future__ import annotations

import json
import os
import resource
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from dev_cluster import binary, dev_cluster

from rig import call, send

pytestmark = pytest.mark.skipif(os.environ.get("DUNLIN_CROSSES") != "all", reason="needs DUNLIN_CROSSES=all")

MIB = 1 << 20
MEMORY_BYTES = 1 << 30
RECORD_BYTES = 64 * MIB - 1000
FAILED = 3


def members() -> str:
    return ",".join(f'"{number:x}":0' for number in range(RECORD_BYTES // 11))


def repeated(element: str) -> str:
    return element * (RECORD_BYTES // len(element))


# Each has the template of the key, the input, and the reason for which it is refused, if it is.
IMPORTS: dict[str, tuple[str | None, Callable[[], str], str | None]] = {
    "members": ("k{id}", lambda: f'{{{members()},"id":1}}', None),
    "nested_members": ("k{a.id}", lambda: f'{{"a":{{{members()},"id":1}}}}', None),
    "unknown_members": (None, lambda: f'{{"key":"k","value":1,{members()}}}', "unknown field"),
    "unknown_name": (None, lambda: '{"key":"k","value":1,"' + repeated("\x7f") + '":1}', "unknown field"),
    "metadata": (None, lambda: f'{{"key":"k","value":1,"metadata":{{{members()}}}}}', "JSON elements"),
    "siblings": (None, lambda: '{"key":"k","siblings":[' + repeated('{"":0},') + "{}]}", "JSON elements"),
    "field_named_siblings": ("{key}", lambda: '{"key":"k","siblings":[' + repeated('{"":0},') + "{}]}", None),
    "nesting": ("k{id}", lambda: '{"id":1,"a":' + "[" * (RECORD_BYTES // 2) + "]" * (RECORD_BYTES // 2) + "}", None),
    "line_breaks": ("k{id}", lambda: 'id,a\n1,"' + repeated("\n") + '"\n', None),
    "control_characters": ("k{id}", lambda: "id,a\n1," + repeated("\x01") + "\n", "control characters"),
    "columns": ("k{id}", lambda: "id" + "".join(f",c{n}" for n in range(65535)) + "\n1" + ",x" * 65535, None),
    "column_name": ("k{id}", lambda: "a," + repeated("\x7f") + "\n1,2\n", "no column"),
}


@pytest.fixture
def url() -> Iterator[str]:
    with dev_cluster("--nodes", "1") as cluster:
        yield cluster.urls[0]


def run(url: str, *arguments: str | Path, output: Path) -> tuple[int, str]:
    """Returns the exit status and the start of the errors."""
    command = [binary(), *arguments, "--url", url]
    with output.open("wb") as stdout:
        result = subprocess.run(command, stdout=stdout, stderr=subprocess.PIPE, preexec_fn=limit_memory)
    return result.returncode, result.stderr[:2000].decode(errors="replace")


def limit_memory() -> None:
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))


@pytest.mark.parametrize("name", IMPORTS)
def test_largest_record_is_imported_or_refused(name: str, url: str, tmp_path: Path) -> None:
    template, text, reason = IMPORTS[name]
    (tmp_path / "input").write_text(text())
    options = ["--key", template] if template else []
    status, errors = run(url, "import", tmp_path / "input", *options, output=tmp_path / "output")
    (tmp_path / "input").unlink()
    assert status == (FAILED if reason else 0), errors
    assert (reason or "1 keys written") in errors


def test_largest_siblings_are_exported_and_restored(url: str, tmp_path: Path) -> None:
    keys = [f"{url}/kv/{number}" for number in range(20)]
    for key in keys:
        context = send(key)[1]["dunlin-context"]
        for sibling in range(8):
            # JSON takes six bytes for each of these.
            call(key, "PUT", bytes([sibling]) * MIB, dunlin_context=context)
    export, backup = tmp_path / "export", tmp_path / "backup"
    commands = [["list", "--values"], ["import", export], ["backup", "--to", backup], ["restore", backup, "--force"]]
    for command in [["export"], *commands]:
        status, errors = run(url, *command, output=export if command == ["export"] else tmp_path / "output")
        assert status == 0, (command, errors)
    assert [len(json.loads(send(key)[2])["siblings"]) for key in keys] == [8] * len(keys)
