"""The forms and tables of namespaces, users and tokens."""

from __future__ import annotations

from playwright.sync_api import expect

from harness import Cluster, Console


def test_mistyped_prefix_of_a_grant_is_refused(admin: Console, cluster: Cluster) -> None:
    before = cluster.request("GET", "/admin/tokens").json()
    admin.open("access")
    admin.button("New token").click()
    for prefix, reason in (("app/*", "no wildcards"), ("/app/", "Remove the first /"), ("app/ ", "with a space")):
        admin.dialog.get_by_label("Key prefix").fill(prefix)
        admin.button("Create").click()
        expect(admin.dialog.get_by_role("alert")).to_contain_text(reason)
    assert cluster.request("GET", "/admin/tokens").json() == before


def test_user_with_a_literal_star_in_a_grant_can_be_edited(admin: Console, cluster: Cluster) -> None:
    cluster.add_user("starred", {"role": "read", "prefix": "/a%2A"})
    admin.open("access")
    admin.button("Edit", admin.row("Users", "starred")).click()
    admin.dialog.get_by_label("Role", exact=True).select_option("write")
    admin.submit("Save")
    expect(admin.row("Users", "starred")).to_contain_text("write: /a*")


def test_edit_of_a_user_keeps_the_grants_that_it_does_not_touch(admin: Console, cluster: Cluster) -> None:
    prefixes = ("team/", "%20%FF%20", "/a%2A", "%5Cx41", "%0A")
    grants = [{"role": role, "prefix": prefix} for role in ("metrics", "read", "write") for prefix in prefixes]
    cluster.add_user("scoped", {"role": "read", "prefix": "edited/"}, *grants)

    def stored() -> list[dict[str, str]]:
        users = cluster.request("GET", "/admin/users").json()["users"]
        return next(user["grants"] for user in users if user["name"] == "scoped")

    before = stored()
    admin.open("access")
    admin.button("Edit", admin.row("Users", "scoped")).click()
    admin.dialog.get_by_label("Role", exact=True).first.select_option("write")
    admin.submit("Save")
    assert stored() == [{"role": "write", "prefix": "edited/"}, *before[1:]]


def test_form_that_is_saved_unchanged_sends_nothing(admin: Console, cluster: Cluster) -> None:
    cluster.add_user("untouched", {"role": "metrics", "prefix": "team/"})
    indexes = ["/trailing ", "/two\nlines"]
    settings = {"indexes": indexes, "ttl_ms": 90_000_001}
    assert cluster.request("PUT", "/admin/namespaces/untouched/", settings).status < 300
    cluster.put("untouched/a", "one\r\ntwo\r")
    writes = []
    admin.page.on("request", lambda request: request.method in ("GET", "HEAD") or writes.append(request.url))
    row = admin.page.get_by_role("row").filter(has_text="untouched")
    for page, parameters, within in (
        ("keys", {"key": "untouched/a"}, admin.region("Key")),
        ("access", {}, row),
        ("namespaces", {}, row.filter(has_text="untouched/")),
    ):
        admin.open(page, **parameters)
        admin.button("Edit", within).click()
        admin.submit("Save")
    assert writes == []

    admin.button("Edit", row).click()
    admin.dialog.get_by_label("Default TTL").fill("1d")
    admin.submit("Save")
    namespaces = cluster.request("GET", "/admin/namespaces").json()["namespaces"]
    assert {"prefix": "untouched/", "indexes": indexes, "ttl_ms": 86_400_000} in namespaces


def test_errors_use_the_words_of_the_form(admin: Console) -> None:
    admin.open("namespaces")
    admin.button("New namespace").click()
    admin.dialog.get_by_label("Key prefix").fill("refused/")
    for label, text, message in (
        ("Default TTL", "0s", "The TTL must be more than 0 and at most 100 years, or"),
        ("Default TTL", "9999999999999y", "The TTL is too long."),
        ("History", "5ms", "The history must be at least 1 second and at most 100 years."),
        ("Quota in bytes", "9" * 30, "A number is too large."),
        ("Indexes", "city", "Index 1: "),
        ("Partition segments", "99", "Partition segments must be"),
    ):
        admin.dialog.get_by_label(label).fill(text)
        admin.button("Save").click()
        expect(admin.dialog.get_by_role("alert")).to_contain_text(message)
        admin.dialog.get_by_label(label).clear()


def test_buttons_of_a_wide_table_stay_in_view(admin: Console, cluster: Cluster) -> None:
    settings = {"r": "quorum", "w": "quorum", "max_bytes": 10**9, "indexes": ["/address/city"]}
    assert cluster.request("PUT", "/admin/namespaces/customers/europe/", settings).status < 300
    admin.open("namespaces")
    remove = admin.button("Remove", admin.page.get_by_role("row").filter(has_text="customers/europe/"))
    for width in (1280, 900):
        admin.page.set_viewport_size({"width": width, "height": 900})
        expect(remove).to_be_in_viewport(ratio=1)


def test_errors_of_a_write_use_the_words_of_the_form(admin: Console, cluster: Cluster) -> None:
    assert cluster.request("PUT", "/admin/namespaces/max_bytes/", {"max_bytes": 1}).status < 300
    admin.open("keys", prefix="max_bytes/")
    admin.button("New key").click()
    admin.dialog.get_by_label("Key", exact=True).fill("max_bytes/a")
    admin.dialog.get_by_label("Value").fill("too much")
    for expiry, message in (
        ("101y", "The expiry must be more than 0 and at most 100 years."),
        ("", 'of the namespace "max_bytes/"; delete keys or raise the quota.'),
    ):
        admin.dialog.get_by_label("Expires in").fill(expiry)
        admin.button("Save").click()
        expect(admin.dialog.get_by_role("alert")).to_contain_text(message)


def test_revoke_dialog_describes_the_token(admin: Console, cluster: Cluster) -> None:
    request = {"grants": [{"role": "read", "prefix": "reports/"}], "note": "nightly export"}
    token = cluster.request("POST", "/admin/tokens", request).json()["token"]
    admin.open("access")
    admin.button("Revoke", admin.row("Tokens", "nightly export")).click()
    for text in ("nightly export", "read: reports/", "node admin token", "Never"):
        expect(admin.dialog).to_contain_text(text)
    admin.submit("Revoke")
    assert cluster.request("GET", "/whoami", headers={"Authorization": f"Bearer {token}"}).status == 401
