"""The pytest plugin, used as another project would use it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from dev_cluster import binary, wait_until

from dunlin.testing import StartupError, find_binary, temporary_node

ISOLATED_TESTS = """
import pytest

@pytest.mark.parametrize("number", range(3))
def test_node_is_empty(dunlin_client, number):
    assert dunlin_client.increment("strong/runs") == 1
"""

HANGING_TEST = """
import pathlib, signal

def test_hangs(dunlin_url):
    pathlib.Path("started").touch()
    signal.pause()
"""


@pytest.fixture(autouse=True)
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Selects the binary, and returns the directory in which the nodes keep their files."""
    directory = tmp_path / "nodes"
    directory.mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.setenv("DUNLIN_BINARY", os.path.abspath(binary()))
    return directory


def start_pytest(project: Path, tests: str, *options: str) -> subprocess.Popen[bytes]:
    (project / "test_application.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-W", "error", "--basetemp", "temporary", *options]
    return subprocess.Popen(command, cwd=project, start_new_session=True)


def executable(path: Path, commands: str = "") -> str:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{commands}\n")
    path.chmod(0o755)
    return str(path)


def test_node_has_the_namespaces_of_a_file(tmp_path: Path) -> None:
    (tmp_path / "shop.toml").write_text('[namespaces."orders/"]\nconsistency = "strong"\n')
    (tmp_path / "pytest.ini").write_text("[pytest]\ndunlin_namespaces = shop.toml\n")
    test = "def test_strong(dunlin_client):\n    assert dunlin_client.put('orders/1', 'x').revision\n"
    assert start_pytest(tmp_path, test, "-p", "dunlin.testing").wait() == 0


def test_parallel_tests_have_their_own_nodes(tmp_path: Path, nodes: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DUNLIN_NODE_DATA_DIR", str(tmp_path / "real-data"))
    assert start_pytest(tmp_path, ISOLATED_TESTS, "-n", "2", "-p", "dunlin.testing").wait() == 0
    assert not any(nodes.iterdir())
    assert not (tmp_path / "real-data").exists()


def test_node_and_data_are_removed_when_pytest_is_killed(tmp_path: Path, nodes: Path) -> None:
    with start_pytest(tmp_path, HANGING_TEST) as runner:
        try:
            wait_until((tmp_path / "started").exists)
            pid = int(next(nodes.glob("*/node1/pid")).read_text())
        finally:
            os.killpg(runner.pid, signal.SIGKILL)
    wait_until(lambda: not any(nodes.iterdir()))
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


def test_failed_start_reports_the_log(nodes: Path) -> None:
    with pytest.raises(StartupError, match="DUNLIN_LOG_LEVEL"), temporary_node(env={"DUNLIN_LOG_LEVEL": "loud"}):
        pass
    assert not any(nodes.iterdir())


def test_start_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DUNLIN_BINARY", executable(tmp_path / "hangs", "read line"))
    with pytest.raises(StartupError, match="not ready within"), temporary_node(timeout=0.01):
        pass


def test_variable_overrides_wheel_which_overrides_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record = tmp_path / "venv/lib/dunlin_server-1.0.dist-info/RECORD"
    record.parent.mkdir(parents=True)
    record.write_text("../bin/dunlin,,\n")
    monkeypatch.syspath_prepend(tmp_path / "venv/lib")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.delenv("DUNLIN_BINARY")
    with pytest.raises(StartupError, match="no dunlin binary found"):
        find_binary()

    on_path = executable(tmp_path / "bin/dunlin")
    assert find_binary() == on_path
    in_wheel = executable(tmp_path / "venv/bin/dunlin")
    assert find_binary() == in_wheel

    monkeypatch.setenv("DUNLIN_BINARY", str(tmp_path / "named"))
    with pytest.raises(StartupError, match="not an executable file"):
        find_binary()
    named = executable(tmp_path / "named")
    assert find_binary() == named
