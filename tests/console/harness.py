"""A real cluster, and a browser tab with its console."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

from dev_cluster import TIMEOUT_SECONDS, dev_cluster
from dev_cluster import Cluster as DevCluster
from playwright.sync_api import Locator, Page, expect

# Without the default strong namespace, a cluster starts and changes its layout sooner.
SINGLE_NODE = ("--nodes", "1", "--consistency", "eventual")


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


class Cluster:
    """The nodes of `dunlin dev`. Requests go to one of them, with its admin token."""

    def __init__(self, processes: DevCluster, node: str = "node1") -> None:
        self.processes, self.url, self.token = processes, processes.nodes[node], processes.admin_token(node)

    def request(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
        headers = {"Authorization": f"Bearer {self.token}", **(headers or {})}
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body), "application/json"
        with closing(http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    def get(self, key: str | bytes) -> Response:
        return self.request("GET", f"/kv/{quote(key)}")

    def put(self, key: str | bytes, value: Any, headers: dict[str, str] | None = None) -> None:
        response = self.request("PUT", f"/kv/{quote(key)}", value, headers)
        assert response.status in (201, 204), response.body

    def put_siblings(self, key: str, *values: Any) -> None:
        context = self.get(key).headers["Dunlin-Context"]
        for value in values:
            self.put(key, value, {"Dunlin-Context": context})

    def add_user(self, name: str, *grants: dict[str, str]) -> None:
        response = self.request("PUT", f"/admin/users/{name}", {"password": password_of(name), "grants": grants})
        assert response.status == 204, response.body


def password_of(name: str) -> str:
    return f"pässword of {name}"


@contextmanager
def running_cluster(*options: str) -> Iterator[Cluster]:
    with dev_cluster(*options) as processes:
        yield Cluster(processes)


class Console:
    """Finds controls by their role and label, as a screen reader would."""

    def __init__(self, page: Page, url: str) -> None:
        self.page, self.url = page, url
        self.dialog = page.get_by_role("dialog")

    def open(self, name: str, **parameters: str | bytes) -> None:
        self.page.goto(f"{self.url}/ui/#/{name}?{urlencode(parameters, quote_via=quote)}")

    def sign_in(self, name: str, password: str | None = None) -> None:
        self.page.get_by_label("User name").fill(name)
        self.page.get_by_label("Password").fill(password or password_of(name))
        self.page.keyboard.press("Enter")

    def region(self, name: str) -> Locator:
        return self.page.get_by_role("region", name=name, exact=True)

    def row(self, region: str, text: str) -> Locator:
        return self.region(region).get_by_role("row").filter(has_text=text)

    def button(self, name: str, within: Locator | None = None) -> Locator:
        return (within or self.page).get_by_role("button", name=name, exact=True)

    def submit(self, action: str) -> None:
        """Submits the open dialog, and waits until that has succeeded."""
        self.button(action, self.dialog).click()
        expect(self.dialog).to_have_count(0)
