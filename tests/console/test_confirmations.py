"""The admin forms show the refusals of the node, and overwrite nothing."""

from __future__ import annotations

from playwright.sync_api import expect

from harness import Cluster, Console


def test_history_ends_only_after_its_loss_is_confirmed(admin: Console, cluster: Cluster) -> None:
    admin.open("namespaces")
    row = admin.page.get_by_role("row").filter(has_text="strong/guarded/")
    for opener, action in (("Edit", "Save"), ("Remove", "Remove")):
        assert cluster.request("PUT", "/admin/namespaces/strong/guarded/", {"history_ms": 129_600_000}).status == 200
        cluster.put("strong/guarded/a", "1")
        admin.page.reload()
        admin.button(opener, row).click()
        if opener == "Edit":
            admin.dialog.get_by_label("History").clear()
        admin.button(action, admin.dialog).click()
        expect(admin.dialog.get_by_role("alert")).to_contain_text("would be lost")
        expect(admin.dialog).not_to_contain_text("--force")
        assert cluster.request("GET", "/changes?prefix=strong/guarded/").json()["changes"]
        admin.submit(f"{action} anyway")
        assert cluster.request("GET", "/changes?prefix=strong/guarded/").status == 400


def test_confirmation_for_a_blank_prefix_ends_with_the_next_input(admin: Console, cluster: Cluster) -> None:
    cluster.put("permanent", "1")
    admin.open("namespaces")
    admin.button("New namespace").click()
    admin.dialog.get_by_label("Default TTL").fill("1h")
    admin.button("Save", admin.dialog).click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("all keys of the cluster")
    expect(admin.button("Save anyway")).to_be_visible()
    admin.dialog.get_by_label("Key prefix").fill("hourly/")
    expect(admin.button("Save anyway")).to_have_count(0)
    admin.submit("Save")


def test_forms_keep_what_another_admin_has_created_meanwhile(admin: Console, cluster: Cluster) -> None:
    for page, button, label, path, body in (
        ("namespaces", "New namespace", "Key prefix", "/admin/namespaces", {"compression": "lz4"}),
        ("access", "New user", "Name", "/admin/users", {"grants": [{"role": "metrics"}]}),
    ):
        admin.open(page)
        admin.button(button).click()
        admin.dialog.get_by_label(label, exact=True).first.fill("meanwhile")
        assert cluster.request("PUT", f"{path}/meanwhile", body).status < 300
        admin.button("Save", admin.dialog).click()
        expect(admin.dialog.get_by_role("alert")).to_contain_text("already exists")
        admin.submit("Cancel")
        assert cluster.request("DELETE", f"{path}/meanwhile").status == 204
