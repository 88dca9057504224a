"""The key browser."""

from __future__ import annotations

import gzip
import re

from dev_cluster import wait_until
from playwright.sync_api import Route, expect

from harness import Cluster, Console


def test_siblings_are_shown_side_by_side_and_resolved(admin: Console, cluster: Cluster) -> None:
    cluster.put_siblings("conflict/tea", "green", "black")
    admin.open("keys", prefix="conflict/")
    admin.page.get_by_role("link", name="tea 2 siblings").click()
    green, black = (admin.page.get_by_role("article").filter(has_text=value) for value in ("green", "black"))
    assert green.bounding_box()["y"] == black.bounding_box()["y"]

    admin.button("Keep this", green).click()
    expect(admin.dialog).to_contain_text("1 other value will be discarded")
    assert cluster.get("conflict/tea").status == 409
    admin.submit("Keep")
    expect(admin.page.get_by_role("article")).to_have_count(0)
    resolved = cluster.get("conflict/tea")
    assert (resolved.body, resolved.headers["Dunlin-Siblings"]) == (b"green", None)


def test_edit_detects_a_concurrent_write_and_keeps_the_current_attributes(admin: Console, cluster: Cluster) -> None:
    for key in ("edited", "strong/edited"):
        cluster.put(key, "one\r\n", {"Content-Type": "text/csv", "Dunlin-Meta-Owner": "ada", "Dunlin-TTL": "3600"})
        admin.open("keys", key=key)
        expect(admin.page.get_by_role("heading", name=key, exact=True)).to_be_visible()
        admin.button("Edit").click()
        admin.dialog.get_by_label("Value").fill("mine\n")
        cluster.put(key, "theirs", {"Dunlin-Meta-Owner": "bob", "Dunlin-TTL": "7d"})
        theirs = cluster.get(key).headers
        admin.button("Save").click()
        expect(admin.dialog.get_by_role("alert")).to_contain_text("the key has changed")
        expect(admin.dialog).to_contain_text("theirs")
        assert cluster.get(key).body == b"theirs"

        admin.submit("Overwrite")
        saved = cluster.get(key)
        assert (saved.body, saved.headers["Content-Type"]) == (b"mine\r\n", "text/csv")
        assert saved.headers["Dunlin-Meta-Owner"] == "bob"
        assert saved.headers["Dunlin-Expires-At"] == theirs["Dunlin-Expires-At"]


def test_stored_headers_follow_the_bytes_that_they_describe(admin: Console, cluster: Cluster) -> None:
    encoded = gzip.compress(b"packed")
    context = {"Dunlin-Context": cluster.get("encoded").headers["Dunlin-Context"]}
    cluster.put("encoded", "plain", context)
    cluster.put("encoded", encoded, {"Content-Encoding": "gzip", "Cache-Control": "max-age=600", **context})
    admin.open("keys", key="encoded")
    admin.button("Keep this", admin.page.get_by_role("article").filter(has_text="gzip")).click()
    admin.submit("Keep")
    expect(admin.page.get_by_role("article")).to_have_count(0)
    kept = cluster.get("encoded")
    assert (kept.body, kept.headers["Content-Encoding"]) == (encoded, "gzip")

    admin.button("Replace").click()
    admin.dialog.get_by_label("File").set_input_files({"name": "a", "mimeType": "text/plain", "buffer": b"replaced"})
    admin.submit("Save")
    expect(admin.region("Key").locator("pre")).to_have_text("replaced")
    saved = cluster.get("encoded").headers
    assert (saved["Content-Encoding"], saved["Cache-Control"]) == (None, "max-age=600")


def test_response_of_another_server_or_cluster_is_not_a_success(admin: Console, cluster: Cluster) -> None:
    cluster.put("origin", "old", {"Dunlin-TTL": "3600"})
    before = cluster.get("origin").headers
    admin.open("keys", key="origin")
    admin.button("Edit").click()
    admin.dialog.get_by_label("Value").fill("new")
    headers: dict[str, str] = {}
    success = {"results": [{"status": 204}]}
    admin.page.route(re.compile("/batch"), lambda route: route.fulfill(json=success, headers=headers), times=2)
    admin.button("Save").click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("may or may not have been made")
    headers["Dunlin-Cluster"] = "7" * 32
    admin.button("Save").click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("now leads to cluster 7777")

    with admin.page.expect_request(re.compile("/batch")) as sent:
        admin.submit("Save")
    assert sent.value.headers["dunlin-cluster"] == before["Dunlin-Cluster"]
    assert cluster.get("origin").headers["Dunlin-Expires-At"] == before["Dunlin-Expires-At"]


def test_scripts_in_keys_and_values_do_not_run(admin: Console, cluster: Cluster) -> None:
    """The `page` fixture fails on an alert, and on an attempt that only the security policy stops."""
    markup = "<img src=x onerror=alert(1)><script>alert(2)</script>"
    svg = '<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9" onload="alert(3)"/>'
    name = '"><img src=x onerror=alert(4)>'
    cluster.put(f"script/{name}", markup, {"Content-Type": "text/html", "Dunlin-Meta-Note": markup})
    cluster.put("script/json", {markup: markup})
    cluster.put("script/svg", svg, {"Content-Type": "image/svg+xml"})
    admin.open("keys", prefix="script/")
    key = admin.region("Key")

    admin.page.get_by_role("link", name=name).click()
    expect(key.get_by_role("heading")).to_have_text(f"script/{name}")
    expect(key.locator("pre")).to_have_text(markup)
    admin.button("Delete").click()
    expect(admin.dialog).to_contain_text(name)
    admin.page.keyboard.press("Escape")
    admin.page.get_by_role("link", name="json").click()
    expect(key.locator("pre")).to_have_text(f'{{ "{markup}": "{markup}" }}')
    expect(admin.page.locator("main img, main script")).to_have_count(0)
    admin.page.get_by_role("link", name="svg").click()
    expect(key.get_by_role("img", name="The stored image")).to_have_js_property("naturalWidth", 9)


def test_keys_that_a_browser_would_alter_are_read_and_deleted(admin: Console, cluster: Cluster) -> None:
    cluster.put("odd/b", "bystander")
    keys = {b"..": "..", b"odd/a/../b": "odd/a/../b", b"odd/\xff%41 #?": r"odd/\xff%41 #?"}
    keys["odd/\u202eü".encode()] = r"odd/\xe2\x80\xaeü"
    for key, shown in keys.items():
        cluster.put(key, key.hex())
        admin.open("keys", prefix="odd/", key=key)
        expect(admin.region("Key").get_by_role("heading")).to_have_text(shown)
        expect(admin.region("Key").locator("pre")).to_have_text(key.hex())
        admin.button("Delete").click()
        admin.submit("Delete")
        assert cluster.get(key).status == 404
    assert cluster.get("odd/b").body == b"bystander"


def test_listing_skips_large_folders_and_loads_more(admin: Console, cluster: Cluster) -> None:
    keys = [f"tree/a/{number}" for number in range(210)] + [f"tree/a{number:03}" for number in range(210)]
    cluster.request("POST", "/batch?timeout=30s", {"ops": [{"op": "put", "key": key, "value": ""} for key in keys]})
    admin.open("keys", prefix="tree/")
    expect(admin.region("Key list")).to_contain_text("Showing the first 200")
    expect(admin.region("Key list")).not_to_contain_text("200 keys")
    admin.button("Count all").click()
    expect(admin.region("Key list")).to_contain_text("This prefix has 420 keys.")
    admin.button("Load more").click()
    expect(admin.region("Key list")).to_contain_text("1 folder, 210 keys")
    expect(admin.button("Load more")).to_have_count(0)


def expect_names(console: Console, *names: str) -> None:
    expect(console.region("Key list").get_by_role("listitem").locator(".mono")).to_have_text(list(names))


def test_folders_come_in_one_response_and_can_be_reversed_and_bounded(admin: Console, cluster: Cluster) -> None:
    for name in (b"a", b"b/1", b"b/2", b"b\xff/1", b"c", b"d/1"):
        cluster.put(b"range/" + name, "")
    with admin.page.expect_response(re.compile(r"/kv\?prefix=range")) as first:
        admin.open("keys", prefix="range/")
    assert first.value.json()["prefixes"] == ["range/b/", "range/d/"]
    expect_names(admin, "a", "b/", r"b\xff/", "c", "d/")
    admin.button("Reverse").click()
    expect_names(admin, "d/", "c", r"b\xff/", "b/", "a")

    admin.button("Range").click()
    admin.page.get_by_label("Start (inclusive)").fill("range/b")
    admin.page.get_by_label("End (exclusive)").fill("range/c")
    admin.button("Apply").click()
    expect_names(admin, r"b\xff/", "b/")
    expect(admin.button("Delete prefix")).to_have_count(0)
    admin.button("Count all").click()
    expect(admin.region("Key list")).to_contain_text("This selection has 3 keys.")
    cluster.put("range/b0", "")
    expect_names(admin, r"b\xff/", "b0", "b/")


def test_new_key_can_be_generated(admin: Console) -> None:
    admin.open("keys", prefix="posted/")
    admin.button("New key").click()
    admin.dialog.get_by_label("Append an id").check()
    admin.dialog.get_by_label("Value").fill("hello")
    admin.submit("Save")
    expect(admin.region("Key").get_by_role("heading")).to_have_text(re.compile("^posted/[0-9a-f-]{36}$"))
    expect(admin.region("Key").locator("pre")).to_have_text("hello")


def test_search_is_ordered_by_an_indexed_field(admin: Console, cluster: Cluster) -> None:
    for name, score in (("a", 10), ("b", 200), ("c", 3)):
        cluster.put(f"ranked/{name}", {"score": score})
    admin.open("keys", prefix="ranked/")
    admin.button("Find by value").click()
    admin.page.get_by_label("Order by").fill("score")
    admin.button("Find").click()
    expect(admin.region("Key list").get_by_role("alert")).to_contain_text("to the indexes on the Namespaces page")
    assert cluster.request("PUT", "/admin/namespaces/ranked/", {"indexes": ["/score"]}).status < 300
    admin.button("Reverse").click()
    expect_names(admin, "b", "a", "c")


def test_list_and_value_follow_changes(admin: Console, cluster: Cluster) -> None:
    admin.open("keys", prefix="live/", key="live/a")
    entries = admin.region("Key list").get_by_role("listitem")
    expect(admin.button("Live")).to_be_visible()
    expect(admin.region("Key list")).to_contain_text("No keys")
    for value in ("first", "second"):
        cluster.put("live/a", value)
        expect(admin.region("Key").locator("pre")).to_have_text(value)
    expect(entries).to_have_count(1)
    cluster.request("DELETE", "/kv/live/a")
    expect(entries).to_have_count(0)
    expect(admin.region("Key")).to_contain_text("This key has no value")


def test_keys_are_found_by_value(admin: Console, cluster: Cluster) -> None:
    for name, city, age in (("ada", "London", 36), ("kari", "Oslo", 9), ("ole", "Oslo", 71)):
        cluster.put(f"people/{name}", {"city": city, "age": age})
    admin.open("keys", prefix="people/")
    admin.button("Find by value").click()
    admin.button("Condition").click()
    for row, (field, operator, operand) in enumerate((("/city", "eq", "Oslo"), ("age", "ge", "18"))):
        admin.page.get_by_label("JSON field").nth(row).fill(field)
        admin.page.get_by_label("Operator").nth(row).select_option(operator)
        admin.page.get_by_label("Operand").nth(row).fill(operand)
    admin.button("Find").click()
    expect(admin.region("Key list")).to_contain_text("found by a scan")
    expect(admin.region("Key list").get_by_role("listitem")).to_have_text([re.compile("^ole")])


def test_large_file_is_uploaded_previewed_downloaded_and_deleted(admin: Console, cluster: Cluster) -> None:
    content = "".join(f"línea {number}\n" for number in range(120_000)).encode()
    admin.open("keys", prefix="files/")
    admin.button("Upload").click()
    admin.dialog.get_by_label("File").set_input_files({"name": "big.txt", "mimeType": "text/plain", "buffer": content})
    admin.submit("Save")
    expect(admin.region("Key")).to_contain_text("text/plain · 1.5 MiB · showing the first 64.0 KiB")
    expect(admin.region("Key").locator("pre")).to_contain_text("línea 1000")
    with admin.page.expect_download() as download:
        admin.button("Download").click()
    assert (download.value.suggested_filename, download.value.path().read_bytes()) == ("big.txt", content)
    admin.button("Delete").click()
    admin.submit("Delete")
    assert cluster.get("files/big.txt").status == 404


def test_conflict_with_large_values_is_resolved(admin: Console, cluster: Cluster) -> None:
    values = [b"small", b"alpha " * 200_000, b"gamma " * 200_000]
    for kept in values[:2]:
        name = kept[:5].decode()
        cluster.put_siblings(f"large-conflict/{name}", *values)
        admin.open("keys", prefix="large-conflict/", key=f"large-conflict/{name}")
        expect(admin.region("Key").get_by_role("heading", level=2)).to_contain_text(name)
        admin.button("Keep this", admin.page.get_by_role("article").filter(has_text=name)).click()
        admin.submit("Keep")
        resolved = cluster.get(f"large-conflict/{name}")
        assert (resolved.status, resolved.headers["Dunlin-Siblings"], resolved.body == kept) == (200, None, True)


def test_longest_key_leaves_room_for_its_value_on_a_phone(admin: Console, cluster: Cluster) -> None:
    folder = "long/" + "x" * 1010 + "/"
    cluster.put(folder + "key", "still visible")
    admin.page.set_viewport_size({"width": 360, "height": 740})
    admin.open("keys", prefix=folder)
    link = admin.region("Key list").get_by_role("listitem")
    expect(link).to_be_in_viewport()
    link.click()
    expect(admin.region("Key").get_by_text("still visible")).to_be_in_viewport()


def test_deletion_of_a_prefix_asks_shows_progress_and_can_be_stopped(admin: Console, cluster: Cluster) -> None:
    def remaining() -> int:
        return len(cluster.request("GET", "/kv?prefix=old&limit=1000&timeout=30s").json()["items"])

    keys = [f"old a+b/{number}/x" for number in range(448)] + ["old a+b", "old a b/kept"]
    cluster.request("POST", "/batch?timeout=30s", {"ops": [{"op": "put", "key": key, "value": ""} for key in keys]})
    cluster.put(b"old a+b/\xff", "binary")
    cluster.put_siblings("old a+b/conflict", "one", "two")
    admin.open("keys", prefix="old a+b/")
    admin.button("Delete prefix").click()
    expect(admin.dialog).to_contain_text("This prefix has 450 keys.")
    assert remaining() == 452

    # Each batch waits until the test lets it pass.
    admin.page.evaluate("""() => {
        const send = fetch;
        window.held = [];
        window.fetch = async (url, options) => {
            if (url.includes('/batch')) await new Promise((resolve) => held.push(resolve));
            return send(url, options);
        };
    }""")
    admin.button("Delete", admin.dialog).click()
    wait_until(lambda: admin.page.evaluate("held.length === 1"))
    admin.page.evaluate("held[0]()")
    expect(admin.dialog).to_contain_text("Deleted 200 of 450.")
    wait_until(lambda: admin.page.evaluate("held.length === 2"))
    admin.submit("Stop")
    admin.page.evaluate("held[1]()")
    expect(admin.page.get_by_text("Stopped after deleting 400 keys")).to_be_visible()
    assert remaining() == 52

    admin.page.reload()
    admin.button("Delete prefix").click()
    admin.submit("Delete")
    expect(admin.region("Key list")).to_contain_text("No keys")
    assert remaining() == 2


def test_failed_deletion_of_a_prefix_is_reported_and_continued(admin: Console, cluster: Cluster) -> None:
    def fail_last_operation(route: Route) -> None:
        batch = route.request.post_data_json
        batch["ops"][-1]["key_b64"] = ""
        route.continue_(post_data=batch)

    for key in ("failing/a", "failing/b"):
        cluster.put(key, "value")
    admin.page.route(re.compile("/batch"), fail_last_operation, times=1)
    admin.open("keys", prefix="failing/")
    admin.button("Delete prefix").click()
    admin.button("Delete", admin.dialog).click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("The deletion failed after 1 key.")
    assert cluster.get("failing/b").status == 200
    admin.submit("Delete")
    expect(admin.region("Key list")).to_contain_text("No keys")


def test_deletion_of_a_prefix_counts_the_keys_whose_deletes_timed_out(admin: Console, cluster: Cluster) -> None:
    def time_out(route: Route) -> None:
        """Applies all deletes but the last, and confirms none."""
        ops = route.request.post_data_json["ops"]
        response = route.fetch(post_data={"ops": ops[:-1]})
        result = {"status": 504, "problem": {"code": "outcome_unknown", "detail": "timed out", "in_doubt": True}}
        route.fulfill(response=response, json={"results": [result] * len(ops)})

    def lose_response(route: Route) -> None:
        route.fetch(post_data={"ops": route.request.post_data_json["ops"][:-1]})
        route.abort()

    for fault in (time_out, lose_response):
        prefix = f"{fault.__name__}/"
        for name in "abc":
            cluster.put(prefix + name, "value")
        admin.page.route(re.compile("/batch"), fault, times=1)
        admin.open("keys", prefix=prefix)
        expect_names(admin, *"abc")
        admin.button("Delete prefix").click()
        admin.button("Delete", admin.dialog).click()
        expect(admin.dialog.get_by_role("alert")).to_contain_text("The deletion failed after up to 3 keys.")
        expect(admin.dialog).to_contain_text("This prefix has 1 key.")
        admin.submit("Delete")
        expect(admin.page.get_by_text("Deleted 3 keys")).to_be_visible()
