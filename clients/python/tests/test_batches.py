"""Tests that a batch retries its operations, and raises their errors."""

import json

import pytest
from proxy import Reply, proxy

from dunlin import Client, Condition, Delete, Get, Increment, Options, Put, Written, errors

CODES = {503: "too_few_replicas", 504: "outcome_unknown", 507: "quota_exceeded"}


def scripted(cluster, statuses, sent):
    """Gives the operations of each batch the next list of `statuses`, and records their keys in `sent`."""

    def result(status):
        return {"status": status, "problem": {"code": CODES[status]}} if status in CODES else {"status": status}

    def respond(call):
        if not call.path.startswith("/batch"):
            return call.forward(cluster.urls[0])
        sent.append([operation["op"] for operation in json.loads(call.body)["ops"]])
        if not statuses:
            return call.forward(cluster.urls[0])
        body = json.dumps({"results": [*map(result, statuses.pop(0))]}).encode()
        headers = {"dunlin-cluster": call.headers["dunlin-cluster"], "content-length": str(len(body))}
        return Reply(200, headers, body)

    return proxy(respond)


def test_batch_over_a_quota_raises_unless_it_returns_exceptions(cluster, key):
    puts = [Put(f"{key}/{number}", "value") for number in range(3)]
    with Client(cluster.urls[0]) as admin:
        admin.set_namespace(key, max_bytes=1)
        with pytest.raises(errors.QuotaExceeded):
            admin.batch(puts)
        assert {type(result) for result in admin.batch(puts, return_exceptions=True)} == {errors.QuotaExceeded}


def test_batch_does_not_delete_a_value_that_was_too_large_for_its_get(cluster, key):
    with Client(cluster.urls[0]) as db:
        db.put(key, bytes(2 << 20))
        with pytest.raises(errors.ValuesSkipped):
            db.batch([Get(key), Delete(key)])
        assert db.head(key).size == 2 << 20


def test_only_refused_operations_are_repeated(connect, cluster, key):
    sent = []
    with scripted(cluster, [[204, 503, 504]], sent) as front:
        results = connect(front.url).batch([Delete(key + "a"), Put(key + "b", "v"), Get(key + "c")])
    assert sent == [["delete", "put", "get"], ["put", "get"]]
    assert isinstance(results[1], Written)


@pytest.mark.parametrize(
    ("statuses", "error"),
    [([503, 503], errors.TooFewReplicas), ([503, 204], errors.OutcomeUnknown), ([504, 503], errors.OutcomeUnknown)],
)
def test_error_tells_whether_anything_was_written(connect, cluster, statuses, error):
    with scripted(cluster, [statuses], []) as front, pytest.raises(error):
        connect(front.url, options=Options(retry_for=0)).batch([Put("a", ""), Put("b", "")])


def test_repeat_keeps_the_order_of_a_key_and_never_increments_twice(connect, cluster):
    sent = []
    with scripted(cluster, [[503, 204, 504]], sent) as front:
        db = connect(front.url, options=Options(repeat_writes=True))
        results = db.batch([Put("a", ""), Delete("a"), Increment("b")], return_exceptions=True)
    assert [type(result) for result in results] == [errors.TooFewReplicas, Written, errors.OutcomeUnknown]
    assert len(sent) == 1


def test_false_condition_is_raised(db, key):
    with pytest.raises(errors.PreconditionFailed):
        db.batch([Get(key), Put(key, "", only_if=Condition.PRESENT)])
