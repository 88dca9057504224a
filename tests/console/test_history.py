"""The history of a key, and its setting."""

from __future__ import annotations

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
