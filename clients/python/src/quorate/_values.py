"""Converts arguments for requests, and provides the clock and the request ids."""

import math
import os
import re
import socket
import sys
import time
import uuid
from datetime import datetime, timedelta

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

Seconds = float | timedelta | str
Data = str | bytes

_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_SECONDS_MAX = 100 * 365 * 86400
# Never change it: the same text must give the same id in every version.
_ID_NAMESPACE = uuid.UUID("5d0f4c0e-6b0b-4f0a-9a55-71756f726174")


def now() -> float:
    """Monotonic seconds. Unlike `time.monotonic`, they include the time that the machine was suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":  # noqa: RET505 (mypy needs the branches)
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        return time.monotonic()


def seconds(span: Seconds | Duration) -> float:
    """Infinite above 100 years: gRPC would take such a deadline for one in the past."""
    if isinstance(span, Duration):
        number = span.ToNanoseconds() / 1e9
    elif isinstance(span, str):
        number = math.inf if span == "forever" else parse_seconds(span)
    elif isinstance(span, timedelta):
        number = span.total_seconds()
    elif hasattr(span, "__float__"):
        number = float(span)
    else:
        raise TypeError(f'a duration is a number of seconds, a timedelta or a text such as "10s", not {span!r}')
    if not number >= 0:
        raise ValueError(f"a duration must be 0 or more, not {span!r}")
    return math.inf if number > _SECONDS_MAX else number


def parse_seconds(text: str) -> float:
    match = re.fullmatch(r"(\d+(?:\.\d+)?) ?(ms|s|m|h|d)", text.strip())
    if not match:
        raise ValueError(f"{text!r} is no duration; write it like 250ms, 1.5s, 2m or 1h")
    return float(match[1]) * _UNITS[match[2]]


def duration(span: Seconds | None) -> Duration | None:
    if span is None:
        return None
    if seconds(span) == math.inf:
        raise ValueError(f"this duration must be at most 100 years, not {span!r}")
    # To the cluster, 0 often means a default or no limit, so nothing else is rounded to it.
    whole, nanos = divmod(max(round(seconds(span) * 1e9), int(seconds(span) > 0)), 10**9)
    return Duration(seconds=whole, nanos=nanos)


def positive(name: str, number: int) -> int:
    """Refuses 0, which the cluster would take for its default."""
    if number < 1:
        raise ValueError(f"{name} must be at least 1, not {number}")
    return number


def timestamp(moment: datetime | None) -> Timestamp | None:
    if moment is None:
        return None
    if moment.utcoffset() is None:
        raise ValueError(f"{moment} has no time zone; add one, such as tzinfo=timezone.utc")
    result = Timestamp()
    result.FromDatetime(moment)
    return result


def from_message[T](kind: type[T], message: Message, **converted: object) -> T:
    """A dataclass whose fields are those of the message with the same names, except for the `converted` ones."""
    names = vars(kind)["__dataclass_fields__"].keys() - converted.keys()
    return kind(**{name: getattr(message, name) for name in names}, **converted)


def encode(data: Data) -> bytes:
    if not isinstance(data, str | bytes | bytearray | memoryview):
        raise TypeError(f"expected str or bytes, not {type(data).__name__}")
    return data.encode() if isinstance(data, str) else bytes(data)


def saga_name(what: str, name: str) -> str:
    """Checks the name of a queue, a saga or a step. Only a queue has slashes, so that keys are unambiguous."""
    others = "_.:/-" if what == "queue" else "_.:-"
    if not re.fullmatch(f"[A-Za-z0-9{others}]{{1,128}}", name):
        raise ValueError(f"the {what} {name!r} is not valid; use 1 to 128 letters, digits and `{others}`")
    return name


def process_name() -> str:
    return f"{socket.gethostname()[:200]} pid {os.getpid()}"


def as_uuid(name: str | uuid.UUID | None) -> str:
    """A UUID as it is, and for any other text always the same UUID. Empty for none."""
    if name is None:
        return ""
    if name == "":
        raise ValueError("an id must not be empty, which would not prevent a repetition; pass None for a new one")
    if re.fullmatch(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}", str(name)):
        return str(name)
    return str(uuid.uuid5(_ID_NAMESPACE, str(name)))


class RequestIds:
    """Generates UUIDv7s (RFC 9562), so that the cluster recognises a request that it has forgotten."""

    def __init__(self) -> None:
        self._cluster_offset = -math.inf

    def draw(self) -> str:
        millis = int(max(time.time(), now() + self._cluster_offset) * 1000)
        bits = millis << 80 | int.from_bytes(os.urandom(10), "big")
        return str(uuid.UUID(int=bits & ~(0xF << 76 | 0x3 << 62) | 0x7 << 76 | 0x2 << 62))

    def correct(self, cluster_time_ms: int) -> None:
        """Follows the cluster's clock from now on, if that of this machine is behind."""
        self._cluster_offset = max(self._cluster_offset, cluster_time_ms / 1000 - now())
