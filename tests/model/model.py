"""A sequential model of one key, written from the reference of the HTTP API.

An operation has the JSON form of `/batch`, with two differences. Its `value` may be bytes. And `context`, `if_match`
and `if_none_match` hold the `version` of a `Value` in place of its token, or `ABSENT` for the token of a 404.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, replace
from typing import Any

EVENTUAL, STRONG, COUNTER = "eventual", "strong", "counter"
MAX_INLINE_BYTES = 1 << 20
MAX_METADATA_FIELDS = 64
INT64 = range(-(2**63), 2**63)
OCTETS, TEXT, JSON, LOCK = "application/octet-stream", "text/plain", "application/json", "application/vnd.dunlin.lock"
ABSENT = 0


@dataclass(frozen=True)
class Value:
    data: bytes
    content_type: str = OCTETS
    metadata: tuple[tuple[str, str], ...] = ()
    expires: bool = False
    version: int = ABSENT

    def __repr__(self) -> str:
        return f"<{len(self.data)} bytes {self.data[:40]!r} {self.content_type} expires={self.expires} v{self.version}>"


@dataclass(frozen=True)
class State:
    """The siblings of a key, newest first, and the number of values that it has had."""

    values: tuple[Value, ...] = ()
    writes: int = 0

    @property
    def version(self) -> int | None:
        """The version that a token for this state names. None if there are siblings."""
        return None if len(self.values) > 1 else self.values[0].version if self.values else ABSENT

    def store(self, value: Value, siblings: tuple[Value, ...] = ()) -> State:
        return State((replace(value, version=self.writes + 1), *siblings), self.writes + 1)


@dataclass(frozen=True)
class Result:
    status: int
    code: str | None = None
    data: bytes | None = None


class RefusedError(Exception):
    """The operation fails with a status and a code, and changes nothing."""


def apply(kind: str, state: State, op: dict[str, Any]) -> tuple[Result, State]:
    """Returns the result of `op` and the next state of its key."""
    try:
        return (_counter if kind == COUNTER else _value)(kind, state, op)
    except RefusedError as refusal:
        return Result(*refusal.args), state


def _counter(_kind: str, state: State, op: dict[str, Any]) -> tuple[Result, State]:
    if op["op"] == "get":
        return _get(state), state
    if op["op"] == "delete":
        return Result(204), State((), state.writes)
    if op["op"] != "increment" or "field" in op:
        raise RefusedError(409, "wrong_type")
    return _increment(state, op)


def _value(kind: str, state: State, op: dict[str, Any]) -> tuple[Result, State]:
    name = op["op"]
    if len(op.get("metadata", {})) > MAX_METADATA_FIELDS:
        raise RefusedError(400, "parameter_invalid")
    if name != "delete" and state.values and state.values[0].content_type == LOCK:
        raise RefusedError(422, "key_is_lock")
    if name == "get":
        return _get(state), state
    if not _holds(kind, state, op):
        raise RefusedError(412, "precondition_failed")
    if name in ("put", "delete"):
        return _replace(kind, state, op)
    if len(state.values) > 1:
        raise RefusedError(409, "siblings")
    if name == "increment":
        return _increment_field(state, op) if "field" in op else _increment(state, op)
    if not state.values:
        raise RefusedError(404, "not_found")
    old = state.values[0]
    if name == "touch":
        return Result(204), replace(state, values=(replace(old, expires=op["ttl"] != "none"),))
    data = _encode(_patched(_document(old, "patch_failed"), json.loads(op["value"])))
    return Result(200, data=data), state.store(replace(old, data=data, expires=_expires(op.get("ttl", "keep"), (old,))))


def _get(state: State) -> Result:
    if len(state.values) > 1:
        return Result(409, "siblings")
    return Result(200, data=state.values[0].data) if state.values else Result(404, "not_found")


def _holds(kind: str, state: State, op: dict[str, Any]) -> bool:
    def matches(tag: Any) -> bool:
        return bool(state.values) if tag == "*" else bool(tag == state.version)

    if "if_none_match" in op:
        return not matches(op["if_none_match"])
    if "if_match" in op:
        return matches(op["if_match"])
    return kind != STRONG or "context" not in op or matches(op["context"])


def _replace(kind: str, state: State, op: dict[str, Any]) -> tuple[Result, State]:
    kept: tuple[Value, ...] = ()
    if kind == EVENTUAL and "context" in op:
        kept = tuple(value for value in state.values if value.version != op["context"])
    if op["op"] == "delete":
        return Result(204), State(kept, state.writes)
    data = op["value"].encode() if isinstance(op["value"], str) else op["value"]
    superseded = tuple(value for value in state.values if value not in kept) or state.values
    metadata = tuple(sorted(op.get("metadata", {}).items()))
    new = Value(data, op.get("content_type", OCTETS), metadata, _expires(op.get("ttl", "none"), superseded))
    return Result(204 if state.values else 201), state.store(new, kept)


def _expires(ttl: str, superseded: tuple[Value, ...]) -> bool:
    return bool(superseded) and all(value.expires for value in superseded) if ttl == "keep" else ttl != "none"


def _created(op: dict[str, Any], data: bytes, content_type: str) -> Value:
    return Value(data, content_type, expires=_expires(op.get("ttl", "none"), ()))


def _sum(old: Any, op: dict[str, Any]) -> int:
    if type(old) is not int or old not in INT64 or old + op.get("by", 1) not in INT64:
        raise RefusedError(409, "not_incrementable")
    return int(old + op.get("by", 1))


def _increment(state: State, op: dict[str, Any]) -> tuple[Result, State]:
    old = state.values[0] if state.values else _created(op, b"0", TEXT)
    data = b"%d" % _sum(int(old.data) if re.fullmatch(rb"-?\d{1,30}", old.data) else None, op)
    return Result(200, data=data), state.store(replace(old, data=data))


def _increment_field(state: State, op: dict[str, Any]) -> tuple[Result, State]:
    """The pointer must name a member of the outermost object."""
    old = state.values[0] if state.values else _created(op, b"{}", JSON)
    document, member = _document(old, "not_incrementable"), op["field"][1:]
    if not isinstance(document, dict):
        raise RefusedError(409, "not_incrementable")
    document[member] = _sum(document.get(member, 0), op)
    return Result(200, data=b"%d" % document[member]), state.store(replace(old, data=_encode(document)))


def _document(value: Value, code: str) -> Any:
    if len(value.data) > MAX_INLINE_BYTES:
        raise RefusedError(413, "value_too_large")
    try:
        return json.loads(value.data.decode())
    except ValueError:
        raise RefusedError(409, code) from None


def _encode(document: Any) -> bytes:
    """The server keeps the text of a value, so the values must be encoded in the same way."""
    data = json.dumps(document, separators=(",", ":")).encode()
    if len(data) > MAX_INLINE_BYTES:
        raise RefusedError(413, "value_too_large")
    return data


def _patched(document: Any, patch: Any) -> Any:
    """Applies a merge patch without nested objects, or a JSON Patch of members of the outermost object."""
    if isinstance(patch, dict):
        merged = {**document, **patch} if isinstance(document, dict) else patch
        return {name: value for name, value in merged.items() if value is not None}
    for step in patch:
        member = step["path"][1:]
        if not isinstance(document, dict) or (step["op"] != "add" and member not in document):
            raise RefusedError(409, "patch_failed")
        if step["op"] == "test" and document[member] != step["value"]:
            raise RefusedError(409, "test_failed")
        if step["op"] == "add":
            document[member] = step["value"]
        elif step["op"] == "remove":
            del document[member]
    return document
