"""SQL over event streams, as an iterator of dicts with Python's types.

A statement is retried until a node has accepted it. A result is never resumed, because the state of its
query is lost with the node: it ends with an error, and repeats no row.
"""

import json
import re
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, Literal

from . import pb
from ._core import Core
from ._flavor import F, Handle, Stream
from .errors import QuorateError

Kind = Literal["insert", "update_before", "update_after", "delete"]
_Convert = Callable[[Any], Any]

_KINDS: dict[int, Kind] = {1: "insert", 2: "update_before", 3: "update_after", 4: "delete"}
_CHANGING = re.compile(r"(\s|--[^\n]*\n|/\*(?:(?!\*/).)*\*/)*(CREATE|DROP|INSERT|PAUSE|RESUME)\b", re.I | re.S)
_SCALARS: dict[str, _Convert] = {
    "DATE": date.fromisoformat,
    "DECIMAL": Decimal,
    "DOUBLE": float,
    "INTERVAL": lambda millis: timedelta(milliseconds=millis),
    "TIMESTAMP": lambda text: datetime.fromisoformat(text).replace(tzinfo=timezone.utc),
}
_TYPE = r"ARRAY<|ROW<|(BOOLEAN|INTERVAL|INT|BIGINT|DOUBLE|DECIMAL|STRING|DATE|TIMESTAMP|NULL)(?:\([\d, ]+\))?(?=, |>|$)"


class Row(dict[str, Any]):
    """A row by the names of its columns. With `EMIT CHANGES`, `kind` is what happens to it."""

    kind: Kind = "insert"


def _converter(text: str) -> tuple[_Convert, str]:
    """Parses the type at the start of `text`. Returns the conversion of its JSON, and the rest of the text."""
    match = re.match(_TYPE, text)
    if not match:
        raise QuorateError(f"this client does not know the SQL type {text!r}")
    rest = text[match.end() :]
    convert: _Convert
    if match[0] == "ARRAY<":
        item, rest = _converter(rest)
        convert, rest = lambda items: [item(it) for it in items], rest[1:]
    elif match[0] == "ROW<":
        fields: dict[str, _Convert] = {}
        # Names are not quoted, so one ends where a type begins.
        while not rest.startswith(">") and (name := re.match(rf"(?:, )?(.+?) (?={_TYPE})", rest, re.S)):
            fields[name[1]], rest = _converter(rest[name.end() :])
        convert, rest = lambda row: {name: fields[name](it) for name, it in row.items()}, rest[1:]
    else:
        convert = _SCALARS.get(match[1], lambda value: value)
    return lambda value: None if value is None else convert(value), rest


class Result(Stream[F, Row]):
    """The rows of a statement. See `Client.sql`."""

    def __init__(self, parent: Handle[F], statement: str, request_id: str) -> None:
        # The generator must not refer to this object, or dropping the object would not end the query.
        self._state = _Query(parent._core, statement, request_id)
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
        """How far the query has read, and how many events were late or skipped."""
        return self._state.progress


class _Query:
    def __init__(self, core: Core, statement: str, request_id: str) -> None:
        self.columns: dict[str, str] = {}
        self.text = ""
        self.progress = pb.sql.Progress()
        self._core = core
        self._request = pb.sql.ExecuteRequest(sql=statement, request_id=request_id)

    async def batches(self) -> AsyncGenerator[Iterable[Row]]:
        if _CHANGING.match(self._request.sql):
            # It has one response, so on the wire it is a unary call.
            self.text = (await self._core.call(self._request, pb.sql.ExecuteResponse)).message
            return
        # With an id, a retry is safe even for a change that the pattern has missed.
        self._request.request_id = self._request.request_id or self._core.ids.draw()
        converters: dict[str, _Convert] = {}
        async with aclosing(self._core.stream(self._request, pb.sql.ExecuteResponse, resumes=False)) as parts:
            async for part, _ in parts:
                if part.HasField("header"):
                    self.columns = {it.name: it.type for it in part.header.columns}
                    converters = {name: _converter(kind)[0] for name, kind in self.columns.items()}
                if part.HasField("progress"):
                    self.progress = part.progress
                self.text = part.message or part.text or self.text
                yield [_row(it, converters) for it in part.rows.rows]


def _row(change: pb.sql.Row, converters: dict[str, _Convert]) -> Row:
    # Numbers stay text until their type is known, so that a DECIMAL is exact.
    values = json.loads(change.json, parse_float=str)
    row = Row((name, convert(values.get(name))) for name, convert in converters.items())
    row.kind = _KINDS[change.kind]
    return row
