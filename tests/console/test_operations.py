"""Namespaces, transactions and layout changes."""

from __future__ import annotations

import re

from dev_cluster import wait_until
from playwright.sync_api import Page, expect

from harness import SINGLE_NODE, Cluster, Console, running_cluster


def test_namespace_is_created_edited_and_removed(admin: Console, cluster: Cluster) -> None:
    def stored() -> list[dict[str, object]]:
        namespaces = cluster.request("GET", "/admin/namespaces").json()["namespaces"]
        return [namespace for namespace in namespaces if namespace["prefix"] == "carts/"]

    admin.open("namespaces")
    admin.button("New namespace").click()
    admin.dialog.get_by_label("Key prefix").fill("carts/*")
    admin.button("Save", admin.dialog).click()
    expect(admin.dialog).to_contain_text("no wildcards")
    admin.dialog.get_by_label("Key prefix").fill("carts/")
    admin.dialog.get_by_label("Default TTL").fill("90m")
    admin.dialog.get_by_label("Sloppy quorums").select_option("false")
    admin.submit("Save")
    row = admin.page.get_by_role("row").filter(has_text="carts/")
    admin.button("Edit", row).click()
    admin.dialog.get_by_label("Conflicts").select_option("newest")
    admin.submit("Save")
    assert stored() == [{"prefix": "carts/", "ttl_ms": 5_400_000, "sloppy": False, "conflicts": "newest"}]
    admin.button("Remove", row).click()
    admin.submit("Remove")
    assert stored() == []


def test_form_names_nested_namespaces_and_does_not_bring_back_a_removed_one(admin: Console, cluster: Cluster) -> None:
    for prefix in ("gone/", "gone/inner/"):
        cluster.request("PUT", f"/admin/namespaces/{prefix}", {"compression": "lz4"})
    admin.open("namespaces")
    admin.button("Edit", admin.page.get_by_role("row").filter(has_text="gone/").first).click()
    expect(admin.dialog).to_contain_text("gone/inner/")
    admin.dialog.get_by_label("Default TTL").fill("1h")
    for prefix in ("gone/", "gone/inner/"):
        cluster.request("DELETE", f"/admin/namespaces/{prefix}")
    admin.button("Save", admin.dialog).click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("has been removed")
    assert b"gone/" not in cluster.request("GET", "/admin/namespaces").body


def test_partition_segments_of_an_empty_prefix_are_changed(admin: Console, cluster: Cluster) -> None:
    admin.open("namespaces")
    admin.button("New namespace").click()
    admin.dialog.get_by_label("Key prefix").fill("rooms/")
    admin.dialog.get_by_label("Partition segments").fill("2")
    admin.submit("Save")
    row = admin.page.get_by_role("row").filter(has_text="rooms/")
    expect(row.get_by_role("cell", name="2", exact=True)).to_be_visible()
    admin.button("Edit", row).click()
    admin.dialog.get_by_label("Partition segments").fill("1")
    admin.submit("Save")
    namespaces = cluster.request("GET", "/admin/namespaces").json()["namespaces"]
    assert {"prefix": "rooms/", "partition_segments": 1} in namespaces


def test_counter_is_created_and_incremented(admin: Console, cluster: Cluster) -> None:
    admin.open("namespaces")
    admin.button("New namespace").click()
    admin.dialog.get_by_label("Key prefix").fill("views/")
    admin.dialog.get_by_label("Type").select_option("counter")
    admin.submit("Save")
    admin.open("keys", key="views/home")
    admin.button("Increment").click()
    admin.dialog.get_by_label("Amount").fill("-5")
    admin.submit("Increment")
    expect(admin.button("Download")).to_be_visible()
    expect(admin.button("Edit")).to_have_count(0)
    assert cluster.request("GET", "/kv/views/home").json() == -5


def test_lock_shows_its_holder_and_can_only_be_deleted(admin: Console, cluster: Cluster) -> None:
    def acquire(holder: str) -> int:
        return cluster.request("POST", "/locks/acquire", {"key": "strong/stuck", "holder": holder, "ttl": "1h"}).status

    assert acquire("crashed-worker") == 200
    admin.open("keys", key="strong/stuck")
    expect(admin.region("Key")).to_contain_text("This key is a held lock")
    expect(admin.region("Key")).to_contain_text("crashed-worker")
    expect(admin.region("Replicas")).to_contain_text("Up")
    expect(admin.button("Edit")).to_have_count(0)
    admin.button("Delete").click()
    admin.submit("Delete")
    assert acquire("next") == 200


def test_lock_is_marked_and_its_queue_is_hidden(admin: Console, cluster: Cluster) -> None:
    assert cluster.request("PUT", "/admin/namespaces/strong/jobs/", {"history_ms": 3_600_000}).status == 200
    lock = {"key": "strong/jobs/leader", "holder": "first", "ttl": "1h"}
    cluster.put("strong/jobs/plan", "data")
    assert cluster.request("POST", "/locks/acquire", lock).status == 200
    assert cluster.request("POST", "/locks/release", {"key": lock["key"], "holder": "first"}).status == 200
    assert cluster.request("POST", "/locks/acquire", lock).status == 200
    waiter = {**lock, "holder": "second", "wait": "200ms", "keep_place": True}
    assert cluster.request("POST", "/locks/acquire", waiter).status == 409
    admin.open("keys", prefix="strong/jobs/", history="true")
    entries = admin.region("Key list").get_by_role("listitem")
    expect(entries).to_have_text([re.compile(r"leader\s*Lock"), re.compile(r"plan\s*4 B")])
    changes = admin.region("History").get_by_role("listitem")
    expect(changes).to_have_count(4)
    expect(changes.filter(has=admin.page.get_by_text("Lock", exact=True))).to_contain_text(["leader"] * 3)

    admin.button("New key").click()
    admin.dialog.get_by_label("Key", exact=True).fill(lock["key"])
    admin.button("Save", admin.dialog).click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("the key is a held lock")
    expect(admin.button("Overwrite")).to_have_count(0)
    admin.submit("Cancel")

    assert cluster.request("POST", "/locks/acquire", waiter).status == 409
    admin.open("keys", key="strong/jobs/leader#dunlin-queue")
    expect(admin.region("Key")).to_contain_text("This key has no value")


def test_open_transaction_is_listed_and_aborted(admin: Console, cluster: Cluster) -> None:
    begun = cluster.request("POST", "/transactions", {"ttl": "10m", "exclusive": "strong/bank/"}).json()
    admin.open("transactions")
    admin.button("Abort", admin.page.get_by_role("row").filter(has_text="strong/bank/")).click()
    admin.submit("Abort")
    expect(admin.page.get_by_text("No open transactions")).to_be_visible()
    assert cluster.request("POST", f"/transactions/{begun['id']}/begin").status == 404


def test_exclusive_transaction_shows_its_prefix_and_blocks_edits_until_it_is_aborted(
    admin: Console, cluster: Cluster
) -> None:
    cluster.put("strong/ledger/a", "old")
    begun = cluster.request("POST", "/transactions", {"ttl": "10m", "exclusive": "strong/ledger/"}).json()
    cluster.put("strong/ledger/a", "uncommitted", {"Dunlin-Transaction": begun["id"]})
    admin.open("keys", key="strong/ledger/a")
    admin.button("Delete").click()
    admin.button("Delete", admin.dialog).click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text('has made the prefix "strong/ledger/" read-only')
    admin.submit("Cancel")

    admin.open("transactions")
    row = admin.page.get_by_role("row").filter(has=admin.page.get_by_title(begun["id"]))
    expect(row.locator("[data-label='Exclusive prefix']")).to_have_text("strong/ledger/")
    expect(row.locator("[data-label=Keys]")).to_have_text("1")
    admin.button("Abort", row).click()
    admin.submit("Abort")
    expect(row).to_have_count(0)
    assert cluster.get("strong/ledger/a").body == b"old"
    cluster.put("strong/ledger/a", "writable again")


def test_transactions_of_one_node_show_different_ids(admin: Console, cluster: Cluster) -> None:
    ids = [cluster.request("POST", "/transactions", {"ttl": "10m"}).json()["id"] for _ in range(2)]
    admin.open("transactions")
    for each in ids:
        expect(admin.page.get_by_title(each)).to_have_text(f"{each[:8]}…{each[32:].lstrip('0')}")
        assert cluster.request("DELETE", f"/transactions/{each}").status == 204


def test_layout_change_is_staged_planned_applied_and_followed(page: Page) -> None:
    with running_cluster(*SINGLE_NODE) as cluster:
        cluster.put("moved", "value")
        assert cluster.request("POST", "/admin/layout/pause").status == 200
        console = Console(page, cluster.url)
        console.open("layout")
        console.button("Invite a node").click()
        ticket = console.dialog.get_by_role("textbox").input_value().removeprefix("dunlin serve --join ")
        console.submit("Close")
        cluster.processes.join("added", ticket)
        pending = console.region("Pending changes")
        expect(pending).to_contain_text("Add added, which is waiting to join")
        console.button("Change", console.row("Current layout", "node1")).click()
        console.dialog.get_by_label("Change").select_option("zone")
        console.dialog.get_by_role("textbox", name="Zone").fill("east")
        console.submit("Stage")
        expect(pending).to_contain_text("Move node1 to zone east")
        expect(console.row("Pending changes", "added")).to_contain_text("0 → 16")

        console.button("Apply").click()
        console.submit("Apply")
        expect(page.get_by_role("row", name="added Copying data")).to_be_visible()
        console.open("overview")
        expect(console.row("Nodes", "added")).to_contain_text("Paused at")
        expect(console.region("Health")).to_contain_text("Transfers are paused, so added stays at")
        console.open("layout")
        console.button("Resume transfers").click()
        expect(page.get_by_role("heading", name="Changing to layout")).to_have_count(0)
        expect(console.row("Current layout", "node1")).to_contain_text("east")
        expect(console.row("Current layout", "added").locator("[data-label=Partitions]")).to_have_text("16")
        assert len(cluster.request("GET", "/admin/layout").json()["live"]) == 1
        console.open("overview")
        expect(console.row("Nodes", "node1")).to_contain_text("east")
        expect(console.region("Recent events")).to_contain_text("added joined in layout 2")
        expect(console.region("Recent events")).to_contain_text("The change to layout 2 finished")


def stage_removal(console: Console, node: str, dead: bool) -> None:
    console.button("Change", console.row("Current layout", node)).click()
    console.dialog.get_by_label("Change").select_option("leave")
    console.dialog.get_by_label("Declare the node dead").set_checked(dead)
    console.button("Stage", console.dialog).click()


def test_plan_warns_about_a_running_node_and_a_clean_removal_is_no_failure(page: Page) -> None:
    with running_cluster("--consistency", "eventual") as cluster:
        console = Console(page, cluster.url)
        console.open("layout")
        pending = console.region("Pending changes")
        stage_removal(console, "node3", dead=True)
        expect(pending).to_contain_text("node3 is up, but this change declares it dead.")
        console.button("Apply").click()
        expect(console.dialog).to_contain_text("node3 is up, but this change declares it dead.")
        console.submit("Cancel")
        console.button("Discard").click()
        console.submit("Discard")
        expect(pending).to_have_count(0)

        stage_removal(console, "node3", dead=False)
        expect(pending.get_by_role("alert")).to_contain_text(
            "the number of replicas to 2 to accept fewer, and apply it again. To cancel it, select Discard."
        )
        stage_removal(console, "node3", dead=False)
        expect(console.dialog.get_by_role("alert")).to_contain_text(
            "Node node3 is already staged to leave; to keep it, discard and stage"
        )
        console.dialog.get_by_label("Change").select_option("replicas")
        console.dialog.get_by_role("spinbutton", name="Replicas").fill("2")
        console.submit("Stage")
        console.button("Apply").click()
        console.submit("Apply")

        console.open("overview")
        expect(console.row("Nodes", "node3").locator("[data-label=State]")).to_have_text("Removed")
        wait_until(lambda: b'"left"' in cluster.request("GET", "/cluster").body)
        page.reload()
        expect(console.region("Health")).to_contain_text("All 2 nodes are up")
        expect(console.region("Health")).not_to_contain_text("node3")
        expect(console.region("Recent events")).to_contain_text("node3 was removed")
        expect(console.region("Recent events")).not_to_contain_text(re.compile("node3 (stopped|is down)"))
        page.get_by_role("link", name="node3").click()
        expect(page.get_by_role("main")).to_contain_text("node3 was removed from the cluster.")
        expect(page.get_by_role("alert")).to_have_count(0)
