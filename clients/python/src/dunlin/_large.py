"""Uploads in parts and downloads in ranges, as generators of HTTP requests. Both hold one part in memory."""

from __future__ import annotations

import contextlib
import inspect
import io
import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, BinaryIO
from urllib.parse import quote

from . import errors
from ._delivery import Response, Steps
from ._idempotency import MAX_VALUE_BYTES
from ._operations import Operations
from ._translation import (
    attribute_fields,
    body_of,
    bytes_field,
    conditions,
    context_of,
    path_of,
    written,
)
from .values import Put, Seen, Upload, Written, check_type, key_bytes, key_text

PART_BYTES = 8 << 20
"""The size of a part or a range. A failure repeats at most this much. 10,000 parts hold 78 GiB."""

MAX_PUT_BYTES = 4 << 20
"""A longer value is sent as an upload. A node that refuses such a body closes the connection, which can destroy its
response, so the client would not know that it may send the value again."""

PART_TIMEOUTS = 10
"""A request that transfers a part may take this many times the usual timeout."""


class Uploads:
    """The requests of uploads. All of them are safe to repeat, so they fail over to other nodes."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations

    @property
    def _completing(self) -> Operations:
        return replace(self._operations, idempotency_key=None).with_options(repeat_writes=True)

    @property
    def _sending(self) -> Operations:
        return self._completing.with_options(r=None, w=None, sloppy=None)

    def begin(self, put: Put) -> Steps[Upload]:
        """Creates an upload with the key and the attributes of `put`."""
        body = {**bytes_field("key", put.key), **attribute_fields(put)}
        created = frozenset({201})
        response = yield from self._sending.send("POST", "/uploads", body=json.dumps(body).encode(), results=created)
        return Upload(response.json()["id"], key_text(put.key))

    def put_part(self, upload: Upload, number: int, data: bytes) -> Steps[None]:
        """Stores or replaces a part."""
        check_type("number", number, int, "int")
        path = f"{_path(upload)}/{number}"
        yield from self._sending.send("PUT", path, body=body_of(data), results=frozenset({204}), rounds=PART_TIMEOUTS)

    def parts(self, upload: Upload) -> Steps[Mapping[int, int]]:
        """Returns the size of each stored part by number."""
        response = yield from self._sending.send("GET", _path(upload))
        return {part["number"]: part["size"] for part in response.json()["parts"]}

    def complete(self, upload: Upload, put: Put) -> Steps[Written]:
        """Joins the parts and writes the value, with the context and the condition of `put`."""
        path, headers, results = f"{_path(upload)}/complete", conditions(put), frozenset({201, 204})
        response = yield from self._completing.send(
            "POST", path, None, headers, b"", results, rounds=PART_TIMEOUTS, prefix=upload.key
        )
        return written(upload.key, response)

    def abort(self, upload: Upload) -> Steps[None]:
        """Discards an upload, if it is still open."""
        yield from self._sending.send("DELETE", _path(upload), results=frozenset({204, 404}))

    def put(self, put: Put) -> Steps[Written]:
        """Writes a value of any size."""
        body = body_of(put.value)
        return self._operations.put(put, body) if len(body) <= MAX_VALUE_BYTES else self._put_large(put, body)

    def _put_large(self, put: Put, body: bytes) -> Steps[Written]:
        if self._operations.active_transaction() or not (yield from self._needs_parts(put, len(body))):
            return (yield from self._operations.put(put, body))
        if self._operations.idempotency_key is not None:
            raise ValueError(f"a value above {MAX_PUT_BYTES} bytes is sent in parts, and takes no idempotency_key")
        return (yield from self.put_file(io.BytesIO(body), put))

    def _needs_parts(self, put: Put, size: int) -> Steps[bool]:
        if size > MAX_PUT_BYTES:
            return True
        operations = self._operations
        if operations.idempotency_key is not None or not operations.protects_strong_keys:
            return False
        # The value is too large for an idempotency key, but an upload applies once too.
        if operations.protects_all_keys or put.only_if is not None:
            return True
        return (yield from operations.is_strong(key_bytes(put.key)))

    def put_file(self, file: BinaryIO, put: Put) -> Steps[Written]:
        """Writes the rest of `file`, with the key, attributes and conditions of `put`. A failure aborts the upload."""
        if not hasattr(file, "read"):
            raise TypeError(f"file has the type {type(file).__name__}, but must be an open binary file")
        upload = yield from self.begin(put)
        try:
            number, data = 1, _read_part(file)
            # An empty file is one empty part.
            while data or number == 1:
                yield from self.put_part(upload, number, data)
                number, data = number + 1, _read_part(file)
            return (yield from self.complete(upload, put))
        except Exception:
            # If this fails too, the upload expires.
            with contextlib.suppress(errors.DunlinError):
                yield from Uploads(self._operations.with_options(retry_for=0.0)).abort(upload)
            raise


class Download:
    """Reads one version of a value in ranges, each of which can come from any node."""

    def __init__(
        self, operations: Operations, key: str | bytes, sibling: str | None, start: int, only_if: Seen | None
    ) -> None:
        check_type("start", start, int, "int")
        if only_if is not None:
            check_type("only_if", only_if, Seen, "a Head or an Entry")
            if not only_if.context:
                raise ValueError("only_if has an empty context: pass the result of a read")
        if start < 0:
            raise ValueError("start must not be negative")
        self._operations, self._key, self._offset = operations, key, start
        self._parameters: dict[str, Any] = {} if sibling is None else {"sibling": sibling}
        self._context = None if only_if is None else only_if.context
        self._version: object = None
        self._size: int | None = None
        self.token = ""
        """The context token that covers the value, once a range has been read."""

    def next(self) -> Steps[bytes]:
        """Returns the next range, which is empty at the end of the value."""
        if self._size is not None and self._offset >= self._size:
            return b""
        headers = {"range": f"bytes={self._offset}-{self._offset + PART_BYTES - 1}"}
        if self._context is not None:
            headers["if-match"] = f'"{self._context}"'
        path, results = path_of(self._key), frozenset({200, 206, 416})
        response = yield from self._operations.send(
            "GET", path, self._parameters, headers, results=results, rounds=PART_TIMEOUTS
        )
        size = _total_size(response)
        if self._size not in (None, size) or self._version not in (None, _version(response)):
            raise errors.PreconditionFailed("the value changed during the download", status=412)
        if self._offset > size:
            raise errors.RangeNotSatisfiable(f"start is {self._offset}, but the value has {size} bytes", status=416)
        self.token = context_of(response)
        self._context = self._context or self.token or None
        self._version = _version(response)
        self._size = size
        expected = f"bytes {self._offset}-{self._offset + len(response.body) - 1}/{size}"
        if response.status == 206 and response.headers.get("content-range") != expected:
            raise errors.DunlinError(f"a proxy at {response.url} has not returned the requested range", status=206)
        # A 200 is the whole value, for example from a proxy that ignores ranges.
        data = {200: response.body[self._offset :], 206: response.body, 416: b""}[response.status]
        self._offset += len(data)
        return data

    def write_to(self, file: BinaryIO) -> Steps[int]:
        """Writes the remaining ranges to a file, and returns the size of the value."""
        while data := (yield from self.next()):
            _write_all(file, data)
        return self._offset


def _version(response: Response) -> object:
    """Distinguishes values with the same ETag, which does not change when a sibling replaces an expired one."""
    headers = response.headers
    return headers.get("dunlin-revision") or (headers.get("last-modified"), headers.get("dunlin-expires-at"))


def _total_size(response: Response) -> int:
    content_range = response.headers.get("content-range")
    return len(response.body) if content_range is None else int(content_range.rpartition("/")[2])


def _write_all(file: BinaryIO | io.RawIOBase, data: bytes) -> None:
    """Writes all of `data`, even to an unbuffered pipe or socket that accepts less at a time."""
    if not isinstance(file, io.RawIOBase):
        _check_not_awaitable(file.write(data))
        return
    rest = memoryview(data)
    while rest:
        count = file.write(rest)
        if count is None:
            raise ValueError("the file must be in blocking mode")
        rest = rest[count:]


def _check_not_awaitable(result: object) -> None:
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise TypeError("the file is asynchronous: pass a blocking file, or use stream() or put_part()")


def _read_part(file: BinaryIO) -> bytes:
    """Reads a whole part, even from a pipe or socket that returns less at a time."""
    part = bytearray()
    while len(part) < PART_BYTES and (data := file.read(PART_BYTES - len(part))) != b"":
        if data is None:
            raise ValueError("the file must be in blocking mode")
        _check_not_awaitable(data)
        check_type("the file's content", data, (bytes, bytearray, memoryview), 'bytes; open the file with mode "rb"')
        part += data
    return bytes(part)


def _path(upload: Upload) -> str:
    return f"/uploads/{quote(upload.id, safe='')}"
