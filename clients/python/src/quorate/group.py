"""Consumer groups: each event goes to one consumer, and again until it is acknowledged."""

import asyncio
import contextlib
import inspect
import threading
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, overload

from . import pb
from ._flavor import Async, Blocking, Caller, Flavor, Handle, Stream, direct, operation
from ._runner import Work, as_error, log
from ._status import is_fault, is_transient
from ._values import Seconds, as_uuid, duration, now, positive, process_name, seconds
from .errors import AlreadyExists, ClientClosed, LockLost, QuorateError
from .event import Filter, RecordedEvent, Start, _filters, _recorded, _start, _time

Strategy = Literal["round-robin", "ordered-by-stream", "ordered-by-key", "single-consumer"]

_FETCH_SECONDS = 30
_PAUSE_SECONDS = 0.25
_REASON_BYTES_MAX = 1024
_RETRY_SECONDS_MAX = 60
_DELAY_SECONDS_MAX = 86400


@dataclass(frozen=True)
class Delivery(RecordedEvent):
    """An event of a group. `attempt` counts from 1, and `reason` is why the last attempt failed."""

    attempt: int
    reason: str
    park_time: datetime | None


class Retry(Exception):
    """Raised by a handler: deliver the event again after `delay` seconds (at most a day), or the usual backoff."""

    def __init__(self, reason: str = "", *, delay: Seconds | None = None) -> None:
        super().__init__(reason)
        # The cluster would refuse the settlements of the whole batch.
        if delay is not None and seconds(delay) > _DELAY_SECONDS_MAX:
            raise ValueError(f"the delay must be at most a day, not {delay!r}")
        self.delay = duration(delay)


class Park(Exception):
    """Raised by a handler, with a reason: keep the event aside for an operator, without further attempts."""


class Skip(Exception):
    """Raised by a handler: the event is not processed, and not delivered again."""


def _delivery(delivery: pb.group.Delivery) -> Delivery:
    park_time = _time(delivery.park_time) if delivery.HasField("park_time") else None
    return Delivery(
        **vars(_recorded(delivery.event)), attempt=delivery.attempt, reason=delivery.reason, park_time=park_time
    )


def _settlement(delivery: pb.group.Delivery, error: BaseException | None) -> pb.group.Settlement:
    settlement = pb.group.Settlement(position=delivery.event.position, delivery_id=delivery.delivery_id)
    if error is None or isinstance(error, Skip):
        settlement.action = pb.group.ACTION_ACKNOWLEDGE if error is None else pb.group.ACTION_SKIP
        return settlement
    text = str(error) if isinstance(error, Retry | Park) else f"{type(error).__name__}: {error}"
    reason = text.removesuffix(": ").encode(errors="replace")
    if len(reason) > _REASON_BYTES_MAX:
        reason = reason[: _REASON_BYTES_MAX - 3] + b"..."
    settlement.reason = reason.decode(errors="ignore")
    settlement.action = pb.group.ACTION_PARK if isinstance(error, Park) else pb.group.ACTION_RETRY
    if isinstance(error, Retry) and error.delay is not None:
        settlement.delay.CopyFrom(error.delay)
    elif not isinstance(error, Park) and not _ends_consumer(error):
        settlement.delay.FromSeconds(min(2 ** min(delivery.attempt - 1, 10), _RETRY_SECONDS_MAX))
    return settlement


class _WrongHandler(TypeError):
    pass


def _ends_consumer(error: BaseException) -> bool:
    """Whether the event is not the cause, so that all further ones would fail and be parked too."""
    return not isinstance(error, Exception) or isinstance(error, LockLost | ClientClosed | _WrongHandler)


class Consumer[F: Flavor](Caller[F]):
    """A member of a group. See `Groups.consumer`."""

    def __init__(self, parent: Handle[F], group: str, name: str, batch: int) -> None:
        super().__init__(parent)
        self._request = pb.group.FetchRequest(group=group, consumer=name, max=batch)
        self._running = threading.Lock()
        self._is_stopped = False
        self._has_fetched = False
        self._waiting: deque[pb.group.Delivery] = deque()
        self._settlements: deque[pb.group.Settlement] = deque()
        # The deliveries that are extended, by position.
        self._open: dict[int, int] = {}
        self._fetching: asyncio.Task[None] | None = None
        self._extending: asyncio.Task[None] | None = None

    @overload
    def run(self: Consumer[Blocking], handler: Callable[[Delivery], object]) -> None: ...
    @overload
    def run(self: Consumer[Async], handler: Callable[[Delivery], Awaitable[object]]) -> Work[None]: ...
    def run(self, handler: Callable[[Delivery], Any]) -> Any:
        """Calls the handler with one event after another, in the caller's thread or task, until `stop`.

        An event is acknowledged when the handler returns, and extended while it runs. After an exception
        it is delivered again, after 1, 2, 4 and at most 60 s, until it is parked. The handler can also
        raise `Retry`, `Park` or `Skip`. `LockLost`, Ctrl-C and cancellation end the consumer;
        they count as a failed attempt, so they park an event that has had its last one.

        Raises `GroupNotFound` without such a group, and `Unavailable` if no node responds at the start, or
        later within the client's `reconnect_timeout`.
        """
        return self._run(self._consume(handler))

    def stop(self) -> None:
        """Makes `run` return after the fetched events. Any thread or signal handler may call it."""
        self._is_stopped = True
        self._core.runner.soon(lambda: self._fetching and self._fetching.cancel())

    async def _consume(self, handler: Callable[[Delivery], Any]) -> None:
        with self._alone():
            try:
                while delivery := await self._wait(self._next):
                    with self._settling(delivery):
                        result = handler(_delivery(delivery))
                        self._check(await result if self._is_async and inspect.isawaitable(result) else result)
            finally:
                if not self._core.runner.is_closed:
                    await self._wait(self._finish, closes=True)

    @contextlib.contextmanager
    def _alone(self) -> Iterator[None]:
        if not self._running.acquire(blocking=False):
            raise RuntimeError("this consumer is running; create one for each thread or task")
        try:
            yield
        finally:
            self._running.release()

    @staticmethod
    def _check(result: object) -> None:
        """Prevents the acknowledgement of an event whose handler has not done its work."""
        if isinstance(result, Retry | Park | Skip):
            raise result
        if inspect.iscoroutine(result):
            result.close()
            raise _WrongHandler("the handler returned a coroutine; await it, with quorate.aio.Client")
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise _WrongHandler("the handler is a generator, so its body has not run")

    @contextlib.contextmanager
    def _settling(self, delivery: pb.group.Delivery) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._settlements.append(_settlement(delivery, error))
            if _ends_consumer(error):
                raise
            if not isinstance(error, Retry | Park | Skip):
                where = (self._request.group, delivery.event.position, delivery.attempt)
                log.exception("handler failed group=%s position=%d attempt=%d", *where)
        else:
            self._settlements.append(_settlement(delivery, None))

    async def _next(self) -> pb.group.Delivery | None:
        self._core.runner.cleanups.add(self._finish)
        while True:
            while self._waiting:
                delivery = self._waiting.popleft()
                if delivery.event.position in self._open:
                    return delivery
            await self._settle()
            if self._is_stopped:
                return None
            self._fetching = self._core.runner.background(self._fetch())
            await asyncio.wait([self._fetching])
            if not self._fetching.cancelled():
                self._fetching.result()

    async def _fetch(self) -> None:
        outage_began = None
        while not self._waiting and not self._core.runner.is_closed:
            # The first fetch does not wait, so that a wrong address is reported at once.
            self._request.wait.FromSeconds(_FETCH_SECONDS if self._has_fetched and not outage_began else 0)
            try:
                fetched = await self._core.call(self._request, pb.group.FetchResponse)
            except QuorateError as error:
                # Deliveries in a lost response are repeated after their timeout.
                outage_max = self._core.reconnect_timeout if self._has_fetched else self._core.timeout
                if self._core.runner.is_closed:
                    raise ClientClosed("the client was closed") from None
                outage_began = outage_began or now()
                if not is_transient(error) or is_fault(error) or now() - outage_began >= outage_max:
                    raise
                log.warning("fetch failed group=%s error=%s", self._request.group, error)
                await asyncio.sleep(_PAUSE_SECONDS)
            else:
                self._has_fetched, outage_began = True, None
                self._waiting.extend(fetched.deliveries)
        self._open = {delivery.event.position: delivery.delivery_id for delivery in self._waiting}
        self._extending = self._core.runner.background(self._extend())

    async def _extend(self) -> None:
        # The first response reports the group's timeout, which is at least 1 s.
        pause = _PAUSE_SECONDS
        while self._open and not self._core.runner.is_closed:
            await asyncio.sleep(pause)
            extensions = [pb.group.Extension(position=at, delivery_id=id) for at, id in self._open.items()]
            request = pb.group.ExtendRequest(group=self._request.group, extensions=extensions)
            sent, pause = now(), _PAUSE_SECONDS
            try:
                extended = await self._core.call(request, pb.group.ExtendResponse)
                pause = max(sent + seconds(extended.ack_timeout) / 3 - now(), 0)
                for position in extended.expired:
                    self._open.pop(position, None)
            except Exception as error:
                log.warning("extending deliveries failed group=%s error=%s", self._request.group, as_error(error))

    async def _settle(self) -> None:
        """Ends the batch. It is still extended meanwhile, because settling may have to outlast a failover."""
        try:
            await self._send_settlements()
        finally:
            self._open = {}
            if self._extending:
                self._extending.cancel()

    async def _send_settlements(self) -> None:
        group, settlements = self._request.group, list(self._settlements)
        if not settlements:
            return
        try:
            request = pb.group.SettleRequest(group=group, settlements=settlements)
            if expired := (await self._core.call(request, pb.group.SettleResponse)).expired:
                log.warning("deliveries expired before they were settled group=%s positions=%s", group, expired)
        except QuorateError as error:
            if not is_transient(error):
                self._settlements.clear()
                raise
            log.warning("settling failed, so events may be delivered again group=%s error=%s", group, error)
        self._settlements.clear()

    async def _finish(self) -> None:
        """Settles what was handled. The rest of the batch is delivered again at once."""
        self._core.runner.cleanups.discard(self._finish)
        if self._fetching:
            self._fetching.cancel()
        unhandled = {delivery.event.position: delivery.delivery_id for delivery in self._waiting}
        # When the client is closed, a handler may still be at work on the event that it has taken.
        if not self._core.runner.is_closed:
            unhandled |= self._open
        for settled in self._settlements.copy():
            unhandled.pop(settled.position, None)
        self._settlements.extend(
            pb.group.Settlement(position=at, delivery_id=id, action=pb.group.ACTION_RETRY, reason="its consumer ended")
            for at, id in unhandled.items()
        )
        self._waiting.clear()
        with contextlib.suppress(QuorateError):
            await self._settle()


class Groups[F: Flavor](Handle[F]):
    """`client.groups`. All methods but `create` raise `GroupNotFound` if the group does not exist."""

    def consumer(self, group: str, *, name: str | None = None, batch: int = 1) -> Consumer[F]:
        """A consumer, which starts with `run`. Its default name has the host and the process id.

        It fetches and settles up to `batch` events (1 to 1,000) with one call each. That is faster, but
        other consumers cannot take the events that wait in a batch, and a crash repeats all of them.
        """
        if not 1 <= batch <= 1000:
            raise ValueError(f"batch must be 1 to 1,000, not {batch}")
        # Under the strategy `single-consumer`, two consumers with one name would count as one.
        return Consumer(self, group, name or f"{process_name()} {self._core.ids.draw()[-8:]}", batch)

    @direct
    async def create(
        self,
        group: str,
        *,
        stream: str = "",
        filters: Iterable[Filter] = (),
        start: Start = 0,
        strategy: Strategy = "round-robin",
        ack_timeout: Seconds | None = None,
        max_attempts: int | None = None,
        request_id: str | None = None,
    ) -> bool:
        """Creates a group on one stream or on all. Returns false if it exists with these settings.

        Raises `AlreadyExists` if it has other settings. An omitted `ack_timeout` or `max_attempts` matches
        any; a new group then gets 30 seconds and 10 attempts.
        """
        settings = pb.group.Group(
            name=group,
            stream=stream,
            filters=_filters(filters),
            strategy=pb.group.Strategy.Value("STRATEGY_" + strategy.upper().replace("-", "_")),
            ack_timeout=duration(ack_timeout),
            max_attempts=0 if max_attempts is None else positive("max_attempts", max_attempts),
        )
        request = pb.group.CreateRequest(group=settings, request_id=as_uuid(request_id), **_start(start))
        return (await self._core.call(request, pb.group.CreateResponse)).created

    @direct
    async def declare(
        self,
        group: str,
        *,
        stream: str = "",
        filters: Iterable[Filter] = (),
        start: Start = 0,
        strategy: Strategy = "round-robin",
        ack_timeout: Seconds | None = None,
        max_attempts: int | None = None,
    ) -> None:
        """Creates a group, or gives an existing one this `ack_timeout` and `max_attempts`. Call it at each start.

        The group keeps its position, and omitted settings. A change needs the right to administer it.
        Raises `AlreadyExists` if the group has another stream, other filters or another strategy.
        """
        fixed: dict[str, Any] = {"stream": stream, "filters": list(filters), "start": start, "strategy": strategy}
        try:
            await Groups.create(self, group, **fixed, ack_timeout=ack_timeout, max_attempts=max_attempts)
        except AlreadyExists:
            # Without those two, it fails if the group differs in anything else.
            await Groups.create(self, group, **fixed)
            await Groups.update(self, group, ack_timeout=ack_timeout, max_attempts=max_attempts)

    @direct
    async def describe(self, group: str) -> pb.group.Progress:
        """The group's settings, lag, and numbers of open and parked events."""
        return (await self._core.call(pb.group.DescribeRequest(group=group), pb.group.DescribeResponse)).progress

    @direct
    async def consumers(self, group: str) -> Sequence[pb.group.Consumer]:
        """The consumers that have received events recently, with the numbers of events that they hold."""
        return (await self._core.call(pb.group.DescribeRequest(group=group), pb.group.DescribeResponse)).consumers

    @direct
    async def update(
        self,
        group: str,
        *,
        ack_timeout: Seconds | None = None,
        max_attempts: int | None = None,
        request_id: str | None = None,
    ) -> pb.group.Group:
        """Changes the given settings, and returns all. The group keeps its position."""
        request = pb.group.UpdateRequest(
            group=group,
            ack_timeout=duration(ack_timeout),
            max_attempts=0 if max_attempts is None else positive("max_attempts", max_attempts),
            request_id=as_uuid(request_id),
        )
        return (await self._core.call(request, pb.group.UpdateResponse)).group

    @direct
    async def seek(self, group: str, start: Start, *, request_id: str | None = None) -> pb.group.SeekResponse:
        """Moves the group backwards or forwards. It forgets its open and parked events."""
        request = pb.group.SeekRequest(group=group, request_id=as_uuid(request_id), **_start(start))
        return await self._core.call(request, pb.group.SeekResponse)

    @direct
    async def delete(self, group: str, *, request_id: str | None = None) -> None:
        """Deletes the group. The events stay in their streams."""
        await self._core.call(
            pb.group.DeleteRequest(group=group, request_id=as_uuid(request_id)), pb.group.DeleteResponse
        )

    @operation
    async def parked(self, group: str) -> Stream[F, Delivery]:
        """The parked events, with their attempts and reasons."""
        request = pb.group.ListParkedRequest(group=group)

        async def pages() -> AsyncGenerator[Iterable[Delivery]]:
            while True:
                page = await self._core.call(request, pb.group.ListParkedResponse)
                yield map(_delivery, page.parked)
                if not page.next_after:
                    return
                request.after = page.next_after

        return await Stream(self, pages())._opened()

    @operation
    async def replay(self, group: str, positions: Iterable[int], *, request_id: str | None = None) -> int:
        """Delivers up to 1,000 parked events again, with all attempts. Returns how many were parked."""
        return await self._settle_parked(group, positions, pb.group.PARKED_ACTION_REPLAY, request_id)

    @operation
    async def drop(self, group: str, positions: Iterable[int], *, request_id: str | None = None) -> int:
        """Forgets up to 1,000 parked events. Returns how many were parked."""
        return await self._settle_parked(group, positions, pb.group.PARKED_ACTION_DROP, request_id)

    async def _settle_parked(self, group: str, positions: Iterable[int], action: Any, request_id: str | None) -> int:
        request = pb.group.SettleParkedRequest(
            group=group, positions=positions, action=action, request_id=as_uuid(request_id)
        )
        # To the cluster, no position means the first 1,000.
        if not request.positions:
            return 0
        return (await self._core.call(request, pb.group.SettleParkedResponse)).settled_count
