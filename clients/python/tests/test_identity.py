"""Tests that clients accept only the responses of their own cluster."""

from __future__ import annotations

import io
import posixpath
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import unquote

import httpx
import pytest
from dev_cluster import Cluster, dev_cluster, wait_until
from proxy import Call, Reply, proxy

from dunlin import Client, Get, Options, Put, Upload, errors

ONCE = Options(retry_for=0.0)


@pytest.fixture(scope="module")
def stray() -> Iterator[str]:
    """The URL of another cluster."""
    with dev_cluster("--nodes", "1", "--consistency", "eventual") as other:
        yield other.urls[0]


def id_of(url: str) -> str:
    return httpx.get(url + "/livez", trust_env=False, timeout=60).headers["dunlin-cluster"]


def assert_all_fail(db: Any, read_error: type[Exception], write_error: type[Exception]) -> None:
    reads: list[Callable[[], object]] = [
        lambda: db.get("k"),
        lambda: db.head("k"),
        lambda: db.batch([Get("k")]),
        lambda: db.update("k", lambda _: ""),
        lambda: db.transact(lambda: None),
        lambda: [*db.list()],
        lambda: [*db.find("v")],
        lambda: [*db.stream("k")],
        lambda: [*db.watch()],
    ]
    if isinstance(db, Client):
        reads.append(db.lock("strong/k").__enter__)
    writes: list[Callable[[], object]] = [
        lambda: db.put("k", ""),
        lambda: db.delete("k"),
        lambda: db.txn(then=[Put("strong/k", "")]),
        lambda: db.put_file("k", io.BytesIO()),
        lambda: db.abort_upload(Upload("id", "k")),
    ]
    for call in reads + writes:
        with pytest.raises(read_error if call in reads else write_error):
            call()


def test_majority_or_configuration_selects_the_cluster(
    connect: Any, cluster: Cluster, stray: str, key: str, caplog: pytest.LogCaptureFixture
) -> None:
    right = id_of(cluster.urls[0])
    for db in (connect([stray, *cluster.urls[:2]]), connect([stray, cluster.urls[0]], cluster_id=right)):
        for number in range(3):
            db.put(key, str(number))
            assert db.get(key).text == str(number)
        assert db.cluster_id == right
    assert not connect(stray).get(key)
    assert f"{stray} is not used" in caplog.text


def test_disagreement_without_a_majority_is_an_error(connect: Any, cluster: Cluster, stray: str) -> None:
    db = connect([stray, cluster.urls[0], "http://127.0.0.1:1"], options=ONCE)
    with pytest.raises(errors.WrongCluster, match=f"{stray} is in {id_of(stray)}.*cluster_id="):
        db.get("k")
    assert_all_fail(db, errors.WrongCluster, errors.WrongCluster)
    assert db.cluster_id is None


def test_minority_cluster_is_refused_once_another_appears(connect: Any, cluster: Cluster, stray: str) -> None:
    with proxy(lambda _: Reply(502)) as second, proxy(lambda _: Reply(502)) as third:
        db = connect([stray, second.url, third.url], options=ONCE)
        assert not db.get("k")
        second.respond = third.respond = lambda call: call.forward(cluster.urls[0])
        with pytest.raises(errors.WrongCluster, match="never had a majority"):
            wait_until(lambda: bool(db.get("k")))
        assert_all_fail(db, errors.WrongCluster, errors.WrongCluster)
        assert db.cluster_id == id_of(stray)


def test_write_fails_over_from_a_replaced_node(connect: Any, cluster: Cluster, stray: str, key: str) -> None:
    with proxy(lambda call: call.forward(cluster.urls[0])) as front:
        db = connect(front.url)
        assert not db.get(key)
        targets = [cluster.urls[0], stray]
        front.respond = lambda call: call.forward(targets.pop())
        db.put(key, "value")
    assert connect(cluster.urls).get(key)
    assert not connect(stray).get(key)


def test_responses_of_other_servers_are_never_results(connect: Any, cluster: Cluster, stray: str) -> None:
    def constant(reply: Reply) -> Callable[[Call], Reply]:
        return lambda _: reply

    def add_prefix(call: Call) -> Reply:
        call.path = "/v1" + call.path
        return call.forward(cluster.urls[0])

    with proxy(lambda call: call.forward(cluster.urls[0])) as front:
        db = connect(front.url, options=ONCE)
        db.get("k")
        for front.respond, read_error, write_error in [
            (lambda call: call.forward(stray), errors.WrongCluster, errors.WrongCluster),
            (constant(Reply(200, {"dunlin-cluster": id_of(stray)})), errors.WrongCluster, errors.WrongCluster),
            (constant(Reply(200)), errors.Misdirected, errors.OutcomeUnknown),
            (constant(Reply(204)), errors.Misdirected, errors.OutcomeUnknown),
            (constant(Reply(404)), errors.Misdirected, errors.OutcomeUnknown),
            (constant(Reply(307, {"location": cluster.urls[0] + "/kv/k"})), errors.Misdirected, errors.Misdirected),
            (constant(Reply(503, {}, b'{"code": "overloaded"}')), errors.OutcomeUnknown, errors.OutcomeUnknown),
            (add_prefix, errors.Misdirected, errors.Misdirected),
        ]:
            assert_all_fail(db, read_error, write_error)


@pytest.mark.parametrize("path", ["/v1", "/kv", "/ui"])
def test_url_with_a_wrong_path_is_refused(connect: Any, cluster: Cluster, path: str) -> None:
    assert_all_fail(connect(cluster.urls[0] + path, options=ONCE), errors.Misdirected, errors.Misdirected)


@pytest.mark.parametrize("has_length", [True, False])
def test_truncated_body_is_not_a_value(connect: Any, cluster: Cluster, key: str, has_length: bool) -> None:
    def truncate(call: Call) -> Reply:
        reply = call.forward(cluster.urls[0])
        if not has_length:
            del reply.headers["content-length"]
        return Reply(reply.status, reply.headers, reply.body[:-1])

    connect(cluster.urls).put(key, "1000")
    with proxy(truncate) as front, pytest.raises(errors.OutcomeUnknown):
        connect(front.url, options=ONCE).get(key)


def test_key_that_a_proxy_would_normalize_is_refused(connect: Any, cluster: Cluster, key: str) -> None:
    def normalize(call: Call) -> Reply:
        call.path = posixpath.normpath(unquote(call.path))
        return call.forward(cluster.urls[0])

    with proxy(normalize) as front:
        db = connect(front.url, options=ONCE)
        db.put(key, "value")
        for alias in ("/" + key, "other/../" + key, key.replace("/", "//")):
            with pytest.raises(errors.Misdirected, match="normalize"):
                db.get(alias)


def test_dunlin_problem_from_a_proxy_is_retried(connect: Any, cluster: Cluster, key: str) -> None:
    refusals = [Reply(503, {}, b'{"type": "urn:dunlin:problem:not_ready", "code": "not_ready"}')] * 2

    def refuse_writes(call: Call) -> Reply:
        return refusals.pop() if refusals and call.method == "PUT" else call.forward(cluster.urls[0])

    with proxy(refuse_writes) as front:
        with pytest.raises(errors.Unavailable):
            connect(front.url, options=ONCE).put(key, "value")
        connect(front.url).put(key, "value")
    assert not refusals
