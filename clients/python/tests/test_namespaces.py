"""Tests the administration of namespaces, and how the clients tell strong keys."""

import pytest
from dev_cluster import dev_cluster
from proxy import Reply, proxy

from dunlin import Client, errors


def test_namespace_is_set_listed_and_deleted(connect):
    with dev_cluster("--nodes", "1") as cluster:
        db = connect(cluster.urls)
        db.set_namespace("bänk /", consistency="strong", ttl_ms=60_000)
        assert db.increment("bänk /a") == 1
        db.set_namespace("bänk /", ttl_ms=None)
        assert db.namespaces()["bänk /"] == {"consistency": "strong"}
        db.delete("bänk /a")
        db.delete_namespace("bänk /")
        assert "bänk /" not in db.namespaces()
        with pytest.raises(errors.InvalidRequest):
            db.set_namespace("logs/*", ttl_ms=1000)
        with pytest.raises(ValueError, match="all keys"):
            db.set_namespace("", ttl_ms=1000)


def test_only_strong_keys_get_an_idempotency_key_however_they_are_spelled(connect, cluster, key):
    keyed = []

    def record(call):
        if call.method == "PUT":
            keyed.append("idempotency-key" in call.headers)
        return call.forward(cluster.urls[0])

    with proxy(record) as front, Client(cluster.urls) as admin:
        db = connect(front.url)
        db.put(f"{key}/1é a", "")
        db.set_namespace(f"{key}/1é b", consistency="strong")
        db.put(f"{key}/1é b", "")
        admin.set_namespace(f"{key}/2", consistency="strong")
        # The response to the first of these writes contradicts the client's list.
        for name in "223":
            db.put(f"{key}/{name}", "")
    assert keyed[:2] + keyed[3:] == [False, True, True, False]


def test_strong_key_needs_no_error_text(connect, cluster, key):
    def reword(call):
        reply = call.forward(cluster.urls[0])
        return Reply(reply.status, reply.headers, reply.body.replace(b"strong key", b"x" * len("strong key")))

    with proxy(reword) as front:
        db = connect(front.url).with_options(r=2, w=2)
        assert db.put("strong/" + key, "").revision == db.get("strong/" + key).revision


def test_writes_pass_a_proxy_that_withholds_the_namespaces(connect, cluster, key):
    with proxy(lambda call: Reply(404) if "/cluster" in call.path else call.forward(cluster.urls[0])) as front:
        assert connect(front.url).put(key, "").created
