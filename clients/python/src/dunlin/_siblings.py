"""Reads all siblings of a key, including those that are too large for a JSON response."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from . import errors
from ._delivery import Steps
from ._large import Download
from ._operations import ENVELOPE, READ_STATUSES, Operations
from ._translation import entry_of, path_of, sibling_of
from .values import Entry

MAX_READS = 8
"""How often the read starts if the key keeps changing between its requests."""


def read_all_siblings(operations: Operations, key: str | bytes) -> Steps[Entry]:
    """Returns an entry that omits nothing. Its context can be several tokens, so it is valid only as `only_if`."""
    for _ in range(MAX_READS):
        with suppress(errors.PreconditionFailed, errors.NotFound):
            return (yield from _read_once(operations, key))
    raise errors.Unavailable("the key's large siblings change faster than they can be read")


def _read_once(operations: Operations, key: str | bytes) -> Steps[Entry]:
    response = yield from operations.send("GET", path_of(key), headers={"accept": ENVELOPE}, results=READ_STATUSES)
    envelope = response.json()
    entry = entry_of(envelope)
    tokens = [entry.context] if entry.siblings or not entry.omitted else []
    siblings = []
    for members in envelope["siblings"]:
        if not members.get("truncated"):
            siblings.append(sibling_of(members))
            continue
        # The condition ensures that all values and tokens belong to one state of the key.
        download, pieces = Download(operations, key, members["id"], 0, entry), []
        while piece := (yield from download.next()):
            pieces.append(piece)
        siblings.append(replace(sibling_of({**members, "value": ""}), value=b"".join(pieces)))
        tokens.append(download.token)
    return replace(entry, context=",".join(tokens), siblings=tuple(siblings), truncated=False, omitted=())
