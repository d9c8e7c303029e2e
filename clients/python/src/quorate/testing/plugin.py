"""The fixtures for pytest."""

from collections.abc import Iterator

import pytest

from ..client import Client
from .cluster import Cluster


@pytest.fixture
def quorate_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A new cluster of three nodes, for one test. Each `quorate.Client()` that the test makes reaches it.

    A client that was made earlier, as at an import, keeps its cluster.
    """
    with Cluster() as cluster:
        # These could name another cluster's credentials or settings.
        for name in ("CONFIG", "TOKEN", "TOKEN_FILE", "TLS_CA", "TLS_CLIENT_CERT", "TLS_CLIENT_KEY"):
            monkeypatch.delenv(f"QUORATE_{name}", raising=False)
        for name, value in cluster.env.items():
            monkeypatch.setenv(name, value)
        yield cluster


@pytest.fixture
def quorate_client(quorate_cluster: Cluster) -> Iterator[Client]:
    """A client of `quorate_cluster`."""
    with quorate_cluster.client() as client:
        yield client
