"""The barrier of a saga's participant. The table and the decisions are those of crates/libs/saga."""

from dataclasses import dataclass
from typing import Any, Protocol

from .. import pb
from .._flavor import run_now
from .._values import saga_name
from ..errors import StepRefused
from ._database import Database

_HEADERS = ("quorate-saga-queue", "quorate-saga-id", "quorate-saga-step", "quorate-saga-operation")
# By operation and state: whether to do the work, and the next state. All other calls are refused.
_DECISIONS = {
    ("action", "new"): (True, "done"),
    ("action", "done"): (False, "done"),
    ("action", "confirmed"): (False, "confirmed"),
    ("compensate", "done"): (True, "compensated"),
    # The action may still be in flight, and must find this state.
    ("compensate", "new"): (False, "compensated"),
    ("compensate", "compensated"): (False, "compensated"),
    ("confirm", "done"): (True, "confirmed"),
    ("confirm", "confirmed"): (False, "confirmed"),
}
_POSTGRES_TABLE = """SELECT pg_advisory_xact_lock(hashtext('quorate_barrier'));
CREATE TABLE IF NOT EXISTS quorate_barrier (
    queue varchar(128) NOT NULL, saga_id varchar(128) NOT NULL, step varchar(128) NOT NULL,
    state varchar(16) NOT NULL, update_time timestamptz NOT NULL,
    PRIMARY KEY (queue, saga_id, step))"""
_MYSQL_TABLE = """CREATE TABLE IF NOT EXISTS quorate_barrier (
    queue varbinary(128) NOT NULL, saga_id varbinary(128) NOT NULL,
    step varbinary(128) NOT NULL, state varchar(16) CHARACTER SET ascii NOT NULL,
    update_time datetime(6) NOT NULL,
    PRIMARY KEY (queue, saga_id, step), KEY (update_time)) ENGINE = InnoDB"""
_INSERT = "INSERT INTO quorate_barrier (queue, saga_id, step, state, update_time) VALUES (%s, %s, %s, 'new', "
_POSTGRES_LOCK = _INSERT + "now()) ON CONFLICT (queue, saga_id, step) DO UPDATE SET update_time = now()"
_MYSQL_LOCK = _INSERT + "UTC_TIMESTAMP(6)) ON DUPLICATE KEY UPDATE update_time = UTC_TIMESTAMP(6)"
_ROW = "queue = %s AND saga_id = %s AND step = %s"


class _Headers(Protocol):
    def items(self) -> Any: ...


@dataclass(frozen=True)
class Barrier:
    """One call of a participant. It makes repeated calls, and early and empty compensations, harmless.

    `operation` is `action`, `compensate` or `confirm`. A malformed field raises `ValueError`.
    The methods that start with `a` are for connections of asyncio.
    """

    queue: str
    saga_id: str
    step: str
    operation: str

    def __post_init__(self) -> None:
        for what, name in (("queue", self.queue), ("saga id", self.saga_id), ("step name", self.step)):
            saga_name(what, name)
        if self.operation not in ("action", "compensate", "confirm"):
            raise ValueError(f"the operation {self.operation!r} is not action, compensate or confirm")

    @staticmethod
    def from_headers(headers: _Headers) -> Barrier:
        """The call of an HTTP request."""
        found = {name.lower(): value for name, value in headers.items()}
        if missing := [name for name in _HEADERS if name not in found]:
            raise ValueError(f"the header {missing[0]} is missing")
        return Barrier(*(found[name] for name in _HEADERS))

    @staticmethod
    def from_request(request: pb.saga.StepRequest) -> Barrier:
        """The call of a gRPC request."""
        return Barrier(request.queue, request.saga_id, request.step, request.operation)

    @staticmethod
    def create_table(connection: object) -> None:
        """Creates the table `quorate_barrier` unless it exists. Call it outside a transaction."""
        run_now(Database(connection, is_async=False).create(_POSTGRES_TABLE, _MYSQL_TABLE))

    @staticmethod
    async def acreate_table(connection: object) -> None:
        """See `create_table`."""
        await Database(connection, is_async=True).create(_POSTGRES_TABLE, _MYSQL_TABLE)

    def enter(self, connection: object) -> bool:
        """Whether to do the work. Call it first in the transaction of that work; other calls of the step then wait.

        In both cases, commit and then answer with success. Raises `StepRefused` if the call contradicts an
        earlier one, such as an action after its compensation.
        """
        return run_now(self._enter(Database(connection, is_async=False)))

    async def aenter(self, connection: object) -> bool:
        """See `enter`."""
        return await self._enter(Database(connection, is_async=True))

    async def _enter(self, database: Database) -> bool:
        if database.has_autocommit and not await database.is_busy():
            raise ValueError("the barrier needs a transaction, but the connection has autocommit; begin one first")
        row = (self.queue, self.saga_id, self.step)
        # If they read first, racing calls would deadlock on MySQL, and violate the key on PostgreSQL.
        await database.run(_POSTGRES_LOCK if database.is_postgres else _MYSQL_LOCK, row)
        [(state,)] = await database.run(f"SELECT state FROM quorate_barrier WHERE {_ROW} FOR UPDATE", row)
        if (self.operation, state) not in _DECISIONS:
            raise StepRefused(f"step {self.step!r} of saga {self.saga_id!r} is {state}, so {self.operation} is refused")
        runs, following = _DECISIONS[self.operation, state]
        if following != state:
            await database.run(f"UPDATE quorate_barrier SET state = %s WHERE {_ROW}", (following, *row))
        return runs
