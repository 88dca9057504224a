"""Fixtures: a real cluster, and both clients behind a blocking interface."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest
from dev_cluster import Cluster, dev_cluster

from dunlin import AsyncClient, Client


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """A three-node cluster shared by all tests."""
    with dev_cluster() as cluster:
        yield cluster


@pytest.fixture
def own_cluster() -> Iterator[Cluster]:
    """A three-node cluster for a test that stops nodes."""
    with dev_cluster() as cluster:
        yield cluster


class Blocking:
    """A blocking wrapper around `AsyncClient`, so that one test covers both clients."""

    def __init__(self, loop: asyncio.AbstractEventLoop, client: AsyncClient) -> None:
        self._loop, self._client = loop, client

    def __getattr__(self, name: str) -> Any:
        def call(*args: Any, **named: Any) -> Any:
            result = getattr(self._client, name)(*args, **named)
            if isinstance(result, AsyncClient):
                return Blocking(self._loop, result)
            if hasattr(result, "__aiter__"):
                return self._loop.run_until_complete(collect(result))
            return self._loop.run_until_complete(result)

        return self._client.cluster_id if name == "cluster_id" else call


async def collect(items: Any) -> list[Any]:
    return [item async for item in items]


@pytest.fixture(params=["sync", "async"])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """Provides the constructor of the synchronous and the asyncio client in turn, and closes the clients."""
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as clients:

        def create(*args: Any, **named: Any) -> Any:
            if request.param == "sync":
                return clients.enter_context(Client(*args, **named))
            client = Blocking(loop, AsyncClient(*args, **named))
            clients.callback(client.close)
            return client

        yield create


@pytest.fixture
def db(connect: Callable[..., Any], cluster: Cluster) -> Any:
    """Provides the synchronous and the asyncio client in turn."""
    return connect(cluster.urls)


@pytest.fixture
def key() -> str:
    """A unique key."""
    return f"test/{uuid.uuid4()}"
