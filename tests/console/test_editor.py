"""The dialog that creates, edits and uploads values."""

from __future__ import annotations

import re

from dev_cluster import wait_until
from playwright.sync_api import Route, expect

from harness import Cluster, Console


def edit(console: Console, key: str, text: str) -> None:
    console.open("keys", key=key)
    expect(console.page.get_by_role("heading", name=key, exact=True)).to_be_visible()
    console.button("Edit").click()
    console.dialog.get_by_label("Value").fill(text)


def save_slowly(console: Console, path: str) -> Route:
    """Selects Save, and returns its request before the node has received it."""
    held: list[Route] = []
    console.page.route(re.compile(path), lambda route: held.append(route), times=1)
    console.button("Save").click()
    # Playwright runs the handler only during one of its calls.
    wait_until(lambda: console.page.evaluate("true") and bool(held))
    return held[0]


def choose_file(console: Console, name: str, content: bytes = b"content") -> None:
    console.dialog.get_by_label("File").set_input_files({"name": name, "mimeType": "text/plain", "buffer": content})


def test_save_that_was_sent_cannot_be_cancelled(admin: Console, cluster: Cluster) -> None:
    cluster.put("slow", "old")
    edit(admin, "slow", "new")
    request = save_slowly(admin, "/batch")
    expect(admin.button("Cancel")).to_be_disabled()
    for _ in range(3):
        admin.page.keyboard.press("Escape")
    expect(admin.dialog).to_be_visible()
    request.continue_()
    expect(admin.dialog).to_have_count(0)
    assert cluster.get("slow").body == b"new"


def test_unfinished_upload_is_stopped(admin: Console, cluster: Cluster) -> None:
    admin.open("keys", prefix="stopped/")
    admin.button("Upload").click()
    choose_file(admin, "large", bytes(1_100_000))
    save_slowly(admin, "/kv/stopped%2Flarge")
    with admin.page.expect_event("requestfailed", lambda request: request.method == "PUT"):
        admin.submit("Stop")
    expect(admin.page.get_by_role("alert")).to_have_text("The upload was stopped.")
    assert cluster.get("stopped/large").status == 404


def test_repeated_save_does_not_overwrite_a_conflict(admin: Console, cluster: Cluster) -> None:
    cluster.put("contended", "old")
    edit(admin, "contended", "mine")
    cluster.put("contended", "theirs")
    admin.page.keyboard.press("Control+Enter")
    expect(admin.button("Overwrite")).to_be_visible()
    writes: list[str] = []
    admin.page.on("request", lambda request: request.method == "POST" and writes.append(request.url))
    admin.page.keyboard.press("Control+Enter")
    admin.dialog.get_by_label("Content type").press("Enter")
    expect(admin.button("Save")).to_be_disabled()
    assert (writes, cluster.get("contended").body) == ([], b"theirs")
    admin.submit("Overwrite")
    assert cluster.get("contended").body == b"mine"


def test_edit_keeps_the_end_of_each_line(admin: Console, cluster: Cluster) -> None:
    cases = [
        ("a\rb\r", "a\nb\nc\n", "a\rb\rc\r"),
        ("a\r\nb\nc\rd\n", "A\nb\nc\nD\n", "A\r\nb\nc\rD\n"),
        ("gone\nx\r\nx\ny\r\nx\rz", "x\nx\nnew\ny\nx\nZ", "x\r\nx\nnew\r\ny\r\nx\rZ"),
        ("a\rb\n\nc", "a\n\nc", "a\r\r\nc"),
    ]
    for number, (original, typed, saved) in enumerate(cases):
        cluster.put(f"line-ends/{number}", original)
        edit(admin, f"line-ends/{number}", typed)
        admin.submit("Save")
        assert cluster.get(f"line-ends/{number}").body.decode() == saved


def test_key_follows_the_chosen_file_until_it_is_typed(admin: Console, cluster: Cluster) -> None:
    cluster.put("chosen/first.txt", "taken")
    admin.open("keys", prefix="chosen/")
    admin.button("Upload").click()
    key = admin.dialog.get_by_label("Key", exact=True)
    choose_file(admin, "first.txt")
    admin.button("Save").click()
    expect(admin.button("Overwrite")).to_be_visible()
    choose_file(admin, "second.txt")
    expect(key).to_have_value("chosen/second.txt")
    expect(admin.button("Overwrite")).to_have_count(0)
    key.fill("chosen/typed")
    choose_file(admin, "third.txt", b"third")
    admin.submit("Save")
    assert cluster.get("chosen/typed").body == b"third"


def test_new_key_in_a_counter_namespace_is_a_counter(admin: Console, cluster: Cluster) -> None:
    def create(value: str) -> None:
        admin.dialog.get_by_label("Key", exact=True).fill("likes/home")
        admin.dialog.get_by_label("Value").fill(value)
        admin.button("Save").click()

    assert cluster.request("PUT", "/admin/namespaces/likes/", {"type": "counter"}).status < 300
    admin.open("keys", prefix="likes/")
    admin.button("New key").click()
    expect(admin.dialog).to_contain_text("are counters")
    create("many")
    expect(admin.dialog.get_by_role("alert")).to_contain_text("Enter a whole number")
    create("7")
    expect(admin.region("Key").locator("pre")).to_have_text("7")
    admin.button("New key").click()
    create("1")
    expect(admin.dialog.get_by_role("alert")).to_contain_text("already exists")
    assert cluster.get("likes/home").json() == 7


def test_editor_closes_when_the_session_ends(console: Console, cluster: Cluster) -> None:
    cluster.put("revoked", "old")
    cluster.add_user("leaver", {"role": "write"})
    console.sign_in("leaver")
    expect(console.button("Sign out")).to_be_visible()
    edit(console, "revoked", "new")
    assert cluster.request("DELETE", "/admin/users/leaver").status == 204
    expect(console.page.get_by_label("User name")).to_be_focused()
    expect(console.dialog).to_have_count(0)


def test_key_that_expires_during_an_edit_does_not_become_permanent(admin: Console, cluster: Cluster) -> None:
    def about_to_expire(route: Route) -> None:
        response = route.fetch()
        entry = response.json()
        for sibling in entry["siblings"]:
            sibling["expires_at"] = sibling["modified"]
        route.fulfill(response=response, json=entry)

    # A short TTL could pass before the editor is open, so the page only sees one, and a touch ends the real one.
    admin.page.route(re.compile("/kv/[^?]*expiring$"), about_to_expire)
    for key in ("expiring", "strong/expiring"):
        cluster.put(key, "old", {"Dunlin-TTL": "1h"})
        edit(admin, key, "new")
        cluster.request("POST", "/txn", {"then": [{"op": "touch", "key": key, "ttl": "1ms"}]})
        wait_until(lambda key=key: cluster.get(key).status == 404)
        admin.button("Save").click()
        expect(admin.dialog).to_contain_text("The key has expired.")
        admin.button("Overwrite").click()
        expect(admin.dialog.get_by_label("Expires in")).to_be_focused()
        assert cluster.get(key).status == 404
        admin.dialog.get_by_label("Expires in").fill("1h")
        admin.submit("Overwrite")
        saved = cluster.get(key)
        assert (saved.body, "Dunlin-Expires-At" in saved.headers) == (b"new", True)
    admin.page.unroute_all(behavior="ignoreErrors")


def test_edit_of_a_sibling_shows_the_others_that_it_discards(admin: Console, cluster: Cluster) -> None:
    cluster.put_siblings("merged", "green", "black")
    admin.open("keys", key="merged")
    admin.button("Edit", admin.page.get_by_role("article").filter(has_text="green")).click()
    expect(admin.dialog).to_contain_text("Saving also discards 1 other sibling")
    expect(admin.dialog.locator("pre")).to_have_text(["black"])
    admin.dialog.get_by_label("Value").fill("green and black")
    admin.submit("Save")
    assert cluster.get("merged").body == b"green and black"


def test_replacing_a_file_replaces_its_name(admin: Console, cluster: Cluster) -> None:
    cases = [
        ('attachment; filename="old.pdf"', "new 1.txt", 'attachment; filename="new 1.txt"'),
        ("inline; FILENAME*=UTF-8''old.pdf", 'é";.txt', "inline; filename*=UTF-8''%C3%A9%22%3B.txt"),
        ("attachment", "new.txt", "attachment"),
    ]
    for number, (before, name, after) in enumerate(cases):
        key = f"named/{number}"
        cluster.put(key, b"\0", {"Content-Disposition": before})
        admin.open("keys", key=key)
        expect(admin.page.get_by_role("heading", name=key, exact=True)).to_be_visible()
        admin.button("Replace").click()
        choose_file(admin, name)
        admin.submit("Save")
        assert cluster.get(key).headers["Content-Disposition"] == after


def test_large_upload_stores_no_header_that_the_browser_has_added(admin: Console, cluster: Cluster) -> None:
    admin.open("keys", prefix="uncached/")
    admin.button("Upload").click()
    choose_file(admin, "large", bytes(1_100_000))
    admin.submit("Save")
    [item] = cluster.request("GET", "/kv?prefix=uncached/&values=true").json()["items"]
    assert (item["size"], item.get("headers")) == (1_100_000, None)


def test_increment_that_is_repeated_after_a_lost_response_counts_once(admin: Console, cluster: Cluster) -> None:
    def lose_response(route: Route) -> None:
        route.fetch()
        route.abort()

    assert cluster.request("PUT", "/admin/namespaces/visits/", {"type": "counter"}).status < 300
    admin.open("keys", key="visits/home")
    admin.button("Increment").click()
    admin.page.route(re.compile("/batch"), lose_response, times=1)
    admin.button("Increment", admin.dialog).click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("did not respond")
    admin.submit("Increment")
    assert cluster.get("visits/home").json() == 1
    admin.button("Increment").click()
    admin.submit("Increment")
    assert cluster.get("visits/home").json() == 2
