"""Starts the runner of each client. README.md describes their protocol."""

import json
import os
import select
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from dev_cluster import TIMEOUT_SECONDS

HERE = Path(__file__).parent
COMMANDS = {
    "python": [sys.executable, HERE / "runner.py", "sync"],
    "asyncio": [sys.executable, HERE / "runner.py", "async"],
    "typescript": ["node", "--expose-gc", HERE / "runner.mjs"],
    "rust": [os.environ["DUNLIN_SCENARIO_RUNNER"]],
}
if selected := os.environ.get("DUNLIN_CLIENTS"):
    COMMANDS = {name: COMMANDS[name] for name in selected.split(",")}
DESCRIPTORS = 1024
SEEDS = range(*map(int, os.environ.get("DUNLIN_MODEL_SEEDS", "0..1").split("..")))


class Runner:
    def __init__(self, name, process):
        self.name, self.pid, self._process = name, process.pid, process

    def __call__(self, *calls):
        """Runs the calls concurrently, and returns their results."""
        print(json.dumps(calls), file=self._process.stdin, flush=True)
        if not select.select([self._process.stdout], [], [], 2 * TIMEOUT_SECONDS)[0]:
            self._process.kill()
        line = self._process.stdout.readline()
        assert line, f"the {self.name} runner hangs or has crashed in {json.dumps(calls):.5000}"
        return json.loads(line)

    def value(self, op, **fields):
        """Runs a call that must succeed."""
        [result] = self({"op": op, **fields})
        assert "value" in result, f"{op} has failed in {self.name}: {result}"
        return result["value"]

    def connect(self, urls):
        self.value("connect", urls=urls)


@contextmanager
def start_runner(name):
    command = ["sh", "-c", f'ulimit -n {DESCRIPTORS} && exec "$@"', "sh", *COMMANDS[name]]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Runner(name, process)
        finally:
            process.kill()


def in_parallel(function, items):
    """The clients spend most of a test waiting for timeouts, so they share that time."""
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


def report(failures_of_runs):
    """Fails with the shortest failure of each run."""
    texts = [f"{min(each, key=len)}\n(one of {len(each)} failures)" for each in failures_of_runs if each]
    if texts:
        pytest.fail("\n\n".join(texts), pytrace=False)
