"""The history of a namespace: its types, and the requests for its pages, without I/O."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timezone
from types import EllipsisType, NoneType
from typing import Any, Literal, TypeAlias
from urllib.parse import quote, urlencode

from . import errors
from ._delivery import Request, Steps, deliver
from ._operations import Operations
from ._translation import key_of, milliseconds, sibling_of
from .values import check_type, key_bytes

MIN_PAGE_SECONDS = 10.0
"""The least timeout of a page. Finding its start can take a dozen reads in every partition."""

WAIT_SECONDS = 20.0
"""How long one request waits. Each request reads all partitions."""

MIN_WAIT_INTERVAL_SECONDS = 0.1
"""The least time between two fruitless waits. A node that shuts down ends them at once."""

MAX_URL_CURSOR_LENGTH = 24 << 10
"""A longer cursor is sent in a body."""

Since: TypeAlias = datetime | Literal["now"]
"""The start of a reader without a cursor."""


@dataclass(frozen=True)
class ChangedValue:
    """A value before or after a change."""

    revision: int
    size: int
    content_type: str
    metadata: Mapping[str, str]
    headers: Mapping[str, str]
    expires_at: datetime | None
    truncated: bool
    """Whether the history does not keep the value, because it is too large."""
    _value: bytes = field(repr=False)

    @property
    def value(self) -> bytes:
        """The bytes of the value. Raises `ValueOmitted` if it is truncated."""
        if self.truncated:
            raise errors.ValueOmitted(f"the history does not keep this value of {self.size} bytes")
        return self._value

    @property
    def text(self) -> str:
        """The value as UTF-8."""
        return self.value.decode()

    def json(self) -> Any:
        """Parses the value as JSON."""
        return json.loads(self.value)


@dataclass(frozen=True)
class Change:
    """One committed write."""

    key: str
    kind: Literal["put", "delete", "expire"]
    revision: int
    """A touch is a put that keeps the revision of the value."""
    time: datetime
    caller: str | None
    """Who has written, such as `user alice`. `None` for an expiry."""
    transaction: str | None
    """An id that the writes of one transaction share. `None` for an expiry."""
    new: ChangedValue | None
    """The value of a put."""
    previous: ChangedValue | None
    """The value that was replaced, unless the key had none."""
    transaction_changes: int | None = None
    """How many changes the transaction has in this history, over all shards. `None` for an expiry."""
    touched: bool = False
    """Whether the write has changed only the expiry."""


@dataclass(frozen=True)
class ChangePage:
    """Some changes, possibly none, and the position behind them."""

    changes: Sequence[Change]
    next: str
    """The cursor to store once the changes have been handled."""
    more: bool
    """Whether the page has ended before the last change."""
    lag_ms: int = 0
    """The age of the oldest change after this page, or 0 if there is none."""


class ChangeReader:
    """A position in a history."""

    def __init__(
        self,
        operations: Operations,
        prefix: str | bytes,
        key: str | bytes | EllipsisType,
        cursor: str | None,
        since: Since | None,
        follow: bool,
        page_size: int,
        shard: str | None,
    ) -> None:
        check_type("cursor", cursor, (str, NoneType), "str")
        check_type("shard", shard, (str, NoneType), 'a str such as "0/4"')
        check_type("follow", follow, bool, "bool")
        check_type("page_size", page_size, int, "int")
        if key is not ... and prefix:
            raise ValueError("pass either prefix or key, not both")
        self._operations, self._follows, self._page_size = operations, follow, page_size
        self._prefix, self._shard = key_bytes(prefix), shard
        self._key = None if key is ... else key_bytes(key)
        self._start = {} if since is None else {"since": _since_text(since)}
        if cursor:
            self._start = {"cursor": cursor}
        self._has_more: bool | None = None
        """`more` of the last page. `None` before the first one."""
        self._due = -math.inf

    def has_next(self) -> bool:
        """Returns whether another page follows."""
        return self._follows or self._has_more is not False

    def next(self) -> Steps[ChangePage]:
        """Reads the next page, outside of any transaction."""
        options = self._operations.options
        timeout = max(options.timeout, MIN_PAGE_SECONDS)
        # A wait needs a cursor. If it were repeated with `since=now` at another node, it would skip changes.
        wait = WAIT_SECONDS if self._has_more is False else 0.0
        if self._follows and self._has_more is not None:
            options = replace(options, retry_for=math.inf)
        elif options.retry_for:
            # Another node gets its turn even if the first one has used the whole timeout.
            options = replace(options, retry_for=options.retry_for + timeout)
        started = max(time.monotonic(), self._due)
        pause = max(0.0, started - time.monotonic())
        request = replace(self._request(timeout, wait), is_queued=not self._follows)
        response = yield from deliver(request, self._operations.nodes, options, pause)
        members = response.json()
        changes = [*map(_change_of, members["changes"])]
        page = ChangePage(changes, members["next"], members["more"], members.get("lag_ms", 0))
        if wait and not page.changes:
            self._due = started + MIN_WAIT_INTERVAL_SECONDS
        self._start, self._has_more = {"cursor": page.next}, page.more
        return page

    def _request(self, timeout: float, wait: float) -> Request:
        query: dict[str, object] = {"prefix": self._prefix} if self._key is None else {"key": self._key}
        query |= {**self._start, "limit": self._page_size, "timeout": milliseconds(timeout)}
        if wait:
            query["wait"] = milliseconds(wait)
        if self._shard is not None:
            query["shard"] = self._shard
        body = None
        if len(self._start.get("cursor", "")) > MAX_URL_CURSOR_LENGTH:
            body = json.dumps({"cursor": query.pop("cursor")}).encode()
        path = "/changes?" + urlencode(query, quote_via=quote)
        return Request("POST" if body else "GET", path, timeout + wait, body=body, key=self._key, prefix=self._prefix)


def _since_text(since: Since) -> str:
    if since == "now":
        return "now"
    if not isinstance(since, datetime):
        raise TypeError('since must be a datetime or "now"')
    if since.utcoffset() is None:
        raise ValueError("since has no time zone: for local time, pass since.astimezone()")
    return since.astimezone(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _change_of(members: Mapping[str, Any]) -> Change:
    return Change(
        key=key_of(members),
        kind=members["kind"],
        revision=members["revision"],
        time=datetime.fromisoformat(members["time"].replace("Z", "+00:00")),
        caller=members.get("caller"),
        transaction=members.get("transaction"),
        new=_value_of(members) if members["kind"] == "put" else None,
        previous=_value_of(members["previous"]) if "previous" in members else None,
        transaction_changes=members.get("transaction_changes"),
        touched=members.get("touched", False),
    )


def _value_of(members: Mapping[str, Any]) -> ChangedValue:
    stored = sibling_of({"value": "", **members})
    return ChangedValue(
        revision=members["revision"],
        size=members["size"],
        content_type=stored.content_type,
        metadata=stored.metadata,
        headers=stored.headers,
        expires_at=stored.expires_at,
        truncated=members.get("truncated", False),
        _value=stored.value,
    )
