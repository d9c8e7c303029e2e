"""Transactions over databases, keys and events; and the tables that sagas and the outbox need in a database.

The drivers are psycopg 3, PyMySQL and aiomysql. None is imported before one of its connections is passed.
"""

from ._coordinator import Coordinator
from ._database import Resource
from .barrier import Barrier
from .commit import Observer, Step, Transaction
from .service import Transactions, WriteResult

__all__ = ["Barrier", "Coordinator", "Observer", "Resource", "Step", "Transaction", "Transactions", "WriteResult"]
