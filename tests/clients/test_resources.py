"""Descriptors, threads and memory return to their level, however a program creates and drops clients and loops."""

import itertools
import os
import random
import sys
import time
import uuid
from functools import partial

import pytest

from faulty_proxy import faulty_network
from histories import FAILURES
from runners import COMMANDS, SEEDS, in_parallel, report, start_runner

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

# Long keys make it visible if a client keeps something for each.
KEY_BYTES = 900
KEYS_PER_CYCLE = 200
# Less than half of the size of the keys of a cycle.
MAX_GROWTH = {"descriptors": 0, "threads": 0, "bytes": 80_000}
# A leak grows in every cycle. Pools, caches and compilers stop growing.
MAX_CYCLES = 10
# Longer than any client keeps an idle connection.
SETTLE_SECONDS = 30


def handles(runner):
    folders = {"descriptors": "fd", "threads": "task"}
    return {name: len(os.listdir(f"/proc/{runner.pid}/{folder}")) for name, folder in folders.items()}


def usage(runner):
    return {"bytes": runner.value("memory"), **handles(runner)}


def run_cycle(runner, network, rng):
    def call(op, length=0, **fields):
        key = ("strong/" if op == "with_lock" else "") + uuid.uuid4().hex.ljust(length, "x")
        return {"op": op, "key": key, **({"value": "v"} if op == "put" else {}), **fields}

    def deadline():
        return {"deadline_ms": round(2 ** rng.uniform(0, 7))}

    def life(client, loop):
        fields = deadline() if rng.random() < 0.5 else {}
        if client:
            fields |= {"own_client": client, "urls": network.urls}
        return call(rng.choice(["get", "put", "peek", "with_lock"]), own_loop=loop, **fields)

    lives = itertools.product([None, "closed", "dropped"], [None, "run", "closed", "dropped"])
    results = runner(*itertools.starmap(life, lives))
    served = [call(rng.choice(["get", "get", "get", "delete"]), KEY_BYTES) for _ in range(KEYS_PER_CYCLE // 2)]
    results += runner(*served)
    assert any("value" in result for result in results), results[0]
    network.apply("freeze")
    canceled = [call(rng.choice(["get", "put"]), KEY_BYTES, **deadline()) for _ in range(KEYS_PER_CYCLE // 2)]
    # Only one thread can be interrupted.
    results += runner(*(canceled[:1] if runner.name == "python" else canceled))
    network.apply("kill")
    network.apply("heal")
    return [result for result in results if result.get("error") not in {None, *FAILURES}]


def leaks(cluster, seed, client):
    name, rng = f"seed {seed}, {client}", random.Random(seed)
    with faulty_network(cluster.urls) as network, start_runner(client) as runner:
        runner.value("memory")
        level = handles(runner)
        runner.connect(network.urls)
        errors = run_cycle(runner, network, rng)
        usages, growing = [usage(runner)], set(MAX_GROWTH)
        while growing and len(usages) <= MAX_CYCLES:
            errors += run_cycle(runner, network, rng)
            usages.append(usage(runner))
            growing = {each for each in growing if usages[-1][each] - usages[-2][each] > MAX_GROWTH[each]}
        failures = [f"{name}: a call has failed: {error}" for error in errors]
        failures += [f"{name}: the {each} grow in every cycle: {[one[each] for one in usages]}" for each in growing]
        runner.value("close")
        deadline = time.monotonic() + SETTLE_SECONDS
        while True:
            now = usage(runner)
            if all(now[each] <= level[each] for each in level):
                return failures
            if time.monotonic() > deadline:
                return [*failures, f"{name}: without any client, the process has {now} instead of {level}"]
            time.sleep(0.5)


@pytest.mark.parametrize("seed", SEEDS)
def test_resources_return_to_their_level(cluster, seed):
    report(in_parallel(partial(leaks, cluster, seed), COMMANDS))
