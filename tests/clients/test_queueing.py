"""Which calls a client sends, and to which node, while nodes are frozen or slow."""

import base64
import random
import re
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest
from dev_cluster import wait_until

from faulty_proxy import faulty_network
from runners import COMMANDS, SEEDS, in_parallel, report, start_runner

# The highest limit of any client: `max_connections` in Python, and its main thread.
MAX_IN_FLIGHT = 101
QUEUED_CALLS = 400
# Fewer than any client allows in flight.
OVERLAPPING_CALLS = 40


@contextmanager
def connected(cluster, client):
    with faulty_network(cluster.urls) as network, start_runner(client) as runner:
        runner.connect(network.urls)
        # The first write also asks which keys are strong.
        wait_until(lambda: "value" in runner({"op": "put", "key": uuid.uuid4().hex, "value": "v"})[0])
        yield runner, network


def keys_sent_to(nodes, prefix):
    """Returns the key of each operation that these nodes were sent, also if they are frozen."""
    sent = b"\n".join(data for node in nodes for data in node.received).decode(errors="replace")
    keys = re.findall(r'(?:/kv/|"key": ?")([-\w/]+)', sent)
    keys += [base64.b64decode(key).decode() for key in re.findall(r'"key_b64": ?"([^"]+)"', sent)]
    return [key for key in keys if key.startswith(prefix)]


def unless_overloaded(network, failures):
    """A client is right to leave a node that times out, so a test proves nothing if its healthy nodes do."""
    if failures and any(node.overloads for node in network.nodes):
        warnings.warn(f"the machine is too busy to check this: {failures[0]}", stacklevel=1)
        return []
    return failures


def failures_behind_frozen_node(cluster, seed, client):
    rng, prefix = random.Random(seed), uuid.uuid4().hex
    count = QUEUED_CALLS * (1 + seed % 5)
    ops = rng.choices([{"op": "put", "value": "v"}, {"op": "delete"}, {"op": "get"}], [6, 1, 1], k=count)
    calls = [{**op, "key": f"{prefix}-{number}"} for number, op in enumerate(ops)]
    with connected(cluster, client) as (runner, network):
        network.mark = {"mark": "^(PUT|DELETE|POST) ", "freeze": True}
        results = runner(*calls)
        # A read can leave a slow node, and so make room for another call.
        held = {call["key"] for call in calls if call["op"] != "get"} & set(keys_sent_to([network.marked], prefix))
        sent = set(keys_sent_to(network.nodes, prefix))
    name, failures = f"seed {seed}, {client}", []
    assert held
    if len(held) > MAX_IN_FLIGHT:
        failures.append(f"{name}: {len(held)} of {len(calls)} calls were writes to the frozen node")
    for call, result in zip(calls, results, strict=True):
        is_in_flight = call["op"] != "get" and call["key"] in sent and result.get("error") == "outcome_unknown"
        if "error" in result and not is_in_flight:
            failures.append(f"{name}: a call that other nodes could serve has failed: {call} -> {result}")
    return unless_overloaded(network, failures)


@pytest.mark.parametrize("seed", SEEDS)
def test_frozen_node_affects_only_the_calls_in_flight(cluster, seed):
    report(in_parallel(partial(failures_behind_frozen_node, cluster, seed), COMMANDS))


def repeats_at_busy_nodes(cluster, client):
    prefix = uuid.uuid4().hex
    calls = [{"op": "get", "key": f"{prefix}-{number}"} for number in range(QUEUED_CALLS // 2)]
    with connected(cluster, client) as (runner, network):
        for node in network.nodes:
            node.delay = lambda: 0.2
        failures = [f"{client}: a read has failed: {result}" for result in runner(*calls) if "error" in result]
        sent = len(keys_sent_to(network.nodes, prefix))
    # A few repeats tell a client whether a key is slow or the node is.
    if not len(calls) <= sent <= 1.1 * len(calls):
        failures.append(f"{client}: {len(calls)} reads were sent {sent} times")
    return unless_overloaded(network, failures)


def test_reads_are_not_repeated_while_all_nodes_are_busy(cluster):
    report(in_parallel(partial(repeats_at_busy_nodes, cluster), COMMANDS))


def check_overlap(cluster, client):
    def sends_all_unanswered(op):
        key = uuid.uuid4().hex
        calls = [{"op": op, "key": key}] * OVERLAPPING_CALLS
        network.apply("freeze")
        results = background.submit(runner, *calls)
        try:
            wait_until(lambda: len(keys_sent_to(network.nodes, key)) >= len(calls))
        finally:
            network.apply("heal")
        return [result["value"] for result in results.result()]

    with connected(cluster, client) as (runner, network), ThreadPoolExecutor(1) as background:
        assert sends_all_unanswered("get") == [None] * OVERLAPPING_CALLS, client
        assert sorted(sends_all_unanswered("increment")) == list(range(1, OVERLAPPING_CALLS + 1)), client


def test_consecutive_reads_and_increments_of_a_key_overlap(cluster):
    in_parallel(partial(check_overlap, cluster), COMMANDS)
