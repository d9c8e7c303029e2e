"""The fixtures for pytest."""

from collections.abc import Iterator

import pytest

from ..client import Client
from .cluster import Cluster


@pytest.fixture
def quorate_cluster() -> Iterator[Cluster]:
    """A new cluster of three nodes, for one test."""
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def quorate_client(quorate_cluster: Cluster) -> Iterator[Client]:
    """A client of `quorate_cluster`."""
    with quorate_cluster.client() as client:
        yield client
