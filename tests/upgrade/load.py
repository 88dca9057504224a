"""Clients that run during restarts, with the options that the upgrade guide recommends. They must see no errors."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from nodes import Cluster

PAUSE_SECONDS = 0.2


@contextmanager
def under_load(cluster: Cluster, name: str) -> Iterator[None]:
    """Writes keys and transfers units during the block. Then checks that each operation was applied once."""
    done = Event()
    accounts = {f"strong/load/{name}/from": -1, f"strong/load/{name}/to": 1}

    def repeat(operation: Callable[[int], object]) -> int:
        count = 0
        while count == 0 or not done.wait(PAUSE_SECONDS):
            operation(count)
            count += 1
        return count

    def write(number: int) -> None:
        db.with_options(repeat_writes=True).put(f"load/{name}/{number:06}", str(number))
        assert db.get(f"load/{name}/{number:06}").text == str(number)

    def transfer() -> None:
        for key, amount in accounts.items():
            db.increment(key, amount)

    with cluster.client() as db, ThreadPoolExecutor() as pool:
        writes = pool.submit(repeat, write)
        transfers = pool.submit(repeat, lambda _: db.transact(transfer))
        try:
            yield
        finally:
            done.set()
        assert min(writes.result(), transfers.result()) > 0
        assert [int(entry.text) for entry in db.entries(f"load/{name}/")] == list(range(writes.result()))
        assert [int(db.get(key).text) for key in accounts] == [-transfers.result(), transfers.result()]
        print(f"{name}: {writes.result()} writes and {transfers.result()} transfers")
