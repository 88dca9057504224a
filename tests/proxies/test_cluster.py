"""Both proxies in front of one cluster of three nodes."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event
from urllib.parse import unquote

import pytest
from dev_cluster import Cluster, dev_cluster, wait_until
from playwright.sync_api import Browser

from proxies import NAMES, Proxy, running_proxy

# The delay between the rounds of a client, which keeps the load light.
PAUSE_SECONDS = 0.1

# Over HTTP/1.1, a browser would open only six of them.
START_WATCHES = """(prefix) => {
    window.watches = Array.from({ length: 8 }, () => {
        const watch = { source: new EventSource(`/watch?prefix=${prefix}`), keys: new Set(), opened: 0 };
        watch.source.addEventListener("open", () => watch.opened++);
        watch.source.addEventListener("put", ({ data }) => watch.keys.add(JSON.parse(data).key));
        watch.source.addEventListener("reset", () => watch.keys.clear());
        return watch;
    });
}"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with dev_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def proxies(cluster: Cluster) -> Iterator[dict[str, Proxy]]:
    with ExitStack() as cleanup:
        yield {name: cleanup.enter_context(running_proxy(name, cluster.urls)) for name in NAMES}


@pytest.fixture(params=NAMES)
def proxy(request: pytest.FixtureRequest, proxies: dict[str, Proxy]) -> Proxy:
    return proxies[request.param]


def test_key_paths_are_not_normalized(proxy: Proxy) -> None:
    prefix = f"paths-{proxy.name}/"
    paths = [prefix + path for path in ["a//b", "a/../b", "./b/", "a%2Fc", "a%252Fc", "%3F%20+", "../../event_source"]]
    for path in paths:
        proxy.succeed("PUT", f"/kv/{path}", "v")
    items = json.loads(proxy.succeed("GET", f"/kv?prefix={prefix}").body)["items"]
    assert [item["key"] for item in items] == sorted(map(unquote, paths))


def test_host_keeps_its_port(proxy: Proxy, browser: Browser) -> None:
    with proxy.open_page(browser) as page:
        assert page.evaluate("async () => (await fetch('/kv', { method: 'POST', body: 'v' })).status") == 201
    assert proxy.send("POST", "/kv", "v", {"Origin": "https://127.0.0.1"}).status == 403


def test_large_headers_and_values_pass(proxy: Proxy) -> None:
    path = f"/kv/{proxy.name}" + "%FF" * 1000
    metadata = {f"Dunlin-Meta-a_b.{number}": "m" * 60 for number in range(60)}
    chunks = [os.urandom(1 << 20), b"end"]
    proxy.succeed("PUT", path, chunks, {**metadata, "Cookie": "c" * 22_000})
    response = proxy.succeed("GET", path)
    assert response.body == b"".join(chunks)
    assert {name: response.headers[name] for name in metadata} == metadata


def test_longest_history_cursors_reach_a_node(proxy: Proxy) -> None:
    in_url = proxy.send("GET", "/changes?cursor=" + "A" * (24 << 10))
    in_body = proxy.send("POST", "/changes", json.dumps({"cursor": "A" * 440_000}))
    assert [json.loads(response.body)["parameter"] for response in (in_url, in_body)] == ["cursor", "cursor"]


def test_node_of_another_cluster_gets_no_requests(proxy: Proxy, cluster: Cluster) -> None:
    cluster_id = proxy.succeed("PUT", "/kv/present", "v").headers["Dunlin-Cluster"]
    with (
        dev_cluster("--nodes", "1", "--consistency", "eventual") as other,
        running_proxy(proxy.name, [*other.urls, *cluster.urls[1:]], cluster_id) as mixed,
    ):
        # A new HAProxy uses all nodes until their first check.
        wait_until(lambda: all(mixed.send("GET", "/kv/present").status == 200 for _ in range(9)))


def run_client(proxy: Proxy, done: Event) -> int:
    """Sends each kind of request in rounds, and returns their number. The counter shows a repeated write."""
    counter = f"strong/{proxy.name}"
    rounds = 0
    while not done.wait(PAUSE_SECONDS):
        key = f"/kv/watched-{proxy.name}/{rounds}?sloppy=false"
        proxy.succeed("PUT", key, "v", {"If-None-Match": "*"})
        assert proxy.succeed("GET", key).body == b"v"
        proxy.succeed("POST", "/txn", json.dumps({"then": [{"op": "increment", "key": counter, "by": 1}]}))

        transaction = json.loads(proxy.succeed("POST", "/transactions").body)["id"]
        inside = {"Dunlin-Transaction": transaction}
        count = int(proxy.succeed("GET", f"/kv/{counter}", headers=inside).body)
        assert count == 2 * rounds + 1
        proxy.succeed("PUT", f"/kv/{counter}", str(count + 1), inside)
        proxy.succeed("POST", f"/transactions/{transaction}/commit")
        rounds += 1
    return rounds


def run_long_polls(proxy: Proxy, done: Event) -> None:
    path = f"/kv/polled-{proxy.name}"
    proxy.succeed("PUT", path, "v")
    while not done.is_set():
        response = proxy.send("GET", path + "?wait=3s", headers={"If-None-Match": "*"})
        assert response.status == 304, response.body


def test_rolling_restart_fails_no_request_and_ends_no_watch(
    cluster: Cluster, proxies: dict[str, Proxy], browser: Browser
) -> None:
    strong = json.dumps({"consistency": "strong"})
    wait_until(lambda: proxies["nginx"].send("PUT", "/admin/namespaces/strong/", strong).status < 300)
    pages = {name: proxy.open_page(browser) for name, proxy in proxies.items()}
    for name, page in pages.items():
        page.evaluate(START_WATCHES, f"watched-{name}/")
        page.wait_for_function("() => watches.every((watch) => watch.opened)")

    done = Event()
    with ThreadPoolExecutor() as threads:
        clients = {name: threads.submit(run_client, proxy, done) for name, proxy in proxies.items()}
        polls = [threads.submit(run_long_polls, proxy, done) for proxy in proxies.values()]
        try:
            for node in cluster.nodes:
                cluster.drain(node)
                cluster.start(node)
        finally:
            done.set()

    for poll in polls:
        poll.result()
    for name, page in pages.items():
        rounds = clients[name].result()
        assert rounds > len(cluster.nodes)
        assert page.evaluate("watches.filter((watch) => watch.source.readyState == EventSource.CLOSED).length") == 0
        is_complete = "(keys) => watches.every((watch) => watch.opened > 1 && watch.keys.size == keys)"
        page.wait_for_function(is_complete, arg=rounds)
        page.close()
