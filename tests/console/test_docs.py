"""The API reference at /docs."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from harness import Cluster

MAX_SCROLLS = 100


def test_requests_stay_inside_the_path_prefix_of_a_proxy(page: Page, cluster: Cluster) -> None:
    outside = f"{cluster.url}/db"
    page.route(f"{outside}/**", lambda route: route.fallback(url=route.request.url.replace(outside, cluster.url)))
    page.goto(f"{outside}/docs")
    expect(page.locator(".opblock-summary-path").first).to_have_attribute("data-path", "/kv/{key}")
    liveness = page.locator(".opblock-get .opblock-summary-path[data-path='/livez']")
    # The page renders only the operations near the viewport.
    for _ in range(MAX_SCROLLS):
        if liveness.count():
            break
        page.mouse.wheel(0, 500)
        page.wait_for_timeout(150)
    liveness.click()
    page.get_by_role("button", name="Execute").click()
    expect(page.locator(".request-url pre")).to_have_text(f"{outside}/livez")
    expect(page.locator(".live-responses-table tbody .response-col_status")).to_have_text("200")


def test_section_of_keys_has_no_admin_operations(cluster: Cluster) -> None:
    paths = cluster.request("GET", "/openapi.json").json()["paths"]
    in_section = {path for path, item in paths.items() if any("kv" in each["tags"] for each in item.values())}
    assert "/kv/{key}" in in_section
    assert [path for path in in_section if path.startswith("/admin/")] == []
