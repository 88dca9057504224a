"""Runs scenarios.json against each client. README.md describes the format, and the protocol of the runners."""

import json
import os
import re
import subprocess
import sys
import uuid
from collections import namedtuple
from functools import partial
from pathlib import Path

import httpx
import pytest
from dev_cluster import TIMEOUT_SECONDS, dev_cluster

from faulty_proxy import faulty_network

HERE = Path(__file__).parent
SCENARIOS = json.loads((HERE / "scenarios.json").read_text())
RUNNERS = {
    "python": [sys.executable, HERE / "runner.py", "sync"],
    "asyncio": [sys.executable, HERE / "runner.py", "async"],
    "typescript": ["node", HERE / "runner.mjs"],
    "rust": [os.environ["DUNLIN_SCENARIO_RUNNER"]],
}
# The Rust client has no method for batches.
MISSING_OPS = {"rust": {"batch_get"}}
DESCRIPTORS = 1024

Trap = namedtuple("Trap", ["when", "action"])


@pytest.fixture(scope="session")
def cluster():
    with dev_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="session", params=RUNNERS)
def runner(request):
    """Returns a function that sends a command to the runner, and returns its results."""
    command = ["sh", "-c", f'ulimit -n {DESCRIPTORS} && exec "$@"', "sh", *RUNNERS[request.param]]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def send(*calls):
            print(json.dumps(calls), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        send.missing_ops = MISSING_OPS.get(request.param, set())
        yield send
        process.kill()


def store(cluster, puts):
    """Writes without the client and the proxy."""
    for put in puts:
        url, body = f"{cluster.urls[0]}/kv/{put['key']}", put["value"] * put.get("repeat", 1)
        headers = {"content-type": "text/plain; charset=utf-8", **put.get("headers", {})}
        httpx.put(url, content=body, headers=headers, trust_env=False, timeout=TIMEOUT_SECONDS).raise_for_status()


def check_calls(runner, step):
    text, times = json.dumps(step["call"]), step.get("times", 1)
    calls = [json.loads(text.replace("{n}", str(number))) for number in range(times)]
    results = runner(*calls) if step.get("concurrent") else [runner(call)[0] for call in calls]
    expected = {"error": step["error"]} if "error" in step else {"value": step.get("value")}
    others = [result for result in results if {name: result.get(name, ...) for name in expected} != expected]
    assert len(results) == times
    assert len(others) <= step.get("exceptions", 0), f"{len(others)} calls of {step} returned, for example, {others[0]}"


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(cluster, runner, name):
    # Without digits, the id is a folder of its own for the clients.
    unique = uuid.uuid4().hex.translate(str.maketrans("0123456789", "ghijklmnop"))
    steps = json.loads(json.dumps(SCENARIOS[name]).replace("{id}", unique))
    if any(step["call"]["op"] in runner.missing_ops for step in steps if "call" in step):
        pytest.skip("the client lacks a call of this scenario")
    with faulty_network(cluster.urls) as network:
        assert runner({"op": "connect", "urls": [node.url for node in network.nodes]}) == [{"value": None}]
        for step in steps:
            if "call" in step:
                check_calls(runner, step)
            elif "kill_at_write" in step:
                network.trap = Trap(step["kill_at_write"], partial(store, cluster, step.get("store", [])))
            elif "store" in step:
                store(cluster, step["store"])
            elif "fault" in step:
                network.apply(step["fault"], step.get("nodes"))
            else:
                matching = [head for head in network.requests if re.search(step["requests"], head, re.DOTALL)]
                assert len(matching) == step["count"], step
        assert network.trap is None
        runner({"op": "close"})
