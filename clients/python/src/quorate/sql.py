"""SQL over event streams, as an iterator of dicts with Python's types.

A statement is retried until a node has accepted it. A query with EMIT CHANGES then survives the loss of
its node: another one continues it from the last token. Any other result ends with an error.
"""

import base64
import json
import operator
import re
import uuid
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Literal

from grpc import StatusCode

from . import pb
from ._core import Core
from ._flavor import Flavor, Handle, Stream, operation
from ._values import as_uuid, now, timestamp
from .errors import QuorateError, TooLarge, ViewBehind

Kind = Literal["insert", "update_before", "update_after", "delete"]
# The values of `?` or `$1` in their order, or those of `:name` by name.
Params = Iterable[Any] | Mapping[str, Any] | None
_Convert = Callable[[Any], Any]

# The metadata that limits a node's wait for materialized views, and the longest wait that it grants.
_VIEW_WAIT_KEY = "quorate-view-wait-ms"
_VIEW_WAIT_SECONDS_MAX = 2.0
_KINDS: dict[int, Kind] = {1: "insert", 2: "update_before", 3: "update_after", 4: "delete"}
_CHANGING = re.compile(
    r"(\s|--[^\n]*\n|/\*(?:(?!\*/).)*\*/)*(BEGIN|CREATE|DROP|EXECUTE|INSERT|PAUSE|RESUME)\b", re.I | re.S
)
_SCALARS: dict[str, _Convert] = {
    "BYTES": base64.b64decode,
    "DATE": date.fromisoformat,
    "DECIMAL": Decimal,
    "DOUBLE": float,
    "FLOAT": float,
    "INTERVAL": lambda millis: timedelta(milliseconds=millis),
    "TIME": time.fromisoformat,
    "TIMESTAMP": lambda text: datetime.fromisoformat(text).replace(tzinfo=UTC),
}
_NAMES = "BOOLEAN|INTERVAL|TINYINT|SMALLINT|INT|BIGINT|FLOAT|DOUBLE|DECIMAL|STRING|BYTES|DATE|TIMESTAMP|TIME|NULL"
_TYPE = rf"ARRAY<|MAP<|MULTISET<|ROW<|({_NAMES})(?:\([\d, ]+\))?(?=, |>|$)"


class Row(dict[str, Any]):
    """A row by the names of its columns. With `EMIT CHANGES`, `kind` is what happens to it."""

    kind: Kind = "insert"


class ViewRows(list[Row]):
    """Rows of a materialized view in the order of their key, from `Client.sql_get`.

    They are the result of the events up to `position`, which held at `log_time`. `notes` has what the reader
    should know, such as why the view is paused. `next_page_token` is empty if there are no further rows.
    """

    def __init__(self, page: pb.sql.GetRowsResponse) -> None:
        self.columns = {column.name: column.type for column in page.columns}
        converters = {name: _converter(kind)[0] for name, kind in self.columns.items()}
        super().__init__(_row(text, "insert", converters) for text in page.rows)
        self.position: int = page.position
        self.log_time: datetime = page.log_time.ToDatetime(UTC)
        self.notes = list(page.notes)
        self.next_page_token: bytes = page.next_page_token

    def one(self) -> Row | None:
        """The row of a whole key; None if the view has none."""
        if len(self) > 1 or self.next_page_token:
            raise ValueError("the lookup has several rows; give all columns of the key")
        return self[0] if self else None


async def lookup(core: Core, request: pb.sql.GetRowsRequest, key: Iterable[Any], page_token: bytes | None) -> ViewRows:
    """See `Client.sql_get`."""
    request.key.extend(map(_value, key))
    request.page_token = page_token or b""
    rows = ViewRows(await core.call(request, pb.sql.GetRowsResponse))
    if page_token is None and rows.next_page_token:
        message = f'the lookup has more than {len(rows)} rows; use a SELECT, or begin with page_token=b""'
        raise TooLarge(message, code=StatusCode.INVALID_ARGUMENT)
    return rows


def execution(statement: str, params: Params, min_position: int, request_id: str | None) -> pb.sql.ExecuteRequest:
    """The request of `Client.sql`."""
    if isinstance(params, str | bytes | bytearray | set | frozenset):
        raise TypeError(f"params is a list, a tuple or a dict, not {type(params).__name__}")
    named = params.items() if isinstance(params, Mapping) else [("", one) for one in (() if params is None else params)]
    parameters = [pb.sql.Parameter(name=name, value=_value(value)) for name, value in named]
    return pb.sql.ExecuteRequest(
        sql=statement, request_id=as_uuid(request_id), parameters=parameters, min_position=min_position
    )


def _value(value: Any) -> pb.sql.Value:
    result = pb.sql.Value()
    match value:
        case None:
            pass
        case _ if type(value).__name__ in ("NAType", "NaTType"):
            pass  # The missing values of pandas. Its NaT is also a datetime.
        case bool():
            result.bool_value = value
        case float():
            result.double_value = value
        case str():
            result.string_value = value
        case uuid.UUID():
            result.string_value = str(value)
        case bytes() | bytearray() | memoryview():
            result.bytes_value = bytes(value)
        case Decimal():
            result.decimal_value = f"{value:f}"
        case datetime():
            result = pb.sql.Value(timestamp_value=timestamp(value))
            # A Timestamp of pandas is finer than a datetime.
            result.timestamp_value.nanos += getattr(value, "nanosecond", 0)
        case date():
            result.date_value = value.isoformat()
        case time():
            result.time_value = value.isoformat()
        case timedelta():
            result.interval_value.FromTimedelta(value)
        case _ if getattr(value, "shape", None) == () and getattr(value.dtype, "kind", None) in ("b", "f"):
            # The integers of numpy have `__index__`.
            return _value(bool(value) if value.dtype.kind == "b" else float(value))
        case _ if not hasattr(value, "__index__"):
            raise TypeError(f"SQL has no value for the {type(value).__name__} {value!r:.100}")
        case _ if -(2**63) <= operator.index(value) < 2**63:
            result.int_value = operator.index(value)
        case _:
            result.decimal_value = str(value)
    return result


def _converter(text: str) -> tuple[_Convert, str]:
    """Parses the type at the start of `text`. Returns the conversion of its JSON, and the rest of the text."""
    match = re.match(_TYPE, text)
    if not match:
        raise QuorateError(f"this client does not know the SQL type {text!r}")
    rest = text[match.end() :]
    convert: _Convert
    if match[0] == "ARRAY<":
        item, rest = _converter(rest)
        convert, rest = lambda items: [item(element) for element in items], rest[1:]
    elif match[0] in ("MAP<", "MULTISET<"):
        # JSON has only strings as keys; any other key is its JSON text.
        is_text = rest.startswith(("STRING", "BYTES", "DATE", "TIME"))
        is_nested = rest.startswith(("ARRAY<", "MAP<", "MULTISET<", "ROW<"))
        key, rest = _converter(rest)
        item, rest = _converter(rest[2:] if match[0] == "MAP<" else f"INT{rest}")

        def read(name: str) -> Any:
            return name if is_nested else key(name if is_text else json.loads(name, parse_float=str))

        convert, rest = lambda entries: {read(name): item(cell) for name, cell in entries.items()}, rest[1:]
    elif match[0] == "ROW<":
        fields: dict[str, _Convert] = {}
        # Only the types of a materialized view quote names. Any other name ends where a type begins.
        pattern = rf"(?:, )?(?:`((?:[^`]|``)+)`|(.+?)) (?={_TYPE})"
        while not rest.startswith(">") and (name := re.match(pattern, rest, re.S)):
            fields[name[2] or name[1].replace("``", "`")], rest = _converter(rest[name.end() :])
        convert, rest = lambda row: {name: fields[name](cell) for name, cell in row.items()}, rest[1:]
    else:
        convert = _SCALARS.get(match[1], lambda value: value)
    return lambda value: None if value is None else convert(value), rest


class Result[F: Flavor](Stream[F, Row]):
    """The rows of a statement. See `Client.sql`."""

    def __init__(self, parent: Handle[F], request: pb.sql.ExecuteRequest) -> None:
        # The generator must not refer to this object, or dropping the object would not end the query.
        self._state = _Query(parent._core, request)
        super().__init__(parent, self._state.batches())

    @property
    def columns(self) -> dict[str, str]:
        """The SQL type of each column, in their order."""
        return self._state.columns

    @property
    def text(self) -> str:
        """What a statement without rows has done, or the result of EXPLAIN or SHOW CREATE."""
        return self._state.text

    @property
    def progress(self) -> pb.sql.Progress:
        """How far the query has read, and how many events were late or skipped.

        After the last row, it has the result's `position`, and its `log_time` if a materialized view was read.
        """
        return self._state.progress

    @property
    def notes(self) -> list[str]:
        """The notes so far, such as on a misspelt stream or column. They are no errors."""
        return list(self._state.notes)


class Script[F: Flavor](Handle[F]):
    """Statements that share temporary sources and views. Those are kept here, not in the cluster."""

    def __init__(self, parent: Handle[F]) -> None:
        super().__init__(parent)
        self._temporaries = pb.sql.Temporaries()

    @operation
    async def sql(
        self, statement: str, params: Params = None, *, min_position: int = 0, request_id: str | None = None
    ) -> Result[F]:
        """As `Client.sql`."""
        request = execution(statement, params, min_position, request_id)
        request.temporaries.CopyFrom(self._temporaries)
        result = await Result(self, request)._opened()
        if result._state.temporaries is not None:
            self._temporaries = result._state.temporaries
        return result


class _Query:
    def __init__(self, core: Core, request: pb.sql.ExecuteRequest) -> None:
        self.columns: dict[str, str] = {}
        self.text = ""
        self.is_text = self.is_continuous = False
        self.progress = pb.sql.Progress()
        self.notes: list[str] = []
        self.temporaries: pb.sql.Temporaries | None = None
        self._converters: dict[str, _Convert] = {}
        self._core = core
        self._request = request

    async def batches(self) -> AsyncGenerator[Iterable[Row]]:
        if _CHANGING.match(self._request.sql):
            # It has one response, so on the wire it is a unary call.
            self._take(await self._core.call(self._request, pb.sql.ExecuteResponse))
            return
        # With an id, a retry is safe even for a change that the pattern has missed.
        self._request.request_id = self._request.request_id or self._core.ids.draw()
        deadline = now() + self._core.timeout
        while True:
            began = now()
            # The call has no deadline, because that would end its result. It is repeated after short waits instead.
            wait = min(max(deadline - began, 0.0), _VIEW_WAIT_SECONDS_MAX)
            headers = ((_VIEW_WAIT_KEY, str(round(wait * 1000))),)
            stream = self._core.stream(
                self._request, pb.sql.ExecuteResponse, ends=True, resumes=self._survives, headers=headers
            )
            try:
                async with stream as parts:
                    async for part, _ in parts:
                        self._take(part)
                        yield [_row(row.json, _KINDS[row.kind], self._converters) for row in part.rows.rows]
                return
            except ViewBehind:
                # If the node has not waited for the view, a repetition would not either.
                if self.columns or now() >= deadline or now() - began < wait / 2:
                    raise

    def _take(self, part: pb.sql.ExecuteResponse) -> None:
        if part.HasField("header"):
            self.columns = {column.name: column.type for column in part.header.columns}
            self._converters = {name: _converter(kind)[0] for name, kind in self.columns.items()}
            self._request.inferred[:] = part.header.inferred
            self.is_continuous = part.header.continuous
        self.is_text |= part.HasField("text")
        if part.HasField("progress"):
            self.progress = part.progress
        if part.HasField("temporaries"):
            self.temporaries = part.temporaries
        self.text = part.message or part.text or self.text
        self.notes += part.notes
        self._request.resume_token = part.resume_token or self._request.resume_token

    def _survives(self, error: QuorateError) -> bool:
        # A query that has filled its node's memory would fill that of each other node in turn.
        is_too_large = error.code == StatusCode.RESOURCE_EXHAUSTED and "stream" not in error.metadata
        return bool(self._request.resume_token) and not is_too_large


def _row(text: str, kind: Kind, converters: dict[str, _Convert]) -> Row:
    # Numbers stay text until their type is known, so that a DECIMAL is exact.
    values = json.loads(text, parse_float=str)
    row = Row((name, convert(values.get(name))) for name, convert in converters.items())
    row.kind = kind
    return row
