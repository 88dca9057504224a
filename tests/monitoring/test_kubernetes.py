"""Runs the manifest's commands, real nodes and Prometheus with the shipped configuration, all without Kubernetes.

Only the addresses differ, and a list of targets with the labels of the pods replaces the discovery.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from dev_cluster import TIMEOUT_SECONDS, binary, wait_until

ROOT = Path(__file__).resolve().parents[2]
MANIFEST = (ROOT / "configs/kubernetes.yaml").read_text()
PODS = ["dunlin-0", "dunlin-1", "dunlin-2"]


def setup_commands(text):
    """Returns the commands that create the files of the Secret, without indentation or comment marks."""
    commands = re.search(r"dunlin cluster init --shared.*?mv cluster/new/\* cluster/", text, re.DOTALL)[0]
    return re.sub(r"(?m)^#? *", "", commands)


def free_peer_port():
    """Returns a UDP port whose successor, for membership, is free too."""
    while True:
        with socket.socket(type=socket.SOCK_DGRAM) as first, socket.socket(type=socket.SOCK_DGRAM) as second:
            first.bind(("127.0.0.1", 0))
            port = first.getsockname()[1]
            try:
                second.bind(("127.0.0.1", port + 1))
            except (OSError, OverflowError):
                continue
            return port


class Deployment:
    def __init__(self, directory, cleanup):
        self.directory, self._cleanup = directory, cleanup
        self.ca = directory / "cluster/ca.pem"
        peers = {pod: f"127.0.0.1:{free_peer_port()}" for pod in PODS}
        commands = re.sub(r"(dunlin-\d)\.dunlin:7400", lambda match: peers[match[1]], setup_commands(MANIFEST))
        script = 'dunlin() { "$BINARY" "$@"; }\n' + commands.replace("--shared", "--shared --partitions 8")
        subprocess.run(["bash", "-euc", script], cwd=directory, env={**os.environ, "BINARY": binary()}, check=True)
        self.nodes, self.addresses = {}, {}
        for pod, peer in peers.items():
            options = ["--node-name", pod, "--node-data-dir", directory / pod, "--node-http-address", "127.0.0.1:0"]
            options += ["--node-peer-address", peer, "--node-advertise-address", peer]
            command = [binary(), "serve", "--config", directory / "cluster/node.toml", *options]
            self.nodes[pod], self.addresses[pod] = self.start(pod, command, r" serving .*http=(\S+)")

    def start(self, name, command, address):
        """Returns the process, and the `address` in its log."""
        log = self.directory / f"{name}.log"
        with log.open("w") as file:
            process = self._cleanup.enter_context(subprocess.Popen(command, stdout=file, stderr=file))
        self._cleanup.callback(process.kill)
        wait_until(lambda: process.poll() is not None or bool(re.search(address, log.read_text())))
        assert process.poll() is None, log.read_text()
        return process, re.search(address, log.read_text())[1]

    def run(self, token, *arguments):
        login = ["--url", f"https://{self.addresses[PODS[0]]}", "--ca", self.ca, "--token", token]
        return subprocess.run([binary(), *arguments, *login], stdout=subprocess.PIPE, text=True, check=False)

    def targets(self):
        """Returns one target for each port of each pod, like the discovery of pods."""
        [pods] = [item["spec"]["template"] for item in yaml.safe_load_all(MANIFEST) if item["kind"] == "StatefulSet"]
        for pod, address in self.addresses.items():
            for port in pods["spec"]["containers"][0]["ports"]:
                labels = {f"label_{name}": value for name, value in pods["metadata"]["labels"].items()}
                labels |= {"name": pod, "container_port_name": port["name"]}
                yield {
                    "targets": [address if port["containerPort"] == 8101 else "127.0.0.1:0"],
                    "labels": {f"__meta_kubernetes_pod_{name}": value for name, value in labels.items()},
                }

    def start_prometheus(self, token):
        (self.directory / "dunlin").mkdir()
        (self.directory / "dunlin/token").write_text(token)
        shutil.copy(self.ca, self.directory / "dunlin")
        shutil.copy(ROOT / "configs/prometheus-rules.yaml", self.directory)
        config = yaml.safe_load((ROOT / "configs/prometheus-kubernetes.yaml").read_text())
        [job] = config["scrape_configs"]
        assert [discovery["role"] for discovery in job.pop("kubernetes_sd_configs")] == ["pod"]
        job["static_configs"] = list(self.targets())
        config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        (self.directory / "prometheus.yaml").write_text(yaml.safe_dump(config))
        options = [f"--config.file={self.directory}/prometheus.yaml", f"--storage.tsdb.path={self.directory}/tsdb"]
        command = ["prometheus", "--web.listen-address=127.0.0.1:0", *options]
        _, self._prometheus = self.start("prometheus", command, r'(?s)"Listening on" address=(\S+).*Server is ready')

    def query(self, expression, label):
        """Returns the values of one label in the result."""
        url = f"http://{self._prometheus}/api/v1/query?query={urllib.parse.quote(expression)}"
        with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
            return sorted(sample["metric"][label] for sample in json.load(response)["data"]["result"])


@pytest.fixture(scope="module")
def deployment(tmp_path_factory) -> Iterator[Deployment]:
    with ExitStack() as cleanup:
        yield Deployment(tmp_path_factory.mktemp("kubernetes"), cleanup)


def test_guide_has_the_commands_of_the_manifest():
    assert setup_commands((ROOT / "docs/guide/containers.md").read_text()) == setup_commands(MANIFEST)


def test_manifest_invites_no_scrape_by_annotation():
    """Such a job has another name than the rules expect, and neither the token nor the name in the certificate."""
    assert "prometheus.io/" not in MANIFEST


@pytest.mark.parametrize("suffix", ["", ".default", ".default.svc", ".default.svc.cluster.local"])
def test_certificate_has_each_name_of_the_service(deployment, suffix):
    host, port = deployment.addresses[PODS[0]].split(":")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(deployment.ca)
    name = f"dunlin-http{suffix}"
    with socket.create_connection((host, int(port))) as plain, context.wrap_socket(plain, server_hostname=name) as tls:
        tls.sendall(f"GET /livez HTTP/1.1\r\nHost: {name}\r\n\r\n".encode())
        assert tls.recv(100).startswith(b"HTTP/1.1 200")


def test_alerts_are_silent_until_two_nodes_fail_and_then_name_the_cause(deployment):
    own = (deployment.directory / PODS[0] / "admin-token").read_text().strip()
    wait_until(lambda: deployment.run(own, "cluster", "status", "--check").returncode == 0)
    admin = deployment.run(own, "token", "create", "--role", "admin").stdout.strip()
    deployment.start_prometheus(deployment.run(admin, "token", "create", "--role", "metrics").stdout)
    wait_until(lambda: deployment.query('up{job="dunlin"} == 1', "instance") == PODS)
    # The space on this machine's disk is not under test.
    wait_until(lambda: deployment.query('ALERTS{alertname!="DunlinDiskFilling"}', "alertname") == [])

    for pod in PODS[1:]:
        deployment.nodes[pod].kill()
    # The survivor refuses this token once its lease has ended. Later scrapes must still succeed.
    wait_until(lambda: deployment.run(admin, "token", "list").returncode != 0)
    [scrapes] = deployment.query(
        'count_values("count", count_over_time(dunlin_ready{instance="dunlin-0"}[1h]))', "count"
    )
    wait_until(lambda: deployment.query(f"count_over_time(dunlin_ready[1h]) > {scrapes} + 1", "instance") == PODS[:1])
    wait_until(lambda: deployment.query('ALERTS{alertname="DunlinKeysUnavailable"}', "instance") == PODS[:1])
    assert deployment.query('ALERTS{alertname="DunlinNodeDown"}', "instance") == PODS[1:]
    assert deployment.query('ALERTS{severity="critical"}', "alertname") == ["DunlinKeysUnavailable", "DunlinNodesDown"]
