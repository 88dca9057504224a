"""Moves running clusters between the old and the new binary, as docs/guide/upgrades.md describes."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from dev_cluster import wait_until
from dunlin import Client, errors

from dataset import Keys, Policies, Unfinished, create_namespaces, secure
from features import NEW_FEATURES, SHARED_FEATURES, disable_authentication
from load import under_load
from nodes import ENVIRONMENT, NEW, OLD, Cluster, Refused


class Rollout:
    """Adds data before each rolling restart, so that each binary reads what the other has written."""

    def __init__(self, cluster: Cluster, db: Client) -> None:
        self._cluster = cluster
        self._db = db
        self._data: list[tuple[Keys, Policies]] = []

    def restart_all(self, name: str, binary: str, check_mixed_cluster=lambda _: None) -> None:
        cluster = self._cluster
        self._data.append((Keys(self._db, name), Policies(cluster, self._db, name)))
        unfinished = Unfinished(cluster, self._db, name)
        with under_load(cluster, name):
            cluster.restart(0, binary)
            self._check()
            check_mixed_cluster(cluster)
            # This node recovers a log that the previous binary has not closed.
            cluster.kill(1)
            cluster.start(1, binary)
            cluster.wait_until_ready()
            cluster.restart(2, binary)
        self._check()
        unfinished.finish(cluster, self._db)

    def _check(self) -> None:
        for keys, policies in self._data:
            keys.check(self._db)
            policies.check(self._cluster)
        with pytest.raises(errors.LockHeld), self._db.lock("strong/lock", wait=0):
            pass


@contextmanager
def old_lock(cluster: Cluster) -> Iterator[int]:
    """Holds a lock with the old binary's command, and yields its revision. Fails if the lock is lost."""
    script = "echo $DUNLIN_LOCK_REVISION; cat"
    command = [OLD, "lock", "strong/lock", "--ttl", "60s", "--url", ",".join(cluster.urls), "--", "sh", "-c", script]
    environment = ENVIRONMENT | {"DUNLIN_TOKEN": cluster.token}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        yield int(holder.stdout.readline())
        holder.communicate()
    assert holder.returncode == 0


def cluster_versions(cluster: Cluster) -> set[int]:
    return {cluster.request("GET", "/cluster", node).json()["cluster_version"] for node in cluster.nodes}


def check_features_are_refused(cluster: Cluster) -> None:
    for feature in NEW_FEATURES:
        with pytest.raises(Refused, match="dunlin cluster upgrade"):
            feature(cluster)


def check_mixed_binaries(cluster: Cluster) -> None:
    with pytest.raises(Refused, match="older binary"):
        cluster.run(NEW, "cluster upgrade")
    check_features_are_refused(cluster)
    for feature in SHARED_FEATURES:
        feature(cluster)


def test_data_survives_upgrade_downgrade_and_new_cluster_version(tmp_path: Path) -> None:
    with Cluster(tmp_path, OLD) as cluster:
        cluster.start_all(OLD)
        secure(cluster)
        create_namespaces(cluster, OLD)
        (old_version,) = cluster_versions(cluster)
        with cluster.client() as db:
            rollout = Rollout(cluster, db)
            with old_lock(cluster) as revision:
                rollout.restart_all("up", NEW, check_mixed_binaries)
                check_features_are_refused(cluster)
                rollout.restart_all("back", OLD)
                rollout.restart_all("again", NEW)
                unfinished = Unfinished(cluster, db, "raise")
                with under_load(cluster, "raise"):
                    assert cluster_versions(cluster) == {old_version}
                    cluster.run(NEW, "cluster upgrade")
                    wait_until(lambda: cluster_versions(cluster) == {old_version + 1})
                    for feature in NEW_FEATURES:
                        feature(cluster)
                unfinished.finish(cluster, db)
                # The stores switch their format at this restart.
                rollout.restart_all("raised", NEW)
            with db.lock("strong/lock", wait=0) as successor:
                assert successor.revision > revision
        disable_authentication(cluster)


@pytest.mark.parametrize("binary", [OLD, NEW], ids=["old", "new"])
def test_command_confirms_a_change_at_a_node_of_either_binary(tmp_path: Path, binary: str) -> None:
    with Cluster(tmp_path, OLD, size=1) as cluster:
        cluster.start_all(binary)
        cluster.run(NEW, "namespace set cache/ --ttl 1h --force")
        (namespace,) = cluster.request("GET", "/admin/namespaces").json()["namespaces"]
        assert (namespace["prefix"], namespace["ttl_ms"]) == ("cache/", 3_600_000)


@pytest.mark.parametrize(("before", "after"), [(OLD, NEW), (NEW, OLD)], ids=["up", "back"])
def test_hints_of_one_binary_are_delivered_by_the_other(tmp_path: Path, before: str, after: str) -> None:
    keys = [f"key{number}" for number in range(10)]
    with Cluster(tmp_path, OLD) as cluster, cluster.client() as db:
        cluster.start_all(before)
        cluster.stop(2)
        for key in keys:
            db.put(key, key)
        wait_until(lambda: cluster.hints() == len(keys))
        cluster.restart(0, after)
        cluster.restart(1, after)
        wait_until(lambda: cluster.hints() == len(keys))
        cluster.start(2, before)
        cluster.wait_until_ready()
        wait_until(lambda: cluster.hints() == 0)
        cluster.kill(0)
        cluster.kill(1)
        assert [db.with_options(r=1).get(key).text for key in keys] == keys
