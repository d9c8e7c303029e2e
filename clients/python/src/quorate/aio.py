"""The client for asyncio. It has the methods of `quorate.Client`, and each call to the cluster is awaited."""

from ._flavor import Async
from .client import BaseClient


class Client(BaseClient[Async]):
    """The client whose methods are awaited. `BaseClient` describes its arguments."""

    _AWAITS = True
