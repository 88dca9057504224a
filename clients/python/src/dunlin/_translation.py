"""Conversions between the public types and the HTTP API (docs/reference/http-api.md)."""

from __future__ import annotations

import base64
import json
import math
import re
import string
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta, timezone
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import Any
from urllib.parse import quote

from . import errors
from ._delivery import Response
from .values import (
    Compare,
    Condition,
    Delete,
    Entry,
    Get,
    Head,
    Increment,
    Listed,
    Omitted,
    Operation,
    Patch,
    Put,
    PutTtl,
    Result,
    Seen,
    Sibling,
    Touch,
    Ttl,
    Value,
    Written,
    check_type,
    from_fields,
    key_bytes,
    key_text,
)

OCTET_STREAM = "application/octet-stream"
META = "dunlin-meta-"
STORED_HEADERS = ("cache-control", "content-disposition", "content-encoding", "content-language")
RESULT_HEADERS = {
    name: "dunlin-" + name.replace("_", "-") for name in ("context", "acks", "hinted", "expires_at", "revision")
}

SIMPLE_BYTES = (string.ascii_letters + string.digits + "-_.~/:").encode()
"""The bytes of the usual keys, which are encoded faster than by `quote`."""

HTTP_DATE = re.compile(r"..., (\d\d) (...) (\d{4}) (\d\d:\d\d:\d\d) GMT")
MONTH_NAMES = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
MONTHS = {name: f"{number:02}" for number, name in enumerate(MONTH_NAMES, start=1)}

MIN_DURATION_SECONDS = 0.001
"""The shortest duration that the server accepts."""


# Requests


def path_of(key: str | bytes) -> str:
    """Returns the URL path of a key, escaping `/` and dot segments so that no proxy normalizes it."""
    raw = key if type(key) is bytes else key_bytes(key)
    path = quote(raw, safe="") if raw.strip(SIMPLE_BYTES) else raw.decode().replace("/", "%2F").replace(":", "%3A")
    return "/kv/" + (path.replace(".", "%2E") if path in (".", "..") else path)


def seconds_of(duration: Ttl) -> float:
    """Returns a duration in seconds."""
    check_type("a duration", duration, (int, float, timedelta), "a number of seconds or a timedelta")
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def milliseconds(duration: Ttl) -> str:
    """Formats a duration in whole milliseconds. The server checks its range."""
    microseconds = seconds_of(duration) * 1_000_000
    if not -math.inf < microseconds < math.inf:
        return str(microseconds)
    # The float 1.001 is slightly less than 1001 ms.
    return f"{round(microseconds) // 1000}ms"


def bytes_field(name: str, key: str | bytes) -> dict[str, str]:
    """Encodes a key or a prefix as a JSON field."""
    return {f"{name}_b64": _base64(key_bytes(key))}


def body_of(value: Value) -> bytes:
    """Returns the bytes to store for a value."""
    if type(value) is bytes:
        return value
    if isinstance(value, Sibling):
        value = value.value
    check_type("the value", value, (str, bytes, bytearray, memoryview), "str or bytes; for JSON, use json.dumps()")
    return value.encode() if isinstance(value, str) else bytes(value)


def put_attributes(put: Put) -> tuple[dict[str, str], dict[str, str]]:
    """Returns the headers and query parameters of a put. A `Sibling` value supplies the defaults."""
    if isinstance(put.value, Sibling):
        put = _with_defaults(put, put.value)
    headers = {"content-type": "text/plain; charset=utf-8" if isinstance(put.value, str) else OCTET_STREAM}
    if put.content_type is not None:
        check_type("content_type", put.content_type, str, "str")
        headers["content-type"] = put.content_type
    if put.context is not None or put.only_if is not None:
        headers |= conditions(put)
    if put.metadata is not None:
        check_type("metadata", put.metadata, Mapping, "a mapping")
        for name, text in put.metadata.items():
            check_type("a metadata name", name, str, "str")
            check_type(f"metadata[{name!r}]", text, str, "str")
            _add_header(headers, META + name, text)
    if put.headers is not None:
        check_type("headers", put.headers, Mapping, "a mapping")
        for name, text in put.headers.items():
            if str(name).lower() not in STORED_HEADERS:
                raise ValueError(f"the header {name!r} cannot be stored; use metadata, or one of {STORED_HEADERS}")
            check_type(f"headers[{name!r}]", text, str, "str")
            _add_header(headers, name, text)
    return headers, {} if put.ttl is None else ttl_field(put.ttl)


def _with_defaults(put: Put, sibling: Sibling) -> Put:
    ttl = put.ttl
    if ttl is None and sibling.expires_at is not None:
        ttl = sibling.expires_at - datetime.now(timezone.utc)
    elif ttl is None and sibling.modified is not None:
        # The value was read and does not expire, so the namespace's default must not apply.
        ttl = "none"
    return replace(
        put,
        content_type=sibling.content_type if put.content_type is None else put.content_type,
        metadata=sibling.metadata if put.metadata is None else put.metadata,
        headers=sibling.headers if put.headers is None else put.headers,
        ttl=ttl,
    )


def _add_header(headers: dict[str, str], name: str, text: str) -> None:
    if name.lower() in headers:
        raise ValueError(f"{name} is repeated: the names of headers and metadata are not case-sensitive")
    headers[name.lower()] = text


def ttl_field(ttl: PutTtl | None) -> dict[str, str]:
    """Encodes a time to live as a query parameter or a JSON field."""
    if isinstance(ttl, str) and ttl in ("keep", "none"):
        return {"ttl": ttl}
    return {} if ttl is None else {"ttl": milliseconds(ttl)}


def patch_text(patch: Patch) -> bytes:
    """Returns the JSON text of a patch."""
    if isinstance(patch.patch, str | bytes):
        return body_of(patch.patch)
    check_type("the patch", patch.patch, (dict, list), "a dict, a list, or JSON text")
    return json.dumps(patch.patch, allow_nan=False, separators=(",", ":")).encode()


def attribute_fields(put: Put) -> dict[str, Any]:
    """Returns the attributes of a put as the JSON fields of a batch operation or an upload."""
    headers, ttl = put_attributes(put)
    metadata = {name.removeprefix(META): text for name, text in headers.items() if name.startswith(META)}
    return {"content_type": headers["content-type"], "metadata": metadata, "headers": _stored_headers(headers), **ttl}


def _stored_headers(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: headers[name] for name in STORED_HEADERS if name in headers}


def conditions(write: Put | Patch | Delete) -> dict[str, str]:
    """Returns the context and precondition headers of a write."""
    headers = {}
    if not isinstance(write, Patch) and write.context is not None:
        check_type("context", write.context, (str, Seen), "an Entry or its context")
        headers["dunlin-context"] = write.context if isinstance(write.context, str) else write.context.context
    if write.only_if is Condition.ABSENT or _shows_absence(write.only_if, write.key):
        headers["if-none-match"] = "*"
    elif write.only_if is Condition.PRESENT:
        headers["if-match"] = "*"
    elif write.only_if is not None:
        check_type("only_if", write.only_if, Seen, "an Entry or a Condition")
        if isinstance(write.only_if, Entry) and any(omitted.id for omitted in write.only_if.omitted):
            remedy = "merge them with update() or resolve(), or replace all with only_if=Condition.PRESENT"
            raise errors.ValueOmitted(f"the write would leave the large siblings that the entry omits: {remedy}")
        if not write.only_if.context:
            raise ValueError("only_if has an empty context: pass the result of a read or a write")
        headers["if-match"] = ", ".join(f'"{token}"' for token in write.only_if.context.split(","))
    return headers


def _shows_absence(seen: object, key: str | bytes) -> bool:
    """Returns whether `seen` is a state of `key` without a value, for which `If-Match` is false whatever its tag."""
    return isinstance(seen, Entry | Head | Written) and seen._is_absent and key_bytes(seen.key) == key_bytes(key)


def batch_item_of(operation: Operation) -> dict[str, Any]:
    """Encodes an operation for a batch request."""
    kinds = (Get, Put, Patch, Delete, Increment, Touch)
    check_type("an operation", operation, kinds, "Get, Put, Patch, Delete, Increment or Touch")
    item: dict[str, Any] = bytes_field("key", operation.key)
    if isinstance(operation, Get):
        return {"op": "get", **item}
    if isinstance(operation, Touch):
        return {"op": "touch", **item, **ttl_field(operation.ttl)}
    if isinstance(operation, Increment):
        check_type("by", operation.by, int, "int")
        if operation.field is not None:
            check_type("field", operation.field, str, "str")
            item["field"] = operation.field
        return {"op": "increment", **item, **ttl_field(operation.ttl), "by": operation.by}
    headers = conditions(operation)
    members = {"dunlin-context": "context", "if-match": "if_match", "if-none-match": "if_none_match"}
    item |= {members[name]: text for name, text in headers.items() if name in members}
    if isinstance(operation, Delete):
        return {"op": "delete", **item}
    if isinstance(operation, Patch):
        return {"op": "patch", **item, **ttl_field(operation.ttl), "value_b64": _base64(patch_text(operation))}
    item |= attribute_fields(operation)
    return {"op": "put", **item, "value_b64": _base64(body_of(operation.value))}


def where_of(conditions: Iterable[Mapping[str, object]]) -> list[dict[str, object]]:
    """Encodes the conditions of a query or a comparison."""
    encoded = []
    for condition in conditions:
        check_type("an item of where", condition, Mapping, 'a mapping, as in [{"field": "/age", "ge": 18}]')
        encoded.append(dict(condition))
    return encoded


def comparison_of(compare: Compare) -> dict[str, Any]:
    """Encodes a comparison for `/txn`."""
    check_type("a comparison", compare, Compare, "Compare")
    value = None if compare.value is None else _base64(body_of(compare.value))
    where = None if compare.where is None else where_of(compare.where)
    fields = {"value_b64": value, "revision": compare.revision, "exists": compare.exists, "where": where}
    return {**bytes_field("key", compare.key), **{name: given for name, given in fields.items() if given is not None}}


# Responses


def context_of(response: Response) -> str:
    """Returns the context token of a response."""
    return response.headers.get("dunlin-context", "")


def revision_of(response: Response) -> int | None:
    """Returns the revision of a strong key."""
    text = response.headers.get("dunlin-revision")
    return None if text is None else int(text)


def written(key: str | bytes, response: Response, *, is_delete: bool = False) -> Written:
    """Parses the response to a write."""
    headers = response.headers
    acks, replicas, hinted = _copies(headers.get("dunlin-acks", "0/0"), headers.get("dunlin-hinted", "0"))
    fields = {
        "key": key_text(key),
        "context": context_of(response),
        "created": response.status == 201,
        "acks": acks,
        "replicas": replicas,
        "hinted": hinted,
        "expires_at": _time(headers.get("dunlin-expires-at")),
        "revision": revision_of(response),
        "_is_absent": is_delete,
    }
    return from_fields(Written, fields)


@lru_cache(maxsize=64)
def _copies(acks: str, hinted: str) -> tuple[int, int, int]:
    durable, _, replicas = acks.partition("/")
    return int(durable), int(replicas), int(hinted)


def sibling_of_response(response: Response) -> Sibling:
    """Parses a response that contains a single value."""
    headers = response.headers
    modified = headers.get("last-modified")
    stored = _stored_headers(headers)
    # This is the default for a value without a stored Cache-Control.
    if stored.get("cache-control") == "no-cache":
        del stored["cache-control"]
    fields = {
        "value": response.body,
        "content_type": headers.get("content-type", OCTET_STREAM),
        "metadata": {name.removeprefix(META): text for name, text in headers.items() if name.startswith(META)},
        "modified": _http_date(modified) if modified else None,
        "expires_at": _time(headers.get("dunlin-expires-at")),
        "id": None,
        "node": None,
        "headers": stored,
    }
    return from_fields(Sibling, fields)


def entry_of(envelope: Mapping[str, Any]) -> Entry:
    """Parses a siblings envelope or a 409 problem."""
    siblings = tuple(sibling_of(sibling) for sibling in envelope["siblings"] if not sibling.get("truncated"))
    large = (sibling for sibling in envelope["siblings"] if sibling.get("truncated"))
    omitted = tuple(Omitted(sibling["size"], sibling["content_type"], sibling.get("id")) for sibling in large)
    key, revision, is_absent = key_of(envelope), envelope.get("revision"), not envelope["siblings"]
    return Entry(key, envelope["context"], siblings, bool(omitted), revision, omitted, _is_absent=is_absent)


def listed(item: Mapping[str, Any]) -> Listed:
    """Parses a listing item."""
    modified = datetime.fromisoformat(item["modified"].replace("Z", "+00:00"))
    return Listed(key_of(item), item["size"], item["content_type"], modified, item["siblings"])


def entry_of_item(item: Mapping[str, Any]) -> Entry:
    """Parses a listing item that includes values."""
    has_one_value = "value" in item or "value_b64" in item or "truncated" in item
    return entry_of({**item, "siblings": [item] if has_one_value else item["versions"]})


def result_of(operation: Operation, members: Mapping[str, Any]) -> Result:
    """Parses the result of one batch operation."""
    status, problem = members["status"], members.get("problem", {})
    if isinstance(operation, Get) and status in (200, 404) and "context" in members:
        key = bytes_field("key", operation.key)
        return entry_of({**members, **key, "siblings": [members] if status == 200 else []})
    if isinstance(operation, Get) and "siblings" in problem:
        return entry_of(problem)
    if status >= 400:
        return errors.from_answer(status, problem)
    if isinstance(operation, Patch):
        return entry_of({**members, "siblings": [members]})
    if isinstance(operation, Increment):
        return int(members["value"])
    response = Response(status, headers_of_result(members), b"")
    return written(operation.key, response, is_delete=isinstance(operation, Delete))


def headers_of_result(members: Mapping[str, Any]) -> dict[str, str]:
    """Returns the headers that a write in a batch would have had alone."""
    return {header: str(members[name]) for name, header in RESULT_HEADERS.items() if name in members}


def entry_of_result(key: str | bytes, members: Mapping[str, Any]) -> Entry:
    """Parses the result of a read that has shared a batch. The entry is the same as that of a GET."""
    context, revision = members["context"], members.get("revision")
    if members["status"] == 404:
        return Entry(key_text(key), context, (), revision=revision, _is_absent=True)
    stored = dict(members.get("headers", ()))
    if stored.get("cache-control") == "no-cache":
        del stored["cache-control"]
    modified = members["modified"][: len("2000-01-01T00:00:00")] + "Z"
    own = {"modified": modified, "headers": stored, "metadata": dict(members.get("metadata", ()))}
    return Entry(key_text(key), context, (sibling_of({**members, **own}),), revision=revision)


def sibling_of(members: Mapping[str, Any]) -> Sibling:
    """Parses a value of a JSON response."""
    fields = {
        "value": _bytes(members, "value"),
        "content_type": members["content_type"],
        "metadata": members.get("metadata", {}),
        "modified": _time(members.get("modified")),
        "expires_at": _time(members.get("expires_at")),
        "id": members.get("id"),
        "node": members.get("node"),
        "headers": members.get("headers", {}),
    }
    return from_fields(Sibling, fields)


def key_of(members: Mapping[str, Any]) -> str:
    """Returns the key in `key` or `key_b64`."""
    return key_text(_bytes(members, "key"))


def _bytes(members: Mapping[str, Any], name: str) -> bytes:
    encoded = members.get(f"{name}_b64")
    return base64.b64decode(encoded) if encoded is not None else members[name].encode()


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text.replace("Z", "+00:00")) if text else None


def _http_date(text: str) -> datetime:
    # Nodes send this format, for which the general parser is several times slower.
    if (match := HTTP_DATE.fullmatch(text)) and match[2] in MONTHS:
        return datetime.fromisoformat(f"{match[3]}-{MONTHS[match[2]]}-{match[1]}T{match[4]}+00:00")
    return parsedate_to_datetime(text)
