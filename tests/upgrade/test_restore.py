"""Restores the backups and the export of the old binary with the new one."""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from dev_cluster import wait_until

from dataset import Keys, Policies, create_namespaces, secure
from nodes import NEW, OLD, Cluster


@dataclass
class Source:
    """A stopped cluster of the old binary, the directory with its backups, and their contents."""

    cluster: Cluster
    backups: Path
    keys: Keys
    policies: Policies

    def check(self, restored: Cluster) -> None:
        with restored.client() as db:
            self.keys.check(db)
            assert not db.get("later")


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Source]:
    backups = tmp_path_factory.mktemp("backups")
    with Cluster(tmp_path_factory.mktemp("source"), OLD) as cluster:
        cluster.start_all(OLD)
        secure(cluster)
        create_namespaces(cluster, OLD)
        with cluster.client() as db:
            keys = Keys(db, "saved")
            # An export has the quotas too, so an import would stop at the one that `Policies` exceeds.
            (backups / "export").write_text(cluster.run(OLD, "export --unencrypted") + "\n")
            source = Source(cluster, backups, keys, Policies(cluster, db, "saved"))
            cluster.run(OLD, "backup --to", backups / "cluster")
            wait_until(lambda: cluster.hints() == 0)
            for node in cluster.nodes:
                cluster.run(OLD, "backup", cluster.directory(node) / "data", "--to", backups / str(node))
            db.put("later", "not in a backup")
        for node in cluster.nodes:
            cluster.kill(node)
        yield source


def test_cluster_backup_is_restored_by_the_new_binary_and_back(source: Source, tmp_path: Path) -> None:
    backup = source.backups / "cluster"
    for name, binary in [("new", NEW), ("old", OLD)]:
        with Cluster(tmp_path / name, binary, size=1) as cluster:
            cluster.start_all(binary)
            cluster.run(binary, "restore", backup)
            cluster.token = source.cluster.token
            source.check(cluster)
            source.policies.check(cluster)
            backup = tmp_path / f"{name}.backup"
            cluster.run(binary, "backup --to", backup)


def test_old_command_backs_up_a_node_that_has_not_restarted_since_the_upgrade(tmp_path: Path) -> None:
    # With this many policies, a node could save their changes in a file that the old command does not know.
    prefixes = [f"tenant{number}/" for number in range(70)]
    with Cluster(tmp_path / "cluster", OLD, size=1) as cluster:
        data = cluster.directory(0) / "data"
        cluster.start_all(OLD)
        cluster.restart(0, NEW)
        old_version = cluster.request("GET", "/cluster").json()["cluster_version"]
        cluster.run(NEW, "cluster upgrade")
        wait_until(lambda: cluster.request("GET", "/cluster").json()["cluster_version"] > old_version)
        for prefix in prefixes:
            assert cluster.request("PUT", f"/admin/namespaces/{prefix}", json={"max_bytes": 10**6}).is_success
        cluster.run(OLD, "backup", data, "--to", tmp_path / "backup")
        cluster.kill(0)
        cluster.run(NEW, "restore --force", tmp_path / "backup", "--to", data)
        cluster.start_all(NEW)
        restored = cluster.request("GET", "/admin/namespaces").json()["namespaces"]
        assert {namespace["prefix"] for namespace in restored} == set(prefixes)


def test_export_is_imported(source: Source, tmp_path: Path) -> None:
    with Cluster(tmp_path, NEW, size=1) as cluster:
        cluster.start_all(NEW)
        create_namespaces(cluster, NEW)
        cluster.run(NEW, "import", source.backups / "export")
        source.check(cluster)


def test_node_backups_are_restored(source: Source) -> None:
    cluster = source.cluster
    secret = os.urandom(32)
    for node in cluster.nodes:
        cluster.run(NEW, "restore --force", source.backups / str(node), "--to", cluster.directory(node) / "data")
        (cluster.directory(node) / "secret").write_bytes(secret)
        cluster.start(node, NEW)
    cluster.wait_until_connected()

    def recover() -> bool:
        response = cluster.request("POST", "/admin/recover", json={"accept_data_loss": True})
        assert response.is_success or response.status_code == 503, response.text
        return response.is_success

    # A node refuses the recovery until it has synchronized with its peers, and it is ready only after the recovery.
    wait_until(recover)
    cluster.wait_until_ready()
    source.check(cluster)
    source.policies.check(cluster)
    for node in cluster.nodes:
        cluster.kill(node)
