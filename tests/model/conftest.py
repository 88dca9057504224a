import pytest
from dev_cluster import dev_cluster

from programs import NAMESPACES
from run import Nodes


@pytest.fixture(scope="session")
def nodes():
    with dev_cluster("--partitions", "8") as cluster:
        nodes = Nodes(cluster.urls)
        created = nodes.send("PATCH", "/admin/namespaces", {"namespaces": NAMESPACES})
        assert created["status"] == 200, created
        yield nodes
