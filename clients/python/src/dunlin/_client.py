# Generated from _async_client.py by generate_sync.py. Do not edit.
# ruff: noqa: C416, I001, UP028
"""The synchronous client."""

from __future__ import annotations

import time
from collections.abc import Generator, Iterator, Callable, Iterable, Mapping, Sequence
from ._blocks import contextmanager
from dataclasses import replace
from functools import partial
from types import EllipsisType
from typing import Any, BinaryIO, Literal, TypeVar, cast, overload

from ._blocks import check_finished
from ._changes import Change, ChangePage, ChangeReader, Since
from ._concurrency import Session, Sessions
from ._connection import Connection
from ._delivery import Attempt, ConnectionFailure, Outcome, Steps, Waited
from ._http import TransportError
from ._large import Download, Uploads
from ._listing import Listing, OnSkipped, Where
from ._lock import Lock
from ._namespaces import change_namespace, list_namespaces
from ._queue import Access, Place
from ._strong import Reruns, Transaction
from ._translation import entry_of_item, listed
from ._update import Update
from ._watch import Event, Prefixes, Watch
from .values import (
    Compare,
    Condition,
    Delete,
    Entry,
    Folder,
    Head,
    Increment,
    Listed,
    Merge,
    Operation,
    Page,
    Patch,
    PatchDocument,
    Put,
    PutTtl,
    Result,
    Seen,
    Touch,
    Ttl,
    TxnResult,
    Upload,
    Value,
    Written,
    key_bytes,
)

T = TypeVar("T")


class Client(Connection):
    """A cluster client with blocking calls. Call `close`, or use it in a `with` block.

    Threads and forked processes can share it. The calls of one thread on one key take effect in the order in which
    they start. An interrupted write has an unknown outcome.
    """

    _open = Sessions
    _sessions: Sessions

    def get(self, key: str | bytes) -> Entry:
        """Returns all values of a key. The entry of an absent key is empty and falsy."""
        return self._run(self._operations.get(key), key, Access.READ)

    def head(self, key: str | bytes) -> Head:
        """Returns a key's context and metadata without its value."""
        return self._run(self._operations.head(key), key, Access.READ)

    def put(
        self,
        key: str | bytes,
        value: Value,
        *,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        ttl: PutTtl | None = None,
        context: Seen | str | None = None,
        only_if: Condition | Seen | None = None,
        idempotency_key: str | None = None,
    ) -> Written:
        """Writes a value.

        context: an earlier `Entry` or its token. The write supersedes only the values that it covers, and concurrent
        writes remain as siblings. By default, the write supersedes all current values.
        only_if: an `Entry` that must be unchanged, `Condition.ABSENT` or `Condition.PRESENT`. Raises
        `PreconditionFailed` if the condition is false.
        ttl: seconds, or a timedelta, until the value expires. "keep" keeps the expiry of the superseded value, and
        "none" overrides the default of the namespace.
        headers: `Content-Encoding`, `Content-Disposition`, `Content-Language` or `Cache-Control`, to store with the
        value.
        idempotency_key: 1 to 255 visible ASCII characters that identify this write. The client then repeats it after an
        unknown outcome. For ten minutes, the same call writes nothing and has the first result, and a different one
        raises `IdempotencyKeyReused`. Raises `ParameterInvalid` where the cluster cannot ensure that. By default, the
        client generates one for a strong key.
        """
        put = Put(key, value, content_type, metadata, ttl, context, only_if, headers)
        return self._run(Uploads(self._operations.with_idempotency_key(idempotency_key)).put(put), key)

    def post(
        self,
        value: Value,
        *,
        prefix: str | bytes | None = None,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        ttl: PutTtl | None = None,
    ) -> Written:
        """Writes a value under a new key: `prefix` and a UUIDv7, which sorts by time, or else 22 random characters.

        The write is never repeated after `OutcomeUnknown`, even with `repeat_writes`. If that error has
        `members["key"]`, a `put` of that key cannot store the value twice.
        """
        put = Put("", value, content_type, metadata, ttl, headers=headers)
        return self._run(self._operations.post(prefix, put))

    def delete(
        self,
        key: str | bytes,
        *,
        context: Seen | str | None = None,
        only_if: Condition | Seen | None = None,
        idempotency_key: str | None = None,
    ) -> Written:
        """Deletes a key if it exists. The options are the same as for `put`."""
        operations = self._operations.with_idempotency_key(idempotency_key)
        return self._run(operations.delete(Delete(key, context, only_if)), key)

    def delete_prefix(self, prefix: str | bytes, *, progress: Callable[[int], object] | None = None) -> int:
        """Deletes all keys with a prefix, and returns the number found. An empty prefix raises `ValueError`.

        The deletion is not atomic, and a key that is written meanwhile may remain. After any error, some keys may have
        been deleted, and another call deletes the rest.

        progress: is called after each batch with the number of keys deleted so far.
        """
        return self._run(self._operations.delete_prefix(prefix, progress))

    def increment(
        self,
        key: str | bytes,
        by: int = 1,
        *,
        field: str | None = None,
        ttl: PutTtl | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Adds to the decimal value of a key or to a counter, and returns the sum. An absent key counts as 0.

        The sum of a convergent counter may lack concurrent increments. Without `idempotency_key`, its increment is
        never repeated after an unknown outcome, even with `repeat_writes`.

        Raises `NotIncrementable` if the value or the sum is not a signed 64-bit integer.

        field: a JSON Pointer such as `/left`, to add to that integer and keep the rest of a JSON value.
        ttl: the time to live if the key is created. An existing key keeps its expiry.
        idempotency_key: as for `put`.
        """
        operations = self._operations.with_idempotency_key(idempotency_key)
        return cast(int, self._run(operations.apply(Increment(key, by, ttl, field)), key, Access.INCREMENT))

    def patch(
        self,
        key: str | bytes,
        patch: PatchDocument,
        *,
        ttl: PutTtl | None = None,
        only_if: Condition | Seen | None = None,
        idempotency_key: str | None = None,
    ) -> Entry:
        """Changes a part of a JSON value of up to 1 MiB, and returns the new value.

        Raises `NotFound`, `SiblingsFound` or `PatchFailed` if the patch does not apply. If a node fails, the patch
        continues at another one, and applies once.

        patch: a dict with the members to set, and `None` for those to remove; or a list of JSON Patch operations.
        ttl: the new time to live. By default, the value keeps its expiry.
        only_if, idempotency_key: as for `put`.
        """
        operations = self._operations.with_idempotency_key(idempotency_key)
        return self._run(operations.patch(Patch(key, patch, ttl, only_if)), key)

    def touch(
        self, key: str | bytes, ttl: Ttl | Literal["none"], *, idempotency_key: str | None = None
    ) -> Written:
        """Makes a key expire `ttl` from now, and keeps its value and revision. Raises `NotFound` if absent."""
        operations = self._operations.with_idempotency_key(idempotency_key)
        return cast(Written, self._run(operations.apply(Touch(key, ttl)), key))

    def put_file(
        self,
        key: str | bytes,
        file: BinaryIO,
        *,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        ttl: PutTtl | None = None,
        context: Seen | str | None = None,
        only_if: Condition | Seen | None = None,
    ) -> Written:
        """Like `put`, but reads a value of any size from a binary file, 8 MiB at a time."""
        put = Put(key, b"", content_type, metadata, ttl, context, only_if, headers)
        return self._run(Uploads(self._operations).put_file(file, put), key)

    def get_file(self, key: str | bytes, file: BinaryIO, *, sibling: str | None = None) -> int:
        """Writes the pieces of `stream` to a blocking binary file, and returns the size of the value."""
        return self._run(Download(self._operations, key, sibling, 0, None).write_to(file), key, Access.READ)

    def stream(
        self, key: str | bytes, *, sibling: str | None = None, start: int = 0, only_if: Seen | None = None
    ) -> Iterator[bytes]:
        """Yields a value of any size in pieces of up to 8 MiB, from byte `start` on.

        Raises `NotFound`, `SiblingsFound` unless `sibling` is the id of one, or `PreconditionFailed` if the key changes
        before the last piece. Raises `RangeNotSatisfiable` if `start` exceeds the size.

        only_if: a `Head` that must be unchanged. To resume a download with `start`, pass the same one to both calls.
        """
        download = Download(self._operations, key, sibling, start, only_if)
        while data := self._run(download.next(), key, Access.READ):
            yield data

    def begin_upload(
        self,
        key: str | bytes,
        *,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        ttl: PutTtl | None = None,
    ) -> Upload:
        """Starts a value that is sent in parts. Another process can continue the upload within 24 idle hours."""
        put = Put(key, b"", content_type, metadata, ttl, headers=headers)
        return self._run(Uploads(self._operations).begin(put))

    def put_part(self, upload: Upload, number: int, data: bytes) -> None:
        """Stores or replaces part `number` (1 to 10,000). Parts may be sent in any order and concurrently."""
        self._run(Uploads(self._operations).put_part(upload, number, data))

    def upload_parts(self, upload: Upload) -> Mapping[int, int]:
        """Returns the size of each stored part by number. Raises `NotFound` if the upload has ended."""
        return self._run(Uploads(self._operations).parts(upload))

    def complete_upload(
        self, upload: Upload, *, context: Seen | str | None = None, only_if: Condition | Seen | None = None
    ) -> Written:
        """Joins the parts and writes the value. `context` and `only_if` are the same as for `put`."""
        put = Put(upload.key, b"", context=context, only_if=only_if)
        return self._run(Uploads(self._operations).complete(upload, put), upload.key)

    def abort_upload(self, upload: Upload) -> None:
        """Discards an upload and its parts."""
        self._run(Uploads(self._operations).abort(upload))

    def update(self, key: str | bytes, change: Merge) -> Written:
        """Reads a key, calls `change` with its zero or more values, and writes the result if the key is unchanged.

        After a concurrent write it starts again, so `change` may run several times. It raises `PreconditionFailed`
        after six times `retry_for`. It holds all siblings in memory, also those above 1 MiB. If a node fails, its write
        continues at another one and applies once, regardless of `repeat_writes`.

        The value keeps the content type, metadata and headers of the newest sibling, and the latest expiry of all
        siblings (none if one has none). To change them, return a `Sibling`. A `str` for a value with a
        `content-encoding` raises `TypeError`.
        """
        return self._run(Update(self._operations, key).apply(change), key)

    def resolve(self, key: str | bytes, merge: Merge) -> Entry:
        """Reads a key. If it has several values, first replaces them with the result of `merge`, as `update` does."""
        return self._run(Update(self._operations, key).resolve(merge), key)

    def batch(self, operations: Iterable[Operation], *, return_exceptions: bool = False) -> Sequence[Result]:
        """Runs many operations in few requests and returns their results in order.

        Operations on the same key run in order, and each is retried like a single call. If one fails, the batch raises
        its error. A batch is not atomic, so that error is the cause of an `OutcomeUnknown` if another operation may
        have written. In a transaction, a false condition is returned as a result, and all other errors are raised.

        return_exceptions: runs all operations, and returns the error of each failed one as its result.
        """
        items = [*operations]
        return self._run(self._operations.batch(items, return_exceptions=return_exceptions), items=items)

    def txn(
        self,
        compare: Iterable[Compare] = (),
        then: Iterable[Operation] = (),
        otherwise: Iterable[Operation] = (),
        *,
        idempotency_key: str | None = None,
    ) -> TxnResult:
        """Runs `then` if all comparisons are true, and else `otherwise`, atomically and in one request.

        All keys must be strong. The operations and results are those of `batch`, without `context` and `only_if`.
        The limits are 128 keys and 4 MiB of values.

        idempotency_key: as for `put`. By default, the client generates one.
        """
        operations = self._operations.with_idempotency_key(idempotency_key)
        compare, then, otherwise = [*compare], [*then], [*otherwise]
        return self._run(operations.txn(compare, then, otherwise), items=[*compare, *then, *otherwise])

    @overload
    def list(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes | EllipsisType = ...,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Listed]: ...

    @overload
    def list(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes | EllipsisType = ...,
        reverse: bool = False,
        limit: int | None = None,
        delimiter: str | bytes,
    ) -> Iterator[Listed | Folder]: ...

    def list(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes | EllipsisType = ...,
        reverse: bool = False,
        limit: int | None = None,
        delimiter: str | bytes = "",
    ) -> Iterator[Listed | Folder]:
        """Yields the keys with a prefix in byte order, or in descending order with `reverse`.

        start, end: whole keys, the inclusive lower and the exclusive upper bound in both directions. An empty `end`
        raises `ValueError`.
        limit: the maximum number of results.
        delimiter: keys that contain it after the prefix are replaced by one `Folder` for each common prefix.
        """
        listing = Listing(prefix, start, end, reverse=reverse, limit=limit, delimiter=delimiter)
        for page in self._pages(listing):
            results: Sequence[Listed | Folder] = [*map(listed, page["items"]), *listing.folders(page)]
            for result in sorted(results, key=lambda one: key_bytes(one.key), reverse=reverse):
                yield result

    def entries(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes | EllipsisType = ...,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Entry]:
        """Yields the same keys as `list`, with their values."""
        for entry in self.find_entries(prefix=prefix, start=start, end=end, reverse=reverse, limit=limit):
            yield entry

    def find(
        self,
        value: str | bytes | EllipsisType = ...,
        *,
        where: Where = (),
        prefix: str | bytes = "",
        start: str | bytes = "",
        end: str | bytes | EllipsisType = ...,
        reverse: bool = False,
        limit: int | None = None,
        order_by: str | None = None,
        on_skipped: OnSkipped | None = None,
    ) -> Iterator[Listed]:
        """Yields the keys of `list` that have exactly `value` and satisfy all conditions in `where`.

        A condition has a JSON Pointer as `field` and an operator: `{"field": "/age", "ge": 18}`. Without `field`, it
        applies to the whole value as text. The operators are `eq`, `ne`, `lt`, `le`, `gt`, `ge`, `starts_with`,
        `contains`, `matches` and `exists`.

        order_by: the JSON Pointer of an indexed field to sort by. Keys without the field are omitted.
        on_skipped: accepts a partial result, and receives the number of values that a page could not examine. Without
        it, such a page raises `ValuesSkipped`.
        """
        listing = Listing(prefix, start, end, reverse=reverse, limit=limit, value=value, where=where, order_by=order_by)
        for page in self._pages(replace(listing, on_skipped=on_skipped)):
            for item in page["items"]:
                yield listed(item)

    def find_entries(
        self,
        value: str | bytes | EllipsisType = ...,
        *,
        where: Where = (),
        prefix: str | bytes = "",
        start: str | bytes = "",
        end: str | bytes | EllipsisType = ...,
        reverse: bool = False,
        limit: int | None = None,
        order_by: str | None = None,
        on_skipped: OnSkipped | None = None,
    ) -> Iterator[Entry]:
        """Yields the same keys as `find`, with their values."""
        listing = Listing(prefix, start, end, reverse=reverse, limit=limit, value=value, where=where, order_by=order_by)
        for page in self._pages(replace(listing, values=True, on_skipped=on_skipped)):
            for item in page["items"]:
                yield entry_of_item(item)

    def count(
        self,
        prefix: str | bytes = "",
        *,
        start: str | bytes = "",
        end: str | bytes | EllipsisType = ...,
        limit: int | None = None,
        value: str | bytes | EllipsisType = ...,
        where: Where = (),
        on_skipped: OnSkipped | None = None,
    ) -> int:
        """Returns the number of keys that `find` would yield. It takes longer the more keys there are."""
        listing = Listing(prefix, start, end, limit=limit, value=value, where=where, count=True, on_skipped=on_skipped)
        return sum([page["count"] for page in self._pages(listing)])

    def page(
        self,
        prefix: str | bytes = "",
        *,
        cursor: str | None = None,
        start: str | bytes = "",
        end: str | bytes | EllipsisType = ...,
        reverse: bool = False,
        limit: int = 100,
        delimiter: str | bytes = "",
        value: str | bytes | EllipsisType = ...,
        where: Where = (),
        order_by: str | None = None,
        on_skipped: OnSkipped | None = None,
    ) -> Page:
        """Returns `limit` entries and folders, or fewer at the end of the range. See `list` and `find`.

        cursor: the `next` of the previous page, from any client. The other arguments, except `limit`, must be the same.
        `start` and `end` may be omitted.
        """
        if limit == 0:
            raise ValueError("the limit of a page must be at least 1")
        listing = Listing(prefix, start, end, reverse=reverse, limit=limit, value=value, where=where, order_by=order_by)
        listing = replace(listing, cursor=cursor or "", delimiter=delimiter, values=True, on_skipped=on_skipped)
        return listing.joined([page for page in self._pages(listing)])

    def watch(
        self, prefix: Prefixes = "", *, values: bool = True, initial: bool = False, after: str | None = None
    ) -> Generator[Event, None, None]:
        """Yields the changes of the keys with a prefix without end, and continues at another node if one fails.

        A dictionary to which all events are applied ends with the contents of the store. Rapid changes of a key may be
        merged, and events may repeat. The watch starts with the iteration; its first `synced` event marks that point.
        After `disconnected`, the dictionary may be stale until the next `synced`.

        prefix: one prefix, or a list of up to 64 that share a connection.
        values: whether puts have an `entry`.
        initial: whether to start with a put for each existing key.
        after: the `cursor` of an event, to resume an earlier watch of the same prefixes.
        """
        watch = Watch(self._operations.nodes, self._operations.options, prefix, values, initial, after)
        while True:
            session = self._sessions.current()
            response = self._run(watch.connect())
            try:
                while piece := response.stream.read():
                    for event in watch.receive(piece):
                        yield event
                    # After a fork, the rest of the stream belongs to the parent.
                    if self._sessions.current() is not session or self._refusal(response.url, session):
                        break
            except TransportError:
                pass
            finally:
                response.stream.close()
            if disconnected := watch.disconnection(response.url):
                yield disconnected

    def changes(
        self,
        prefix: str | bytes = "",
        *,
        key: str | bytes | EllipsisType = ...,
        cursor: str | None = None,
        since: Since | None = None,
        follow: bool = False,
        page_size: int = 100,
        shard: str | None = None,
    ) -> Iterator[Change]:
        """Yields every committed write of the keys with a prefix, or of one `key`, in a namespace with a history.

        The changes of one key are in commit order. Raises `HistoryGone` instead of skipping changes that have expired.

        cursor: the `next` of a page from `change_pages` with the same prefix or key and shard. It overrides `since`.
        since: a time, or "now" for the start of the iteration. The default is the oldest change that is retained.
        follow: whether to wait for further changes instead of ending. After the first page, retries have no limit.
        page_size: the maximum number of changes per request, up to 1,000.
        shard: "I/N" for part I of N, from 0 to N-1. The shards have each change once, and a key stays in one of them.
        """
        pages = self.change_pages(
            prefix, key=key, cursor=cursor, since=since, follow=follow, page_size=page_size, shard=shard
        )
        for page in pages:
            for change in page.changes:
                yield change

    def change_pages(
        self,
        prefix: str | bytes = "",
        *,
        key: str | bytes | EllipsisType = ...,
        cursor: str | None = None,
        since: Since | None = None,
        follow: bool = False,
        page_size: int = 100,
        shard: str | None = None,
    ) -> Iterator[ChangePage]:
        """Yields the same changes as `changes` in pages, each with the cursor that follows it.

        The first page never waits. Any page can be empty, and its cursor should be stored too, because cursors expire.
        """
        reader = ChangeReader(self._operations, prefix, key, cursor, since, follow, page_size, shard)
        while reader.has_next():
            yield self._run(reader.next(), None if follow or key is ... else key, Access.READ)

    @contextmanager
    def transaction(
        self, *, ttl: Ttl | None = None, exclusive: str | bytes | None = None
    ) -> Iterator[Client]:
        """Runs a block as a transaction on strong keys, which commits at its end. An exception discards its writes.

        It includes this client's requests from the current thread or task. New tasks inherit it, and signal handlers
        do not. In a process that is forked within the block, requests and the commit raise `RuntimeError`.
        The target of `as` is a client that belongs to the transaction in every thread, and fails once that has ended.
        A transaction can contain 63 nested blocks, not counting those that were discarded.
        The commit raises `TransactionConflict` if a key has changed since it was read: see `transact`. That error
        also replaces an exception of the block, which may then have been caused by inconsistent values.

        ttl: how long the transaction survives without a request. The default is 30 seconds.
        exclusive: a key prefix that is read-only for all other clients until the block ends.
        """
        level = Transaction(self._operations)
        try:
            with self._level(level, ttl, exclusive):
                yield self._with_operations(level.bind(self._operations))
        finally:
            level.deactivate()

    def transact(
        self,
        body: Callable[[], T],
        *,
        ttl: Ttl | None = None,
        exclusive: str | bytes | None = None,
    ) -> T:
        """Calls `body` in a transaction and returns its result. After a conflict, calls it again in a new transaction.

        It also runs again if the transaction's node fails without committing. An exception of `body` reaches the caller
        only if the values that it has read are consistent. A rerun reads the keys of the earlier runs at one instant,
        so a `body` that only reads the same keys does not conflict again.

        No new run starts after `retry_for` seconds. Within another transaction, `body` runs once in a nested one.
        The options are those of `transaction`.
        """
        reruns = Reruns(0.0 if self._operations.active_transaction() else self._operations.options.retry_for)
        while True:
            level = Transaction(self._operations, reruns.reads)
            try:
                with self._level(level, ttl, exclusive):
                    return check_finished(body())
            except Reruns.ERRORS as error:
                if level.may_have_committed:
                    raise
                time.sleep(reruns.pause_after(error))
            finally:
                level.deactivate()

    @contextmanager
    def lock(self, key: str | bytes, *, ttl: Ttl = 10.0, wait: Ttl | None = None) -> Iterator[Lock]:
        """Holds a lock on a strong key during a block, and renews it in the background. Waiters are served in order.

        Raises `LockLost` at the end of the block if another client may have held the lock too. A paused process can
        lose a lock without noticing in time, so pass `Lock.revision` to the protected resource as a fencing token.
        After a fork, only the parent holds the lock. A thread or task that already holds it gets `LockHeld` at once.

        ttl: how long the lock outlives this process. A value below 5 seconds is extended to between 3.4 and 5
        seconds, so that the lock survives the failure of a node.
        wait: how long to wait for another holder before raising `LockHeld`. The default is no limit, or `ttl` if the
        key has a lock that never expires. A key with data raises `WrongType`.
        """
        lock = Lock(self._operations, self._identity, key, ttl, wait)
        session = self._sessions.current()
        try:
            with session.waiting(lock):
                self._run(lock._acquire(session.at_node))
            with session.renewing(lock, self._drive):
                yield lock
        except BaseException as error:
            self._drive(lock._end(error))
            raise
        self._drive(lock._end(None))

    def create_scoped_token(
        self,
        prefix: Prefixes | None = None,
        *,
        key: str | bytes | None = None,
        role: Literal["read", "write"],
        ttl: Ttl,
        subject: str | None = None,
        history: bool = False,
    ) -> str:
        """Returns a token for a browser or a link, which has `role` for up to 64 prefixes or for exactly one `key`.

        It ends after `ttl` (at most 30 days), or with the credential of this client, which must have that role.
        A renewal with the same `subject` continues the work of the old token. `history` lets it read the history.
        """
        return self._run(self._operations.create_scoped_token(prefix, key, role, ttl, subject, history))

    def namespaces(self) -> dict[str, dict[str, Any]]:
        """Returns the settings of each namespace by its prefix. The methods for namespaces need the role `admin`."""
        return self._run(list_namespaces(self._operations))

    def set_namespace(self, prefix: str | bytes, *, force: bool = False, **settings: object) -> None:
        """Changes the given settings of a prefix, which have the names of the HTTP API. `None` removes a setting.

        `force` confirms a change that otherwise raises `ConfirmationRequired`, such as the end of a history.
        """
        self._run(change_namespace(self._operations, prefix, settings, force))

    def delete_namespace(self, prefix: str | bytes, *, force: bool = False) -> None:
        """Removes all settings of a prefix, but not its keys. `force` is that of `set_namespace`."""
        self._run(change_namespace(self._operations, prefix, None, force))

    def close(self) -> None:
        """Closes the connection pools of this process, which clients from `with_options` share."""
        self._sessions.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @contextmanager
    def _level(self, level: Transaction, ttl: Ttl | None, exclusive: str | bytes | None) -> Iterator[None]:
        self._run(level.begin(ttl, exclusive))
        try:
            level.activate()
            yield
            level.warn_if_bypassed()
            level.deactivate()
        except BaseException as error:
            level.deactivate()
            try:
                self._run(level.validate(error))
            finally:
                self._run(level.discard(error))
            raise
        self._run(level.keep())

    def _pages(self, listing: Listing) -> Iterator[Mapping[str, Any]]:
        while listing.has_more():
            yield self._run(self._operations.page(listing))

    def _run(
        self,
        steps: Steps[T],
        key: str | bytes | None = None,
        access: Access = Access.WRITE,
        items: Iterable[Operation | Compare] = (),
    ) -> T:
        session = self._sessions.current()
        # Nothing has suspended the call yet, so the queue has the calls in the order in which they have started.
        place = session.enter(key, access, items)
        try:
            if self._identity.is_discovery_due() or self._operations.nodes.has_due_checks():
                for pause in self._checks(session):
                    time.sleep(pause)
            return self._drive(steps, session, place)
        finally:
            if place is not None:
                place.leave()

    def _refusal(self, url: str, session: Session) -> ConnectionFailure | None:
        for pause in self._identity.discover(session, self._drive):
            time.sleep(pause)
        return self._identity.refusal(url)

    def _drive(self, steps: Steps[T], session: Session | None = None, place: Place | None = None) -> T:
        try:
            attempt = next(steps)
            while True:
                session = session or self._sessions.current()
                outcome = self._send(attempt, session, place)
                attempt = steps.send(outcome)
                # A fork or `close` ends the session, but a request that has waited in its queue is still sent.
                if not isinstance(outcome, Waited):
                    session = None
        except StopIteration as done:
            result: T = done.value
            return result

    def _send(self, attempt: Attempt, session: Session, place: Place | None) -> Outcome:
        if attempt.after:
            time.sleep(attempt.after)
        if place and attempt.request.is_queued and (waited := place.wait()) and attempt.is_movable:
            return waited
        outcome: Outcome | None = None
        try:
            if attempt.url not in self._identity.trusted and attempt.request.is_checked:
                outcome = self._refusal(attempt.url, session)
            outcome = outcome or session.send(attempt, partial(self._exchange, session), place)
            return outcome
        finally:
            status = None if outcome is None else outcome.status
            # The call that gets the slot must avoid the node. A probe is interrupted whenever its request has ended.
            if status is None and attempt.request.is_checked:
                self._operations.nodes.interrupted(attempt.url)
            if place is not None:
                place.release(status)

    def _exchange(self, session: Session, attempt: Attempt) -> Outcome:
        call = self._call(attempt)
        self._operations.nodes.end_batch_turn()
        is_frozen = (lambda: self._drive(self._probe(attempt.url))) if self._may_take_long(attempt.request) else None
        try:
            response = session.http.exchange(call, is_frozen)
        except TransportError as error:
            return ConnectionFailure(error.sent, str(error))
        if (outcome := self._outcome(attempt, response)) is not response:
            session.http.distrust(call, response)
        return outcome
