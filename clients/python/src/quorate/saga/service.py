"""Starts, inspects and steers the sagas of a queue. It calls no participant."""

import asyncio
import contextlib
import hashlib
import json
import uuid
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, cast, get_args

from .. import pb
from .._flavor import Flavor, Handle, Stream, operation
from .._settings import File
from .._status import Code
from .._values import Seconds, saga_name, seconds
from ..errors import Aborted, AlreadyExists, Compacted, FailedPrecondition, SagaEnded, SagaNotFound, TooLateToCancel
from ..event import Event, Filter, RecordedEvent, _append, _filters, _recorded, _resume_at
from ..kv import If, Op, _range
from ._definition import DEFAULT_ATTEMPTS, Definition, SagaStep
from ._progress import Guard, Note, Progress, fit, valid_json
from ._transport import SagaTarget, read_targets
from .runner import WAKE_UPS, SagaRunner

Listable = Literal["running", "stuck", "completed", "compensated", "abandoned"]
State = Listable | Literal["deleted"]

_PAGE_MAX = 1000
# The state of a saga without a key, by its last event. After any other, it is deleted.
_ENDS: dict[str, Listable] = {
    "SagaCompleted": "completed",
    "SagaCompensated": "compensated",
    "SagaAbandoned": "abandoned",
    "SagaStuck": "abandoned",
}
_TYPES = {*_ENDS, *WAKE_UPS, "SagaCancelled", "StepSucceeded", "StepFailed", "StepCompensated", "StepConfirmed"}


@dataclass(frozen=True)
class SagaEntry:
    """An event of a saga's history, such as `StepSucceeded`. `step` and `error` may be empty."""

    type: str
    step: str
    error: str
    time: datetime


@dataclass(frozen=True)
class Saga:
    """The state of a saga, and its retained history. A `deleted` one has lost its key while it was running.

    `step` and `operation` are the call that is due, unless it has ended, and `failures` counts its failed attempts.
    `error` says why it is stuck, or why the last attempt has failed; `cause` why it is compensated or abandoned.
    """

    id: str
    state: State
    step: str
    error: str
    cause: str
    history: Sequence[SagaEntry]
    operation: str = ""
    failures: int = 0


@dataclass(frozen=True)
class ListedSaga:
    """A saga in a list. An open one has its call as in `Saga`. An ended one has `time`, and its cause in `error`."""

    id: str
    state: Listable | Literal["malformed"]
    error: str
    step: str = ""
    operation: str = ""
    failures: int = 0
    time: datetime | None = None


def _entry(event: RecordedEvent) -> SagaEntry:
    fields: dict[str, str] = {}
    if event.type != "SagaStarted":
        with contextlib.suppress(ValueError, AttributeError):
            fields = {name: text for name, text in json.loads(event.data or b"{}").items() if isinstance(text, str)}
    return SagaEntry(event.type, fields.get("step", ""), fields.get("error", ""), event.record_time)


def _listed(id: str, value: bytes) -> ListedSaga:
    try:
        saga = Progress.parse(value)
    except (ValueError, RecursionError) as error:
        return ListedSaga(id, "malformed", str(error))
    return ListedSaga(id, cast(Listable, saga.state), saga.error, saga.due.name, saga.operation, saga.failures)


def _explained(what: str, reason: str) -> str:
    return fit(f"{what}: {reason.strip()}") if reason.strip() else what


class _Reading:
    """The key and the events of a saga. `state` is None if the key has it."""

    def __init__(self, queue: str, id: str, stored: pb.kv.KeyValue | None, events: Sequence[RecordedEvent]) -> None:
        self.id, self.stored, self.events = id, stored, events
        self.history = [_entry(event) for event in events if event.type in _TYPES]
        if not stored and not self.history:
            raise SagaNotFound(f"the queue {queue!r} has no saga {id!r}", code=Code.NOT_FOUND)
        self.position = events[-1].position if events else 0
        self.guard = Guard(queue, id, stored.mod_revision) if stored else Guard(queue, id, 0, self.position)
        last = self.history[-1].type if self.history else ""
        # A saga that has ended since its key was read has no key now.
        has_ended = last in _ENDS and last != "SagaStuck"
        self.state: State | None = None if stored and not has_ended else _ENDS.get(last) or "deleted"

    def definition(self) -> Definition | None:
        """That of its start, unless the event was removed or redacted."""
        if self.events and self.events[0].type == "SagaStarted":
            with contextlib.suppress(ValueError):
                return Definition(valid_json(self.events[0].data or b""))
        return None

    def open(self) -> Progress:
        """The saga, unless it has ended."""
        if self.state is None and self.stored:
            try:
                return Progress.parse(self.stored.value)
            except ValueError as error:
                raise FailedPrecondition(f"saga {self.id!r}: {error}", code=Code.FAILED_PRECONDITION) from None
        if self.state != "deleted":
            raise SagaEnded(f"saga {self.id!r} is {self.state}; start a new one", code=Code.FAILED_PRECONDITION)
        if saga := self.replayed():
            return saga
        message = f"saga {self.id!r} was deleted, and its history is incomplete; settle it by hand and abandon it"
        raise FailedPrecondition(message, code=Code.FAILED_PRECONDITION)

    def replayed(self) -> Progress | None:
        """The saga as its key was before the deletion: each change of its step has an event."""
        if not (definition := self.definition()):
            return None
        saga = Progress(definition)
        for entry in self.history[1:]:
            if entry.type in ("SagaStuck", "SagaRetried"):
                continue
            if entry.step != saga.due.name:
                return None
            if entry.type == "StepFailed":
                saga.fail(entry.error)
            elif entry.type == "SagaCancelled":
                saga.compensate(entry.error)
            elif saga.succeed().type != entry.type:
                return None
        return saga if saga.state == "running" else None

    def describe(self) -> Saga:
        if self.state not in (None, "deleted"):
            return Saga(self.id, cast(State, self.state), "", "", self.history[-1].error, self.history)
        saga = self.replayed() if self.state else self.open()
        error = saga.error if saga and not self.state else "its key was deleted while it was running"
        if not saga:
            return Saga(self.id, "deleted", "", error, "", self.history)
        state = self.state or cast(State, saga.state)
        return Saga(self.id, state, saga.due.name, error, saga.cause, self.history, saga.operation, saga.failures)


class Sagas[F: Flavor](Handle[F]):
    """`client.sagas(queue)`. An id has 1 to 128 letters, digits and `_.:-`.

    The methods that take the id of an existing saga raise `SagaNotFound`. After `OutcomeUnknown`, repeat the call.
    """

    def __init__(self, parent: Handle[F], queue: str) -> None:
        super().__init__(parent)
        self.queue = saga_name("queue", queue)

    def _key(self, id: str) -> bytes:
        return f"{self.queue}/{saga_name('saga id', id)}".encode()

    def runner(
        self,
        allow: Iterable[str | SagaTarget] | str = (),
        *,
        targets: File | None = None,
        tls_ca: File | None = None,
        concurrency: int = 256,
        ack_timeout: Seconds = 10,
    ) -> SagaRunner[F]:
        """A runner, which starts with `run`. It calls only the URLs in `allow` and those below them.

        `targets` is a file with more of them, as for `quorate saga run --targets`. `tls_ca` replaces the system's CAs.
        It works on `concurrency` sagas at once (1 to 1,000). If it creates the queue's group, `ack_timeout` is the
        time after which another runner takes over from a dead one.
        """
        given = [allow] if isinstance(allow, str) else allow
        allowed = [SagaTarget(target) if isinstance(target, str) else target for target in given]
        allowed += read_targets(targets) if targets else []
        return SagaRunner(self, self.queue, allowed, tls_ca, concurrency, ack_timeout)

    @operation
    async def start(self, id: str, steps: Sequence[SagaStep], *, attempts: int = DEFAULT_ATTEMPTS) -> bool:
        """Starts a saga of 1 to 64 steps, with at most 60 KiB as JSON. Returns false if it was started before.

        Raises `AlreadyExists` if the id has other steps. After `attempts` failures of one compensation or
        confirmation, the saga is stuck.
        """
        key, definition = self._key(id), Definition.of(steps, attempts)
        encoded = definition.text.encode()
        # A UUIDv8 of the key, so that the stream refuses a second start after the saga has ended.
        bits = int.from_bytes(hashlib.sha256(key).digest()[:16], "big")
        event_id = uuid.UUID(int=bits & ~(0xF << 76 | 0x3 << 62) | 0x8 << 76 | 0x2 << 62)
        event = Event("SagaStarted", encoded, id=event_id, key=id, tags=[f"saga:{id}"], content_type="application/json")
        request = pb.transaction.WriteRequest(
            keys=pb.kv.TxnRequest(compare=[If.absent(key)], success=[Op.put(key, b'{"definition":%s}' % encoded)]),
            events=_append(self.queue, [event]),
        )
        with contextlib.suppress(AlreadyExists):
            if await self._write(request):
                return True
        known = None
        with contextlib.suppress(SagaNotFound):
            reading = await self._read(id)
            known = reading.definition() if reading.state else reading.open().definition
        if not known or known.meaning() != definition.meaning():
            raise AlreadyExists(
                f"saga {id!r} was started with other steps; choose another id", code=Code.ALREADY_EXISTS
            )
        return False

    @operation
    async def describe(self, id: str) -> Saga:
        """The saga's state and history."""
        return (await self._read(id)).describe()

    @operation
    async def wait(self, id: str, timeout: Seconds | None = None) -> Saga:
        """Waits until the saga is no longer running. Raises `TimeoutError` after `timeout` seconds; it continues."""
        try:
            return await asyncio.wait_for(self._wait(id), None if timeout is None else seconds(timeout))
        except TimeoutError:
            raise TimeoutError(f"saga {id!r} has not ended in time; check that the queue has a runner") from None

    @operation
    async def retry(self, id: str) -> None:
        """Gives a stuck saga new attempts, or restores a deleted one, which then continues. Raises `SagaEnded`."""
        while True:
            reading = await self._read(id)
            saga = reading.open()
            if await self._write(reading.guard.transition(saga, saga.resume())):
                return

    @operation
    async def cancel(self, id: str, reason: str = "") -> bool:
        """Stops the saga's actions, and has a runner compensate the step that is due and all earlier ones.

        It does not wait for that. Returns false if it was cancelled before, or an action had failed. Raises
        `TooLateToCancel` once all actions have succeeded, and `SagaEnded` if it is abandoned.
        """
        while True:
            reading = await self._read(id)
            if reading.state == "compensated":
                return False
            if reading.state == "completed" or (saga := reading.open()).operation == "confirm":
                message = f"saga {id!r} cannot be cancelled: all its actions have succeeded"
                raise TooLateToCancel(message, code=Code.FAILED_PRECONDITION)
            if saga.operation == "compensate" and reading.stored:
                return False
            is_running = reading.stored is not None and saga.state == "running"
            has_wake_up = is_running and any(entry.type in WAKE_UPS for entry in reading.history)
            notes = []
            if saga.operation == "action":
                notes.append(Note("SagaCancelled", saga.due.name, _explained("cancelled", reason)))
                saga.compensate(notes[0].error)
            if saga.state == "running" and not has_wake_up:
                notes += saga.resume()
            if await self._write(reading.guard.transition(saga, notes)):
                return True

    @operation
    async def abandon(self, id: str, reason: str = "") -> None:
        """Gives a saga up and leaves its steps as they are, because you have settled them by hand.

        A call in flight may still take effect. Raises `SagaEnded` if it is completed or compensated, and
        `FailedPrecondition` if its key holds something else, which stays.
        """
        note = Note("SagaAbandoned", "", _explained("abandoned", reason))
        while (reading := await self._read(id)).state != "abandoned":
            if reading.state in ("completed", "compensated"):
                raise SagaEnded(f"saga {id!r} is {reading.state}", code=Code.FAILED_PRECONDITION)
            if reading.state is None:
                # Anyone who may append can give an ordinary key a history.
                reading.open()
            if await self._write(reading.guard.write(None, [note])):
                return

    @operation
    async def list(self, state: Listable | None = None, *, ended: bool = False) -> Stream[F, ListedSaga]:
        """The open sagas by id, the `ended` ones with the newest first, or those in one state. It reads page by page.

        `stuck` includes the keys that hold no saga, as `malformed`. An ended one is listed while its event is retained.
        """
        is_open = state in ("running", "stuck")
        if state not in (None, *get_args(Listable)) or (ended and is_open):
            raise ValueError(f"the state {state!r} cannot be listed here; use one of {', '.join(get_args(Listable))}")
        pages = self._ended(state) if ended or (state and not is_open) else self._open(state)
        return await Stream(self, pages)._opened()

    async def _open(self, state: Listable | None) -> AsyncGenerator[Iterable[ListedSaga]]:
        request = pb.kv.RangeRequest(**_range(f"{self.queue}/", True), limit=_PAGE_MAX)
        while True:
            page = await self._core.call(request, pb.kv.RangeResponse)
            values = {kv.key[len(self.queue) + 1 :].decode(errors="replace"): kv.value for kv in page.kvs}
            # A key with another slash belongs to a queue with a longer name.
            sagas = (_listed(id, value) for id, value in values.items() if "/" not in id)
            yield [saga for saga in sagas if not state or (saga.state == "running") == (state == "running")]
            if not page.more:
                return
            request.key = page.next_key

    async def _ended(self, state: Listable | None) -> AsyncGenerator[Iterable[ListedSaga]]:
        kinds = Filter(stream_prefix=self.queue, types=[kind for kind, end in _ENDS.items() if state in (None, end)])
        start = 0
        while True:
            request = pb.event.ReadRequest(filters=_filters([kinds]), backwards=True, limit=_PAGE_MAX)
            _resume_at(request, start)
            events, sagas = await self._events(request), []
            for event in events:
                if event.stream == self.queue and await self._is_end(event):
                    id, entry = (event.key or b"").decode(), _entry(event)
                    sagas.append(ListedSaga(id, _ENDS[event.type], entry.error, time=entry.time))
            yield sagas
            if len(events) < _PAGE_MAX or not (start := events[-1].position - 1):
                return

    async def _is_end(self, event: RecordedEvent) -> bool:
        """`SagaStuck` is one only if it is the last event, and the key was deleted."""
        try:
            id = saga_name("saga id", (event.key or b"").decode())
            reading = await self._read(id) if event.type == "SagaStuck" else None
        except ValueError, SagaNotFound:
            return False
        return not reading or (reading.position == event.position and reading.state is not None)

    async def _wait(self, id: str) -> Saga:
        while True:
            found = await self._core.call(pb.kv.RangeRequest(key=self._key(id)), pb.kv.RangeResponse)
            if found.kvs and _listed(id, found.kvs[0].value).state == "running":
                request = pb.kv.WatchRequest(key=self._key(id), start_revision=found.revision + 1)
                with contextlib.suppress(Compacted):
                    async with self._core.stream(request, pb.kv.WatchResponse) as responses:
                        async for response, _ in responses:
                            if response.events:
                                break
            elif (saga := (await self._read(id)).describe()).state != "running":
                return saga

    async def _write(self, request: pb.transaction.WriteRequest) -> bool:
        """Returns false if the saga has changed since it was read."""
        try:
            return (await self._core.call(request, pb.transaction.WriteResponse)).succeeded
        except Aborted as error:
            if error.reason != "EVENT_MATCHES":
                raise
            return False

    async def _read(self, id: str) -> _Reading:
        earlier = None
        while True:
            # In this order, a saga that ends between the two reads is found by the second.
            found = await self._core.call(pb.kv.RangeRequest(key=self._key(id)), pb.kv.RangeResponse)
            # Only a read of all streams uses the index of tags.
            request = pb.event.ReadRequest(filters=_filters([Filter(stream_prefix=self.queue, tags=[f"saga:{id}"])]))
            events = [event for event in await self._events(request) if event.stream == self.queue]
            reading = _Reading(self.queue, id, found.kvs[0] if found.kvs else None, events)
            # It may also have started between them, so a missing key counts only between equal histories.
            if reading.state not in ("deleted", "abandoned") or reading.position == earlier:
                return reading
            earlier = reading.position

    async def _events(self, request: Any) -> Sequence[RecordedEvent]:
        events = []
        async with self._core.stream(request, pb.event.ReadResponse, ends=True) as responses:
            async for response, _ in responses:
                for event in response.events:
                    events.append(_recorded(event))
                    _resume_at(request, event.position + (-1 if request.backwards else 1))
                # In the request, 0 would mean another start.
                if not getattr(request, "from") or 0 < request.limit <= len(events):
                    break
        return events
