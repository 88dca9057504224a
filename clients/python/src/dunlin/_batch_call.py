"""One call of `batch`, as a generator of HTTP requests."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from . import errors
from ._batches import BATCH_CONCURRENCY, Parts
from ._delivery import INITIAL_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, Steps, final_error, is_quorum_of_strong_key
from ._process import RANDOM
from ._translation import batch_item_of, result_of
from .values import Delete, Entry, Get, Operation, Put, Result, Touch, key_bytes, shown_key

if TYPE_CHECKING:
    from ._operations import Operations


class BatchCall:
    """Runs operations in as few requests as the server's limits allow."""

    def __init__(self, sender: Operations, operations: Sequence[Operation], *, return_exceptions: bool) -> None:
        self._sender, self._operations = sender, operations
        # All operations are encoded first, so that a wrong type is reported before anything is written.
        self._items = [*map(batch_item_of, operations)]
        self._is_in_transaction = sender.active_transaction() is not None
        self._stops_at_failure = not return_exceptions and not self._is_in_transaction
        self._results: dict[int, Result] = {}
        self._in_doubt: set[int] = set()
        """The writes of which an attempt may have been applied."""
        self._unread: set[str] = set()
        """The encoded keys whose values were too large for the result of a get."""
        self._may_retry = sender.retries_operations and not self._is_in_transaction

    def run(self) -> Steps[list[Result]]:
        """Returns the results in order."""
        operations, results = self._operations, self._results
        if self._is_in_transaction:
            yield from self._sender.check_strong(operations)
        try:
            yield from self._run_parts()
        except errors.DunlinError as error:
            # If only a repeat has failed, the operations keep their results.
            if self._stops_at_failure or len(results) < len(operations) or any(map(_refuses_quorum, results.values())):
                if not any(_may_have_written(operations[index], result) for index, result in results.items()):
                    raise
                detail = f"a part of the batch may have been applied, and another has failed: {error}"
                raise errors.OutcomeUnknown(detail) from error
        ordered = [results[index] for index in range(len(operations))]
        self._sender.record_reads(key_bytes(result.key) for result in ordered if isinstance(result, Entry))
        if self._is_in_transaction:
            # The transaction must not commit a part of a batch unnoticed.
            _raise_first_failure(ordered, errors.PreconditionFailed, errors.PatchTestFailed)
        return ordered

    def _run_parts(self) -> Steps[None]:
        parts = Parts(self._items)
        for part in parts:
            started = time.monotonic()
            sendable = [index for index in part if not self._refuse_loss(index)]
            size = (yield from self._send(self._sender, sendable)) if sendable else 0
            omitted = {index for index in part if self._is_omitted_read(index)}
            if not parts.answered(part, sorted(omitted), size):
                omitted.clear()
            ended = [index for index in part if index not in omitted]
            yield from self._retry(ended, started + self._sender.options.retry_for)
            if self._stops_at_failure:
                _raise_first_failure([self._results[index] for index in ended])

    def _refuse_loss(self, index: int) -> bool:
        """Fails a write that would destroy an unread value, as a node does within a request. Returns whether it has."""
        operation = self._operations[index]
        if not isinstance(operation, Put | Delete) or self._items[index]["key_b64"] not in self._unread:
            return False
        detail = f"the batch would destroy {shown_key(operation.key)} unread, because it is above 1 MiB: use get()"
        self._results[index] = errors.from_answer(422, {"code": "values_skipped", "detail": detail})
        return True

    def _retry(self, part: Sequence[int], last_start: float) -> Steps[None]:
        """Repeats the operations that a single call would repeat. Once that has failed, later parts get one attempt."""
        backoff, attempts = INITIAL_BACKOFF_SECONDS, 1
        while self._may_retry and (failed := self._repeatable(part, attempts)):
            if time.monotonic() >= last_start:
                self._may_retry = False
                return
            sender = self._sender.with_options(retry_for=max(0.0, last_start - time.monotonic()))
            yield from self._send(replace(sender, delay=backoff * RANDOM.uniform(1.0, 1.5)), failed)
            backoff, attempts = min(2 * backoff, MAX_BACKOFF_SECONDS), attempts + 1

    def _repeatable(self, part: Sequence[int], attempts: int) -> list[int]:
        """Returns the failed operations of a part, except those that would overtake a later one on their key."""
        failed, overtaken = [], set()
        for index in reversed(part):
            key = self._items[index]["key_b64"]
            if key not in overtaken and self._is_transient(index, attempts):
                failed.append(index)
            else:
                overtaken.add(key)
        return failed[::-1]

    def _is_transient(self, index: int, attempts: int) -> bool:
        operation, result = self._operations[index], self._results[index]
        if isinstance(result, errors.OutcomeUnknown):
            is_idempotent = isinstance(operation, Put | Delete | Touch)
            is_repeatable = isinstance(operation, Get) or (is_idempotent and self._sender.options.repeat_writes)
            return is_repeatable and (result.status or 500) >= 500
        if isinstance(result, errors.DiskFull):
            return attempts < self._sender.nodes.count
        return isinstance(result, errors.Unavailable)

    def _is_omitted_read(self, index: int) -> bool:
        return isinstance(self._operations[index], Get) and isinstance(self._results[index], errors.Overloaded)

    def _send(self, sender: Operations, part: Sequence[int]) -> Steps[int]:
        """Runs the operations at the positions `part`, and returns the size of the responses."""
        operations, results = self._operations, self._results
        size = yield from self._request(sender, part)
        # A node refuses all operations on a strong key alike, so they stay in order.
        refused = [index for index in part if _refuses_quorum(results[index])]
        for is_read in (True, False):
            alike = [index for index in refused if isinstance(operations[index], Get) == is_read]
            try:
                yield from self._sender.check_strong([operations[index] for index in alike])
            except errors.DunlinError as error:
                results.update(dict.fromkeys(alike, error))
                refused = [index for index in refused if index not in alike]
        if refused:
            size += yield from self._request(self._sender.with_options(r=None, w=None, sloppy=None), refused)
        return size

    def _request(self, sender: Operations, part: Sequence[int]) -> Steps[int]:
        operations = self._operations
        body = json.dumps({"ops": [self._items[index] for index in part]}).encode()
        writes = [index for index in part if not isinstance(operations[index], Get)]
        sender = sender.repeating_only_idempotent([operations[index] for index in part])
        rounds = 1 + len(part) // BATCH_CONCURRENCY
        try:
            response = yield from sender.send("POST", "/batch", body=body, writes=bool(writes), rounds=rounds)
        except errors.OutcomeUnknown as error:
            # The earlier refusal of a repeated write no longer shows that nothing was written.
            self._results.update({index: error for index in writes if index in self._results})
            raise
        if response.is_repeat:
            self._in_doubt.update(writes)
        for index, members in zip(part, response.json()["results"], strict=True):
            result = result_of(operations[index], members)
            if isinstance(result, errors.DunlinError) and not isinstance(operations[index], Get):
                if isinstance(result, errors.OutcomeUnknown):
                    self._in_doubt.add(index)
                result = final_error(result, index in self._in_doubt)
            if isinstance(operations[index], Get) and isinstance(result, Entry) and result.omitted:
                self._unread.add(self._items[index]["key_b64"])
            self._results[index] = result
        return len(response.body)


def _raise_first_failure(results: Sequence[Result], *expected: type[errors.DunlinError]) -> None:
    for result in results:
        if isinstance(result, errors.DunlinError) and not isinstance(result, expected):
            raise result


def _may_have_written(operation: Operation, result: Result) -> bool:
    is_refused = isinstance(result, errors.DunlinError) and not isinstance(result, errors.OutcomeUnknown)
    return not isinstance(operation, Get) and not is_refused


def _refuses_quorum(result: Result) -> bool:
    return isinstance(result, errors.DunlinError) and result.status == 400 and is_quorum_of_strong_key(result.members)
