"""Exports traces to the OTLP receiver of Datadog's APM test agent, and checks the spans that it decodes."""

from __future__ import annotations

import base64
import json
import secrets
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from dev_cluster import TIMEOUT_SECONDS, Cluster, binary, dev_cluster, wait_until

PARENT = "00f067aa0ba902b7"


@pytest.fixture(scope="module")
def receiver() -> Iterator[str]:
    with ExitStack() as sockets:
        apm, grpc, http = (
            sockets.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)
        )
    program = Path(sys.executable).with_name("ddapm-test-agent")
    ports = [f"--port={apm}", f"--otlp-grpc-port={grpc}", f"--otlp-http-port={http}"]
    with subprocess.Popen([program, "--host=127.0.0.1", "--log-level=ERROR", *ports]) as agent:
        try:
            wait_until(lambda: is_listening(http))
            yield f"http://127.0.0.1:{http}"
        finally:
            agent.kill()


@pytest.fixture(scope="module")
def cluster(receiver: str) -> Iterator[Cluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", receiver)
        patch.setenv("OTEL_BSP_SCHEDULE_DELAY", "50")
        with dev_cluster("--nodes", "3") as cluster:
            yield cluster


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def send(cluster: Cluster, method: str, path: str, flags: str = "01") -> bytes:
    """Sends a request to node1 in a new trace, and returns the trace id."""
    trace = secrets.token_bytes(16)
    headers = {"traceparent": f"00-{trace.hex()}-{PARENT}-{flags}"}
    body = b"value" if method == "PUT" else None
    request = urllib.request.Request(cluster.urls[0] + path, body, headers, method=method)
    urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS).close()
    return trace


def received(receiver: str, trace: bytes) -> list[dict[str, Any]]:
    """Returns the spans of a trace, each merged with its attributes and those of its resource."""
    with urllib.request.urlopen(receiver + "/test/session/traces", timeout=TIMEOUT_SECONDS) as response:
        groups = [group for batch in json.load(response) for group in batch["resource_spans"]]
    spans = []
    for group in groups:
        for scope in group["scope_spans"]:
            for span in scope["spans"]:
                for attribute in group["resource"]["attributes"] + span.pop("attributes", []):
                    [span[attribute["key"]]] = attribute["value"].values()
                spans.append(span)
    return [span for span in spans if base64.b64decode(span["trace_id"]) == trace]


def request_and_calls(receiver: str, trace: bytes) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Waits for the span of the request, which is exported last, and checks the parents of all spans."""
    wait_until(lambda: any(span["kind"] == "SPAN_KIND_SERVER" for span in received(receiver, trace)))
    *calls, request = received(receiver, trace)
    assert base64.b64decode(request["parent_span_id"]).hex() == PARENT
    for call in calls:
        assert (call["kind"], call["parent_span_id"]) == ("SPAN_KIND_CLIENT", request["span_id"])
        assert int(call["start_time_unix_nano"]) <= int(call["end_time_unix_nano"])
    return request, calls


def test_eventual_requests_have_a_span_for_each_peer(receiver: str, cluster: Cluster) -> None:
    for method, quorum, name in [("PUT", "w", "replica write"), ("GET", "r", "replica read")]:
        request, calls = request_and_calls(receiver, send(cluster, method, f"/kv/key?{quorum}=all"))
        assert (request["name"], request["service.name"], request["dunlin.node"]) == (method.lower(), "dunlin", "node1")
        assert request["http.response.status_code"].startswith("2")
        responded = {call["server.address"] for call in calls if call["name"] == name and call["dunlin.responded"]}
        assert responded | {calls[0]["dunlin.coordinator"]} == set(cluster.nodes)


def test_strong_write_has_consensus_spans(receiver: str, cluster: Cluster) -> None:
    options = ["--consistency", "strong", "--url", cluster.urls[0]]
    subprocess.run([binary(), "namespace", "set", "strong/", *options], check=True)
    _, calls = request_and_calls(receiver, send(cluster, "PUT", "/kv/strong/key"))
    accepts = [call for call in calls if call["name"] == "replica accept"]
    assert len({call["server.address"] for call in accepts}) >= 2
    assert all("dunlin.round" in call and call["dunlin.from"] in cluster.nodes for call in accepts)


def test_unsampled_request_is_not_exported(receiver: str, cluster: Cluster) -> None:
    unsampled = send(cluster, "PUT", "/kv/unsampled", flags="00")
    request_and_calls(receiver, send(cluster, "PUT", "/kv/sampled"))
    assert received(receiver, unsampled) == []


def test_stopping_node_exports_its_spans(receiver: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", receiver)
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "3600000")
    monkeypatch.setenv("OTEL_SERVICE_NAME", "sessions")
    with dev_cluster("--nodes", "1") as cluster:
        trace = send(cluster, "PUT", "/kv/key")
        cluster.stop("node1")
        request, _ = request_and_calls(receiver, trace)
    assert request["service.name"] == "sessions"


def test_failed_export_is_logged(receiver: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", receiver + "/wrong")
    with dev_cluster("--nodes", "1") as cluster:
        send(cluster, "PUT", "/kv/key")
        wait_until(lambda: "cannot export trace spans" in cluster.log("node1"))
