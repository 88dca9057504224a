"""Refuses quorums that ask for more than the majority that a strong key uses."""

from __future__ import annotations

import time

from . import errors
from ._delivery import Nodes, Options, Request, Steps, deliver
from ._translation import path_of

REPLICAS_SECONDS = 1.0
"""How long a replication factor that a node has shown can admit a quorum without another request."""


def check_strong_quorums(
    nodes: Nodes, options: Options, key: bytes, *, reads: bool, writes: bool, is_known_strong: bool = True
) -> Steps[None]:
    """Raises `ParameterInvalid` if `key` is strong, and `r` for a read or `w` for a write is above a majority."""
    quorums = {"r": options.r if reads else None, "w": options.w if writes else None}
    high = {name: str(quorum) for name, quorum in quorums.items() if _may_exceed_majority(str(quorum))}
    replicas, shown_at = nodes.strong_replicas
    if not high or (time.monotonic() < shown_at + REPLICAS_SECONDS and _first_excess(high, replicas) is None):
        return
    # Unlike the routes under /cluster, this request is open to scoped tokens. An empty prefix is not a key.
    key = key or b"_"
    request = Request("HEAD", path_of(key), options.timeout, results=frozenset({200, 404, 409}), key=key)
    headers = (yield from deliver(request, nodes, options)).headers
    if not is_known_strong and headers.get("dunlin-consistency") != "strong":
        return
    replicas = int(headers["dunlin-acks"].partition("/")[2])
    nodes.strong_replicas = (replicas, time.monotonic())
    if name := _first_excess(high, replicas):
        raise errors.ParameterInvalid(
            f"{name}={high[name]} asks for more than the {replicas // 2 + 1} of {replicas} replicas that a strong key "
            f"waits for: use with_options({name}=None) for strong keys",
            members={"parameter": name},
        )


def _may_exceed_majority(quorum: str) -> bool:
    return quorum == "all" or (quorum.isdecimal() and int(quorum) > 1)


def _first_excess(quorums: dict[str, str], replicas: int) -> str | None:
    counts = {name: replicas if quorum == "all" else int(quorum) for name, quorum in quorums.items()}
    return next((name for name, count in counts.items() if count > replicas // 2 + 1), None)
