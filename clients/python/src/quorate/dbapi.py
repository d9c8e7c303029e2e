"""A connection of DB-API 2.0 (PEP 249) for SQL, as `pandas.read_sql` and similar tools take it.

Each statement takes effect by itself, so `commit` and `rollback` do nothing. Placeholders are `?`, or
`:name` with a mapping. The notes of a result, and events that it has dropped, become a `Warning`.
"""

import contextlib
import itertools
import re
import warnings
from collections.abc import Iterable, Iterator
from datetime import UTC, date, datetime, time
from typing import Any

from . import errors
from ._flavor import Blocking
from .client import Client
from .sql import Params, Result

apilevel = "2.0"
# Threads may share a connection, but no cursor.
threadsafety = 2
paramstyle = "qmark"

_Row = tuple[Any, ...]
_Column = tuple[str, str, None, None, int | None, int | None, None]


class Warning(UserWarning):
    """A note of a result, such as that its view is paused."""


class Error(Exception):
    """The base of all errors. The client's own exception, with its `reason`, is in `__cause__`."""


class InterfaceError(Error):
    """The cursor or its connection is closed."""


class DatabaseError(Error):
    """The statement has failed."""


class DataError(DatabaseError):
    """An event does not fit its source, or an expression has no value."""


class OperationalError(DatabaseError):
    """The cluster is unavailable or at a limit, a view is behind, or a permission is missing."""


class IntegrityError(DatabaseError):
    """Never raised."""


class InternalError(DatabaseError):
    """Never raised."""


class ProgrammingError(DatabaseError):
    """The statement or one of its values is wrong."""


class NotSupportedError(DatabaseError):
    """The query has EMIT CHANGES."""


_ERRORS: list[tuple[tuple[type[Exception], ...], type[Error]]] = [
    ((errors.ClientClosed,), InterfaceError),
    ((errors.QueryFailed,), DataError),
    ((errors.InvalidArgument, errors.NotFound, errors.AlreadyExists, TypeError, ValueError), ProgrammingError),
]


@contextlib.contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (errors.QuorateError, TypeError, ValueError) as error:
        kind = next((kind for causes, kind in _ERRORS if isinstance(error, causes)), OperationalError)
        raise kind(str(error)) from error


class _Types:
    """Equals the `type_code` of each column that has one of these types."""

    def __init__(self, names: str) -> None:
        self._pattern = rf"({names})\b"

    def __eq__(self, other: object) -> bool:
        return other is self or (isinstance(other, str) and bool(re.match(self._pattern, other)))

    def __hash__(self) -> int:
        return hash(self._pattern)


STRING = _Types("STRING")
BINARY = _Types("BYTES")
NUMBER = _Types("BOOLEAN|TINYINT|SMALLINT|INT|BIGINT|FLOAT|DOUBLE|DECIMAL")
DATETIME = _Types("DATE|TIME|TIMESTAMP|INTERVAL")
ROWID = _Types("ROWID")

Binary = bytes
Date = date
Time = time


def Timestamp(year: int, month: int, day: int, hour: int = 0, minute: int = 0, second: int = 0) -> datetime:
    """A time in UTC."""
    return datetime(year, month, day, hour, minute, second, tzinfo=UTC)


def TimestampFromTicks(ticks: float) -> datetime:
    """The time at so many seconds after 1970, in UTC."""
    return datetime.fromtimestamp(ticks, UTC)


def DateFromTicks(ticks: float) -> date:
    """The date of `TimestampFromTicks`."""
    return TimestampFromTicks(ticks).date()


def TimeFromTicks(ticks: float) -> time:
    """The time of day of `TimestampFromTicks`."""
    return TimestampFromTicks(ticks).time()


def connect(endpoints: Any = None, **settings: Any) -> Connection:
    """Takes the arguments of `quorate.Client`, or a client, which then stays open after the connection."""
    if not isinstance(endpoints, Client):
        return Connection(Client(endpoints, **settings), owns_client=True)
    if settings:
        raise TypeError(f"a client has its own settings; omit {', '.join(settings)}")
    return Connection(endpoints, owns_client=False)


class Connection:
    """A connection from `connect`. The end of its `with` block closes it.

    Its queries wait until their materialized views include the event at `min_position`.
    """

    def __init__(self, client: Client, *, owns_client: bool) -> None:
        self.min_position = 0
        self._client = client
        self._owns_client = owns_client
        self._script = client.sql_script()
        self._is_closed = False

    def cursor(self) -> Cursor:
        """A new cursor. All cursors of a connection share its temporary sources and views."""
        self._check()
        return Cursor(self)

    def commit(self) -> None:
        """Does nothing: each statement has taken effect already."""
        self._check()

    def rollback(self) -> None:
        """Does nothing: each statement has taken effect already."""
        self._check()

    def close(self) -> None:
        """Makes the connection and its cursors unusable."""
        self._is_closed = True
        if self._owns_client:
            self._client.close()

    def _check(self) -> None:
        if self._is_closed:
            raise InterfaceError("the connection is closed")

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Cursor:
    """Runs statements, and reads their rows no faster than they are fetched.

    The `type_code` in `description` is the column's type as SQL. `rowcount` is -1 until the last row was fetched.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.arraysize = 1
        self.description: list[_Column] | None = None
        self.rowcount = -1
        self._result: Result[Blocking] | None = None
        self._rows: Iterator[_Row] = iter(())
        self._fetched = self._warned = 0
        self._is_closed = False

    def execute(self, operation: str, parameters: Params = None) -> Cursor:
        """Runs one statement. The text of EXPLAIN is a row with the column `text`."""
        self._check()
        self._reset()
        with _translated():
            result = self.connection._script.sql(operation, parameters, min_position=self.connection.min_position)
        self._result = result
        if result._state.is_continuous:
            self._reset()
            raise NotSupportedError("a query with EMIT CHANGES has no last row; use `Client.sql`")
        if result.columns:
            self.description = [_describe(*column) for column in result.columns.items()]
            self._rows = map(tuple, map(dict.values, result))
        elif result._state.is_text:
            self.description, self._rows = [_describe("text", "STRING")], iter([(result.text,)])
        self._warn(result)
        return self

    def executemany(self, operation: str, seq_of_parameters: Iterable[Params]) -> None:
        """Always fails, because only queries have parameters."""
        raise NotSupportedError("only queries have parameters; append events with `Client.events`")

    def fetchone(self) -> _Row | None:
        """The next row; None after the last."""
        self._check()
        if self._result is None or self.description is None:
            raise ProgrammingError("the last statement has no rows")
        with _translated():
            row = next(self._rows, None)
        if row is not None:
            self._fetched += 1
        elif self.rowcount < 0:
            self.rowcount, progress = self._fetched, self._result.progress
            if progress.late or progress.skipped:
                dropped = f"the result omits {progress.late} late and {progress.skipped} skipped events"
                warnings.warn(dropped, Warning, stacklevel=2)
        self._warn(self._result)
        return row

    def fetchmany(self, size: int | None = None) -> list[_Row]:
        """The next rows; at most `size`, or else `arraysize`."""
        return list(itertools.islice(self, self.arraysize if size is None else size))

    def fetchall(self) -> list[_Row]:
        """All remaining rows."""
        return list(self)

    def setinputsizes(self, sizes: object) -> None:
        """Does nothing."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing."""

    def close(self) -> None:
        """Ends the query, and makes the cursor unusable."""
        self._reset()
        self._is_closed = True

    def _reset(self) -> None:
        if self._result is not None:
            self._result.close()
        self._result, self.description, self.rowcount = None, None, -1
        self._fetched = self._warned = 0

    def _warn(self, result: Result[Blocking]) -> None:
        for note in result._state.notes[self._warned :]:
            self._warned += 1
            warnings.warn(note, Warning, stacklevel=3)

    def _check(self) -> None:
        self.connection._check()
        if self._is_closed:
            raise InterfaceError("the cursor is closed")

    def __iter__(self) -> Iterator[_Row]:
        return iter(self.fetchone, None)

    def __enter__(self) -> Cursor:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _describe(name: str, kind: str) -> _Column:
    digits = re.fullmatch(r"DECIMAL\((\d+), (\d+)\)", kind)
    return name, kind, None, None, int(digits[1]) if digits else None, int(digits[2]) if digits else None, None
