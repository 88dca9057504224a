"""Signing in, permissions, users and tokens."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from harness import SINGLE_NODE, Cluster, Console, running_cluster


def test_read_only_user_sees_its_prefix_and_no_controls_that_write(console: Console, cluster: Cluster) -> None:
    page = console.page
    cluster.put("public/notice", "open at nine")
    cluster.put("private/salary", "secret amount")
    cluster.add_user("reader", {"role": "read", "prefix": "public/"})
    console.sign_in("reader", "wrong password")
    expect(page.get_by_role("alert")).to_be_visible()
    console.sign_in("reader")
    pages = page.get_by_role("navigation", name="Pages").get_by_role("link")
    expect(pages).to_have_text(["Overview", "Keys", "Transactions", "API reference"])

    pages.get_by_text("Keys").click()
    entries = console.region("Key list").get_by_role("listitem")
    expect(entries).to_have_text(["public/"])
    entries.click()
    page.get_by_role("link", name="notice").click()
    expect(console.region("Key")).to_contain_text("open at nine")
    expect(console.button("Download")).to_be_visible()
    for name in ("New key", "Upload", "Edit", "Delete", "Delete prefix"):
        expect(console.button(name)).to_have_count(0)

    console.open("overview")
    page.get_by_role("link", name="node2").click()
    expect(page.get_by_role("main")).to_contain_text("Measurements and events need a grant without a prefix.")

    console.open("keys", key="private/salary")
    expect(console.region("Key").get_by_role("alert")).to_contain_text("does not have the read role")
    expect(console.button("Retry")).to_have_count(0)
    console.open("access")
    expect(page.get_by_role("main")).to_contain_text("This page needs the admin role.")
    assert cluster.request("DELETE", "/admin/users/reader").status == 204
    expect(console.button("Sign in")).to_be_visible()
    assert page.evaluate("sessionStorage.length") == 0


def test_first_user_turns_authentication_on_and_creates_a_token(page: Page) -> None:
    with running_cluster(*SINGLE_NODE) as cluster:
        console = Console(page, cluster.url)
        console.open("access")
        expect(page.get_by_text("Authentication is off.")).to_be_visible()
        console.button("New user").click()
        console.dialog.get_by_label("Name").fill("first")
        console.dialog.get_by_label("Password").fill("long enough")
        console.submit("Save")
        expect(console.row("Users", "first")).to_contain_text("(you)")

        console.button("New token").click()
        console.dialog.get_by_label("Role", exact=True).select_option("write")
        console.dialog.get_by_label("Key prefix").fill("100% ü/")
        console.button("Create").click()
        token = console.dialog.get_by_label("Token").input_value()
        console.submit("Close")
        caller = cluster.request("GET", "/whoami", headers={"Authorization": f"Bearer {token}"}).json()
        assert caller["grants"] == [{"role": "write", "prefix": "100%25%20%C3%BC/"}]

        console.button("Sign out").click()
        console.button("Token").click()
        page.get_by_label("Token").fill(token)
        console.button("Sign in").click()
        expect(page.get_by_role("complementary")).to_contain_text(caller["name"])
        expect(console.region("Health")).to_contain_text("The only node is up")
    expect(page.get_by_role("alert")).to_contain_text("Lost contact with node1.")
