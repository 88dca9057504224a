"""The overview page."""

from __future__ import annotations

import re
import signal
import time
from typing import Any

from dev_cluster import wait_until
from playwright.sync_api import Page, Route, expect

from harness import TIMEOUT_SECONDS, Cluster, Console, running_cluster

HEALTHY = "All 3 nodes are up, and every key stays available after the failure of any one node."


def test_killed_node_goes_down_and_its_hints_build_up_and_drain(admin: Console, cluster: Cluster) -> None:
    health, node = admin.region("Health"), admin.row("Nodes", "node3")
    hints, uptime = (node.locator(f"[data-label='{label}']") for label in ("Hints waiting", "Uptime"))
    expect(health).to_contain_text(HEALTHY)
    expect(uptime).to_have_text(re.compile(r"\d+ "))

    cluster.processes.kill("node3")
    try:
        expect(health).to_contain_text("node3 is down; every key is available, but one more failure could leave all")
        expect(node).to_contain_text("Down")
        for number in range(20):
            cluster.put(f"hinted/{number}", "value")
        expect(hints).to_have_text("20")
        admin.open("keys", key="hinted/0")
        replicas = admin.region("Replicas").get_by_role("listitem")
        expect(replicas.filter(has_text="Holds the key")).to_have_count(2)
        expect(replicas.filter(has_text="node3")).to_contain_text("Down")
        admin.open("overview")
    finally:
        cluster.processes.start("node3")
        expect(health).to_have_text(HEALTHY)
    expect(hints).to_have_text("0")


def test_node_page_keeps_its_history_through_an_outage_and_a_restart(admin: Console, cluster: Cluster) -> None:
    def samples(at: Cluster) -> list[Any]:
        return at.request("GET", "/cluster/history?node=node2").json()["samples"]

    def events(at: Cluster) -> list[Any]:
        return at.request("GET", "/cluster/events").json()["events"]

    Cluster(cluster.processes, "node2").put("recorded", "value")
    admin.page.get_by_role("link", name="node2").click()
    expect(admin.region("Usage")).to_contain_text(re.compile(r"CPU[\d.]+%Memory[\d.]+ MiBDisk free[1-9]"))
    expect(admin.region("Data directory")).to_contain_text(re.compile(r"Total[\d.]+ MiB.*Preallocated for writes[1-9]"))
    round_trip = admin.row("Round-trip times", "node1").locator("[data-label='To node2']")
    expect(round_trip).to_have_text(re.compile(r"[1-9][\d.]* m?s"))
    wait_until(lambda: all(any(s["rates"][name] for s in samples(cluster)) for name in ("writes", "sync_latency")))

    cluster.processes.kill("node2")
    try:
        expect(admin.page.get_by_role("alert")).to_contain_text("Down since")
        # After a reload, only the recorded samples can provide figures.
        admin.page.reload()
        for title in ("CPU", "Memory", "Free space", "Sync latency", "Round-trip time", "Requests per second"):
            expect(admin.region(title)).to_contain_text(re.compile(r"Peak [\d.]*[1-9]"))
        expect(admin.region("Recent events").get_by_role("listitem").first).to_contain_text("node2 is down")
        recorded = samples(cluster)
    finally:
        cluster.processes.start("node2")
    for text in ("node2 is up again", "node2 started"):
        expect(admin.region("Recent events")).to_contain_text(re.compile(f"{text}.*node2 is down"))
    restarted = Cluster(cluster.processes, "node2")
    wait_until(lambda: any(event["message"] == "node2 is down" for event in events(restarted)))
    assert recorded[-1] in samples(restarted)
    admin.open("overview")
    expect(admin.region("Health")).to_have_text(HEALTHY)
    expect(admin.region("Requests per second")).to_contain_text(re.compile(r"Peak [\d.]*[1-9]"))


def test_overview_shows_each_step_of_an_upgrade(admin: Console) -> None:
    newest = {"node1": 8, "node2": 7, "node3": 8}

    def with_versions(route: Route) -> None:
        response = route.fetch()
        status = response.json()
        for member in status["members"]:
            member["cluster_versions"]["newest"] = newest[member["name"]]
        route.fulfill(response=response, json=status | {"cluster_version": 7})

    main = admin.page.get_by_role("main")
    expect(admin.region("Health")).to_contain_text(HEALTHY)
    expect(main).not_to_contain_text("cluster version")
    admin.page.route(re.compile("/cluster$"), with_versions)
    expect(main).to_contain_text(re.compile(r"Mixed versions: .* 8\) on node1, node3; .* 7\) on node2\."))
    newest["node2"] = 8
    expect(main).to_contain_text("All running nodes support cluster version 8.")
    admin.page.unroute_all(behavior="ignoreErrors")


def test_charts_show_the_requests_of_other_nodes(admin: Console, cluster: Cluster) -> None:
    other = Cluster(cluster.processes, "node2")
    rate = admin.row("Nodes", "node2").locator("[data-label='Requests/s']").filter(has_text=re.compile("[1-9]"))
    writes = admin.region("Requests per second").get_by_text(re.compile(r"Writes\s*[\d.]*[1-9]"))
    latency = admin.region("Latency").get_by_text(re.compile(r"Median\s*[\d.]+ m?s"))
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not all(figure.is_visible() for figure in (rate, writes, latency)):
        assert time.monotonic() < deadline, admin.page.get_by_role("main").inner_text()
        other.put("charted", "value")


def test_health_sentence_names_the_failure_that_the_cluster_survives(console: Console) -> None:
    def sentence(rows: list[str], zones: str = "", down: str = "", bootstrapping: str = "") -> str:
        """Nodes and zones are single letters, and each row has the primaries of one partition."""
        nodes = [
            {
                "name": name,
                "zone": zones[index : index + 1],
                "state": "down" if name in down else "alive",
                "partitions": 1,
                "report": {
                    "ready": True,
                    "live_layouts": 1,
                    "partitions_bootstrapping": [0] if name in bootstrapping else [],
                },
            }
            for index, name in enumerate(sorted(set("".join(rows))))
        ]
        partitions = [{"partition": index, "primaries": list(row)} for index, row in enumerate(rows)]
        state = {"nodes": nodes, "ring": {"replicas": len(rows[0]), "partitions": partitions}}
        script = "async (state) => (await import('./overview/health.js')).assess(state).sentence"
        return console.page.evaluate(script, state)

    four = ["abc", "abd", "acd", "bcd"]
    assert sentence(["a"]) == "The only node is up, but one failure could leave all keys without a quorum."
    assert sentence(["abc"], zones="xyz").endswith("the failure of any one node or any one zone.")
    assert sentence(["abc"], zones="xxy").endswith("the failure of any one node.")
    assert sentence(["abcde"]).endswith("the failure of any 2 nodes.")
    assert sentence(["abcde"], down="e").endswith("the failure of any one more node.")
    assert sentence(four, down="a").endswith("one more failure could leave 50% of the keys without a quorum.")
    assert sentence(four, bootstrapping="a").endswith("one failure could leave 25% of the keys without a quorum.")
    assert sentence(four, down="ab") == "a and b are down, and 50% of the keys lack a quorum of replicas."


def test_no_page_is_wider_than_a_phone(admin: Console) -> None:
    admin.page.set_viewport_size({"width": 360, "height": 740})
    for title in ("Overview", "node1", "Keys", "Transactions", "Namespaces", "Access", "Layout"):
        admin.page.get_by_role("link", name=title, exact=True).click()
        expect(admin.page.get_by_role("heading", level=1)).to_have_text(title)
        expect(admin.page.get_by_role("status", name="Loading")).to_have_count(0)
        assert admin.page.evaluate("document.documentElement.scrollWidth") <= 360, title


def test_outliers_and_busiest_callers_are_listed(admin: Console) -> None:
    callers = [{"operation": "delete", "caller": "token 4f1c", "note": "cleanup job", "count": 500}]
    outliers = {
        "large": [{"partition": 3, "bytes": 2**30, "keys": 12345, "partition_key": "chat/lobby"}],
        "busy": [{"partition": 3, "requests_per_second": 700}],
    }

    def with_outliers(route: Route) -> None:
        response = route.fetch()
        route.fulfill(response=response, json=response.json() | {"outliers": outliers, "busiest_callers": callers})

    admin.page.route(re.compile("/cluster$"), with_outliers)
    expect(admin.row("Large and busy partitions", "chat/lobby")).to_contain_text("12,345")
    expect(admin.row("Large and busy partitions", "Busy")).to_contain_text("700")
    expect(admin.row("Busiest callers", "cleanup job")).to_contain_text("500")
    admin.page.unroute_all(behavior="ignoreErrors")


def test_view_of_a_node_without_contact_is_not_shown_as_the_clusters(page: Page) -> None:
    with running_cluster("--consistency", "eventual") as cluster:
        console = Console(page, cluster.url)
        console.open("overview")
        health = console.region("Health")
        for node in ("node2", "node3"):
            cluster.processes.kill(node, signal.SIGSTOP)
        try:
            expect(health).to_contain_text("As node1 sees it, node2 and node3 are down")
            expect(health).to_contain_text("node1 reaches no majority, so it may be cut off itself.")
            expect(health).to_contain_text('stage a removal with "Declare the node dead" on the Layout page')
            [isolated] = cluster.request("GET", "/cluster/nodes").json()["nodes"]
        finally:
            for node in ("node2", "node3"):
                cluster.processes.kill(node, signal.SIGCONT)
        expect(health).to_have_text(HEALTHY)

        # A node that resumes from a pause sends such a report only for a moment, so the test repeats it.
        others_respond = False

        def with_stale_report(route: Route) -> None:
            response = route.fetch()
            reports = response.json()
            others = [report for report in reports["nodes"] if others_respond and report["name"] != "node1"]
            route.fulfill(response=response, json=reports | {"nodes": [isolated, *others]})

        page.route(re.compile("/cluster/nodes$"), with_stale_report)
        expect(health).to_contain_text("node1 has no contact with node2 and node3, so its view may be out of date.")
        expect(health).not_to_contain_text("dead")
        others_respond = True
        expect(health).to_contain_text(f"{HEALTHY}node1 has no contact with node2 and node3, which are up.")
        expect(health).not_to_contain_text("dead")
        page.unroute_all(behavior="ignoreErrors")


def test_overview_stays_when_the_node_refuses_its_reports(admin: Console) -> None:
    expect(admin.region("Recent events")).to_be_visible()

    def refuse(route: Route) -> None:
        route.fulfill(response=route.fetch(), status=503, json={"status": 503, "code": "not_ready"})

    admin.page.route(re.compile("/cluster/nodes$"), refuse)
    expect(admin.region("Recent events")).to_have_count(0)
    expect(admin.region("Health")).to_contain_text("nodes are up")
    admin.page.unroute_all(behavior="ignoreErrors")
