"""Real clusters for tests. pytest finds the fixtures of `plugin` by itself once the package is installed."""

from .cluster import Cluster, Node, eventually

__all__ = ["Cluster", "Node", "eventually"]
