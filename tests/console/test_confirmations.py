"""The admin forms show the refusals of the node, and overwrite nothing."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from harness import SINGLE_NODE, Cluster, Console, running_cluster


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


def test_empty_cluster_asks_about_a_blank_prefix_and_about_its_last_user(page: Page) -> None:
    with running_cluster(*SINGLE_NODE) as cluster:
        console = Console(page, cluster.url)
        console.open("namespaces")
        for opener, conflicts in (("New namespace", "newest"), ("Edit", "siblings")):
            before = cluster.request("GET", "/admin/namespaces").json()["namespaces"]
            console.button(opener).click()
            console.dialog.get_by_label("Conflicts").select_option(conflicts)
            console.button("Save", console.dialog).click()
            expect(console.dialog.get_by_role("alert")).to_contain_text("all keys of the cluster")
            assert cluster.request("GET", "/admin/namespaces").json()["namespaces"] == before
            console.submit("Save anyway")
            expect(page.get_by_role("row").filter(has_text="All keys")).to_contain_text(conflicts)

        cluster.add_user("only", {"role": "admin"})
        cluster.add_user("other", {"role": "read"})
        console.sign_in("only")
        expect(console.button("Sign out")).to_be_visible()
        console.open("access")
        console.button("Remove", console.row("Users", "other")).click()
        expect(console.dialog).not_to_contain_text("authentication stays on")
        console.submit("Remove")
        expect(console.row("Users", "other")).to_have_count(0)
        console.button("Remove", console.row("Users", "only")).click()
        expect(console.dialog).to_contain_text("This is the last user, but authentication stays on.")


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
