"""The types of values, results and batch operations.

Keys are returned as `str`. Bytes that are not UTF-8 use the `surrogateescape` encoding, which `key_bytes` reverses.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime, timedelta
from enum import Enum
from typing import Any, Literal, Protocol, TypeAlias, TypeVar, runtime_checkable

from . import errors

_T = TypeVar("_T")


@runtime_checkable
class Seen(Protocol):
    """An object that has a context token, such as `Entry`, `Written` or `Head`."""

    @property
    def context(self) -> str:
        """The context token."""


class Condition(Enum):
    """A precondition on the existence of a key."""

    ABSENT = "absent"
    """The key must have no value."""
    PRESENT = "present"
    """The key must have a value."""


@dataclass(frozen=True)
class Sibling:
    """One value of a key, with its metadata."""

    value: bytes
    content_type: str = "application/octet-stream"
    metadata: Mapping[str, str] = field(default_factory=dict)
    modified: datetime | None = None
    expires_at: datetime | None = None
    id: str | None = None
    """The id of this sibling. Set only if the key has several values."""
    node: str | None = None
    """The node that coordinated the write, if known. Set only if the key has several values."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """The stored headers by lowercase name. `value` is not decoded according to `content-encoding`."""

    @property
    def text(self) -> str:
        """The value as UTF-8."""
        return self.value.decode()

    def json(self) -> Any:
        """Parses the value as JSON."""
        return json.loads(self.value)


@dataclass(frozen=True)
class Omitted:
    """A value that is too large for a JSON response. Read it with `stream` or `get_file`."""

    size: int
    content_type: str
    id: str | None = None
    """The id of this sibling. Set only if the key has several values."""


@dataclass(frozen=True)
class Upload:
    """A value that is being sent in parts."""

    id: str
    key: str


Value: TypeAlias = bytes | str | Sibling
"""A value to write. `str` is stored as UTF-8 `text/plain`. A `Sibling` keeps its type, metadata, headers and expiry."""

Ttl: TypeAlias = float | timedelta
"""A time to live, in seconds or as a timedelta."""

PutTtl: TypeAlias = Ttl | Literal["keep", "none"]
"""A time to live, "keep" for the expiry of the superseded value, or "none" to override the namespace's default."""

PatchDocument: TypeAlias = dict[str, Any] | list[dict[str, Any]] | str | bytes
"""A JSON Merge Patch (RFC 7396) as a dict, a JSON Patch (RFC 6902) as a list, or the JSON text of either."""

Merge: TypeAlias = Callable[[tuple[Sibling, ...]], Value]
"""A function that merges a key's values into one."""


@dataclass(frozen=True)
class Entry:
    """The values of a key: none, one, or several concurrent siblings. An entry without values is falsy.

    Pass it as the `context` of a write to supersede these values.
    """

    key: str
    context: str
    siblings: tuple[Sibling, ...]
    """The values, newest first."""
    truncated: bool = False
    """Whether some values did not fit in the response. After a `get`, the context covers only those in `siblings`."""
    revision: int | None = None
    """The revision of a strong key's committed value."""
    omitted: tuple[Omitted, ...] = ()
    """The values that did not fit in the response."""
    _is_absent: bool = field(default=False, compare=False, repr=False)
    """Whether a node has reported no value. An entry that a program builds around a token has no siblings either."""

    def __bool__(self) -> bool:
        return bool(self.siblings or self.omitted)

    @property
    def only(self) -> Sibling:
        """The single value. Raises `NotFound` if there is none and `SiblingsFound` if there are several.

        In a listing or a batch, a value above 1 MiB raises `ValueOmitted`.
        """
        if not self.siblings and len(self.omitted) == 1:
            detail = f"{shown_key(self.key)} has {self.omitted[0].size} bytes: read it with get() or stream()"
            raise errors.ValueOmitted(detail)
        if not self:
            raise errors.NotFound(f"{shown_key(self.key)} has no value", status=404)
        if len(self.siblings) > 1 or self.truncated:
            detail = f"{shown_key(self.key)} has several values: read .siblings, or merge them with resolve()"
            raise errors.SiblingsFound(detail, status=409)
        return self.siblings[0]

    @property
    def value(self) -> bytes:
        """The bytes of the single value. Raises the same errors as `only`."""
        return self.only.value

    @property
    def text(self) -> str:
        """The single value as UTF-8. Raises the same errors as `only`."""
        return self.only.text

    def json(self) -> Any:
        """Parses the single value as JSON. Raises the same errors as `only`."""
        return self.only.json()


@dataclass(frozen=True)
class Head:
    """A key's context and the metadata of its newest value. Falsy if the key has no value."""

    key: str
    context: str
    siblings: int
    """The number of values."""
    size: int = 0
    content_type: str = ""
    metadata: Mapping[str, str] = field(default_factory=dict)
    modified: datetime | None = None
    expires_at: datetime | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    _is_absent: bool = field(default=False, compare=False, repr=False)

    def __bool__(self) -> bool:
        return self.siblings > 0


@dataclass(frozen=True)
class Written:
    """The result of a successful write. Its context covers the write and the values that it superseded."""

    key: str
    context: str
    created: bool
    """Whether the coordinator saw no previous value."""
    acks: int
    """The number of durable copies at the time of the response."""
    replicas: int
    """The replication factor."""
    hinted: int = 0
    """How many of `acks` are hints stored on fallback nodes."""
    expires_at: datetime | None = None
    revision: int | None = None
    """The revision of a strong key. A write within a transaction has neither a revision nor `acks`."""
    _is_absent: bool = field(default=False, compare=False, repr=False)


@dataclass(frozen=True)
class Listed:
    """A key in a listing, with the metadata of its newest value."""

    key: str
    size: int
    content_type: str
    modified: datetime
    siblings: int
    """The number of values."""


@dataclass(frozen=True)
class Folder:
    """Stands for all keys with a common prefix in a listing with a delimiter."""

    key: str
    """The common prefix, which ends with the delimiter."""


@dataclass(frozen=True)
class Page:
    """The result of `Client.page`."""

    items: Sequence[Entry]
    prefixes: Sequence[str]
    """With a delimiter: the folders."""
    next: str | None
    """The URL-safe cursor for the next page, which may be empty. `None` at the end of the range."""
    skipped: int = 0
    """The number of keys that may be missing because their values are above 1 MiB, compressed or invalid JSON."""


@dataclass(frozen=True)
class Get:
    """A read in a batch."""

    key: str | bytes


@dataclass(frozen=True)
class Put:
    """A write in a batch. See `Client.put` for the fields."""

    key: str | bytes
    value: Value
    content_type: str | None = None
    metadata: Mapping[str, str] | None = None
    ttl: PutTtl | None = None
    context: Seen | str | None = None
    only_if: Condition | Seen | None = None
    headers: Mapping[str, str] | None = None


@dataclass(frozen=True)
class Patch:
    """A change of a JSON value in a batch. See `Client.patch` for the fields."""

    key: str | bytes
    patch: PatchDocument
    ttl: PutTtl | None = None
    only_if: Condition | Seen | None = None


@dataclass(frozen=True)
class Delete:
    """A delete in a batch. See `Client.delete` for the fields."""

    key: str | bytes
    context: Seen | str | None = None
    only_if: Condition | Seen | None = None


@dataclass(frozen=True)
class Increment:
    """An increment in a batch. See `Client.increment` for the fields."""

    key: str | bytes
    by: int = 1
    ttl: PutTtl | None = None
    field: str | None = None


@dataclass(frozen=True)
class Touch:
    """A change of the expiry in a batch. See `Client.touch` for the fields."""

    key: str | bytes
    ttl: Ttl | Literal["none"]


Operation: TypeAlias = Get | Put | Patch | Delete | Increment | Touch
"""An operation in a batch."""

Result: TypeAlias = Entry | int | Written | errors.DunlinError
"""The result in a batch: an `Entry` for a get or a patch, the sum for an increment, else `Written`; or an error."""


@dataclass(frozen=True)
class Compare:
    """A comparison in `Client.txn`. It needs exactly one of `value`, `revision`, `exists` and `where`."""

    key: str | bytes
    _: KW_ONLY
    value: str | bytes | None = None
    revision: int | None = None
    """A key without a value has revision 0."""
    exists: bool | None = None
    where: Sequence[Mapping[str, object]] | None = None
    """Conditions as for `Client.find`, such as `[{"field": "/left", "ge": 1}]`. False for an absent key."""


@dataclass(frozen=True)
class TxnResult:
    """The outcome of `Client.txn`. Falsy if a comparison was false."""

    succeeded: bool
    """Whether all comparisons were true."""
    results: Sequence[Result]
    """One result for each operation of the branch that ran."""

    def __bool__(self) -> bool:
        return self.succeeded


def from_fields(kind: type[_T], fields: dict[str, Any]) -> _T:
    """Creates a frozen dataclass from all its fields. The constructor's cost is a noticeable part of a get or a put."""
    instance = object.__new__(kind)
    object.__setattr__(instance, "__dict__", fields)
    return instance


def check_type(name: str, value: object, types: type | tuple[type, ...], expected: str) -> None:
    """Raises a `TypeError` that names the argument, unless `value` has one of the `types`. A bool is not a number."""
    if not isinstance(value, types) or (isinstance(value, bool) and types is not bool):
        raise TypeError(f"{name} has the type {type(value).__name__}, but must be {expected}")


def key_bytes(key: str | bytes) -> bytes:
    """Converts a key to its stored bytes."""
    if isinstance(key, str):
        return key.encode("utf-8", "surrogateescape")
    check_type("a key, prefix or search value", key, bytes, "str or bytes")
    return key


def key_text(key: str | bytes) -> str:
    """Converts a key to the `str` form used in results."""
    return key if isinstance(key, str) else key.decode("utf-8", "surrogateescape")


def shown_key(key: str | bytes) -> str:
    """Quotes a key for a message. Each word that is long enough to be a secret, such as a session id, is cut short."""
    # A word of mixed case can be base64, in which a slash is a digit.
    secret = r"(?=[\w+]*[a-z])(?=[\w+]+[A-Z])[\w+=%/-]{16,}|[\w+=%-]{16,}"
    return repr(re.sub(secret, lambda word: word[0][: min(len(word[0]) // 3, 12)] + "...", key_text(key)))
