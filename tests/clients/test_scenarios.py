"""Runs scenarios.json against each client. README.md describes the format, and the protocol of the runners."""

import json
import os
import re
import uuid
from functools import partial
from pathlib import Path

import httpx
import pytest
from dev_cluster import TIMEOUT_SECONDS

from faulty_proxy import Trap, faulty_network
from runners import COMMANDS, start_runner

HERE = Path(__file__).parent
SCENARIOS = json.loads((HERE / "scenarios.json").read_text())
# The Rust client has no method for batches, and threads of the blocking Python client share none.
MISSING = {"rust": {"batch_get"}, "python": {"combining"}}
COMPANION_OPS = {"get": {"op": "get"}, "put": {"op": "put", "value": "v"}, "delete": {"op": "put", "value": "v"}}
# Each of the three nodes gets two, in whatever order the client chooses them.
COMPANIONS = 6


@pytest.fixture(scope="session", params=COMMANDS)
def runner(request):
    with start_runner(request.param) as runner:
        yield runner


def store(cluster, puts):
    """Writes without the client and the proxy."""
    for put in puts:
        url, body = f"{cluster.urls[0]}/kv/{put['key']}", put["value"] * put.get("repeat", 1)
        headers = {"content-type": "text/plain; charset=utf-8", **put.get("headers", {})}
        httpx.put(url, content=body, headers=headers, trust_env=False, timeout=TIMEOUT_SECONDS).raise_for_status()


def in_company(runner, call):
    """Makes a call together with others that it can share a batch with, and returns its own result."""
    fields = call["op"] in COMPANION_OPS and {"deadline_ms": call.get("deadline_ms"), **COMPANION_OPS[call["op"]]}
    companions = [{**fields, "key": f"companion/{number}"} for number in range(COMPANIONS)] if fields else []
    return runner(*companions, call)[-1]


def check_calls(runner, step, mode):
    text, times = json.dumps(step["call"]), step.get("times", 1)
    calls = [json.loads(text.replace("{n}", str(number))) for number in range(times)]
    if step.get("concurrent"):
        results = runner(*calls)
    else:
        results = [in_company(runner, call) if mode == "combined" else runner(call)[0] for call in calls]
    expected = {"error": step["error"]} if "error" in step else {"value": step.get("value")}
    others = [result for result in results if {name: result.get(name, ...) for name in expected} != expected]
    assert len(results) == times
    assert len(others) <= step.get("exceptions", 0), f"{len(others)} calls of {step} returned, for example, {others[0]}"


def modes(steps):
    """A scenario also runs combined if that can change its requests."""
    calls = [step for step in steps if step.get("call", {}).get("op") in COMPANION_OPS]
    is_combinable = any(not step.get("concurrent") and "repeat" not in step["call"] for step in calls)
    return ["alone", "combined"] if is_combinable else ["alone"]


@pytest.mark.parametrize(("name", "mode"), [(name, mode) for name, steps in SCENARIOS.items() for mode in modes(steps)])
def test_scenario(cluster, runner, name, mode):
    steps = json.loads(json.dumps(SCENARIOS[name]).replace("{id}", uuid.uuid4().hex))
    needs = {step["call"]["op"] if "call" in step else step.get("needs") for step in steps}
    missing = MISSING.get(runner.name, set()) | ({"time"} if "DUNLIN_QUICK" in os.environ else set())
    if missing & (needs | {"combining"} if mode == "combined" else needs):
        pytest.skip("the client or this run lacks something that the scenario needs")
    with faulty_network(cluster.urls) as network:
        runner.connect(network.urls)
        for step in steps:
            if "call" in step:
                check_calls(runner, step, mode)
            elif "kill_at_write" in step:
                network.trap = Trap(
                    "kill", step["kill_at_write"], action=partial(store, cluster, step.get("store", []))
                )
            elif "store" in step:
                store(cluster, step["store"])
            elif "mark" in step:
                network.mark = step
            elif "fault" in step:
                network.apply(step["fault"], step.get("nodes"))
            else:
                matching = [head for head in network.requests if re.search(step["requests"], head, re.DOTALL)]
                assert len(matching) == step["count"] if "count" in step else matching, step
        assert network.trap is None
        assert network.mark is None or network.marked
        runner({"op": "close"})
