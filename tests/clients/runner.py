"""Runs the calls of the scenarios with `Client` or `AsyncClient`. See README.md."""

import asyncio
import inspect
import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

from dunlin import AsyncClient, Client, Condition, Entry, Get, errors

IS_ASYNC = sys.argv[1] == "async"
ERRORS = {errors.Unavailable: "unavailable"}
CONDITIONS = {"absent": Condition.ABSENT, "present": Condition.PRESENT}


async def done(result):
    return await result if inspect.isawaitable(result) else result


class Runner:
    """With `Client`, these coroutines never wait."""

    db = events = held = None

    async def connect(self, urls):
        self.db, self.events = (AsyncClient if IS_ASYNC else Client)(urls), None

    async def close(self):
        if self.events:
            await done(self.events.aclose() if IS_ASYNC else self.events.close())
        await done(self.db.close())

    async def get(self, key):
        entry = await done(self.db.get(key))
        return entry.text if entry else None

    async def put(self, key, value, repeat=1, only_if=None):
        await done(self.db.put(key, value * repeat, only_if=CONDITIONS.get(only_if)))

    async def delete(self, key, only_if=None):
        await done(self.db.delete(key, only_if=CONDITIONS.get(only_if)))

    async def patch(self, key, patch):
        return (await done(self.db.patch(key, patch))).json()

    async def increment(self, key):
        return await done(self.db.increment(key))

    async def count(self, prefix, where=()):
        return await done(self.db.count(prefix, where=where))

    async def batch_get(self, key, times):
        results = await done(self.db.batch([Get(key)] * times))
        return sum(len(result.value) for result in results if isinstance(result, Entry))

    async def watch(self, prefix):
        self.events = self.db.watch(prefix, initial=True)

    async def lock(self, key):
        block = self.db.lock(key, ttl=600)
        await done(block.__aenter__() if IS_ASYNC else block.__enter__())
        self.held = block

    async def unlock(self):
        await done((self.held.__aexit__ if IS_ASYNC else self.held.__exit__)(None, None, None))

    async def next_event(self):
        return (await anext(self.events) if IS_ASYNC else next(self.events)).type

    async def call(self, op, deadline_ms=None, **arguments):
        try:
            work = getattr(self, op)(**arguments)
            if deadline_ms is None:
                return {"value": await work}
            if IS_ASYNC:
                return {"value": await asyncio.wait_for(work, deadline_ms / 1000)}
            signal.setitimer(signal.ITIMER_REAL, deadline_ms / 1000)
            try:
                return {"value": await work}
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
        except errors.DunlinError as error:
            code = next((code for kind, code in ERRORS.items() if isinstance(error, kind)), error.code)
            return {"error": code, "message": str(error)}
        except (TimeoutError, asyncio.TimeoutError):
            return {"error": "deadline"}


def run_blocking(runner, call):
    try:
        runner.call(**call).send(None)
    except StopIteration as stop:
        return stop.value


def time_out(number, frame):
    raise TimeoutError


async def main():
    runner = Runner()
    signal.signal(signal.SIGALRM, time_out)
    while line := await asyncio.to_thread(sys.stdin.readline):
        calls = json.loads(line)
        if IS_ASYNC:
            results = await asyncio.gather(*(runner.call(**call) for call in calls))
        elif len(calls) == 1:
            results = [run_blocking(runner, calls[0])]
        else:
            with ThreadPoolExecutor(len(calls)) as pool:
                results = list(pool.map(lambda call: run_blocking(runner, call), calls))
        print(json.dumps(results), flush=True)


asyncio.run(main())
