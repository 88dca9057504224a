"""Tests failover and retries without I/O."""

from __future__ import annotations

import json
from typing import Any

import pytest

from dunlin import errors
from dunlin._delivery import ConnectionFailure, Nodes, Options, Outcome, Request, Response, deliver
from dunlin._idempotency import IdempotencyKey

DONE = Response(200, {}, b"")
NODES = ["http://a", "http://b", "http://c"]


def problem(status: int, code: str, retry_after: str = "") -> Response:
    return Response(status, {"retry-after": retry_after}, json.dumps({"code": code, "detail": code}).encode())


BUSY = problem(503, "overloaded", "1")
UNKNOWN = problem(504, "outcome_unknown")


def attempts(
    method: str, outcomes: list[Outcome], options: Options | None = None, **fields: Any
) -> tuple[list[str], list[float]]:
    """Simulates attempts with the given outcomes and returns their URLs and delays."""
    steps = deliver(Request(method, "/kv/k", 1.0, writes=method != "GET", **fields), Nodes(NODES), options or Options())
    attempt = next(steps)
    asked, pauses = [attempt.url], [attempt.after]
    for outcome in outcomes:
        try:
            attempt = steps.send(outcome)
        except StopIteration:
            return asked, pauses
        asked.append(attempt.url)
        pauses.append(attempt.after)
    raise AssertionError("the request is not at its end")


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
def test_definite_failure_is_retried_on_the_next_node_immediately(method: str) -> None:
    asked, pauses = attempts(method, [BUSY, ConnectionFailure(sent=False), DONE])
    assert sorted(asked) == NODES
    assert pauses == [0, 0, 0]


def test_backoff_honors_retry_after() -> None:
    asked, pauses = attempts("PUT", [BUSY, BUSY, BUSY, DONE])
    assert len(asked) == 4
    assert 1 <= pauses[-1] <= 1.5


@pytest.mark.parametrize(
    "outcome", [ConnectionFailure(sent=True), UNKNOWN, Response(503, {}, b"a proxy's page"), Response(502, {}, b"")]
)
def test_write_with_unknown_outcome_is_retried_only_if_enabled(outcome: Outcome) -> None:
    assert len(attempts("GET", [outcome, DONE])[0]) == 2
    assert len(attempts("PUT", [outcome, DONE], Options(repeat_writes=True))[0]) == 2
    with pytest.raises(errors.OutcomeUnknown):
        attempts("PUT", [outcome])


def test_outcome_stays_unknown_after_a_later_failure() -> None:
    for last in [problem(412, "precondition_failed"), problem(403, "forbidden")]:
        with pytest.raises(errors.OutcomeUnknown, match="an earlier attempt"):
            attempts("PUT", [ConnectionFailure(sent=True), last], Options(repeat_writes=True))


def test_write_with_an_idempotency_key_is_repeated_until_it_has_an_outcome() -> None:
    key = IdempotencyKey("a")
    assert len(attempts("PUT", [UNKNOWN, BUSY, DONE], idempotency_key=key, fails_fast=True)[0]) == 3
    with pytest.raises(errors.PreconditionFailed):
        attempts("PUT", [UNKNOWN, problem(412, "precondition_failed")], idempotency_key=key)
    for refusal in [problem(403, "forbidden"), problem(423, "locked"), problem(507, "disk_full")]:
        with pytest.raises(errors.OutcomeUnknown):
            attempts("PUT", [UNKNOWN, BUSY, refusal], idempotency_key=key)
    with pytest.raises(errors.OutcomeUnknown):
        attempts("PUT", [UNKNOWN], idempotency_key=IdempotencyKey("expired", created=0.0))


def test_refused_key_is_omitted_only_if_it_is_automatic_and_nothing_was_written() -> None:
    refusal = Response(400, {}, b'{"code": "parameter_invalid", "parameter": "Idempotency-Key"}')
    automatic = IdempotencyKey("a", is_automatic=True)
    assert len(attempts("PUT", [refusal, DONE], idempotency_key=automatic)[0]) == 2
    for first, second in [(refusal, UNKNOWN), (UNKNOWN, refusal)]:
        with pytest.raises(errors.OutcomeUnknown):
            attempts("PUT", [first, second], idempotency_key=automatic)
    with pytest.raises(errors.ParameterInvalid):
        attempts("PUT", [refusal], idempotency_key=IdempotencyKey("a"))


def test_invalid_request_is_not_retried() -> None:
    with pytest.raises(errors.ParameterInvalid):
        attempts("GET", [problem(400, "parameter_invalid")])


def test_disk_full_tries_each_node_once() -> None:
    full = problem(507, "disk_full")
    assert len(attempts("PUT", [full, DONE])[0]) == 2
    with pytest.raises(errors.DiskFull):
        attempts("PUT", [full, full, full])


def test_retries_stop_at_the_deadline() -> None:
    with pytest.raises(errors.Overloaded):
        attempts("GET", [BUSY], Options(retry_for=0))


def test_requests_are_spread_and_failed_nodes_come_last() -> None:
    nodes = Nodes(NODES)
    assert {nodes.ordered()[0] for _ in NODES} == set(NODES)
    nodes.failed("http://b")
    assert {nodes.ordered()[2] for _ in NODES} == {"http://b"}


def test_unknown_error_code_raises_the_base_class() -> None:
    error = errors.from_answer(418, {"code": "teapot", "detail": "short and stout"})
    assert (error.code, error.status, str(error)) == ("teapot", 418, "short and stout")
