"""The part of a transaction in one connection: its XID, and the statements of both phases.

The XIDs are those of crates/libs/transaction, so that its resolver finishes these branches.
"""

import contextlib
import inspect
from typing import Any, Literal

from ._database import BUSY, Database, Resource, code_of, settled

_FORMAT_ID = 20820
# XAER_NOTA; then XAER_RMFAIL and XAER_OUTSIDE.
_MYSQL_UNKNOWN_XID = 1397
_MYSQL_BUSY = (1399, 1400)
# The methods that a branch replaces in its connection. PyMySQL reconnects with the second, aiomysql with the third.
_MYSQL_REPLACED = ("_read_packet", "connect", "_connect")


class Branch:
    """At its end, the connection is either released without a transaction, or closed."""

    resource: Resource

    def __init__(self, database: Database, transaction_id: str, number: int) -> None:
        self.database = database
        self.transaction_id = transaction_id
        self.number = number
        self.state: Literal["new", "open", "preparing", "prepared", "ended"] = "new"
        # The first error of one of the application's statements, even if the application has caught it.
        self.failure: BaseException | None = None

    async def begin(self) -> None:
        raise NotImplementedError

    def has_failed(self) -> bool:
        return self.failure is not None

    async def prepare(self) -> None:
        raise NotImplementedError

    async def _end(self, commits: bool) -> None:
        raise NotImplementedError

    def _is_unknown_xid(self, error: Exception) -> bool:
        raise NotImplementedError

    async def _release(self) -> None:
        self.state = "ended"

    async def end(self, *, commits: bool) -> Exception | None:
        """Commits or rolls back. Returns the error if that is not confirmed; "unknown XID" confirms nothing."""
        if self.state in ("new", "ended"):
            self.state = "ended"
            return None
        failure = None
        try:
            try:
                await self._end(commits)
            except Exception as error:
                if not self._is_unknown_xid(error):
                    raise
                failure = error
            await self._release()
        except Exception as error:
            self.close()
            return error
        return failure

    def close(self) -> None:
        """Rolls back an open branch, and leaves a prepared one to a resolver. It never waits."""
        if self.state != "ended":
            self.state = "ended"
            self.database.close()


class PostgresBranch(Branch):
    _had_autocommit = False

    @property
    def _gid(self) -> str:
        return f"quorate:{self.transaction_id}:{self.resource.id.hex}:{self.number}"

    async def begin(self) -> None:
        connection = self.database.connection
        if await self.database.is_busy():
            raise ValueError(BUSY)
        self._had_autocommit, self.state = connection.autocommit, "open"
        await settled(connection.set_autocommit(False))
        # From here on, psycopg refuses `commit()` and `rollback()`. A COMMIT as a statement drops the setting.
        await settled(connection.tpc_begin(self._gid))
        await self.database.run(f"SET LOCAL quorate.branch = '{self._gid}'")

    def has_failed(self) -> bool:
        return bool(self.database.connection.info.transaction_status.name != "INTRANS")

    async def prepare(self) -> None:
        self.state = "preparing"
        # Alone, a PREPARE after a failed statement would roll back without an error. This check fails then too.
        is_same = f"current_setting('quorate.branch', true) IS NOT DISTINCT FROM '{self._gid}'"
        try:
            await self.database.run(f"SELECT 1 / ({is_same})::int; PREPARE TRANSACTION '{self._gid}'")
        except Exception as error:
            if code_of(error) == "22012" and self.database.connection.info.transaction_status.name == "INERROR":
                raise ValueError("the application has ended the branch with a COMMIT or ROLLBACK") from None
            raise
        self.state = "prepared"

    async def _end(self, commits: bool) -> None:
        connection = self.database.connection
        # After a prepare this sends nothing, and only ends psycopg's own record of the transaction.
        await settled(connection.tpc_rollback())
        if self.state == "prepared":
            await settled(connection.tpc_commit(self._gid) if commits else connection.tpc_rollback(self._gid))

    def _is_unknown_xid(self, error: Exception) -> bool:
        # The second is for a branch that a resolver is finishing at this moment.
        return code_of(error) in ("42704", "55000")

    async def _release(self) -> None:
        await settled(self.database.connection.set_autocommit(self._had_autocommit))
        await super()._release()


class MysqlBranch(Branch):
    @property
    def _xid(self) -> str:
        return f"'{self.transaction_id}','{self.resource.id.hex}:{self.number}',{_FORMAT_ID}"

    async def begin(self) -> None:
        try:
            await self.database.run(f"XA START {self._xid}")
        except Exception as error:
            if code_of(error) in _MYSQL_BUSY:
                raise ValueError(BUSY) from None
            raise
        self.state = "open"
        self._watch()

    def _watch(self) -> None:
        """Remembers errors, because MySQL would prepare the other statements.

        A wrapper would miss the statements of older cursors and of the connection itself. Every response
        passes this method, in both drivers.
        """
        read = self.database.connection._read_packet

        def blocking(*args: Any, **kwargs: Any) -> Any:
            try:
                return read(*args, **kwargs)
            except BaseException as error:
                self.failure = self.failure or error
                raise

        async def awaited(*args: Any, **kwargs: Any) -> Any:
            try:
                return await read(*args, **kwargs)
            except BaseException as error:
                self.failure = self.failure or error
                raise

        def refuse(*args: Any, **kwargs: Any) -> None:
            """After a `ping` has reconnected, statements would run outside the branch, and autocommit keeps them."""
            error = ConnectionError("the connection is lost, and cannot reconnect inside a transaction")
            self.failure = self.failure or error
            raise error

        self.database.connection._read_packet = awaited if inspect.iscoroutinefunction(read) else blocking
        self.database.connection.connect = self.database.connection._connect = refuse

    def _unwatch(self) -> None:
        for name in _MYSQL_REPLACED:
            vars(self.database.connection).pop(name, None)

    async def prepare(self) -> None:
        await self.database.run(f"XA END {self._xid}")
        # The driver reads the rest of an unbuffered result only now.
        if self.failure:
            raise ValueError(f"a statement has failed: {self.failure}")
        self.state = "preparing"
        await self.database.run(f"XA PREPARE {self._xid}")
        self.state = "prepared"

    async def _end(self, commits: bool) -> None:
        if self.state == "open":
            # It fails after a deadlock, which has ended the branch already.
            with contextlib.suppress(Exception):
                await self.database.run(f"XA END {self._xid}")
        await self.database.run(f"XA {'COMMIT' if commits else 'ROLLBACK'} {self._xid}")

    def _is_unknown_xid(self, error: Exception) -> bool:
        return code_of(error) == _MYSQL_UNKNOWN_XID

    async def _release(self) -> None:
        self._unwatch()
        await super()._release()

    def close(self) -> None:
        if self.state not in ("new", "ended"):
            self._unwatch()
        super().close()
