"""A Django cache backend: `"BACKEND": "dunlin.django.DunlinCache"`. See docs/guide/django.md."""

from __future__ import annotations

import atexit
import hashlib
import logging
import pickle
from collections import UserDict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import fields, replace
from datetime import datetime, timedelta, timezone
from typing import Any, NoReturn, cast
from urllib.parse import quote

from asgiref.sync import sync_to_async
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from . import errors
from ._client import Client
from ._delivery import Options
from ._siblings import read_all_siblings
from ._translation import MIN_DURATION_SECONDS
from .values import (
    Compare,
    Condition,
    Delete,
    Entry,
    Get,
    Increment,
    Operation,
    Put,
    PutTtl,
    Result,
    Sibling,
    Written,
    shown_key,
)

__all__ = ["DunlinCache"]

_DEFAULT_PREFIX = "django/"

# These are limits of the server.
_MAX_KEY_BYTES = 1024
_MAX_BATCH_VALUE_BYTES = 1 << 20
_MAX_TTL_SECONDS = 100 * 365 * 24 * 3600

# The protocol is fixed, so that workers with different Python versions can share a cache.
_PICKLE_PROTOCOL = 5

_WRITTEN_BY_SET = {"operation": "set"}
"""The metadata of the values of `set`. See `_winner`."""

_SET_CONDITIONS = (Condition.ABSENT, Condition.PRESENT) * 4
"""The attempts of `set`. More than two are needed only if the key is deleted meanwhile."""

_SAMPLE_KEYS = 5
"""How many keys `set_many` writes first, to guess whether the others exist."""

_NO_ROOM = (errors.QuotaExceeded, errors.DiskFull, errors.ValueTooLarge)
"""The refusals of a write that cause a miss instead of an exception."""

_FULL_CACHE = ", because the cache is full: raise its quota, or keep counters in a separate cache"

_CACHED_DB_PREFIX = "django.contrib.sessions.cached_db"
"""Starts the keys of sessions that are also in a database."""

_logger = logging.getLogger(__name__)

_clients: dict[str, Client] = {}
"""One client for each configuration. Django creates a backend for each thread, and under ASGI for each request."""


class _UnreadSession(UserDict[str, Any]):
    """The result of a failed read of a session. Any access to its data raises the error of the read.

    Django's session engine treats an exception of `get` as a missing session, and deletes the user's cookie.
    """

    def __init__(self, key: str, error: errors.DunlinError) -> None:
        self._key = key
        self._error = error
        self._is_reported = False

    def check_write(self, key: Any) -> None:
        """Raises the error before the session is replaced or deleted, unless the caller has already received it."""
        if key == self._key and not self._is_reported:
            self._report()

    def _report(self, *_: object) -> NoReturn:
        self._is_reported = True
        raise self._error

    data = cast(Any, property(_report))
    __reduce_ex__ = _report


class DunlinCache(BaseCache):
    """Stores a cache under a key prefix, which can be eventual or strong. Failed requests raise a `DunlinError`.

    A write for which there is no room is logged and causes a miss, unless it stores a session.

    `LOCATION` has the URLs of the nodes. `OPTIONS` has `prefix`, arguments of `Client`, and fields of `Options`.
    """

    def __init__(self, location: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        options = dict(params.get("OPTIONS", {}))
        prefix = options.pop("prefix", _DEFAULT_PREFIX)
        if not isinstance(prefix, str):
            raise ImproperlyConfigured(f"the prefix of a Dunlin cache must be a str, not {type(prefix).__name__}")
        if not location:
            raise ImproperlyConfigured("a Dunlin cache needs the URLs of its nodes in LOCATION")
        # `clear` needs a prefix that no other cache shares, whatever KEY_FUNCTION does with KEY_PREFIX.
        self._prefix = f"{prefix}{quote(self.key_prefix, safe='')}:"
        self._repeats_writes = options.get("repeat_writes", False)
        # The first attempt of a write that is repeated without an idempotency key could arrive after a later write.
        self._db = _shared_client(location, options).with_options(repeat_writes=False)
        self._unread: _UnreadSession | None = None
        self._existing_session: str | None = None
        self._refused_add: str | None = None

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        stored_key = self._stored_key(key, version)
        if _is_session(key):
            self._unread = None
            try:
                # A fallback or a single replica may lack a session that exists.
                strict = self._db.with_options(r="quorum", sloppy=False)
                entry = _read(self._db, stored_key) or _read(strict, stored_key)
            except errors.DunlinError as error:
                self._unread = _UnreadSession(key, error)
                return self._unread
            self._existing_session = stored_key if entry else None
        else:
            entry = _read(self._db, stored_key)
        return _decode(_winner(entry.siblings)) if entry else default

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return bool(self._db.head(self._stored_key(key, version)))

    def set(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._check_unread(key)
        seconds = self.get_backend_timeout(timeout)
        if seconds == 0:
            self.delete(key, version)
        else:
            self._store(key, _encode(value), seconds, version)

    def add(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        seconds = self.get_backend_timeout(timeout)
        if seconds == 0:
            return not self.has_key(key, version)
        stored_key = self._stored_key(key, version)
        self._refused_add = None
        body = _encode(value)
        try:
            self._writer().put(stored_key, body, ttl=seconds or "none", only_if=Condition.ABSENT)
        except errors.PreconditionFailed:
            return False
        except _NO_ROOM as error:
            _report_refusal(key, error)
            self._refused_add = stored_key
            return False
        return True

    def touch(self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        stored_key = self._stored_key(key, version)
        seconds = self.get_backend_timeout(timeout)
        if seconds == 0:
            return self._delete(stored_key)
        expiry = None if seconds is None else datetime.now(timezone.utc) + timedelta(seconds=seconds)

        def with_new_expiry(siblings: Sequence[Sibling]) -> Sibling:
            return replace(_winner(siblings), expires_at=expiry, metadata={})

        try:
            with suppress(errors.NotStrong, errors.SiblingsFound):
                self._db.touch(stored_key, seconds or "none")
                return True
            self._db.update(stored_key, with_new_expiry)
        except errors.NotFound:
            return False
        except errors.ParameterInvalid:
            if expiry is None or (expiry - datetime.now(timezone.utc)).total_seconds() >= MIN_DURATION_SECONDS:
                raise
            # The timeout has passed during the update.
            return self._delete(stored_key)
        except _NO_ROOM as error:
            self._evict(key, version, error)
            return False
        return True

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        stored_key = self._stored_key(key, version)
        try:
            # An eventual key refuses the transaction, which leaves the outcome unknown if an earlier attempt was lost.
            if _is_int64(delta) and self._db._run(self._db._operations.is_strong(stored_key.encode())):
                # A full namespace accepts an update that does not grow the value.
                with suppress(errors.NotStrong, errors.NotIncrementable, errors.QuotaExceeded):
                    return self._increment_on_server(stored_key, delta)
            return self._increment_by_update(stored_key, delta)
        except errors.NotFound:
            reason = _FULL_CACHE if stored_key == self._refused_add else ""
            raise ValueError(f"Key {shown_key(str(key))} not found{reason}") from None
        except _NO_ROOM as error:
            self._evict(key, version, error)
            raise ValueError(f"Key {shown_key(str(key))} not found{_FULL_CACHE}") from error

    def delete(self, key: Any, version: int | None = None) -> bool:
        self._check_unread(key)
        return self._delete(self._stored_key(key, version))

    # If an operation of a batch fails, these methods repeat it alone, which tries other nodes or raises the error.

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        gets = {key: Get(self._stored_key(key, version)) for key in keys}
        found = {}
        for key, result in zip(gets, _try_all(self._db, gets.values()), strict=True):
            if not isinstance(result, Entry) or result.truncated:
                found.update(super().get_many([key], version))
            elif result:
                found[key] = _decode(_winner(result.siblings))
        return found

    def set_many(
        self, data: dict[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        seconds = self.get_backend_timeout(timeout)
        if seconds == 0:
            self.delete_many(data, version)
            return []
        pending = {key: _encode(value) for key, value in data.items()}
        puts = {}
        for key, body in pending.items():
            if len(body) <= _MAX_BATCH_VALUE_BYTES:
                puts[key] = Put(self._stored_key(key, version), body, metadata=_WRITTEN_BY_SET, ttl=seconds or "none")

        def attempt(conditions: dict[Any, Condition]) -> None:
            unwritten = {key: replace(puts[key], only_if=conditions[key]) for key in conditions if key in pending}
            for key, result in zip(unwritten, _try_all(self._writer(), unwritten.values()), strict=True):
                if isinstance(result, Written):
                    del pending[key]
                elif isinstance(result, errors.OutcomeUnknown):
                    # Another write would not keep this one from being applied later.
                    raise result

        # Each write needs a condition, as in `_put`, and a false one costs as much as a write.
        sample, others = list(puts)[:_SAMPLE_KEYS], list(puts)[_SAMPLE_KEYS:]
        attempt(dict.fromkeys(sample, Condition.ABSENT))
        likely, unlikely = Condition.ABSENT, Condition.PRESENT
        if 2 * sum(key in pending for key in sample) > len(sample):
            likely, unlikely = unlikely, likely
        attempt(dict.fromkeys(sample, Condition.PRESENT) | dict.fromkeys(others, likely))
        attempt(dict.fromkeys(others, unlikely))
        refused = []
        for key, body in pending.items():
            if not self._store(key, body, seconds, version):
                refused.append(key)
        return refused

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        deletes = {key: Delete(self._stored_key(key, version), only_if=Condition.PRESENT) for key in keys}
        for key, result in zip(deletes, _try_all(self._writer(), deletes.values()), strict=True):
            if not isinstance(result, Written | errors.PreconditionFailed):
                self.delete(key, version)

    def clear(self) -> None:
        """Deletes all versions of the keys with this cache's `prefix` and `KEY_PREFIX`."""
        self._db.delete_prefix(self._prefix)

    # The inherited forms of these methods are built from `aget` and `aset`, so they are neither atomic nor batched.
    # Each call here is one job of Django's thread for blocking code, which runs its jobs in order.

    async def aget_or_set(
        self, key: Any, default: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        return await sync_to_async(self.get_or_set)(key, default, timeout, version)

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        return await sync_to_async(self.has_key)(key, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: dict[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    def get_backend_timeout(self, timeout: float | None = DEFAULT_TIMEOUT) -> float | None:
        """Returns the TTL in seconds: 0 for a value that expires at once, and `None` for one that never does."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        if timeout is None or timeout > _MAX_TTL_SECONDS:
            return None
        return 0 if timeout < MIN_DURATION_SECONDS else timeout

    def _stored_key(self, key: Any, version: int | None) -> str:
        # Without escaping, a proxy could normalize a key that contains a URL.
        name = quote(self.make_and_validate_key(key, version), safe=":", errors="surrogatepass")
        if len(self._prefix.encode()) + len(name) > _MAX_KEY_BYTES:
            name = "sha256=" + hashlib.sha256(name.encode()).hexdigest()
        return self._prefix + name

    def _writer(self, *, fails_fast: bool = False, needs_majority: bool = True) -> Client:
        """Returns a client for one write. With `repeat_writes`, it has an idempotency key, so it applies only once."""
        # An idempotency key costs the cluster a second record, and needs a majority.
        operations = replace(
            self._db._operations,
            fails_fast=fails_fast,
            protects_strong_keys=self._repeats_writes,
            protects_all_keys=self._repeats_writes and needs_majority,
        )
        return self._db._with_operations(operations)

    def _check_unread(self, key: Any) -> None:
        # Django's `save` and `cycle_key` read a session, and then write it without an access to the data.
        if self._unread is not None:
            self._unread.check_write(key)

    def _store(self, key: Any, body: bytes, seconds: float | None, version: int | None) -> bool:
        """Replaces a value, and returns whether there was room for it."""
        try:
            self._put(self._stored_key(key, version), body, seconds)
        except _NO_ROOM as error:
            self._evict(key, version, error)
            return False
        return True

    def _evict(self, key: Any, version: int | None, refusal: errors.DunlinError) -> None:
        """Deletes a value that is outdated because its change was refused."""
        _report_refusal(key, refusal)
        self.delete(key, version)

    def _put(self, stored_key: str, body: bytes, seconds: float | None) -> None:
        if stored_key == self._existing_session:
            # Django checks that a session exists and then sets it. That must not undo a logout in between.
            self._existing_session = None
            try:
                ttl: PutTtl = seconds or "none"
                self._writer().put(stored_key, body, metadata=_WRITTEN_BY_SET, ttl=ttl, only_if=Condition.PRESENT)
            except errors.PreconditionFailed as error:
                raise UpdateError from error
            return
        # Only a conditional write is ordered with `add`, `incr` and `touch`. A plain one could leave their value as a
        # sibling, which would reappear when the new value expires.
        for condition in _SET_CONDITIONS:
            once = self._writer(fails_fast=True)
            try:
                once.put(stored_key, body, metadata=_WRITTEN_BY_SET, ttl=seconds or "none", only_if=condition)
                return
            except errors.PreconditionFailed:
                continue
            except errors.Unavailable:
                break
        # A plain write needs no majority.
        self._writer(needs_majority=False).put(stored_key, body, metadata=_WRITTEN_BY_SET, ttl=seconds or "none")

    def _delete(self, stored_key: str) -> bool:
        try:
            self._writer().delete(stored_key, only_if=Condition.PRESENT)
        except errors.PreconditionFailed:
            return False
        return True

    def _increment_on_server(self, stored_key: str, delta: int) -> int:
        outcome = self._db.txn([Compare(stored_key, exists=True)], then=[Increment(stored_key, delta)])
        if not outcome.succeeded:
            raise errors.NotFound("the key has no value")
        return cast(int, outcome.results[0])

    def _increment_by_update(self, stored_key: str, delta: int) -> int:
        total = 0

        def incremented(siblings: Sequence[Sibling]) -> Sibling:
            nonlocal total
            total = _decode(_winner(siblings)) + delta
            return Sibling(_encode(total))

        self._db.update(stored_key, incremented)
        return total


def _shared_client(urls: str | Sequence[str], options: dict[str, Any]) -> Client:
    if isinstance(urls, str):
        # Django's own backends take either separator.
        urls = urls.replace(";", ",")
    configuration = repr((urls, options))
    if configuration not in _clients:
        request_names = {field.name for field in fields(Options)}
        for_requests = {name: value for name, value in options.items() if name in request_names}
        for_client = {name: value for name, value in options.items() if name not in request_names}
        try:
            client = Client(urls, options=Options(**for_requests), **for_client)
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"invalid LOCATION or OPTIONS of a Dunlin cache: {error}") from error
        # A lock could be inherited by a forked worker. The client that loses a race has no connections yet.
        if _clients.setdefault(configuration, client) is client:
            atexit.register(client.close)
    return _clients[configuration]


def _try_all(db: Client, operations: Iterable[Operation]) -> Sequence[Result]:
    """Runs a batch without repeating its failed operations, and returns their errors."""
    return db._run(replace(db._operations, retries_operations=False).batch([*operations]))


def _read(db: Client, stored_key: str) -> Entry:
    """Reads a key with all its siblings, so that `_winner` can select a large one."""
    entry = db.get(stored_key)
    return db._run(read_all_siblings(db._operations, stored_key)) if entry.truncated else entry


def _is_session(key: Any) -> bool:
    """Returns whether the key has the only copy of a session."""
    stores: list[type[SessionStore]] = [SessionStore, *SessionStore.__subclasses__()]
    prefixes = tuple(store.cache_key_prefix for store in stores)
    return isinstance(key, str) and key.startswith(prefixes) and not key.startswith(_CACHED_DB_PREFIX)


def _report_refusal(key: Any, refusal: errors.DunlinError) -> None:
    """Logs a refused write, or raises its error if the key is a session."""
    if _is_session(key):
        raise refusal
    _logger.warning("a value was not cached: %s", refusal)


def _winner(siblings: Sequence[Sibling]) -> Sibling:
    """Selects one of a key's concurrent values. Raises `NotFound` if there is none.

    A `set` is ordered after a concurrent `add`, `incr` or `touch`, because those depend on the state before it.
    Otherwise the newest value wins.
    """
    if not siblings:
        raise errors.NotFound("the key has no value")
    for sibling in siblings:
        if sibling.metadata == _WRITTEN_BY_SET:
            return sibling
    return siblings[0]


def _is_int64(value: object) -> bool:
    return type(value) is int and -(2**63) <= value < 2**63


def _encode(value: object) -> bytes:
    """Stores integers as decimal text, which the server can increment."""
    return str(value).encode() if _is_int64(value) else pickle.dumps(value, _PICKLE_PROTOCOL)


def _decode(sibling: Sibling) -> Any:
    return pickle.loads(sibling.value) if sibling.value.startswith(pickle.PROTO) else int(sibling.value)
