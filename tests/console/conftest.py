"""Tests the web console in Chromium. DUNLIN_BINARY and CHROMIUM select the programs."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

from harness import TIMEOUT_SECONDS, Cluster, Console, running_cluster

expect.set_options(timeout=TIMEOUT_SECONDS * 1000)


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=os.environ["CHROMIUM"])


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """Three nodes that require authentication. Each test uses its own keys."""
    with running_cluster() as cluster:
        cluster.add_user("root", {"role": "admin"})
        yield cluster


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """Fails the test on an exception, a violation of the security policy, an alert, or a request to another host."""
    problems: list[str] = []
    # Without a GPU, drawing animations takes CPU time from the nodes.
    with browser.new_context(reduced_motion="reduce") as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page = context.new_page()
        page.on("pageerror", lambda error: problems.append(error.stack))
        page.on("dialog", lambda dialog: (problems.append(f"alert: {dialog.message}"), dialog.dismiss()))
        # Chromium logs every error status, including the expected ones.
        page.on("console", lambda log: log.text.startswith("Failed to load resource") or problems.append(log.text))
        page.on("request", lambda request: "://127.0.0.1:" in request.url or problems.append(request.url))
        yield page
    assert problems == []


@pytest.fixture
def console(page: Page, cluster: Cluster) -> Console:
    """The login form, reached from the node's root."""
    page.goto(cluster.url)
    return Console(page, cluster.url)


@pytest.fixture
def admin(console: Console) -> Console:
    console.sign_in("root")
    expect(console.button("Sign out")).to_be_visible()
    return console
