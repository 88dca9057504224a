"""The web console behind nginx, with HTTPS."""

from __future__ import annotations

import json
from base64 import b64encode

from dev_cluster import TIMEOUT_SECONDS, dev_cluster
from playwright.sync_api import Browser, expect

from proxies import running_proxy

expect.set_options(timeout=TIMEOUT_SECONDS * 1000)


def test_user_signs_in_uploads_a_file_and_sees_changes(browser: Browser) -> None:
    content = b"line\n" * 250_000
    with (
        dev_cluster("--consistency", "eventual") as cluster,
        running_proxy("nginx", cluster.urls) as proxy,
        proxy.open_page(browser) as page,
    ):
        user = {"password": "long enough", "grants": [{"role": "admin"}]}
        proxy.succeed("PUT", "/admin/users/ada", json.dumps(user))
        admin = {"Authorization": f"Basic {b64encode(b'ada:long enough').decode()}"}
        page.goto(proxy.url)
        page.get_by_label("User name").fill("ada")
        page.get_by_label("Password").fill("long enough")
        page.keyboard.press("Enter")
        page.get_by_role("link", name="Keys", exact=True).click()

        page.get_by_role("button", name="Upload").click()
        page.get_by_role("dialog").get_by_label("File").set_input_files(
            {"name": "large.txt", "mimeType": "text/plain", "buffer": content}
        )
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_role("heading", name="large.txt")).to_be_visible()
        assert proxy.succeed("GET", "/kv/large.txt", headers=admin).body == content

        expect(page.get_by_role("button", name="Live")).to_be_visible()
        proxy.succeed("PUT", "/kv/announced", "v", admin)
        expect(page.get_by_role("link", name="announced")).to_be_visible()
