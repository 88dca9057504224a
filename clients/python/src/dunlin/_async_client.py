"""The asyncio client. It has the same methods as `Client`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any, TypeVar

import httpx

from ._connection import Connection, failure_of, response_of
from ._delivery import Attempt, Outcome, Steps
from ._operations import Page
from ._translation import entry_of_item, listed
from .values import Condition, Delete, Entry, Head, Listed, Merge, Operation, Put, Result, Seen, Ttl, Value, Written

T = TypeVar("T")


class AsyncClient(Connection):
    """A cluster client for the tasks of one event loop. Call `close`, or use it in an `async with` block."""

    def _open(self, **settings: Any) -> None:
        self._http = httpx.AsyncClient(**settings)

    async def get(self, key: str | bytes) -> Entry:
        """Returns all values of a key. The entry of an absent key is empty and falsy."""
        return await self._run(self._operations.get(key))

    async def head(self, key: str | bytes) -> Head:
        """Returns a key's context and metadata without its value."""
        return await self._run(self._operations.head(key))

    async def put(
        self,
        key: str | bytes,
        value: Value,
        *,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        ttl: Ttl | None = None,
        context: Seen | str | None = None,
        only_if: Condition | Seen | None = None,
    ) -> Written:
        """Writes a value.

        context: an earlier `Entry` or its token. The write supersedes only the values that it covers, and concurrent
        writes remain as siblings. By default, the write supersedes all current values.
        only_if: an `Entry` that must be unchanged, `Condition.ABSENT` or `Condition.PRESENT`. Raises
        `PreconditionFailed` if the condition is false. Racing writers have one winner unless there is a fault.
        ttl: seconds, or a timedelta, until the value expires.
        """
        return await self._run(self._operations.put(Put(key, value, content_type, metadata, ttl, context, only_if)))

    async def post(
        self,
        value: Value,
        *,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        ttl: Ttl | None = None,
    ) -> Written:
        """Writes a value under a new key that the server generates."""
        return await self._run(self._operations.post(Put("", value, content_type, metadata, ttl)))

    async def delete(
        self, key: str | bytes, *, context: Seen | str | None = None, only_if: Condition | Seen | None = None
    ) -> Written:
        """Deletes a key if it exists. `context` and `only_if` are the same as for `put`."""
        return await self._run(self._operations.delete(Delete(key, context, only_if)))

    async def update(self, key: str | bytes, change: Merge) -> Written:
        """Reads a key, calls `change` with its zero or more values, and writes the result.

        Concurrent writes remain as siblings, which the next update passes to `change`.
        """
        return await self._run(self._operations.update(key, change))

    async def resolve(self, key: str | bytes, merge: Merge) -> Entry:
        """Reads a key. If it has several values, first replaces them with the result of `merge`."""
        return await self._run(self._operations.resolve(key, merge))

    async def batch(self, operations: Iterable[Operation]) -> Sequence[Result]:
        """Runs many operations in few requests and returns their results in order.

        The result of a failed operation is its error, which is not raised. Operations on the same key run in order.
        A batch is not atomic.
        """
        return await self._run(self._operations.batch([*operations]))

    async def list(self, prefix: str | bytes = "", *, start: str | bytes = "") -> AsyncIterator[Listed]:
        """Yields the keys with a prefix in byte order, beginning at `start` (inclusive)."""
        async for page in self._pages(prefix, start, values=False):
            for item in page.items:
                yield listed(item)

    async def entries(self, prefix: str | bytes = "", *, start: str | bytes = "") -> AsyncIterator[Entry]:
        """Yields the same keys as `list`, with their values."""
        async for page in self._pages(prefix, start, values=True):
            for item in page.items:
                yield entry_of_item(item)

    async def close(self) -> None:
        """Closes the connection pool, which clients from `with_options` share."""
        await self._http.aclose()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _pages(self, prefix: str | bytes, start: str | bytes, *, values: bool) -> AsyncIterator[Page]:
        page = await self._run(self._operations.page(prefix, start, None, values))
        yield page
        while page.next is not None:
            page = await self._run(self._operations.page(prefix, start, page.next, values))
            yield page

    async def _run(self, steps: Steps[T]) -> T:
        try:
            attempt = next(steps)
            while True:
                attempt = steps.send(await self._send(attempt))
        except StopIteration as done:
            result: T = done.value
            return result

    async def _send(self, attempt: Attempt) -> Outcome:
        if attempt.after:
            await asyncio.sleep(attempt.after)
        try:
            return response_of(await self._http.request(**self._request(attempt)))
        except httpx.TransportError as error:
            return failure_of(error)
