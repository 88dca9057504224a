"""The history of a key, and its setting."""

from __future__ import annotations

import re

from playwright.sync_api import expect

from harness import Cluster, Console


def test_history_is_turned_on_in_the_form_and_follows_a_key(admin: Console, cluster: Cluster) -> None:
    admin.open("namespaces")
    admin.button("New namespace").click()
    admin.dialog.get_by_label("Key prefix").fill("audited/")
    admin.dialog.get_by_label("Consistency").select_option("strong")
    admin.dialog.get_by_label("History").fill("36h")
    admin.submit("Save")
    expect(admin.page.get_by_role("row").filter(has_text="audited/")).to_contain_text("36h")

    markup = "<img src=x onerror=alert(1)>"
    cluster.put("audited/a", markup + "." * 200 + "end")
    cluster.put("audited/ab", "another key")
    admin.open("keys", prefix="audited/", key="audited/a")
    changes = admin.region("History").get_by_role("listitem")
    expect(changes).to_contain_text([markup])
    changes.get_by_text(markup).click()
    expect(changes).to_contain_text(["...end"])

    admin.button("Delete", admin.region("Key")).click()
    admin.submit("Delete")
    admin.open("keys", prefix="audited/", key="audited/a")
    expect(changes).to_have_count(2)
    expect(changes.first).to_contain_text("delete")
    expect(changes.first).to_contain_text("user root")
    cluster.put("audited/a", bytes((1 << 20) + 1))
    expect(changes).to_contain_text(["does not keep this value of 1.0 MiB", "delete", markup])

    cluster.put("strong/unaudited", "1")
    with admin.page.expect_response(lambda response: "/changes?" in response.url and response.status == 400):
        admin.open("keys", prefix="strong/", key="strong/unaudited")
    expect(admin.region("Replicas")).to_contain_text("Up")
    expect(admin.region("History")).to_have_count(0)


def test_history_of_a_prefix_leads_to_a_deleted_key(admin: Console, cluster: Cluster) -> None:
    settings = {"consistency": "strong", "history_ms": 3_600_000}
    assert cluster.request("PUT", "/admin/namespaces/strong/orders/", settings).status < 300
    cluster.put("strong/orders/1", "placed")
    cluster.request("DELETE", "/kv/strong/orders/1")
    changes = admin.region("History").get_by_role("listitem")
    admin.open("keys", prefix="strong/")
    admin.button("History").click()
    expect(admin.region("History")).to_contain_text("This prefix has no history")

    admin.open("keys", prefix="strong/orders/")
    expect(admin.button("Live")).to_be_visible()
    admin.button("History").click()
    expect(changes).to_contain_text(["delete", "placed"])
    cluster.put("strong/orders/2", "paid")
    expect(changes).to_contain_text(["paid", "delete", "placed"])
    changes.get_by_role("link", name="strong/orders/1").first.click()
    expect(admin.region("Key")).to_contain_text("This key has no value")
    expect(changes).to_have_count(2)

    admin.page.get_by_label("Key prefix").fill("strong/orders/1")
    admin.page.keyboard.press("Enter")
    admin.page.get_by_role("link", name="Open this prefix as a key").click()
    expect(changes).to_contain_text(["delete", "placed"])


def test_history_shows_touches_expiry_times_and_the_value_before_it(admin: Console, cluster: Cluster) -> None:
    key = "strong/leases/a"
    cluster.put(key, "before the history")
    settings = {"consistency": "strong", "history_ms": 3_600_000}
    assert cluster.request("PUT", "/admin/namespaces/strong/leases/", settings).status < 300
    cluster.put(key, "leased", {"Dunlin-TTL": "1h"})
    put, touch = {"op": "put", "key": key, "value": "leased"}, {"op": "touch", "key": key}
    for ops in ([touch | {"ttl": "7d"}], [touch | {"ttl": "none"}], [put], [put, touch | {"ttl": "1h"}]):
        assert cluster.request("POST", "/txn", {"then": ops}).json()["succeeded"]
    recorded = cluster.request("GET", f"/changes?key={key}").json()["changes"]
    assert [change.get("touched") for change in recorded] == [None, True, True, None, None]

    admin.open("keys", key=key)
    expiry = r"Expires \d+ \w+ \d{4}, [\d:]+\."
    rows = [
        rf"^put.*leased{expiry}$",
        r"^put.*leased$",
        r"^touch.*\dOnly the expiry changed\. Never expires\.$",
        rf"^touch.*\dOnly the expiry changed\. {expiry}$",
        rf"^put.*leased{expiry}Value beforebefore the history$",
    ]
    expect(admin.region("History").get_by_role("listitem")).to_have_text([re.compile(row) for row in rows])
