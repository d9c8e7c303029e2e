"""Parses a document and converts it to a Python type. A value of the wrong type is an error, never coerced."""

import dataclasses
import enum
import json
import re
import tomllib
import types
import typing
import uuid
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

from ._values import parse_seconds

_FROM_TEXT: dict[object, Callable[[str], object]] = {
    Path: Path,
    Decimal: Decimal,
    uuid.UUID: uuid.UUID,
    date: date.fromisoformat,
    datetime: lambda text: datetime.fromisoformat(text.replace("Z", "+00:00")),
    timedelta: lambda text: timedelta(seconds=parse_seconds(text)),
}
_COLLECTIONS: dict[object, type] = {list: list, Sequence: list, set: set, frozenset: frozenset, tuple: tuple}


def parse(content: str, format: str) -> Any:
    if format == "yaml":
        try:
            from ruamel.yaml import YAML
        except ImportError:
            raise ValueError("a document in YAML needs the package ruamel.yaml") from None
        return YAML(typ="safe", pure=True).load(content)
    return json.loads(content) if format == "json" else tomllib.loads(content) if format == "toml" else content


def convert(value: Any, kind: Any, path: str = "", *, is_event: bool = False) -> Any:
    """Raises `ValueError` with the path of the first field that does not fit.

    For an event it reverses the encoding of `Event`: null replaces a default, and a duration is milliseconds.
    """

    def inner(value: Any, kind: Any, path: str) -> Any:
        return convert(value, kind, path, is_event=is_event)

    def key(name: Any, kind: Any) -> Any:
        # JSON has only text as keys.
        return kind(name) if is_event and kind in (int, float) else inner(name, kind, path)

    origin, arguments = typing.get_origin(kind) or kind, typing.get_args(kind)
    if kind is Any or kind is object:
        return value
    if hasattr(kind, "__supertype__"):
        return inner(value, kind.__supertype__, path)
    if hasattr(kind, "model_validate"):
        return kind.model_validate_json(json.dumps(value)) if is_event else kind.model_validate(value)
    if origin in (typing.Union, types.UnionType):
        failures = []
        for option in arguments:
            try:
                return inner(value, option, path)
            except ValueError as error:
                failures.append(error)
        raise failures[0]
    if origin is typing.Literal:
        if any(value == option and type(value) is type(option) for option in arguments):
            return value
    elif dataclasses.is_dataclass(origin):
        if isinstance(value, dict):
            return _exact_dataclass(value, origin, path) if is_event else _dataclass(value, origin, path)
    elif origin in (dict, Mapping):
        if isinstance(value, dict):
            keys, values = arguments or (Any, Any)
            return {key(k, keys): inner(v, values, _at(path, k)) for k, v in value.items()}
    elif origin in _COLLECTIONS:
        if isinstance(value, list):
            is_fixed = origin is tuple and arguments and arguments[-1] is not ...
            kinds = arguments if is_fixed else [arguments[0] if arguments else Any] * len(value)
            if len(kinds) == len(value):
                return _COLLECTIONS[origin](inner(element, kinds[n], _at(path, n)) for n, element in enumerate(value))
    elif type(value) is kind:
        return value
    elif kind is float and type(value) is int:
        return float(value)
    elif kind is timedelta and is_event and type(value) in (int, float):
        return timedelta(milliseconds=value)
    elif kind is Decimal and type(value) in (int, float):
        return Decimal(str(value))
    elif isinstance(kind, enum.EnumMeta) or (kind in _FROM_TEXT and isinstance(value, str)):
        try:
            return _FROM_TEXT.get(kind, kind)(value)
        except (ValueError, ArithmeticError) as error:
            raise ValueError(f"{path or 'the document'}: {error}") from None
    expected = kind if arguments else getattr(kind, "__name__", kind)
    raise ValueError(f"{path or 'the document'}: expected {expected}, but got {type(value).__name__}")


def _at(path: str, name: object) -> str:
    return f"{path}.{name}" if path else str(name)


def _by_field(table: dict[Any, Any], kind: Any, path: str) -> dict[str, Any]:
    """The table with the keys of a dataclass: `pool-size` and `poolSize` are `pool_size`."""

    def letters(name: object) -> str:
        return re.sub("[-_]", "", str(name)).lower()

    names = {field.name for field in dataclasses.fields(kind)}
    found = {}
    for name in names:
        keys = [key for key in table if key == name or (key not in names and letters(key) == letters(name))]
        if len(keys) > 1:
            raise ValueError(f"{_at(path, name)}: it is set twice, as {keys[0]!r} and {keys[1]!r}")
        if keys:
            found[name] = table[keys[0]]
    return found


def _exact_dataclass(table: dict[str, Any], kind: Any, path: str) -> Any:
    table, hints = _by_field(table, kind, path), typing.get_type_hints(kind)
    values = {}
    for field in (field for field in dataclasses.fields(kind) if field.init):
        has_default = field.default is not dataclasses.MISSING or field.default_factory is not dataclasses.MISSING
        if field.name in table or not has_default:
            values[field.name] = convert(table.get(field.name), hints[field.name], _at(path, field.name), is_event=True)
    return kind(**values)


def _dataclass(table: dict[str, Any], kind: Any, path: str) -> Any:
    table, hints, values = _by_field(table, kind, path), typing.get_type_hints(kind), {}
    for field in (field for field in dataclasses.fields(kind) if field.init):
        value, hint, at = table.get(field.name), hints[field.name], _at(path, field.name)
        has_factory = field.default_factory is not dataclasses.MISSING
        has_default = has_factory or field.default is not dataclasses.MISSING
        if value is None and has_default:
            continue
        if value is None and type(None) not in typing.get_args(hint) and hint is not Any:
            raise ValueError(f"{at}: it is missing")
        factory: Any = field.default_factory
        values[field.name] = _merged(factory() if has_factory else field.default, value, hint, at)
    return kind(**values)


def _merged(default: Any, value: Any, hint: Any, path: str) -> Any:
    """A table changes only the fields of its default that it names."""
    if not (isinstance(value, dict) and dataclasses.is_dataclass(default)):
        return convert(value, hint, path)
    current: Any = default
    value, hints = _by_field(value, current, path), typing.get_type_hints(type(current))
    named = [field.name for field in dataclasses.fields(current) if field.init and value.get(field.name) is not None]
    changes = {name: _merged(getattr(current, name), value[name], hints[name], _at(path, name)) for name in named}
    return dataclasses.replace(current, **changes)
