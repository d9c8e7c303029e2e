"""Event streams: appends, reads, subscriptions and retention."""

import builtins
import json
import uuid
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, fields, is_dataclass, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Literal

from google.protobuf.timestamp_pb2 import Timestamp

from . import pb
from ._decode import convert
from ._flavor import Flavor, Handle, Stream, direct, operation
from ._history import History
from ._status import Code
from ._values import Data, Seconds, as_uuid, duration, encode, timestamp
from .errors import QuorateError, StreamNotFound, Trimmed, WrongIdentity
from .lock import Fenced

# A version of one stream or a position of all streams, where 0 is the first retained event; or the time
# from which on events were recorded; or the start or the end.
Start = int | datetime | Literal["start", "end"]


@dataclass(frozen=True)
class Event:
    """An event to append. `data` is stored as JSON, unless it is bytes or None; at most 1 MiB.

    A dataclass or a model of Pydantic in it becomes an object, and an enum its value.
    A `Decimal`, date, `datetime` or UUID in it becomes text, and a `timedelta` milliseconds, as in SQL.
    `id` may be any text but the empty one. If a stream has events with these ids already, they are not appended again.
    `stream` is for an append to several streams. `event_time` needs a time zone.
    """

    type: str
    data: Any = None
    _: KW_ONLY
    id: str | uuid.UUID | None = None
    key: Data | None = None
    tags: Sequence[str] = ()
    metadata: Mapping[str, str] = field(default_factory=dict)
    headers: Sequence[tuple[str, Data | None]] = ()
    content_type: str = ""
    event_time: datetime | None = None
    stream: str = ""


@dataclass(frozen=True)
class RecordedEvent:
    """An event in a stream. `version` is its number there, `position` that in all streams; both from 1."""

    stream: str
    version: int
    position: int
    id: str
    type: str
    data: bytes | None
    key: bytes | None
    tags: Sequence[str]
    metadata: Mapping[str, str]
    headers: Sequence[tuple[str, bytes | None]]
    content_type: str
    record_time: datetime
    event_time: datetime | None
    redacted: bool

    def json(self) -> Any:
        """Parses the data; None if there is none."""
        return None if self.data is None else json.loads(self.data)

    def parse[T](self, into: builtins.type[T]) -> T:
        """The data as a dataclass or a model of Pydantic. Raises `ValueError` if it does not fit."""
        parsed: T = convert(self.json(), into, is_event=True)
        return parsed


@dataclass(frozen=True)
class Deletion:
    """The notice that a stream was deleted after `version`, or that the event with this version was redacted.

    Once the name is erased, `stream` is empty and `stream_hash` identifies it.
    """

    number: int
    stream: str
    version: int
    position: int
    redacted: bool
    stream_hash: str


@dataclass(frozen=True)
class Filter:
    """Selects the events with this prefix of their stream, one of these types, and all of these tags."""

    _: KW_ONLY
    stream_prefix: str = ""
    types: Sequence[str] = ()
    tags: Sequence[str] = ()


def _texts(texts: Sequence[str]) -> Sequence[str]:
    # Protobuf would take each character of a string as an item.
    return [texts] if isinstance(texts, str) else texts


def _filters(filters: Iterable[Filter]) -> list[pb.event.EventFilter]:
    return [
        pb.event.EventFilter(stream_prefix=filter.stream_prefix, types=_texts(filter.types), tags=_texts(filter.tags))
        for filter in filters
    ]


def _start(start: Start) -> dict[str, Any]:
    """The fields of a request. One of them is `from`, which cannot be written as a keyword argument."""
    if isinstance(start, datetime):
        return {"from_time": timestamp(start)}
    if start in ("start", "end"):
        return {"from_end": True} if start == "end" else {}
    if not isinstance(start, int) or start < 0:
        raise ValueError(f'start is a version or position, a datetime, "start" or "end", not {start!r}')
    return {"from": start}


def _time(moment: Timestamp) -> datetime:
    return moment.ToDatetime(UTC)


def _as_json(value: object) -> object:
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, timedelta):
        millis, rest = divmod(value, timedelta(milliseconds=1))
        return value / timedelta(milliseconds=1) if rest else millis
    if isinstance(value, Decimal | uuid.UUID):
        return format(value, "f" if isinstance(value, Decimal) else "")
    if isinstance(value, set | frozenset):
        return list(value)
    if isinstance(value, Enum):
        return value.value
    if is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in fields(value)}
    if dump := getattr(value, "model_dump", None):
        return dump(mode="json", by_alias=True)
    raise TypeError(f"the data of an event must be bytes or fit JSON, but it has a {type(value).__name__}")


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=_as_json).encode()


def _encoded(event: Event | RecordedEvent, stream: str) -> pb.event.Event:
    if not isinstance(event, Event | RecordedEvent):
        raise TypeError(f"expected an Event or a list of them, not {type(event).__name__}")
    own = event.stream if isinstance(event, Event) else ""
    if not (stream or own):
        raise ValueError("the append needs a stream, unless each event is an Event with its own")
    if stream and own and own != stream:
        raise ValueError(f'an event names the stream {own!r}, not {stream!r}; for several streams, append to ""')
    data, content_type = event.data, event.content_type
    if isinstance(data, bytes | bytearray | memoryview):
        data = bytes(data)
    elif data is not None:
        data = _json(data)
        content_type = content_type or "application/json"
    return pb.event.Event(
        id=as_uuid(event.id),
        type=event.type,
        data=data,
        key=None if event.key is None else encode(event.key),
        tags=_texts(event.tags),
        metadata=event.metadata,
        headers=[
            pb.event.Header(name=name, value=None if content is None else encode(content))
            for name, content in event.headers
        ],
        content_type=content_type,
        event_time=timestamp(event.event_time),
        stream=own,
    )


def _append(
    stream: str,
    events: Iterable[Event | RecordedEvent | Sequence[Event | RecordedEvent]],
    expected_version: int | Literal["exists"] | None = None,
    none_match: Iterable[Filter] = (),
    after: int = 0,
    lock: Fenced | None = None,
) -> pb.event.AppendRequest:
    encoded = [_encoded(event, stream) for item in events for event in (item if isinstance(item, Sequence) else [item])]
    request = pb.event.AppendRequest(
        stream=stream or (encoded[0].stream if encoded else ""),
        events=encoded,
        require_lock=lock.proof if lock else None,
    )
    if expected_version == "exists":
        request.expected_state = pb.event.EXPECTED_STATE_EXISTS
    elif expected_version is not None:
        request.expected_version = expected_version
    if (filters := _filters(none_match)) or after:
        request.condition.CopyFrom(pb.event.AppendCondition(none_match=filters, after=after))
    return request


def _recorded(event: pb.event.RecordedEvent) -> RecordedEvent:
    return RecordedEvent(
        stream=event.stream,
        version=event.version,
        position=event.position,
        id=event.id,
        type=event.type,
        data=event.data if event.HasField("data") else None,
        key=event.key if event.HasField("key") else None,
        tags=list(event.tags),
        metadata=dict(event.metadata),
        headers=[(header.name, header.value if header.HasField("value") else None) for header in event.headers],
        content_type=event.content_type,
        record_time=_time(event.record_time),
        event_time=_time(event.event_time) if event.HasField("event_time") else None,
        redacted=event.redacted,
    )


def _deletion(notice: pb.event.Deletion) -> Deletion:
    return Deletion(notice.number, notice.stream, notice.version, notice.position, notice.redacted, notice.stream_hash)


def _resume_at(request: pb.event.ReadRequest | pb.event.SubscribeRequest, number: int) -> None:
    request.ClearField("from_time")
    setattr(request, "from", number)


class Events[F: Flavor](Handle[F]):
    """`client.events`. Where a stream's name is optional, the empty name means all streams in their order."""

    @direct
    async def append(
        self,
        stream: str,
        *events: Event | RecordedEvent | Sequence[Event | RecordedEvent],
        expected_version: int | Literal["exists"] | None = None,
        none_match: Iterable[Filter] = (),
        after: int = 0,
        lock: Fenced | None = None,
        request_id: str | None = None,
    ) -> pb.event.AppendResponse:
        """Appends 1 to 1,000 events with at most 4 MiB, atomically.

        A recorded event is copied to `stream`, with its id. To append to several streams, pass an empty
        `stream`, and name one in each event; `expected_version` then is that of the first event's stream.

        Raises `WrongExpectedVersion` unless the stream's last version is `expected_version`, which is 0
        for a new stream; and `Aborted` if an event after the position `after` matches one of `none_match`.
        """
        request = _append(stream, events, expected_version, none_match, after, lock)
        request.request_id = as_uuid(request_id)
        return await self._core.call(request, pb.event.AppendResponse)

    @operation
    async def read(
        self,
        stream: str = "",
        *,
        start: int | datetime | Literal["start"] = 0,
        limit: int | None = None,
        backwards: bool = False,
        filters: Iterable[Filter] = (),
    ) -> Stream[F, RecordedEvent]:
        """The events that match one of `filters`, from a version, position or time to the current end.

        Raises `StreamNotFound` if the stream has no events, and `Trimmed` if its `start` was removed. The
        iterator raises `WrongIdentity` if a restore has taken back an event that it has delivered, and
        `StreamNotFound` if the stream is erased meanwhile.
        """
        if limit is not None and limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")
        if isinstance(start, str) and (backwards or start != "start"):
            raise ValueError('start is a version, a position or a datetime; or "start", unless it reads backwards')
        request = pb.event.ReadRequest(
            stream=stream, limit=limit or 0, backwards=backwards, filters=_filters(filters), **_start(start)
        )

        async def batches() -> AsyncGenerator[Iterable[RecordedEvent]]:
            newest: pb.event.RecordedEvent | None = None
            was_interrupted = False

            def resumes(_: QuorateError) -> bool:
                nonlocal was_interrupted
                was_interrupted = True
                return True

            async def check() -> None:
                nonlocal was_interrupted
                if was_interrupted and newest:
                    await self._expect_history(stream, newest)
                was_interrupted = False

            try:
                async with self._core.stream(request, pb.event.ReadResponse, ends=True, resumes=resumes) as responses:
                    async for response, _ in responses:
                        await check()
                        events = response.events
                        yield map(_recorded, events)
                        if not events:
                            continue
                        last = events[-1].version if stream else events[-1].position
                        # In the request, 0 would mean another start, or no limit.
                        if (backwards and last == 1) or 0 < request.limit <= len(events):
                            return
                        newest = (newest or events[0]) if backwards else events[-1]
                        _resume_at(request, last - 1 if backwards else last + 1)
                        request.last_position = events[-1].position if stream else 0
                        request.limit = max(request.limit - len(events), 0)
            except Trimmed:
                if not (backwards and newest):
                    raise
            await check()

        return await Stream(self, batches())._opened()

    @operation
    async def subscribe(
        self, stream: str = "", *, start: Start = 0, filters: Iterable[Filter] = (), cluster_id: str = ""
    ) -> Stream[F, RecordedEvent]:
        """The events that match one of `filters`: the retained ones from `start` on, then new ones.

        It resumes after interruptions, and neither repeats nor omits an event. It raises `WrongIdentity` if the
        cluster is not the one with `cluster_id`, or was restored from a backup meanwhile. For one stream, it
        raises `Trimmed` if events were removed before it delivered them. Of all streams, it delivers the events
        that are retained: compare the versions of each stream if you need all.
        """
        # The end is fixed first, or each reconnection would start at a later one.
        first = await self._end_of(stream) + 1 if start == "end" else start
        request = pb.event.SubscribeRequest(
            stream=stream, filters=_filters(filters), cluster_id=cluster_id, **_start(first)
        )
        cluster = self._core.history.latest if start == "end" else ""
        batches = self._subscription(request, lambda response: map(_recorded, response.events), cluster)
        return await Stream(self, batches)._opened()

    @operation
    async def subscribe_with_deletions(
        self,
        stream: str = "",
        *,
        start: Start = 0,
        filters: Iterable[Filter] = (),
        cluster_id: str = "",
        from_deletion: int = 0,
    ) -> Stream[F, RecordedEvent | Deletion]:
        """As `subscribe`, with a `Deletion` when a selected stream is deleted or an event of it is redacted.

        `from_deletion` is the number of the first notice; by default they start after the event before `start`.
        It raises `Trimmed` if it may have missed a notice.
        """
        request = pb.event.SubscribeRequest(
            stream=stream,
            filters=_filters(filters),
            cluster_id=cluster_id,
            deletions=True,
            from_deletion=from_deletion,
            **_start(start),
        )

        def items(response: pb.event.SubscribeResponse) -> Iterable[RecordedEvent | Deletion]:
            return [*map(_recorded, response.events), *map(_deletion, response.deletions)]

        return await Stream(self, self._subscription(request, items))._opened()

    async def _subscription[T](
        self, request: pb.event.SubscribeRequest, items: Callable[[pb.event.SubscribeResponse], T], cluster: str = ""
    ) -> AsyncGenerator[T]:
        """The `items` of each response. Each response advances the request, with which it is resumed."""
        async with self._core.stream(request, pb.event.SubscribeResponse, cluster=cluster) as responses:
            async for response, _ in responses:
                request.cluster_id = response.cluster_id or request.cluster_id
                request.from_deletion = max(request.from_deletion, response.next_deletion)
                request.from_end = False
                passed = response.version if request.stream else response.position
                if response.events:
                    last = response.events[-1]
                    passed = max(passed, last.version if request.stream else last.position)
                if request.stream and (response.events or response.caught_up):
                    request.last_position = max(
                        [response.position, *(event.position for event in response.events[-1:])]
                    )
                elif passed >= getattr(request, "from"):
                    request.last_position = 0  # A filter has passed over events whose positions are not known.
                # A reader at the end of a stream has a position in it, even without events.
                if passed or (response.caught_up and request.stream):
                    _resume_at(request, max(getattr(request, "from"), passed + 1))
                yield items(response)

    @operation
    async def cluster_id(self) -> str:
        """The id that changes with a restore. Store it with a position, and pass both to `subscribe`.

        A position may be older than this call. So after a restore it returns the old and the new id, separated by a
        comma, until `accept_restore`.
        """
        status = await self._core.call(pb.cluster.StatusRequest(local=True), pb.cluster.StatusResponse)
        return self._core.history.ids or status.cluster_id

    async def _expect_history(self, stream: str, seen: pb.event.RecordedEvent) -> None:
        """Raises `WrongIdentity` if the event's number is unused or has another event, as after a restore."""
        number = seen.version if stream else seen.position
        is_same = await self._end_of(stream) >= number
        request = pb.event.ReadRequest(stream=stream, limit=1, **_start(number))
        with suppress(Trimmed, StreamNotFound):
            core = replace(self._core, history=History())
            async with core.stream(request, pb.event.ReadResponse, ends=True) as responses:
                async for response, _ in responses:
                    for event in response.events:
                        if (event.version if stream else event.position) == number:
                            is_same = (event.id, event.record_time) == (seen.id, seen.record_time)
        if not is_same:
            message = "the cluster was restored during the read, and has lost events that it delivered; read again"
            raise WrongIdentity(message, code=Code.FAILED_PRECONDITION, reason="WRONG_IDENTITY")

    async def _end_of(self, stream: str) -> int:
        if not stream:
            request = pb.event.ListStreamsRequest(page_size=1)
            return (await self._core.call(request, pb.event.ListStreamsResponse)).last_position
        try:
            return (await self._describe(stream)).version
        except StreamNotFound:
            return 0

    @direct
    async def describe(self, stream: str) -> pb.event.Stream:
        """The stream's last version, size and limits. Raises `StreamNotFound` if it never existed."""
        return await self._describe(stream)

    async def _describe(self, stream: str) -> pb.event.Stream:
        request = pb.event.DescribeStreamRequest(stream=stream)
        return (await self._core.call(request, pb.event.DescribeStreamResponse)).stream

    @direct
    async def set_limits(
        self,
        stream: str,
        *,
        prefix: bool = False,
        max_age: Seconds | None = None,
        max_count: int | None = None,
        max_bytes: int | None = None,
        compact: bool | None = None,
        compaction_lag: Seconds | None = None,
        tombstone_age: Seconds | None = None,
        request_id: str | None = None,
    ) -> None:
        """Sets what a stream retains, or each stream with this prefix. None keeps a limit, and 0 removes it.

        With `compact`, an event is deleted once a later one with its key is `compaction_lag` old. One without
        data is deleted `tombstone_age` after that.
        """
        limits = pb.event.StreamLimits(
            max_age=duration(max_age),
            max_count=max_count,
            max_bytes=max_bytes,
            compact=compact,
            compaction_lag=duration(compaction_lag),
            tombstone_age=duration(tombstone_age),
        )
        if prefix:
            rule = pb.event.SetPrefixLimitsRequest(prefix=stream, limits=limits, request_id=as_uuid(request_id))
            await self._core.call(rule, pb.event.SetPrefixLimitsResponse)
        else:
            request = pb.event.SetStreamLimitsRequest(stream=stream, limits=limits, request_id=as_uuid(request_id))
            await self._core.call(request, pb.event.SetStreamLimitsResponse)

    @direct
    async def prefix_limits(self, prefix: str = "") -> Sequence[pb.event.PrefixLimits]:
        """The limits of the prefixes that start with this one."""
        request = pb.event.ListPrefixLimitsRequest(prefix=prefix)
        return list((await self._core.call(request, pb.event.ListPrefixLimitsResponse)).rules)

    @direct
    async def delete(self, stream: str, *, expected_version: int | None = None, request_id: str | None = None) -> int:
        """Deletes a stream, and returns the number of its events. Raises `StreamNotFound` without one."""
        request = pb.event.DeleteStreamRequest(stream=stream, request_id=as_uuid(request_id))
        if expected_version is not None:
            request.expected_version = expected_version
        return (await self._core.call(request, pb.event.DeleteStreamResponse)).deleted_count

    @direct
    async def redact(self, stream: str, version: int, *, request_id: str | None = None) -> None:
        """Removes the data, metadata and headers of an event. Raises `NotFound` if it is not retained."""
        request = pb.event.RedactEventRequest(stream=stream, version=version, request_id=as_uuid(request_id))
        await self._core.call(request, pb.event.RedactEventResponse)

    @direct
    async def erase(self, stream: str, *, request_id: str | None = None) -> pb.event.Erasure:
        """Starts to remove from all members' files what the stream no longer has, and its name if it is deleted.

        It does not wait: ask `erasure` until the state is `ERASURE_STATE_DONE`.
        """
        request = pb.event.EraseStreamRequest(stream=stream, request_id=as_uuid(request_id))
        return (await self._core.call(request, pb.event.EraseStreamResponse)).erasure

    @direct
    async def erasure(self, erasure_id: int) -> pb.event.Erasure:
        """How far an erasure is, and what it leaves alone. Raises `NotFound` unless it is among the last 1,000.

        Its `archives` are those that still have the data, each with the time `until` which it keeps them.
        """
        request = pb.event.DescribeErasureRequest(erasure_id=erasure_id)
        return (await self._core.call(request, pb.event.DescribeErasureResponse)).erasure
