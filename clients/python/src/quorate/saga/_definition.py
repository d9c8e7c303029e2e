"""The steps of a saga, their URLs, their JSON form and their limits."""

import ipaddress
import json
import re
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, NamedTuple

from .._values import Seconds, saga_name, seconds
from ..event import _json

DEFAULT_ATTEMPTS = 20
_DEFAULT_TIMEOUT_MS = 30_000
_STEPS_MAX = 64
_BYTES_MAX = 60 * 1024
_TIMEOUT_MS_MAX = 86_400_000
_ATTEMPTS_MAX = 10_000
# The field of a step with the URL of each operation.
_FIELDS = {"action": "action", "compensate": "compensation", "confirm": "confirm"}
_URL = re.compile(
    r"(?P<scheme>https?|grpcs?|local)://(?:(?P<host>[\w.-]+)|\[(?P<ipv6>[\da-fA-F:.]+)\])(?::(?P<port>\d+))?"
    r"(?:(?P<path>/[\w/.~:=,+-]*)(?P<query>\?[\w/.~:=,+&%-]*)?)?",
    re.ASCII,
)
_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|[][{},:]')


@dataclass(frozen=True)
class SagaStep:
    """A step of a saga. Its three operations are URLs, and each call gets `payload` as JSON.

    `timeout` limits all attempts of the action together, and each attempt of the others; at most a day.
    """

    name: str
    action: str
    compensation: str | None = None
    _: KW_ONLY
    confirm: str | None = None
    payload: Any = None
    timeout: Seconds = _DEFAULT_TIMEOUT_MS / 1000


class Url(NamedTuple):
    """A parsed URL. `path` includes the query. The parser refuses what servers interpret differently."""

    scheme: str
    host: str
    port: int
    path: str

    @staticmethod
    def parse(url: str) -> Url:
        if "@" in url:
            raise ValueError("a URL must not contain `@`, a user or a password")
        found = _URL.fullmatch(url)
        if not found or int(found["port"] or 0) > 65535:
            form = "SCHEME://HOST[:PORT][/PATH][?QUERY], with http, https, grpc, grpcs or local"
            raise ValueError(f"the URL {url!r} must be {form}, and only letters, digits and `/-._~:=,+` in its path")
        host = str(ipaddress.IPv6Address(found["ipv6"])) if found["ipv6"] else found["host"].lower()
        path = found["path"] or "/"
        if "//" in path or {".", ".."} & set(path.split("/")):
            raise ValueError(f"the URL {url!r} must not have `//`, `.` or `..` in its path")
        port = int(found["port"] or (443 if found["scheme"].endswith("s") else 80))
        return Url(found["scheme"], host, port, path + (found["query"] or ""))

    def covers(self, other: Url) -> bool:
        """Whether `other` is at or below this URL. With a query, only the same path and query are covered."""
        stem = self.path.rstrip("/")
        is_below = "?" not in stem and (other.path + "/").startswith((stem + "/", stem + "?"))
        return self[:3] == other[:3] and (is_below or self.path == other.path)


def _items(text: str) -> list[str]:
    """The texts of the items of an array, or of the names and values of an object."""
    items, depth, start = [], 0, 0
    for token in _TOKEN.finditer(text):
        if depth == 1 and token[0] in (",", ":", "]", "}"):
            items.append(text[start : token.start()].strip())
        depth += (token[0] in ("[", "{")) - (token[0] in ("]", "}"))
        if depth == 1 and token[0] in (",", ":", "[", "{"):
            start = token.end()
    return [item for item in items if item]


def members(text: str) -> dict[str, str]:
    """The values of an object in valid JSON as they were written, so that no number is rounded."""
    if not text.lstrip().startswith("{"):
        raise ValueError("expected a JSON object")
    items = _items(text)
    return dict(zip(map(json.loads, items[::2]), items[1::2], strict=True))


def field(fields: dict[str, str], name: str, default: Any) -> Any:
    """A text or a number that is not negative, with the type of its default."""
    value = json.loads(fields[name]) if name in fields else default
    if type(value) is not type(default) or (isinstance(value, int) and value < 0):
        raise ValueError(f"`{name}` cannot be {fields[name][:50]}")
    return value


def _only(text: str, *known: str) -> dict[str, str]:
    fields = members(text)
    if unknown := fields.keys() - known:
        raise ValueError(f"unknown field `{min(unknown)}`")
    return fields


class StoredStep:
    """A checked step. `urls` has its operations, and `payload` is JSON."""

    def __init__(self, text: str) -> None:
        fields = _only(text, "name", *_FIELDS.values(), "payload", "timeout_ms")
        self.name = saga_name("step name", field(fields, "name", ""))
        self.payload = fields.get("payload", "null")
        self.timeout_ms: int = field(fields, "timeout_ms", _DEFAULT_TIMEOUT_MS)
        if not 1 <= self.timeout_ms <= _TIMEOUT_MS_MAX:
            raise ValueError(f"the timeout of step {self.name!r} is {self.timeout_ms} ms; use 1 ms to a day")
        self.urls: dict[str, str] = {
            operation: field(fields, name, "")
            for operation, name in _FIELDS.items()
            if operation == "action" or fields.get(name, "null") != "null"
        }
        for url in self.urls.values():
            scheme, _, _, path = Url.parse(url)
            if scheme.startswith("grpc") and not re.fullmatch("(/[^/?]+){2}", path):
                raise ValueError(f"the URL {url!r} must end with /PACKAGE.SERVICE/METHOD")


class Definition:
    """A checked definition, and the valid JSON that it was read from."""

    def __init__(self, text: str) -> None:
        fields = _only(text, "steps", "attempts")
        self.text = text
        self.attempts: int = field(fields, "attempts", DEFAULT_ATTEMPTS)
        if not 1 <= self.attempts <= _ATTEMPTS_MAX:
            raise ValueError(f"attempts is {self.attempts}; use 1 to {_ATTEMPTS_MAX}")
        listed = fields.get("steps", "")
        self.steps = [StoredStep(step) for step in _items(listed if listed.startswith("[") else "")]
        count = len(self.steps)
        if not 1 <= count <= _STEPS_MAX or len({step.name for step in self.steps}) < count:
            raise ValueError(f"the saga has {count} steps; give it 1 to {_STEPS_MAX}, with different names")

    @staticmethod
    def of(steps: Sequence[SagaStep], attempts: int) -> Definition:
        """The definition of a new saga. A runner would drop one that it cannot parse."""
        encoded = _json({"steps": [_encoded(step) for step in steps], "attempts": attempts})
        if (size := len(encoded)) > _BYTES_MAX:
            raise ValueError(f"the definition has {size} bytes, at most {_BYTES_MAX}; pass large data by reference")
        return Definition(encoded.decode())

    def meaning(self) -> object:
        """What it says, however another client has written it."""
        # As text, because `True == 1`.
        payloads = json.dumps([json.loads(step.payload) for step in self.steps], sort_keys=True)
        return self.attempts, [(step.name, step.urls, step.timeout_ms) for step in self.steps], payloads


def _encoded(step: SagaStep) -> dict[str, Any]:
    if not 1 <= (millis := seconds(step.timeout) * 1000) <= _TIMEOUT_MS_MAX:
        raise ValueError(f"the timeout of step {step.name!r} is {step.timeout}; use 1 ms to a day")
    optional = {"compensation": step.compensation, "confirm": step.confirm, "payload": step.payload}
    present = {name: value for name, value in optional.items() if value is not None}
    return {"name": step.name, "action": step.action, **present, "timeout_ms": round(millis)}
