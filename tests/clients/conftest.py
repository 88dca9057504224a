import pytest
from dev_cluster import dev_cluster


@pytest.fixture(scope="session")
def cluster():
    with dev_cluster() as cluster:
        yield cluster
