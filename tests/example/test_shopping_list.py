"""Tests the example application in Chromium. DUNLIN_BINARY and CHROMIUM select the programs."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import pytest
from dev_cluster import TIMEOUT_SECONDS
from playwright.sync_api import Browser, Locator, Page, Route, expect, sync_playwright

from network import Network

RUN = Path(__file__).parents[2] / "docs/examples/shopping-list/run.py"

expect.set_options(timeout=TIMEOUT_SECONDS * 1000)


class Visitor:
    def __init__(self, page: Page) -> None:
        self.page = page

    def url_on(self, node: str) -> str:
        return self.page.get_by_role("link", name=node).evaluate("link => link.href")

    def add(self, *names: str) -> None:
        for name in names:
            self.page.get_by_label("New item").fill(name)
            self.page.keyboard.press("Enter")

    def edit(self, field: str, text: str) -> None:
        self.page.get_by_label(field).fill(text)
        self.page.get_by_label(field).blur()

    def click(self, name: str, button: str) -> None:
        self.page.locator("li", has_text=name).get_by_label(button).click()

    def checkbox(self, name: str) -> Locator:
        return self.page.get_by_role("checkbox", name=name)

    def sees(self, **quantities: int) -> None:
        """Waits until the page has exactly these items."""
        rows = [re.compile(rf"^\s*{name}\W+{quantity}\W+$") for name, quantity in sorted(quantities.items())]
        expect(self.page.locator("li")).to_have_text(rows)
        expect(self.page.locator("#error")).to_be_empty()


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    with ExitStack() as cleanup:
        yield Network(cleanup)


@pytest.fixture(scope="module")
def url(network: Network) -> Iterator[str]:
    with TemporaryDirectory() as data:
        network.create_cluster(Path(data))
        with subprocess.Popen([RUN, "--port", "0", "--data", data], stdout=subprocess.PIPE, text=True) as example:
            try:
                ready = example.stdout.readline()
                assert ready, "the example failed; see its standard error"
                yield ready.split()[-1]
            finally:
                example.terminate()
        assert example.returncode == 0


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=os.environ["CHROMIUM"])


@pytest.fixture
def visit(browser: Browser) -> Iterator[Callable[[str], Visitor]]:
    """Opens pages, and fails the test on an uncaught exception in one."""
    exceptions = []
    with browser.new_context(viewport={"width": 440, "height": 480}) as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        context.clock.install()

        def open_page(url: str) -> Visitor:
            page = context.new_page()
            page.on("pageerror", lambda error: exceptions.append(error.stack))
            page.goto(url)
            expect(page.get_by_role("status")).to_have_text("Live")
            return Visitor(page)

        yield open_page
    assert exceptions == []


def test_token_gives_access_to_only_one_list(url: str) -> None:
    with httpx.Client(base_url=url, trust_env=False, timeout=TIMEOUT_SECONDS) as http:
        own = http.post("/lists").json()["id"]
        other = http.post("/lists").json()["id"]
        access = http.post(f"/lists/{own}/tokens").json()
        lists = f"{access['nodes'][0]}/kv/lists"
        token = {"access_token": access["token"]}
        assert http.get(f"{lists}/{own}/details", params={**token, "r": "quorum"}).status_code == 200
        assert http.get(f"{lists}/{other}/details", params=token).status_code == 403
        assert http.get(f"{lists}/{own}/details").status_code == 401


def test_page_renews_its_token_and_resumes_after_a_refusal(url: str, visit: Callable[[str], Visitor]) -> None:
    ada = visit(url)
    bob = visit(ada.url_on("Node 2"))
    ada.add("milk", "tea")
    bob.sees(milk=1, tea=1)

    bob.page.route("**/tokens", lambda route: route.fulfill(json={**route.fetch().json(), "token": "invalid"}))
    bob.page.clock.fast_forward("06:00")
    expect(bob.page.get_by_role("status")).to_have_text("Connecting")
    ada.click("tea", "Remove")
    ada.sees(milk=1)

    bob.page.unroute_all(behavior="wait")
    # Only a watch that resumes from its cursor reports the delete.
    bob.sees(milk=1)
    expect(bob.page.get_by_role("status")).to_have_text("Live")
    bob.click("milk", "More")
    ada.sees(milk=2)


def test_page_uses_majorities_in_a_healthy_cluster(url: str, visit: Callable[[str], Visitor]) -> None:
    ada = visit(url)
    requested = []
    ada.page.on("request", lambda request: requested.append(httpx.URL(request.url)))
    ada.add("milk", "milk")
    ada.sees(milk=2)
    ada.click("milk", "Remove")
    ada.add("milk", "tea")
    ada.sees(milk=1, tea=1)
    queries = {request.query for request in requested if request.path == "/batch"}
    assert queries == {b"r=quorum&w=quorum&timeout=2000ms"}


def test_increment_is_not_repeated_after_a_lost_response(url: str, visit: Callable[[str], Visitor]) -> None:
    ada = visit(url)
    bob = visit(ada.url_on("Node 2"))

    def lose_response(route: Route) -> None:
        if "increment" not in (route.request.post_data or ""):
            route.continue_()
            return
        route.fetch()
        route.abort()

    ada.page.route("**/batch?*", lose_response)
    ada.add("milk")
    expect(ada.page.get_by_role("alert")).to_contain_text("may not be saved")
    ada.page.unroute_all(behavior="wait")
    ada.add("tea")
    bob.sees(milk=1, tea=1)


def test_both_sides_of_a_partition_work_and_converge(
    url: str, visit: Callable[[str], Visitor], network: Network
) -> None:
    ada = visit(url)
    bob = visit(ada.url_on("Node 3"))
    ada.edit("Title", "Weekend")
    bob.edit("Note", "The market closes at two")
    ada.add("bread", "bread", "coffee", "coffee", "milk", "milk", "tea")
    for visitor in (ada, bob):
        visitor.sees(bread=2, coffee=2, milk=2, tea=1)
        # A patch needs a majority, so it must finish before the partition.
        expect(visitor.page.get_by_label("Note")).to_have_value("The market closes at two")

    network.isolated = "node3"
    ada.add("apples", "milk")
    ada.click("bread", "Remove")
    ada.click("coffee", "Remove")
    bob.add("apples", "apples", "milk", "milk")
    bob.checkbox("bread").click()
    bob.click("bread", "Fewer")
    bob.click("coffee", "More")
    bob.click("tea", "Remove")
    bob.sees(apples=2, bread=1, coffee=3, milk=4)
    ada.sees(apples=1, milk=3, tea=1)

    late = visit(bob.page.url)
    expect(late.checkbox("bread")).to_be_checked()
    late.edit("Title", "Without a majority")
    expect(late.page.get_by_role("alert")).to_contain_text("may not be saved")
    late.add("lemons")
    bob.sees(apples=2, bread=1, coffee=3, lemons=1, milk=4)

    network.isolated = None
    for visitor in (ada, bob, late):
        visitor.sees(apples=3, coffee=1, lemons=1, milk=5)
        expect(visitor.page.get_by_label("Title")).to_have_value("Weekend")
        expect(visitor.page.get_by_label("Note")).to_have_value("The market closes at two")

    bob.add("bread")
    ada.sees(apples=3, bread=1, coffee=1, lemons=1, milk=5)
    expect(ada.checkbox("bread")).not_to_be_checked()
