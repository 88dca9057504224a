"""Features that depend on formats. Each function uses one through node 0, and checks its result."""

import httpx

from dataset import bearer
from nodes import NEW, Cluster, Refused


def send(cluster: Cluster, method: str, path: str, **options) -> httpx.Response:
    response = cluster.request(method, path, **options)
    if response.is_client_error:
        raise Refused(response.text)
    assert response.is_success, response.text
    return response


def keys(page: httpx.Response) -> list[str]:
    return [item["key"] for item in page.json()["items"]]


def keep_ttl(cluster: Cluster) -> None:
    with cluster.client() as db:
        written = db.put("ttl", "before", ttl=3600)
        send(cluster, "PUT", "/kv/ttl?ttl=keep", content="after")
        assert db.get("ttl").only.expires_at == written.expires_at


def stored_headers(cluster: Cluster) -> None:
    send(cluster, "PUT", "/kv/headers", content="hei", headers={"Content-Language": "no"})
    assert send(cluster, "GET", "/kv/headers").headers["Content-Language"] == "no"


def stored_headers_in_transaction(cluster: Cluster) -> None:
    put = {"op": "put", "key": "strong/headers", "value": "hei", "headers": {"content-language": "no"}}
    send(cluster, "POST", "/txn", json={"then": [put]})
    assert send(cluster, "GET", "/kv/strong/headers").headers["Content-Language"] == "no"


def partition_keys(cluster: Cluster) -> None:
    cluster.run(NEW, "namespace set chat/ --partition-segments 1")
    with cluster.client() as db:
        db.put("chat/room/1", "hello")
        assert [entry.text for entry in db.entries("chat/room/")] == ["hello"]


def reverse(cluster: Cluster) -> None:
    ascending = keys(send(cluster, "GET", "/kv?prefix=indexed/"))
    assert keys(send(cluster, "GET", "/kv?prefix=indexed/&reverse=true")) == ascending[::-1]


def order_by(cluster: Cluster) -> None:
    ordered = keys(send(cluster, "POST", "/query", json={"prefix": "indexed/", "order_by": "/city"}))
    with cluster.client() as db:
        entries = sorted(db.entries("indexed/"), key=lambda entry: entry.json()["city"])
    assert ordered == [entry.key for entry in entries]


def counters(cluster: Cluster) -> None:
    cluster.run(NEW, "namespace set likes/ --type counter")
    with cluster.client() as db:
        db.increment("likes/page", 2)
        db.increment("likes/page", 3)
        assert db.get("likes/page").text == "5"


def removed_schema(cluster: Cluster) -> None:
    cluster.run(NEW, "namespace set mistake/ --type counter")
    cluster.run(NEW, "namespace remove mistake/")
    send(cluster, "PUT", "/kv/mistake/key", content="text")


def confirmed_token(cluster: Cluster) -> None:
    headers = bearer(cluster.run(NEW, "token create --role read"))
    for node in cluster.processes:
        assert cluster.request("GET", "/kv?prefix=none/", node, headers=headers).is_success


def patch(cluster: Cluster, path: str = "/kv/patched") -> None:
    send(cluster, "PUT", path, json={"a": 1})
    send(cluster, "PATCH", path, json={"b": 2}, headers={"Content-Type": "application/merge-patch+json"})
    assert send(cluster, "GET", path).json() == {"a": 1, "b": 2}


def strong_patch(cluster: Cluster) -> None:
    patch(cluster, "/kv/strong/patched")


def scoped_tokens(cluster: Cluster) -> None:
    headers = bearer(cluster.run(NEW, "token scoped --role write:cart/ --expires 10m"))
    send(cluster, "PUT", "/kv/cart/milk", content="2", headers=headers)
    assert cluster.request("GET", "/kv/other", headers=headers).status_code == 403


def token_for_one_key(cluster: Cluster) -> None:
    headers = bearer(cluster.run(NEW, "token scoped --role write --key invoice/1"))
    send(cluster, "PUT", "/kv/invoice/1", content="2", headers=headers)
    assert cluster.request("GET", "/kv/invoice/10", headers=headers).status_code == 403


def idempotency_key(cluster: Cluster) -> None:
    for _ in range(2):
        assert send(cluster, "PUT", "/kv/strong/once", content="1", headers={"Idempotency-Key": "a"}).status_code == 201


def disable_authentication(cluster: Cluster) -> None:
    cluster.run(NEW, "auth disable")
    for url in cluster.urls:
        assert httpx.get(url + "/kv", trust_env=False).is_success


def eventual_increment(cluster: Cluster) -> None:
    increment = {"then": [{"op": "increment", "key": "visits", "by": 2}]}
    for _ in range(2):
        send(cluster, "POST", "/txn", json=increment, headers={"Idempotency-Key": "visits"})
    assert send(cluster, "GET", "/kv/visits").text == "2"


def conversion(cluster: Cluster) -> None:
    send(cluster, "PUT", "/kv/converted/key", content="kept")
    send(cluster, "PUT", "/admin/namespaces/converted/", json={"consistency": "strong"})
    response = send(cluster, "GET", "/kv/converted/key")
    assert (response.text, response.headers["Dunlin-Consistency"]) == ("kept", "strong")


def field_increment(cluster: Cluster) -> None:
    send(cluster, "POST", "/txn", json={"then": [{"op": "increment", "key": "strong/stock", "field": "/left"}]})
    assert send(cluster, "GET", "/kv/strong/stock").json() == {"left": 1}


def field_comparison(cluster: Cluster) -> None:
    send(cluster, "PUT", "/kv/strong/compared", json={"left": 1})
    comparison = {"key": "strong/compared", "where": [{"field": "/left", "ge": 1}]}
    assert send(cluster, "POST", "/txn", json={"if": [comparison]}).json()["succeeded"]


def token_with_a_subject(cluster: Cluster) -> None:
    headers = bearer(cluster.run(NEW, "token scoped --role write:room/ --subject ada"))
    send(cluster, "PUT", "/kv/room/vote", content="1", headers=headers)


# These are refused until the cluster has the newest version.
NEW_FEATURES = [token_with_a_subject]

# These work between nodes of both binaries.
SHARED_FEATURES = [
    keep_ttl,
    stored_headers,
    stored_headers_in_transaction,
    reverse,
    order_by,
    confirmed_token,
    patch,
    strong_patch,
    scoped_tokens,
    partition_keys,
    counters,
    removed_schema,
    token_for_one_key,
    idempotency_key,
    eventual_increment,
    conversion,
    field_increment,
    field_comparison,
]
