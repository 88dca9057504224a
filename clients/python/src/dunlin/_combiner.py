"""Sends the concurrent gets, or puts and deletes, of one event loop to their node as one batch."""

from __future__ import annotations

import asyncio
import base64
import json
import math
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, TypeAlias
from urllib.parse import unquote

from ._batches import BATCH_CONCURRENCY
from ._delivery import Attempt, ConnectionFailure, Outcome, Request, Response
from ._translation import META, STORED_HEADERS, headers_of_result

MAX_IN_FLIGHT = 2
"""While this many requests are in flight, further calls wait for one of them, and so for each other."""

MAX_WAIT_SECONDS = 0.01
"""The longest such wait."""

LATE_SECONDS = 0.2
"""A batch of reads that is this late has a slow key, large values or a busy node."""

PAUSE_SECONDS = 10.0
"""How long writes are sent alone after a batch has met a slow key, and no read is repeated at a node that is busy."""

DURATION_STEP_SECONDS = 0.01
"""Each response can double the estimate of the usual duration, and add this much."""

Exchange: TypeAlias = Callable[[Attempt], Coroutine[Any, Any, Outcome]]

Waiter: TypeAlias = "asyncio.Future[Outcome | None]"
"""Receives the outcome of a call, or `None` if the call must be sent alone."""


@dataclass(slots=True)
class Group:
    """The calls that share an operation, which are reads of one key or a single write."""

    attempt: Attempt
    waiters: list[Waiter]


@dataclass(slots=True)
class Batch:
    """Calls by their keys, and their request once it has started."""

    exchange: Exchange
    timer: asyncio.Handle
    """Starts the batch, and then checks whether it is late."""
    groups: dict[bytes | None, Group] = field(default_factory=dict)
    task: asyncio.Task[None] | None = None

    def end_if_abandoned(self) -> None:
        if self.task is not None and all(each.done() for group in self.groups.values() for each in group.waiters):
            self.task.cancel()


@dataclass(slots=True)
class Lane:
    """The calls that can share a request: they have the same node and parameters, and all read or all write."""

    name: tuple[str, str, bool]
    next: Batch | None = None
    in_flight: int = 0


class Combiner:
    """`max_connections` also bounds the calls that wait here."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._lanes: dict[tuple[str, str, bool], Lane] = {}
        self._usual_seconds = 0.0
        self._paused_until = -math.inf
        self._sample_at = -math.inf
        self._answered: dict[str, tuple[float, float]] = {}
        """For each URL, when the reads that it has last answered were sent, and the seconds that each has taken."""
        self._last_caller = 0

    async def send(self, attempt: Attempt, exchange: Exchange, caller: int) -> Outcome:
        """Makes an attempt, which must be a plain GET, PUT or DELETE of a key. `caller` identifies the call's task."""
        request = attempt.request
        if request.writes and time.monotonic() < self._paused_until:
            return await exchange(attempt)
        name = (attempt.url, _split_ttl(request.path.partition("?")[2])[0], request.writes)
        previous, self._last_caller = self._last_caller, caller
        # A task that makes one call after another does not have to wait for a turn of the loop.
        if self._lanes or caller != previous:
            batch, waiter = self._join(self._lane(name), attempt, exchange)
            try:
                if (outcome := await waiter) is not None:
                    return outcome
            except asyncio.CancelledError:
                batch.end_if_abandoned()
                raise
        lane, started = self._lane(name), time.monotonic()
        lane.in_flight += 1
        try:
            outcome = await exchange(attempt)
        finally:
            self._ended(lane, started)
        if isinstance(outcome, Response) and outcome.status < 500 and not request.writes:
            self._answered[attempt.url] = (started, time.monotonic() - started)
        return outcome

    def is_unsent(self, attempt: Attempt) -> bool:
        """Returns whether a write waits for a batch that has not started."""
        groups = (lane.next.groups.get(attempt.request.key) for lane in self._lanes.values() if lane.next)
        return any(group is not None and group.attempt is attempt for group in groups)

    def _lane(self, name: tuple[str, str, bool]) -> Lane:
        return self._lanes.get(name) or self._lanes.setdefault(name, Lane(name))

    def _join(self, lane: Lane, attempt: Attempt, exchange: Exchange) -> tuple[Batch, Waiter]:
        key, waiter = attempt.request.key, self._loop.create_future()
        if lane.next is None and lane.in_flight < MAX_IN_FLIGHT:
            lane.next = Batch(exchange, self._loop.call_soon(self._flush, lane))
        elif lane.next is None:
            lane.next = Batch(exchange, self._loop.call_later(MAX_WAIT_SECONDS, self._flush, lane))
        batch = lane.next
        # The key of a write is here only if an earlier write of it was canceled.
        if attempt.request.writes or key not in batch.groups:
            batch.groups[key] = Group(attempt, [])
        batch.groups[key].waiters.append(waiter)
        if len(batch.groups) == BATCH_CONCURRENCY:
            self._flush(lane)
        return batch, waiter

    def _flush(self, lane: Lane) -> None:
        self._start(lane)
        if not lane.in_flight:
            del self._lanes[lane.name]

    def _start(self, lane: Lane) -> None:
        batch, lane.next = lane.next, None
        if batch is None:
            return
        batch.timer.cancel()
        if len(batch.groups) == 1 and len(next(iter(batch.groups.values())).waiters) == 1:
            _settle(batch.groups.values(), None)
            return
        lane.in_flight += 1
        started = time.monotonic()
        batch.task = self._loop.create_task(self._run(batch, lane.name[1]))

        # Unlike a `finally`, this also runs if the task is canceled before it starts.
        def end(task: asyncio.Task[None]) -> None:
            if task.cancelled() or task.exception():
                reason = "the batch was canceled" if task.cancelled() else repr(task.exception())
                _settle(batch.groups.values(), ConnectionFailure(sent=True, reason=reason))
            self._ended(lane, started)

        batch.task.add_done_callback(end)

    def _ended(self, lane: Lane, started: float) -> None:
        self._usual_seconds = min(time.monotonic() - started, 2 * self._usual_seconds + DURATION_STEP_SECONDS)
        lane.in_flight -= 1
        self._flush(lane)

    async def _run(self, batch: Batch, query: str) -> None:
        groups = [group for group in batch.groups.values() if not all(each.done() for each in group.waiters)]
        if not groups:
            return
        url, first = groups[0].attempt.url, groups[0].attempt.request
        body = json.dumps({"ops": [_operation_of(group.attempt.request) for group in groups]}).encode()
        request = Request("POST", f"/batch?{query}", first.timeout, body=body, writes=first.writes)
        started, usual = time.monotonic(), 2 * self._usual_seconds
        if not first.writes:
            batch.timer = self._loop.call_later(LATE_SECONDS + usual, self._check_late, batch, url)
        try:
            outcome = await batch.exchange(Attempt(url, request, 0.0))
        finally:
            batch.timer.cancel()
        if isinstance(outcome, Response) and outcome.status == 200:
            if not first.writes:
                self._answered[url] = (started, (time.monotonic() - started) / len(groups))
            elif time.monotonic() - started > first.timeout / 2 + usual:
                self._paused_until = time.monotonic() + PAUSE_SECONDS
        for group, own in zip(groups, _outcomes(outcome, len(groups), writes=first.writes), strict=True):
            _settle([group], own)

    def _check_late(self, batch: Batch, url: str, late_at: float = math.inf) -> None:
        """Repeats the reads of a late batch alone once later reads show that its node could have served them all."""
        now, (sent_at, seconds) = time.monotonic(), self._answered.get(url, (-math.inf, 0.0))
        if sent_at >= late_at and now >= late_at + len(batch.groups) * seconds:
            self._sample_at = now
            _settle(batch.groups.values(), None)
        elif now >= self._sample_at:
            # There may be no other reads that show whether the node is busy. One of these two may be the slow one.
            self._sample_at = now + PAUSE_SECONDS
            _settle([*batch.groups.values()][:2], None)
        batch.timer = self._loop.call_later(LATE_SECONDS, self._check_late, batch, url, min(late_at, now))
        batch.end_if_abandoned()


def _settle(groups: Iterable[Group], outcome: Outcome | None) -> None:
    for group in groups:
        for waiter in group.waiters:
            if not waiter.done():
                waiter.set_result(outcome)


@lru_cache(maxsize=64)
def _split_ttl(query: str) -> tuple[str, str]:
    """Returns a query without `ttl`, and that."""
    before, _, rest = query.partition("&ttl=")
    ttl, separator, after = rest.partition("&")
    return before + separator + after, ttl


def _operation_of(request: Request) -> dict[str, Any]:
    key = request.key or b""
    operation: dict[str, Any] = {"op": request.method.lower()}
    if key.isascii():
        operation["key"] = key.decode()
    else:
        operation["key_b64"] = base64.b64encode(key).decode()
    if request.body is not None:
        operation["value_b64"] = base64.b64encode(request.body).decode()
        if ttl := _split_ttl(request.path.partition("?")[2])[1]:
            operation["ttl"] = unquote(ttl)
    for name, text in request.headers.items():
        if name in STORED_HEADERS:
            operation.setdefault("headers", {})[name] = text
        elif name.startswith(META):
            operation.setdefault("metadata", {})[name.removeprefix(META)] = text
        else:
            operation[name.removeprefix("dunlin-").replace("-", "_")] = text
    return operation


def _outcomes(outcome: Outcome, count: int, *, writes: bool) -> Sequence[Outcome | None]:
    """Divides the outcome of a batch. If it was refused as a whole, as by a proxy, its calls may succeed alone."""
    if isinstance(outcome, ConnectionFailure):
        is_refused = outcome.status is not None and not outcome.sent
        return [None if is_refused else outcome] * count
    if outcome.status != 200:
        return [outcome if outcome.status >= 500 else None] * count
    results = outcome.json().get("results", [])
    if len(results) != count:
        return [ConnectionFailure(sent=True, reason="the response is incomplete")] * count
    return [_written(outcome, result) if writes else _read(outcome, result) for result in results]


def _read(batch: Response, result: Mapping[str, Any]) -> Response | None:
    """Alone, a read gets its whole error, its siblings, or the value that did not fit into the batch."""
    if result["status"] not in (200, 404) or "truncated" in result:
        return None
    return Response(result["status"], batch.headers, b"", batch.url, result=result)


def _written(batch: Response, result: Mapping[str, Any]) -> Response:
    headers = headers_of_result(result)
    headers["dunlin-node"] = batch.headers.get("dunlin-node", "")
    body = json.dumps(result["problem"]).encode() if "problem" in result else b""
    return Response(result["status"], headers, body, batch.url, result=result)
