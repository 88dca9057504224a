"""Three local nodes of Dunlin or etcd, for the benchmark scripts in this folder. Needs Linux."""

import base64
import http.client
import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
from contextlib import closing
from pathlib import Path
from statistics import quantiles

NODES = 3
POLL_S = 0.05
# Long enough for a slow build on a busy machine.
TIMEOUT_S = 120


class Node:
    """One `dunlin serve` process."""

    def __init__(self, binary, directory):
        self.binary, self.directory, self.process = binary, directory, None
        self.address = free_address()
        self.url = f"http://{self.address}"

    def start(self, *options):
        command = [self.binary, "serve", "--config", "node.toml", "--node-http-address", self.address, *options]
        with open(self.directory / "log", "a") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)
        if not wait_until(self.is_connected, 20):
            raise SystemExit(f"{self.url} did not start:\n{(self.directory / 'log').read_text()}")

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.wait()
            self.process = None

    def wipe(self):
        self.stop()
        shutil.rmtree(self.directory / "data")

    def get(self, path):
        """Return the response body for any status."""
        return send(self.address, TIMEOUT_S, "GET", path, None)[1]

    def status(self):
        return json.loads(self.get("/cluster"))

    def is_connected(self):
        try:
            return self.status().get("partitions", 0) > 0
        except OSError:
            return False

    def partitions(self):
        return json.loads(self.get("/cluster/partitions"))["partitions"]

    def hints(self):
        return sum(hint["count"] for hint in self.status()["hints"])

    def cpu_seconds(self):
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class DunlinCluster:
    """Ready nodes in a temporary directory, started with `options`. They stop when `stack` closes."""

    def __init__(self, stack, binary, *options):
        self.binary, self.scratch = str(Path(binary).resolve()), temporary_directory(stack)
        peers = ",".join(f"n{number}=127.0.0.1:{free_port_pair()}" for number in range(NODES))
        run(self.binary, "cluster", "init", "--nodes", peers, "--dir", self.scratch / "cluster")
        self.nodes = [Node(self.binary, self.scratch / "cluster" / f"n{number}") for number in range(NODES)]
        self.addresses = [node.address for node in self.nodes]
        for node in self.nodes:
            stack.callback(node.stop)
            node.start(*options)
        self.wait_until_ready()

    def wait_until_ready(self):
        if not wait_until(lambda: all(node.status()["ready"] for node in self.nodes)):
            raise SystemExit(f"the cluster is not ready: {[node.status()['reasons'] for node in self.nodes]}")

    def bench(self, *options, nodes=None):
        """Run `dunlin bench` without a warm-up against `nodes` or all nodes, and return the last stage."""
        urls = [node.url for node in nodes or self.nodes]
        return bench(self.binary, urls, "--warm-up", 0, *options)[-1]


class EtcdCluster:
    """Ready members in a temporary directory. They are killed when `stack` closes."""

    def __init__(self, stack, program):
        scratch, self.processes = temporary_directory(stack), []
        self.addresses = [free_address() for _ in range(NODES)]
        peers = [f"http://{free_address()}" for _ in range(NODES)]
        members = ",".join(f"e{number}={peer}" for number, peer in enumerate(peers))
        for number, (address, peer) in enumerate(zip(self.addresses, peers)):
            command = [program, f"--name=e{number}", f"--data-dir={scratch}/e{number}", f"--initial-cluster={members}"]
            command += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
            command += [f"--listen-client-urls=http://{address}", f"--advertise-client-urls=http://{address}"]
            self.processes.append(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)))
            stack.callback(self.processes[-1].kill)
        if not wait_until(lambda: all(succeeds(address, 2, *self.http_put(b"ready")) for address in self.addresses)):
            raise SystemExit("etcd is not ready")

    def http_put(self, key, value=b"x"):
        """Return the method, path and body of a write through the JSON gateway."""
        return "POST", "/v3/kv/put", json.dumps({"key": encoded(key), "value": encoded(value)}).encode()


def encoded(data):
    return base64.b64encode(data).decode()


def temporary_directory(stack):
    return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dunlin-bench-")))


def run(*command):
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True)
    if result.returncode:
        raise SystemExit(f"{command[1]} failed: {result.stderr}")


def bench(binary, urls, *options):
    """Run `dunlin bench`, and return the stages of its report."""
    with tempfile.TemporaryDirectory(prefix="dunlin-report-") as directory:
        report = Path(directory) / "report.json"
        run(binary, "bench", "--url", ",".join(urls), "--json", report, *options)
        return json.loads(report.read_text())["stages"]


def plot_ratios(path, label, ratios):
    """Draw one bar for each name in `ratios`, with the median and the quartiles of its turns. Needs matplotlib."""
    from matplotlib.figure import Figure

    low, middle, high = zip(*(quantiles(turns, method="inclusive") for turns in ratios.values()))
    axes = Figure(figsize=(7, 0.9 + 0.3 * len(ratios)), layout="constrained").subplots()
    errors = [[m - l for l, m in zip(low, middle)], [h - m for m, h in zip(middle, high)]]
    axes.bar_label(axes.barh(list(ratios), middle, xerr=errors, color="#4c78a8"), fmt="%.2f", padding=4)
    axes.axvline(1, color="black", linewidth=0.8)
    axes.set(xlabel=label, xmargin=0.12)
    axes.invert_yaxis()
    axes.figure.savefig(path)


def send(address, timeout_s, method, path, body):
    """Send one request on a new connection, and return the status and the body."""
    with closing(http.client.HTTPConnection(address, timeout=timeout_s)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()


def succeeds(address, timeout_s, *request):
    try:
        return send(address, timeout_s, *request)[0] < 300
    except OSError:
        return False


def memory_bytes(pid, field):
    """Return a field of /proc/PID/status, such as VmRSS."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) * 1024


def wait_until(condition, timeout_s=TIMEOUT_S):
    """Return whether the condition became true in time."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_S)
    return True


def free_port(kind, port=0):
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", port))
        return probe.getsockname()[1]


def free_address():
    return f"127.0.0.1:{free_port(socket.SOCK_STREAM)}"


def free_port_pair():
    """Return a free UDP port whose successor, which membership uses, is free too."""
    while True:
        port = free_port(socket.SOCK_DGRAM)
        try:
            return free_port(socket.SOCK_DGRAM, port + 1) - 1
        except (OSError, OverflowError):
            continue
