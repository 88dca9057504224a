"""A pytest plugin that starts temporary nodes. pytest loads it when `dunlin-client` is installed."""

from __future__ import annotations

import os
import selectors
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib import metadata

import pytest

from ._client import Client

__all__ = ["StartupError", "dunlin_client", "dunlin_url", "find_binary", "temporary_node"]

# A node with few partitions starts and stops faster.
_DEV_ARGUMENTS = ("dev", "--nodes", "1", "--partitions", "16", "--http-port", "0", "--exit-with-parent")

# Longer than the 30 seconds after which `dunlin dev` kills a node that does not stop.
_STOP_TIMEOUT_SECONDS = 60


class StartupError(RuntimeError):
    """The `dunlin` binary was not found, or its node did not become ready."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declares the plugin's setting."""
    parser.addini("dunlin_namespaces", "a file for `dunlin namespace apply`, relative to the root directory")


@pytest.fixture
def dunlin_url(pytestconfig: pytest.Config) -> Iterator[str]:
    """The URL of a new, empty Dunlin node that only this test uses. The keys under `strong/` are strong."""
    file = pytestconfig.getini("dunlin_namespaces")
    with temporary_node(namespaces=pytestconfig.rootpath / file if file else None) as url:
        yield url


@pytest.fixture
def dunlin_client(dunlin_url: str) -> Iterator[Client]:
    """A `dunlin.Client` for the node at `dunlin_url`."""
    with Client(dunlin_url) as client:
        yield client


@contextmanager
def temporary_node(
    *options: str,
    namespaces: str | os.PathLike[str] | None = None,
    env: Mapping[str, str] | None = None,
    timeout: float = 60,
) -> Iterator[str]:
    """Starts a node on a free loopback port, and yields its URL once it is ready. Raises `StartupError` otherwise.

    The node stops and its data is deleted at the end of the block, or when this process is killed.

    options: further arguments of `dunlin dev`, such as `"--consistency", "strong"`.
    namespaces: a file for `dunlin namespace apply`.
    env: settings as environment variables. The node does not inherit variables that start with `DUNLIN_`, because they
        can name the data directory or the cluster of a real node.
    timeout: the seconds to wait until the node is ready.
    """
    binary = find_binary()
    if namespaces is not None:
        options += (f"--namespaces={os.fspath(namespaces)}",)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("DUNLIN_")}
    environment.update(env or {})
    with (
        tempfile.TemporaryFile() as log,
        subprocess.Popen(
            [binary, *_DEV_ARGUMENTS, *options],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            env=environment,
            # If pytest's whole process group is killed, `dunlin dev` must survive to delete the data.
            start_new_session=True,
        ) as process,
    ):
        try:
            line = _first_line(process, timeout)
            if line is not None and line.startswith("ready "):
                yield line.split()[1]
                return
        finally:
            _stop(process)
        problem = f"was not ready within {timeout} seconds" if line is None else "did not start"
        log.seek(0)
        raise StartupError(f"`{binary} dev` {problem}:\n{log.read().decode(errors='replace')}")


def find_binary() -> str:
    """Returns the absolute path of `dunlin`: from `DUNLIN_BINARY`, or else the `dunlin-server` wheel, or else `PATH`.

    Raises `StartupError` if there is none, or if `DUNLIN_BINARY` does not name an executable file.
    """
    if named := os.environ.get("DUNLIN_BINARY"):
        found = shutil.which(named)
        if found is None:
            raise StartupError(f"DUNLIN_BINARY is {named}, which is not an executable file")
    else:
        found = _binary_of_wheel() or shutil.which("dunlin")
        if found is None:
            raise StartupError("no dunlin binary found: set DUNLIN_BINARY, install its wheel, or add it to PATH")
    return os.path.abspath(found)


def _binary_of_wheel() -> str | None:
    """Finds the wheel's binary, which is not on `PATH` unless the virtual environment is activated."""
    try:
        files = metadata.files("dunlin-server")
    except metadata.PackageNotFoundError:
        return None
    for file in files or []:
        if file.name == "dunlin":
            return shutil.which(str(file.locate()))
    return None


def _first_line(process: subprocess.Popen[bytes], timeout: float) -> str | None:
    """Returns the first line of standard output, which is empty if the process has exited. `None` after a timeout."""
    assert process.stdout is not None
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        if not selector.select(timeout):
            return None
    return process.stdout.readline().decode(errors="replace")


def _stop(process: subprocess.Popen[bytes]) -> None:
    # Closing the pipe is not enough, because a child that the test has forked can keep it open.
    process.terminate()
    try:
        process.wait(_STOP_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        raise
