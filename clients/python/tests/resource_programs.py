"""Runs seeded random programs that create and drop clients, tasks and loops. Fails if a resource does not return.

It needs its own process, because the counts include everything else that a process does.
"""

import _thread
import asyncio
import gc
import os
import random
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from dunlin import AsyncClient, Client

URLS, SEED, PREFIX = sys.argv[1], int(sys.argv[2]), sys.argv[3]
PROGRAMS = 20
PATIENCE_SECONDS = 20
PACKAGES = ("dunlin", "aiohttp", "asyncio", "_asyncio", "socket")

rng = random.Random(SEED)
lasting_loop, lasting_client = asyncio.new_event_loop(), AsyncClient(URLS)


def new_key():
    return f"{PREFIX}/{rng.random()}"


async def use_async(db, feature=None):
    key = new_key()
    tasks = [asyncio.create_task(rng.choice([db.get, db.delete])(rng.choice([key, new_key()]))) for _ in range(6)]
    await asyncio.sleep(rng.choice([0, 0.002]))
    for task in rng.sample(tasks, 3):
        task.cancel()
    await asyncio.wait(tasks)
    match feature or rng.choice(["watch", "lock", "nothing"]):
        case "watch":
            await anext(db.watch(key))
        case "lock":
            async with db.lock("strong/" + key, ttl=600):
                pass
    if db is not lasting_client and rng.random() < 0.3:
        await db.close()


def use_blocking():
    db, key = Client(URLS), new_key()
    db.get(key)
    next(db.watch(key))
    with db.lock("strong/" + key, ttl=600):
        pass
    if rng.random() < 0.3:
        db.close()


def program():
    db = rng.choice([lasting_client, AsyncClient(URLS)])
    match rng.choice(["blocking", "run", "lasting loop", "closed loop", "dropped loop"]):
        case "blocking":
            use_blocking()
        case "run":
            asyncio.run(use_async(db))
        case "lasting loop":
            lasting_loop.run_until_complete(use_async(AsyncClient(URLS)))
        case "closed loop":
            loop = asyncio.new_event_loop()
            loop.run_until_complete(use_async(db))
            loop.close()
        case "dropped loop":
            asyncio.new_event_loop().run_until_complete(use_async(db))


def levels():
    lasting_loop.run_until_complete(asyncio.sleep(0.05))
    gc.collect()
    # An event loop removes its canceled timers only from time to time.
    kinds = [type(each) for each in gc.get_objects() if not (isinstance(each, asyncio.Handle) and each.cancelled())]
    objects = Counter(kind.__qualname__ for kind in kinds if str(kind.__module__).startswith(PACKAGES))
    return objects + Counter(descriptors=len(os.listdir("/dev/fd")), threads=_thread._count())


def main():
    # The first use fills some caches.
    for feature in ("watch", "lock"):
        asyncio.run(use_async(lasting_client, feature))
    use_blocking()
    before = levels()
    for _ in range(PROGRAMS):
        if rng.random() < 0.3:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(program).result()
        else:
            program()
    deadline = time.monotonic() + PATIENCE_SECONDS
    while growth := levels() - before:
        assert time.monotonic() < deadline, f"these remain: {growth}"


main()
