import json
import subprocess
from decimal import Decimal

import pytest
from dev_cluster import binary, dev_cluster

from writers import postgres


class Node:
    def __init__(self, url):
        self.url = url

    def run(self, *arguments, piped=b""):
        """Returns the exit status and the errors."""
        result = subprocess.run([binary(), *arguments, "--url", self.url], input=piped, capture_output=True)
        return result.returncode, result.stderr.decode()

    def items(self, prefix):
        command = [binary(), "list", prefix, "--json", "--values", "--url", self.url]
        items = map(json.loads, subprocess.check_output(command).splitlines())
        return {item["key"].removeprefix(prefix): item for item in items}

    def objects(self, prefix):
        return {key: json.loads(item["value"], parse_float=Decimal) for key, item in self.items(prefix).items()}


@pytest.fixture(scope="session")
def node():
    with dev_cluster("--nodes", "1", "--memory") as cluster:
        yield Node(cluster.urls[0])


@pytest.fixture(scope="session")
def psql():
    with postgres() as environment:
        yield environment
