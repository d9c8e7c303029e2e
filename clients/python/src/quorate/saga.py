"""Starts sagas and follows them. The keys and events are those of crates/libs/saga, whose runner does the rest."""

import asyncio
import contextlib
import hashlib
import ipaddress
import json
import re
import uuid
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import Any, Literal

from . import pb
from ._flavor import F, Handle, operation
from ._status import Code
from ._values import Seconds, saga_name, seconds
from .errors import AlreadyExists, Compacted, SagaNotFound
from .event import Event, Filter, RecordedEvent, _append, _filters, _json, _recorded, _resume_at
from .kv import If, Op

_STEPS_MAX = 64
_BYTES_MAX = 60 * 1024
_TIMEOUT_MS_MAX = 86_400_000
_ATTEMPTS_MAX = 10_000
_DEFAULT_ATTEMPTS = 20
_DEFAULT_TIMEOUT_MS = 30_000
_URL = re.compile(
    r"(?P<scheme>https?|grpcs?|local)://(?:[\w.-]+|\[(?P<ipv6>[\da-fA-F:.]+)\])(?::(?P<port>\d+))?"
    r"(?:(?P<path>/[\w/.~:=,+-]*)(?P<query>\?[\w/.~:=,+&%-]*)?)?",
    re.ASCII,
)
_ENDS: dict[str, Literal["completed", "compensated"]] = {"SagaCompleted": "completed", "SagaCompensated": "compensated"}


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


@dataclass(frozen=True)
class SagaEntry:
    """An event of a saga's history, such as `StepSucceeded`. `step` and `error` may be empty."""

    type: str
    step: str
    error: str
    time: datetime


@dataclass(frozen=True)
class Saga:
    """The state of a saga, and its retained history.

    `step` is the one that is due, unless it has ended. `error` says why it is stuck, or why the last attempt
    has failed; `cause` why it is compensated.
    """

    id: str
    state: Literal["running", "stuck", "completed", "compensated"]
    step: str
    error: str
    cause: str
    history: Sequence[SagaEntry]


def _check_url(url: str) -> None:
    """A runner would drop a saga with a URL that it cannot parse."""
    if "@" in url:
        raise ValueError("a URL must not contain `@`, a user or a password")
    found = _URL.fullmatch(url)
    if not found or int(found["port"] or 0) > 65535:
        form = "SCHEME://HOST[:PORT][/PATH][?QUERY], with http, https, grpc, grpcs or local"
        raise ValueError(f"the URL {url!r} must be {form}, and only letters, digits and `/-._~:=,+` in its path")
    if found["ipv6"]:
        ipaddress.IPv6Address(found["ipv6"])
    path = found["path"] or ""
    if "//" in path or {".", ".."} & set(path.split("/")):
        raise ValueError(f"the URL {url!r} must not have `//`, `.` or `..` in its path")
    if found["scheme"].startswith("grpc") and (found["query"] or not re.fullmatch("(/[^/]+){2}", path)):
        raise ValueError(f"the URL {url!r} must end with /PACKAGE.SERVICE/METHOD")


def _step(step: SagaStep) -> dict[str, Any]:
    urls = {"action": step.action, "compensation": step.compensation, "confirm": step.confirm}
    urls = {name: url for name, url in urls.items() if url is not None or name == "action"}
    for url in urls.values():
        _check_url(url or "")
    if not 1 <= (millis := seconds(step.timeout) * 1000) <= _TIMEOUT_MS_MAX:
        raise ValueError(f"the timeout of step {step.name!r} is {step.timeout}; use 1 ms to a day")
    payload = {} if step.payload is None else {"payload": step.payload}
    return {"name": saga_name("step name", step.name), **urls, **payload, "timeout_ms": round(millis)}


def _definition(steps: Sequence[SagaStep], attempts: int) -> bytes:
    if not 1 <= len(steps) <= _STEPS_MAX or len({step.name for step in steps}) < len(steps):
        raise ValueError(f"the saga has {len(steps)} steps; give it 1 to {_STEPS_MAX}, with different names")
    if type(attempts) is not int or not 1 <= attempts <= _ATTEMPTS_MAX:
        raise ValueError(f"attempts is {attempts!r}; use 1 to {_ATTEMPTS_MAX}")
    encoded = _json({"steps": [_step(step) for step in steps], "attempts": attempts})
    if len(encoded) > _BYTES_MAX:
        raise ValueError(f"the definition has {len(encoded)} bytes, at most {_BYTES_MAX}; pass large data by reference")
    return encoded


def _meaning(definition: dict[str, Any]) -> object:
    """A definition with its defaults, which another client may have omitted."""
    defaults = {"compensation": None, "confirm": None, "payload": None, "timeout_ms": _DEFAULT_TIMEOUT_MS}
    # As text, because `True == 1`.
    steps = json.dumps([defaults | step for step in definition["steps"]], sort_keys=True)
    return definition.get("attempts", _DEFAULT_ATTEMPTS), steps


def _entry(event: RecordedEvent) -> SagaEntry:
    data = {} if event.type == "SagaStarted" else event.json() or {}
    return SagaEntry(event.type, data.get("step", ""), data.get("error", ""), event.record_time)


class Sagas(Handle[F]):
    """`client.sagas(queue)`. An id has 1 to 128 letters, digits and `_.:-`."""

    def __init__(self, parent: Handle[F], queue: str) -> None:
        super().__init__(parent)
        self.queue = saga_name("queue", queue)

    def _key(self, id: str) -> bytes:
        return f"{self.queue}/{saga_name('saga id', id)}".encode()

    @operation
    async def start(self, id: str, steps: Sequence[SagaStep], *, attempts: int = _DEFAULT_ATTEMPTS) -> bool:
        """Starts a saga of 1 to 64 steps, with at most 60 KiB as JSON. Returns false if it was started before.

        So after `OutcomeUnknown`, repeat the call. Raises `AlreadyExists` if the id has other steps. After
        `attempts` failures of one compensation or confirmation, the saga is stuck.
        """
        key, definition = self._key(id), _definition(steps, attempts)
        # A UUIDv8 of the key, so that the stream refuses a second start after the saga has ended.
        bits = int.from_bytes(hashlib.sha256(key).digest()[:16], "big")
        event_id = uuid.UUID(int=bits & ~(0xF << 76 | 0x3 << 62) | 0x8 << 76 | 0x2 << 62)
        event = Event(
            "SagaStarted", definition, id=event_id, key=id, tags=[f"saga:{id}"], content_type="application/json"
        )
        request = pb.transaction.WriteRequest(
            keys=pb.kv.TxnRequest(compare=[If.absent(key)], success=[Op.put(key, b'{"definition":%s}' % definition)]),
            events=_append(self.queue, [event]),
        )
        with contextlib.suppress(AlreadyExists):
            if (await self._core.call(request, pb.transaction.WriteResponse)).succeeded:
                return True
        stored, _ = await self._stored(id)
        if stored:
            known = [stored["definition"]]
        else:
            known = [event.json() for event in await self._events(id) if event.type == "SagaStarted"]
        if not known or _meaning(known[-1]) != _meaning(json.loads(definition)):
            raise AlreadyExists(
                f"saga {id!r} was started with other steps; choose another id", code=Code.ALREADY_EXISTS
            )
        return False

    @operation
    async def describe(self, id: str) -> Saga:
        """The saga's state and history. Raises `SagaNotFound`."""
        return await self._describe(id)

    @operation
    async def wait(self, id: str, timeout: Seconds | None = None) -> Saga:
        """Waits until the saga has ended or is stuck. Raises `TimeoutError` after `timeout` seconds; it continues."""
        try:
            return await asyncio.wait_for(self._wait(id), None if timeout is None else seconds(timeout))
        except asyncio.TimeoutError:
            raise TimeoutError(f"saga {id!r} has not ended in time; check that `quorate saga run` runs") from None

    async def _wait(self, id: str) -> Saga:
        while True:
            stored, revision = await self._stored(id)
            if stored and stored.get("state", "running") == "running":
                request = pb.kv.WatchRequest(key=self._key(id), start_revision=revision + 1)
                with contextlib.suppress(Compacted):
                    async with self._core.stream(request, pb.kv.WatchResponse) as responses:
                        async for response, _ in responses:
                            if response.events:
                                break
            elif (saga := await self._describe(id)).state != "running":
                return saga

    async def _describe(self, id: str) -> Saga:
        # A saga may start between the reads of its key and of its events, so an open history gets a second look.
        for _ in range(2):
            stored, _ = await self._stored(id)
            history = [_entry(event) for event in await self._events(id)]
            if history and history[-1].type in _ENDS and not stored:
                return Saga(id, _ENDS[history[-1].type], "", "", history[-1].error, history)
            if stored:
                step = stored["definition"]["steps"][stored.get("step", 0)]["name"]
                return Saga(
                    id, stored.get("state", "running"), step, stored.get("error", ""), stored.get("cause", ""), history
                )
        raise SagaNotFound(f"the queue {self.queue!r} has no saga {id!r}", code=Code.NOT_FOUND)

    async def _stored(self, id: str) -> tuple[dict[str, Any] | None, int]:
        """The key of an open saga, and the revision of the read."""
        found = await self._core.call(pb.kv.RangeRequest(key=self._key(id)), pb.kv.RangeResponse)
        return json.loads(found.kvs[0].value) if found.kvs else None, found.revision

    async def _events(self, id: str) -> list[RecordedEvent]:
        # Only a read of all streams uses the index of tags.
        filters = _filters([Filter(stream_prefix=self.queue, tags=[f"saga:{id}"])])
        request, events = pb.event.ReadRequest(filters=filters), []
        async with self._core.stream(request, pb.event.ReadResponse, ends=True) as responses:
            async for response, _ in responses:
                for event in response.events:
                    _resume_at(request, event.position + 1)
                    if event.stream == self.queue:
                        events.append(_recorded(event))
        return events
