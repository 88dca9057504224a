"""Both proxies wait for a revocation that has to outlast the lease of a failed node."""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from dev_cluster import binary, dev_cluster

from proxies import NAMES, running_proxy


def create_token(url: str, *options: str) -> str:
    command = [binary(), "token", "create", "--role", "admin", "--url", url, *options]
    return subprocess.check_output(command, text=True).strip()


def test_revocation_returns_while_a_node_is_down() -> None:
    with dev_cluster() as cluster, ExitStack() as cleanup:
        root = create_token(cluster.urls[0])
        path = "/admin/tokens/" + create_token(cluster.urls[0], "--token", root).split("_")[1]
        cluster.kill("node3")
        proxies = [cleanup.enter_context(running_proxy(name, cluster.urls)) for name in NAMES]
        headers = {"Authorization": f"Bearer {root}"}
        with ThreadPoolExecutor() as pool:
            responses = pool.map(lambda proxy: proxy.send("DELETE", path, None, headers), proxies)
            assert [response.status for response in responses] == [204, 204]
