"""The synchronous client."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

import httpx

from ._connection import Connection, failure_of, response_of
from ._delivery import Attempt, Outcome, Steps
from ._operations import Page
from ._translation import entry_of_item, listed
from .values import Condition, Delete, Entry, Head, Listed, Merge, Operation, Put, Result, Seen, Ttl, Value, Written

T = TypeVar("T")


class Client(Connection):
    """A thread-safe cluster client. Call `close`, or use it in a `with` block."""

    def _open(self, **settings: Any) -> None:
        self._http = httpx.Client(**settings)

    def get(self, key: str | bytes) -> Entry:
        """Returns all values of a key. The entry of an absent key is empty and falsy."""
        return self._run(self._operations.get(key))

    def head(self, key: str | bytes) -> Head:
        """Returns a key's context and metadata without its value."""
        return self._run(self._operations.head(key))

    def put(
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
        return self._run(self._operations.put(Put(key, value, content_type, metadata, ttl, context, only_if)))

    def post(
        self,
        value: Value,
        *,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        ttl: Ttl | None = None,
    ) -> Written:
        """Writes a value under a new key that the server generates."""
        return self._run(self._operations.post(Put("", value, content_type, metadata, ttl)))

    def delete(
        self, key: str | bytes, *, context: Seen | str | None = None, only_if: Condition | Seen | None = None
    ) -> Written:
        """Deletes a key if it exists. `context` and `only_if` are the same as for `put`."""
        return self._run(self._operations.delete(Delete(key, context, only_if)))

    def update(self, key: str | bytes, change: Merge) -> Written:
        """Reads a key, calls `change` with its zero or more values, and writes the result.

        Concurrent writes remain as siblings, which the next update passes to `change`.
        """
        return self._run(self._operations.update(key, change))

    def resolve(self, key: str | bytes, merge: Merge) -> Entry:
        """Reads a key. If it has several values, first replaces them with the result of `merge`."""
        return self._run(self._operations.resolve(key, merge))

    def batch(self, operations: Iterable[Operation]) -> Sequence[Result]:
        """Runs many operations in few requests and returns their results in order.

        The result of a failed operation is its error, which is not raised. Operations on the same key run in order.
        A batch is not atomic.
        """
        return self._run(self._operations.batch([*operations]))

    def list(self, prefix: str | bytes = "", *, start: str | bytes = "") -> Iterator[Listed]:
        """Yields the keys with a prefix in byte order, beginning at `start` (inclusive)."""
        for page in self._pages(prefix, start, values=False):
            yield from map(listed, page.items)

    def entries(self, prefix: str | bytes = "", *, start: str | bytes = "") -> Iterator[Entry]:
        """Yields the same keys as `list`, with their values."""
        for page in self._pages(prefix, start, values=True):
            yield from map(entry_of_item, page.items)

    def close(self) -> None:
        """Closes the connection pool, which clients from `with_options` share."""
        self._http.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _pages(self, prefix: str | bytes, start: str | bytes, *, values: bool) -> Iterator[Page]:
        page = self._run(self._operations.page(prefix, start, None, values))
        yield page
        while page.next is not None:
            page = self._run(self._operations.page(prefix, start, page.next, values))
            yield page

    def _run(self, steps: Steps[T]) -> T:
        try:
            attempt = next(steps)
            while True:
                attempt = steps.send(self._send(attempt))
        except StopIteration as done:
            result: T = done.value
            return result

    def _send(self, attempt: Attempt) -> Outcome:
        if attempt.after:
            time.sleep(attempt.after)
        try:
            return response_of(self._http.request(**self._request(attempt)))
        except httpx.TransportError as error:
            return failure_of(error)
