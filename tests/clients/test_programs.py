"""Runs random programs through each client while nodes fail, and compares the results with a sequential model."""

import random
import signal
import subprocess
import time
import uuid
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest
from dev_cluster import binary, wait_until

from faulty_proxy import Trap, faulty_network
from histories import describe, is_definite, violation
from programs import DOCUMENT, MODES, Program, schedule
from runners import COMMANDS, SEEDS, in_parallel, report, start_runner


@pytest.fixture(scope="module", autouse=True)
def counters(cluster):
    command = [binary(), "namespace", "set", "counters/", "--type", "counter", "--url", cluster.urls[0]]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


class Run:
    """One program in one client, which has its own keys and proxies."""

    def __init__(self, cleanup, cluster, seed, client, mode):
        self._seed, self._mode, self._rng = seed, mode, random.Random(seed)
        self._network = cleanup.enter_context(faulty_network(cluster.urls))
        self._runner = cleanup.enter_context(start_runner(client))
        self._histories = defaultdict(list)
        self._needlessly_failed = set()
        program = Program(seed, mode, uuid.uuid4().hex[:8])
        self._rounds = [program.next_round() for _ in schedule(seed)]
        self._keys = [key for key in program.keys if key.calls]

    def begin(self):
        self._runner.connect(self._network.urls)
        documents = [key for key in self._keys if key.kind == "document"]
        self._call("first", [{"op": "put", "key": key.name, "value": DOCUMENT} for key in documents])

    def play(self, number, fault):
        network = self._network
        if fault.level == "proxy":
            network.trap = Trap(fault.kind, fault.when, fault.skip, fault.seconds)
        if fault.kind == "slow":
            for node in network.nodes:
                node.delay = partial(self._rng.uniform, 0, fault.seconds / 2)
        for burst in self._rounds[number]:
            self._call(number, burst, fault.node)
        network.trap = None
        for node in network.nodes:
            node.delay = None
        network.apply("heal")

    def end(self):
        unread = [key.name for key in self._keys]

        def has_read_all():
            self._call("last", [{"op": "get", "key": key} for key in unread])
            unread[:] = [key for key in unread if not is_definite(self._histories[key][-1])]
            return not unread

        wait_until(has_read_all)

    def _call(self, round_name, calls, faulty=None):
        healthy = [node for number, node in enumerate(self._network.nodes, start=1) if f"node{number}" != faulty]
        overloads = sum(node.overloads for node in healthy)
        for call, result in zip(calls, self._runner(*calls) if calls else [], strict=True):
            self._histories[call["key"]].append({**call, "round": round_name, "result": result})
            # Only one node is faulty, but a busy machine can also overload the others.
            if result.get("error") == "unavailable" and sum(node.overloads for node in healthy) == overloads:
                self._needlessly_failed.add(call["key"])

    def failures(self):
        name = f"seed {self._seed}, {self._runner.name}, {self._mode}"
        # Threads start their calls in no order, and share no batches.
        is_async = self._runner.name != "python"
        for key in self._keys:
            history = self._histories[key.name]
            rule = violation(history, key.model_kind, is_ordered=is_async)
            if not rule and key.name in self._needlessly_failed:
                rule = "a call has found the cluster unavailable, although two nodes were healthy"
            if rule:
                yield f"{name}, key {key.name}: {rule}\n{describe(history)}"
        has_batches = any(head.startswith("POST /batch") for head in self._network.requests)
        if is_async and self._mode == "combined" and not has_batches:
            yield f"{name}: no calls were combined"


@contextmanager
def process_fault(cluster, fault):
    """Applies a fault to a real node, while the block runs."""
    if fault.level != "process":
        yield
        return
    time.sleep(fault.after_ms / 1000)
    cluster.kill(fault.node, signal.SIGKILL if fault.kind == "kill" else signal.SIGSTOP)
    try:
        if fault.seconds:
            time.sleep(fault.seconds)
            cluster.kill(fault.node, signal.SIGCONT)
        yield
    finally:
        if fault.kind == "kill":
            cluster.start(fault.node)
        else:
            cluster.kill(fault.node, signal.SIGCONT)


@pytest.mark.parametrize("seed", SEEDS)
def test_calls_agree_with_the_model(cluster, seed):
    with ExitStack() as cleanup:
        runs = [Run(cleanup, cluster, seed, client, mode) for client in COMMANDS for mode in MODES]
        in_parallel(Run.begin, runs)
        for number, fault in enumerate(schedule(seed)):
            print(f"seed {seed}, round {number}: {fault}")
            with ThreadPoolExecutor(len(runs)) as pool:
                rounds = [pool.submit(run.play, number, fault) for run in runs]
                with process_fault(cluster, fault):
                    for each in rounds:
                        each.result()
        in_parallel(Run.end, runs)
        report([list(run.failures()) for run in runs])
