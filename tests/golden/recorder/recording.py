"""The history of a recorded cluster, from its creation to the failures that leave its replicas unequal."""

from __future__ import annotations

import json
import os
import tarfile
from pathlib import Path
from typing import Any

from cluster import NAMES, Cluster, wait_until
from dataset import SPREAD, Dataset

PARTITIONS = "8"

# Files of the operator or of one run, which no node needs.
OMITTED_FILES = ("pid", "admin-token")


class Recording:
    def __init__(self, dataset: Dataset) -> None:
        self.dataset = dataset
        self.cluster: Cluster = dataset.cluster
        self.expected: dict[str, Any] = {}
        self.answers: dict[str, dict[str, Any]] = {}
        self.is_encrypted = False
        self.history_cursor = ""

    def init(self) -> None:
        """Forms an encrypted cluster from files. With two replicas, a hint can be the only copy of a write."""
        cluster = self.cluster
        nodes = ",".join(f"{name}={address}" for name, address in cluster.peers.items())
        cluster.run(f"cluster init --nodes {nodes} --replicas 2 --partitions {PARTITIONS} --dir .")
        self.is_encrypted = True
        for name in NAMES:
            cluster.options[name] = ["--config", f"{name}/node.toml"]
            for key in ("old.key", "new.key"):
                (cluster.directory / name / key).touch(0o600)
                (cluster.directory / name / key).write_bytes(os.urandom(32))
            self.configure(name)
        cluster.start_all()

    def configure(self, name: str) -> None:
        settings = {"segment_bytes": "1MiB", "compression": "lz4", "encryption_key_file": ["old.key"]}
        self.cluster.configure(name, "storage", **settings)

    def join(self) -> None:
        """Forms a cluster with three replicas, whose nodes keep their settings and certificates with their data."""
        cluster = self.cluster
        for name in NAMES:
            cluster.options[name] = ["--node-data-dir", name]
            own = ["--node-name", name, "--node-peer-address", cluster.peers[name]]
            if name == "a":
                cluster.create(name, *own, "--cluster-partitions", PARTITIONS)
            else:
                cluster.start(name, *own, "--join", cluster.run("cluster invite"))
            cluster.wait_until_ready()
        self.apply_layout()

    def apply_layout(self) -> None:
        cluster = self.cluster
        cluster.run("cluster apply")
        version = cluster.metric("a", "dunlin_layout_version")
        wait_until("the layout", lambda: all(cluster.metric(n, "dunlin_layout_version") >= version for n in NAMES))
        wait_until("the transfers", lambda: all(cluster.metric(name, "dunlin_live_layouts") == 1 for name in NAMES))
        cluster.wait_until_ready()

    def fill(self) -> None:
        """Writes each kind of data twice: into sealed and compacted segments, and into the tail of the log."""
        cluster = self.cluster
        self.dataset.create_namespaces()
        self.expected["tokens"] = self.dataset.create_credentials()
        cluster.wait_until_ready()
        self.dataset.write("sealed")
        _, self.history_cursor = self.dataset.changes("")
        for name, weight in zip(NAMES, (2, 2, 3), strict=True):
            cluster.run(f"cluster weight {name} {weight}")
        self.apply_layout()
        self.dataset.write_garbage()
        self.restart({"a": ["new.key", "old.key"], "b": ["new.key", "old.key"]})
        wait_until("compactions", lambda: all(cluster.metric(name, "dunlin_compactions_total") for name in NAMES))
        self.restart({"a": ["new.key"], "b": ["new.key"], "c": ["new.key", "old.key"]})
        self.dataset.write("tail")
        self.dataset.fill_quota()

    def restart(self, key_files: dict[str, list[str]]) -> None:
        self.cluster.stop(*NAMES)
        if self.is_encrypted:
            for name, files in key_files.items():
                self.cluster.configure(name, "storage", encryption_key_file=files)
        self.cluster.start_all()

    def describe(self) -> None:
        cluster = self.cluster
        status = cluster.send("GET", "/cluster").json()
        self.expected |= {
            "binary": cluster.run("--version"),
            "cluster_version": status.get("cluster_version"),
            "replicas": status["replicas"],
            "nodes": [{"name": name, "options": cluster.options[name]} for name in NAMES],
            "users": cluster.send("GET", "/admin/users").json()["users"],
            "listed_tokens": cluster.send("GET", "/admin/tokens").json()["tokens"],
            "namespaces": list(self.dataset.namespaces().values()),
            "probes": self.dataset.probe_namespaces(),
            "history": {
                "changes": self.dataset.changes("")[0],
                "cursor": self.history_cursor,
                "changes_after_cursor": self.dataset.changes(f"cursor={self.history_cursor}")[0],
            },
        }
        self.answers = {key: self.dataset.answer(key) for key in self.dataset.keys}

    def fail(self) -> None:
        """Stops c, kills b and stops a, with writes in between that the stopped nodes miss."""
        cluster, dataset = self.cluster, self.dataset
        missed = [f"missed/{number}" for number in range(SPREAD)]
        for key in missed:
            dataset.put(key, b"outdated", "w=all")
        cluster.stop("c")
        cluster.wait_for_members()
        for key in missed[::2]:
            dataset.put(key, b"missed by c", "w=1&sloppy=false")
        for key in missed[1::2]:
            dataset.delete(key, "w=1&sloppy=false")
        self.answers |= {key: dataset.answer(key, "r=1") for key in missed}
        self.write_hints("hinted/c", "b")
        if self.expected["replicas"] == len(NAMES):
            self.write_strong_keys_without_c()
        cluster.kill("b")
        cluster.wait_for_members()
        self.write_hints("hinted/bc", "a")
        has_only_copy = any(answer.get("only_in_hints") for answer in self.answers.values())
        if self.expected["replicas"] < len(NAMES) and not has_only_copy:
            raise RuntimeError("no key has only b and c as its replicas")
        cluster.stop("a")

    def write_hints(self, prefix: str, name: str) -> None:
        for number in range(SPREAD):
            key = f"{prefix}/{number}"
            path = f"/kv/{key}?timeout=30s&sloppy=true&w={len(self.cluster.processes)}"
            self.cluster.send("PUT", path, key.encode(), name=name)
            primaries = self.cluster.send("GET", f"/cluster/ring/{key}").json()["primaries"]
            self.answers[key] = self.dataset.answer(key, "r=1&sloppy=true")
            self.answers[key]["only_in_hints"] = not any(node["name"] in self.cluster.processes for node in primaries)
        wait_until(f"hints on {name}", lambda: self.cluster.metric(name, "dunlin_hints") > 0)

    def write_strong_keys_without_c(self) -> None:
        changed = ["strong/tail/overwritten", "strong/tail/recreated", "strong/missed"]
        self.dataset.put(changed[0], b"missed by c")
        self.dataset.delete(changed[1])
        self.dataset.put(changed[2], b"missed by c")
        self.answers |= {key: self.dataset.answer(key) for key in changed}

    def save(self, target: Path) -> None:
        """Writes `nodes.tar.gz`, and `expected.json` with one line for each element of a list."""

        def anonymize(file: tarfile.TarInfo) -> tarfile.TarInfo | None:
            file.uid = file.gid = 0
            file.uname = file.gname = ""
            return None if Path(file.name).name in OMITTED_FILES else file

        def encode(value: object) -> str:
            if isinstance(value, list):
                return "[\n  " + ",\n  ".join(json.dumps(element) for element in value) + "\n]"
            return json.dumps(value)

        target.mkdir(parents=True)
        with tarfile.open(target / "nodes.tar.gz", "w:gz") as archive:
            for name in NAMES:
                archive.add(self.cluster.directory / name, name, filter=anonymize)
        expected = self.expected | {"keys": [self.answers[key] for key in sorted(self.answers)]}
        members = ",\n".join(f'"{name}": {encode(value)}' for name, value in expected.items())
        (target / "expected.json").write_text(f"{{\n{members}\n}}\n")

    def verify(self) -> None:
        """Checks that the binary that wrote the directories gives the recorded answers after a restart."""
        cluster = self.cluster
        cluster.start_all()
        wait_until("hinted handoff", lambda: not any(cluster.metric(name, "dunlin_hints") for name in NAMES))
        for key, recorded in self.answers.items():
            found = self.dataset.answer(key)
            if any(found[part] != recorded[part] for part in ("status", "headers", "siblings")):
                raise RuntimeError(f"recorded {recorded}, but found {found}")
