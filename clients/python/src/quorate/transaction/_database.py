"""One interface to the connections of psycopg, PyMySQL and aiomysql, and the table `quorate_resource`.

Its coroutines run in the caller's thread or task. With a blocking driver they never suspend, and `run_now`
runs them without an event loop. The table is that of crates/libs/transaction.
"""

import contextlib
import importlib
import inspect
import re
import uuid
import weakref
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from .. import pb
from .._runner import Work
from .._status import Code
from ..errors import ResourceNotFound, WrongResource

BUSY = "the connection is inside a transaction; commit it or roll it back first"

_MYSQL_IN_TRANSACTION = 1
_MYSQL_NO_SUCH_TABLE = 1146
# A dump that is restored elsewhere has another origin.
_POSTGRES_ORIGIN = "(SELECT system_identifier FROM pg_control_system()) || '/' || current_database()"
_POSTGRES_STORE = f"""SELECT pg_advisory_xact_lock(hashtext('quorate_resource'));
CREATE TABLE IF NOT EXISTS quorate_resource (
    singleton boolean PRIMARY KEY DEFAULT true CHECK (singleton),
    resource_id uuid NOT NULL, name text NOT NULL, origin text NOT NULL);
INSERT INTO quorate_resource (resource_id, name, origin) SELECT '{{id}}', '{{name}}', {_POSTGRES_ORIGIN}
    WHERE NOT EXISTS (SELECT FROM quorate_resource)"""
_MYSQL_TABLE = """CREATE TABLE IF NOT EXISTS quorate_resource (
    singleton TINYINT PRIMARY KEY DEFAULT 1 CHECK (singleton = 1),
    resource_id CHAR(36) NOT NULL, name VARCHAR(128) NOT NULL,
    origin VARCHAR(255) NOT NULL) ENGINE = InnoDB CHARACTER SET utf8mb4"""
_MYSQL_STORE = "INSERT IGNORE INTO quorate_resource (resource_id, name, origin) VALUES ('{id}', '{name}', DATABASE())"
_ROW = "SELECT resource_id, name, origin FROM quorate_resource LIMIT 2"

# The resource of each connection that was checked, and the id that the connection then had at its server.
_checked: weakref.WeakKeyDictionary[Any, tuple[int, Resource]] = weakref.WeakKeyDictionary()


@dataclass(frozen=True)
class Resource:
    """A database that takes part in transactions: its name, and the id that it stores."""

    name: str
    id: uuid.UUID

    def encoded(self) -> pb.transaction.Resource:
        """The same for raw requests."""
        return pb.transaction.Resource(name=self.name, resource_id=str(self.id))


async def settled(result: Any) -> Any:
    """The result of a call to either kind of driver."""
    return await result if inspect.isawaitable(result) else result


def code_of(error: Exception) -> object:
    """The SQLSTATE of PostgreSQL, or the error number of MySQL."""
    return getattr(error, "sqlstate", None) if hasattr(error, "pgresult") else next(iter(error.args), None)


def unfit(why: str) -> WrongResource:
    return WrongResource(why, code=Code.FAILED_PRECONDITION)


class Database:
    def __init__(self, connection: Any, *, is_async: bool, is_postgres: bool | None = None) -> None:
        packages = {kind.__module__.partition(".")[0] for kind in type(connection).__mro__}
        drivers = ["psycopg"] if is_postgres is not False else []
        drivers += [] if is_postgres else ["aiomysql" if is_async else "pymysql"]
        self.connection = connection
        self.is_postgres = "psycopg" in packages
        self._is_async = is_async
        commit = getattr(connection, "commit", None)
        if packages.isdisjoint(drivers) or not commit or inspect.iscoroutinefunction(commit) != is_async:
            expected = f"{'an asyncio' if is_async else 'a blocking'} connection of {' or '.join(drivers)}"
            raise TypeError(f"expected {expected}, not {type(connection).__module__}.{type(connection).__name__}")

    @property
    def has_autocommit(self) -> bool:
        return bool(self.connection.autocommit if self.is_postgres else self.connection.get_autocommit())

    async def is_busy(self) -> bool:
        """Whether it is inside a transaction."""
        if self.is_postgres:
            return self.connection.info.transaction_status.name not in ("IDLE", "UNKNOWN")
        # The drivers do not update the status after a query with rows.
        await settled(self.connection.ping(False))
        return bool(self.connection.server_status & _MYSQL_IN_TRANSACTION)

    async def run(self, statement: str, parameters: Sequence[object] | None = None) -> list[tuple[Any, ...]]:
        """Returns tuples, whatever kind of cursor or row the application has chosen."""
        if self.is_postgres:
            import psycopg

            kind: Any = psycopg.AsyncCursor if self._is_async else psycopg.Cursor
            cursor = kind(self.connection, row_factory=psycopg.rows.tuple_row)
            await settled(cursor.execute(statement, parameters, prepare=False))
        else:
            driver = importlib.import_module("aiomysql.cursors" if self._is_async else "pymysql.cursors")
            cursor = await settled(self.connection.cursor(driver.Cursor))
            await settled(cursor.execute(statement, parameters))
        rows = await settled(cursor.fetchall()) if cursor.description else []
        await settled(cursor.close())
        return [tuple(cell.decode() if isinstance(cell, bytes) else cell for cell in row) for row in rows]

    def close(self) -> None:
        """Never waits, never returns the connection to a pool, and allows the application's own `close`."""
        if self.is_postgres:
            self.connection.pgconn.finish()
        elif self._is_async:
            self.connection.close()
        else:
            self.connection._force_close()

    async def _alone[T](self, work: Callable[[], Work[T]]) -> T:
        """Runs statements in a transaction of their own."""
        if await self.is_busy():
            raise ValueError(BUSY)
        try:
            result = await work()
        except Exception:
            with contextlib.suppress(Exception):
                await settled(self.connection.rollback())
            raise
        await settled(self.connection.commit())
        return result

    async def create(self, postgres: str, *mysql: str) -> None:
        async def run_all() -> None:
            for statement in [postgres] if self.is_postgres else mysql:
                await self.run(statement)

        await self._alone(run_all)

    async def store(self, resource: Resource) -> None:
        """Creates the row unless there is one. The name has only letters, digits and `_.-/`."""
        fields = vars(resource)
        await self.create(_POSTGRES_STORE.format(**fields), _MYSQL_TABLE, _MYSQL_STORE.format(**fields))

    async def resource(self) -> Resource:
        """Checks the server and the row, once for each connection."""
        server_id = self.connection.info.backend_pid if self.is_postgres else self.connection.thread_id()
        checked = _checked.get(self.connection)
        if checked and checked[0] == server_id:
            return checked[1]
        if not (resource := await self.stored()):
            advice = "check the connection, or run `quorate transactions init`"
            raise ResourceNotFound(f"the database has no row in quorate_resource; {advice}", code=Code.NOT_FOUND)
        _checked[self.connection] = (server_id, resource)
        return resource

    async def stored(self) -> Resource | None:
        """The resource that the database stores. Raises `WrongResource` if it cannot take part in transactions."""
        origin, rows = await self._alone(self._inspect_postgres if self.is_postgres else self._inspect_mysql)
        if len(rows) > 1:
            raise unfit("quorate_resource has several rows; delete all but the registered one")
        for id, name, created_in in rows:
            if created_in != origin:
                advice = "check the connection, or run `quorate transactions init --adopt` if it was moved"
                raise unfit(f"the database is a copy of {created_in!r} in {origin!r}; {advice}")
            return Resource(name, uuid.UUID(str(id)))
        return None

    async def _inspect_postgres(self) -> tuple[str, list[tuple[Any, ...]]]:
        [(origin, prepared_max, is_standby, has_table)] = await self.run(
            f"SELECT {_POSTGRES_ORIGIN}, current_setting('max_prepared_transactions'), pg_is_in_recovery(), "
            "to_regclass('quorate_resource') IS NOT NULL"
        )
        if prepared_max == "0":
            advice = "set max_prepared_transactions to at least max_connections, and restart PostgreSQL"
            raise unfit(f"prepared transactions are off; {advice}")
        if is_standby:
            raise unfit("the server is a standby; connect to the primary")
        return origin, await self.run(_ROW) if has_table else []

    async def _inspect_mysql(self) -> tuple[str, list[tuple[Any, ...]]]:
        [(origin, version, read_only)] = await self.run("SELECT DATABASE(), VERSION(), @@global.read_only")
        least = [10, 5, 2] if "MariaDB" in version else [5, 7, 7]
        if [int(part) for part in re.findall(r"\d+", version)] < least:
            advice = "use MariaDB 10.5.2, MySQL 5.7.7 or later"
            raise unfit(f"version {version} loses prepared branches at a disconnect; {advice}")
        if str(read_only) not in ("0", "OFF"):
            raise unfit("the server has read_only set, like a replica; connect to the primary")
        if not origin:
            raise unfit("the connection has no database; name one when you connect")
        try:
            return origin, await self.run(_ROW)
        except Exception as error:
            if code_of(error) != _MYSQL_NO_SUCH_TABLE:
                raise
            return origin, []
