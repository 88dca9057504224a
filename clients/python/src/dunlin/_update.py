"""Conditional read-modify-write of one key, as generators of HTTP requests."""

from __future__ import annotations

import math
import time
from dataclasses import replace
from datetime import datetime

from . import errors
from ._delivery import Steps
from ._large import Uploads
from ._operations import ENVELOPE, READ_STATUSES, Operations
from ._process import RANDOM
from ._siblings import read_all_siblings
from ._translation import body_of, path_of
from .values import Condition, Entry, Merge, Put, Sibling, Value, Written, shown_key

CONFLICT_RETRY_FACTOR = 6
"""Conflicts are retried for this multiple of `retry_for`, because racing calls can succeed only one at a time."""

MAX_CONFLICT_BACKOFF_SECONDS = 4.0
"""The longest pause after a conflict."""


class Update:
    """One call of `update` or `resolve`."""

    def __init__(self, operations: Operations, key: str | bytes) -> None:
        # A repeated write could succeed on both sides of a partition.
        self._operations = operations.with_options(repeat_writes=False)
        self._key = key
        self._last_start = math.inf
        self._backoff = 0.0

    def apply(self, change: Merge) -> Steps[Written]:
        """Replaces the key's values with the result of `change`."""
        while True:
            entry = yield from self._read()
            if written := (yield from self._write(entry, change(entry.siblings))):
                return written

    def resolve(self, merge: Merge) -> Steps[Entry]:
        """Merges the key's siblings, if any, and returns its entry."""
        while len((entry := (yield from self._read())).siblings) > 1:
            yield from self._write(entry, merge(entry.siblings))
        return entry

    def _read(self) -> Steps[Entry]:
        entry = yield from replace(self._operations, delay=RANDOM.uniform(0.0, self._backoff)).get(self._key)
        if entry.truncated:
            return (yield from read_all_siblings(self._operations, self._key))
        if len(entry.siblings) == 1 and entry.only.headers:
            # Nodes and proxies add to the headers of a response. JSON has exactly the stored ones.
            response = yield from self._operations.send(
                "GET", path_of(self._key), {"resolve": "newest"}, {"accept": ENVELOPE}, results=READ_STATUSES
            )
            for newest in response.json().get("siblings", []):
                entry = replace(entry, siblings=(replace(entry.only, headers=newest.get("headers", {})),))
        return entry

    def _write(self, entry: Entry, value: Value) -> Steps[Written | None]:
        """Returns `None` if the key has changed since `entry` was read, and there is time for another attempt."""
        started = time.monotonic()
        self._last_start = min(self._last_start, started + CONFLICT_RETRY_FACTOR * self._operations.options.retry_for)
        try:
            return (yield from self._put(entry, value))
        except errors.PreconditionFailed:
            if time.monotonic() >= self._last_start:
                raise
        # The duration of the write grows with the number of racing calls.
        self._backoff = min(2 * max(self._backoff, time.monotonic() - started), MAX_CONFLICT_BACKOFF_SECONDS)
        return None

    def _put(self, entry: Entry, value: Value) -> Steps[Written]:
        uploads = Uploads(self._operations)
        if not entry:
            return (yield from uploads.put(Put(self._key, value, only_if=Condition.ABSENT)))
        newest = entry.siblings[0]
        encoding = newest.headers.get("content-encoding", "identity")
        if isinstance(value, str) and encoding.lower() != "identity":
            remedy = "return encoded bytes, or a Sibling without that header"
            key = shown_key(entry.key)
            raise TypeError(f"the function returned a str, but {key} has content-encoding {encoding}: {remedy}")
        expiry = _latest_expiry(entry)
        if not isinstance(value, Sibling):
            value = replace(newest, value=body_of(value), expires_at=expiry)
        elif not _changes_expiry(value, entry):
            value = replace(value, expires_at=expiry)
        if value.expires_at == expiry:
            return (yield from uploads.put(Put(self._key, value, ttl="keep", only_if=entry)))
        put = Put(self._key, value, ttl="none" if value.expires_at is None else None, only_if=entry)
        return (yield from uploads.put(put))


def _latest_expiry(entry: Entry) -> datetime | None:
    """Returns the expiry that `ttl=keep` selects, with which no merged data expires early."""
    expiries = [sibling.expires_at for sibling in entry.siblings if sibling.expires_at is not None]
    return max(expiries) if len(expiries) == len(entry.siblings) else None


def _changes_expiry(value: Sibling, entry: Entry) -> bool:
    """Returns whether the caller has set an expiry on a new sibling, or has changed that of a sibling of `entry`."""
    if value.modified is None:
        return value.expires_at is not None
    return not any(value.id == read.id and value.expires_at == read.expires_at for read in entry.siblings)
