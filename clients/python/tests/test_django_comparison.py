"""Runs the Django backend beside Django's own memory backend, and while the cluster is down."""

import asyncio
import inspect
import random

import pytest
from django.core.cache.backends.locmem import LocMemCache

from dunlin import errors
from dunlin.django import DunlinCache

KEYS = ["a", "b", "é/../c", 7, ""]
VALUES = [None, 0, -1, True, 2**63 - 1, 2**70, 1.5, "", "5", b"5", [1], {"a": None}]
TIMEOUTS = [None, 0, -1, 600, 600.5, 10**12]
STEPS = 250


def calls(choose):
    """Returns each method with its required arguments and the names of its optional ones."""
    key, value, keys = choose(KEYS), choose(VALUES), KEYS[: choose(range(4))]
    return [
        ("get", [key], ["default"]),
        ("has_key", [key], []),
        ("set", [key, value], ["timeout"]),
        ("add", [key, value], ["timeout"]),
        ("get_or_set", [key, value], ["timeout"]),
        ("touch", [key], ["timeout"]),
        ("incr", [key], ["delta"]),
        ("decr", [key], ["delta"]),
        ("incr_version", [key], []),
        ("delete", [key], []),
        ("get_many", [keys], []),
        ("set_many", [dict.fromkeys(keys, value)], ["timeout"]),
        ("delete_many", [keys], []),
    ]


def outcome(cache, name, arguments, named):
    try:
        result = getattr(cache, name)(*arguments, **named)
        return repr(asyncio.run(result) if inspect.iscoroutine(result) else result)
    except (TypeError, ValueError) as error:
        return type(error)


@pytest.mark.parametrize("kind", ["eventual", "strong"])
def test_calls_have_the_results_of_the_memory_backend(cluster, key, kind):
    choose = random.Random(kind).choice
    choices = {"default": VALUES, "timeout": TIMEOUTS, "delta": [0, 2, -3, 0.5, 2**63], "version": [None, 1, 2]}
    own, memory = DunlinCache(cluster.urls, {"OPTIONS": {"prefix": f"{kind}/{key}/"}}), LocMemCache(key, {})
    for step in range(STEPS):
        name, arguments, optional = choose(calls(choose))
        named = {each: choose(choices[each]) for each in [*optional, "version"] if choose([True, False])}
        call = (choose([name, name, "a" + name]), arguments, named)
        # The memory backend reports the deletion of an expired value, unless a read has removed it.
        memory.get_many(KEYS, named.get("version"))
        assert outcome(own, *call) == outcome(memory, *call), (step, call)


def test_no_call_succeeds_while_the_cluster_is_down():
    cache = DunlinCache("http://127.0.0.1:1", {"OPTIONS": {"retry_for": 0}})
    for name, arguments, _ in [*calls(lambda options: options[-1]), ("clear", [], [])]:
        for method in (name, "a" + name):
            with pytest.raises(errors.Unavailable):
                outcome(cache, method, arguments, {})
