"""Runs the calls of the tests with `Client` or `AsyncClient`. See README.md."""

import asyncio
import contextvars
import gc
import inspect
import itertools
import json
import signal
import sys
import time
import traceback
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

from dunlin import AsyncClient, Client, Condition, Entry, Get, errors

IS_ASYNC = sys.argv[1] == "async"
ERRORS = {errors.Unavailable: "unavailable"}
CONDITIONS = {"absent": Condition.ABSENT, "present": Condition.PRESENT}
TTL_SECONDS = 600
CLOCK = itertools.count()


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
        self.db = self.events = None

    async def memory(self):
        tracemalloc.start()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    async def get(self, key):
        entry = await done(self.db.get(key))
        return entry.text if entry else None

    async def put(self, key, value, repeat=1, only_if=None):
        await done(self.db.put(key, value * repeat, only_if=CONDITIONS.get(only_if)))

    async def delete(self, key, only_if=None):
        await done(self.db.delete(key, only_if=CONDITIONS.get(only_if)))

    async def patch(self, key, patch):
        return (await done(self.db.patch(key, patch))).json()

    async def increment(self, key, by=1):
        return await done(self.db.increment(key, by))

    async def update(self, key, by):
        await done(self.db.update(key, lambda siblings: str(sum(int(each.text) for each in siblings) + by)))

    async def touch(self, key):
        await done(self.db.touch(key, TTL_SECONDS))

    async def peek(self, key):
        events = self.db.watch(key, initial=True)
        await done(anext(events) if IS_ASYNC else next(events))

    async def with_lock(self, key):
        if IS_ASYNC:
            async with self.db.lock(key, ttl=TTL_SECONDS):
                return
        with self.db.lock(key, ttl=TTL_SECONDS):
            return

    async def count(self, prefix, where=()):
        return await done(self.db.count(prefix, where=where))

    async def batch_get(self, key, times):
        results = await done(self.db.batch([Get(key)] * times))
        return sum(len(result.value) for result in results if isinstance(result, Entry))

    async def watch(self, prefix):
        self.events = self.db.watch(prefix, initial=True)

    async def lock(self, key):
        block = self.db.lock(key, ttl=TTL_SECONDS)
        # A new task or context is a new caller, which waits for a lock that an earlier call holds.
        await done(block.__aenter__() if IS_ASYNC else contextvars.Context().run(block.__enter__))
        self.held = block

    async def unlock(self):
        await done((self.held.__aexit__ if IS_ASYNC else self.held.__exit__)(None, None, None))

    async def next_event(self):
        return (await anext(self.events) if IS_ASYNC else next(self.events)).type

    async def execute(self, times, /, op, own_client=None, **arguments):
        # `wait_for` may start this coroutine in a later turn of the loop.
        times["started"] = next(CLOCK)
        if own_client is None:
            return await getattr(self, op)(**arguments)
        own = Runner()
        await own.connect(arguments.pop("urls"))
        try:
            return await getattr(own, op)(**arguments)
        finally:
            if own_client == "closed":
                await own.close()

    async def call(self, after_ms=0, own_loop=None, **fields):
        if after_ms:
            await done((asyncio.sleep if IS_ASYNC else time.sleep)(after_ms / 1000))
        if own_loop and IS_ASYNC:
            with ThreadPoolExecutor(1) as thread:
                return await asyncio.wrap_future(thread.submit(run_in_loop, self.call(**fields), own_loop))
        times = {"started": next(CLOCK)}
        return {**await self.result(times, **fields), **times, "ended": next(CLOCK)}

    async def result(self, times, /, deadline_ms=None, **fields):
        try:
            work = self.execute(times, **fields)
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
        except Exception:
            return {"error": "unexpected", "message": traceback.format_exc()}


def run_in_loop(coroutine, ending):
    """Only `asyncio.run` cancels the remaining tasks and closes the generators."""
    if ending == "run":
        return asyncio.run(coroutine)
    loop = asyncio.new_event_loop()
    try:
        return loop.run_until_complete(coroutine)
    finally:
        if ending == "closed":
            loop.close()


def run_blocking(runner, call):
    try:
        runner.call(**call).send(None)
    except StopIteration as stop:
        return stop.value


def run_in_threads(runner, calls):
    """A signal interrupts only the main thread, so only the first call with a deadline keeps it."""
    main_call = next((call for call in calls if call.get("deadline_ms")), calls[0])
    with ThreadPoolExecutor(len(calls)) as pool:
        futures = [
            None if call is main_call else pool.submit(run_blocking, runner, {**call, "deadline_ms": None})
            for call in calls
        ]
        main_result = run_blocking(runner, main_call)
        return [future.result() if future else main_result for future in futures]


def time_out(number, frame):
    raise TimeoutError


async def main():
    runner = Runner()
    signal.signal(signal.SIGALRM, time_out)
    while line := await asyncio.to_thread(sys.stdin.readline):
        calls = json.loads(line)
        if IS_ASYNC:
            results = await asyncio.gather(*(runner.call(**call) for call in calls))
        else:
            results = run_in_threads(runner, calls)
        print(json.dumps(results), flush=True)


asyncio.run(main())
