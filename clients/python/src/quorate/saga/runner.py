"""Runs the sagas of a queue, as `quorate saga run` does. Runners in both languages can share a queue.

It fetches wake-ups from the queue's consumer group. A saga that has to wait is handed back to the group, so it uses
no slot here. One host and port gets at most half of the slots, so that one that hangs does not stall the others.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Sequence
from typing import Any

from .. import pb
from .._flavor import Flavor, Handle, operation
from .._runner import as_error, log
from .._settings import File
from .._status import is_denied_permanently
from .._values import Seconds, duration, now, process_name, saga_name, seconds
from ..errors import ClientClosed, QuorateError
from ._definition import Url
from ._progress import Guard, Outcome, Progress, span
from ._transport import Participant, SagaTarget

WAKE_UPS = ("SagaStarted", "SagaRetried")
# Each wait of a saga is an attempt of its delivery, and no saga may be parked.
_DELIVERIES_MAX = 1_000_000_000
_CONCURRENCY_MAX = 1000
_FETCH_SECONDS = 30
# The pause after a call to the cluster has failed, or a write was not confirmed.
_PAUSE_SECONDS = 1
# How long a saga waits for a permit to call its participant, and for how long it is handed back after that.
_PERMIT_SECONDS = 1
_BUSY_SECONDS = 5
# How often the key is read while an action is in flight, which a cancellation drops.
_RECHECK_SECONDS = 2


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


class _Origin:
    """The calls in flight to one host and port."""

    def __init__(self, calls_max: int) -> None:
        self.permits = asyncio.Semaphore(calls_max)
        self._busy_until = -math.inf

    async def admit(self) -> bool:
        if now() < self._busy_until and self.permits.locked():
            return False
        try:
            return await asyncio.wait_for(self.permits.acquire(), _PERMIT_SECONDS)
        except TimeoutError:
            self._busy_until = now() + _BUSY_SECONDS
            return False


class SagaRunner[F: Flavor](Handle[F]):
    """Calls the participants of sagas. See `Sagas.runner`.

    `completed` and `compensated` count the sagas that it has ended, and `malformed` the wake-ups that it has skipped.
    """

    def __init__(
        self,
        parent: Handle[F],
        queue: str,
        targets: Sequence[SagaTarget],
        tls_ca: File | None,
        concurrency: int,
        ack_timeout: Seconds,
    ) -> None:
        super().__init__(parent)
        if not targets:
            raise ValueError("a runner needs at least one allowed URL")
        if not 1 <= concurrency <= _CONCURRENCY_MAX or not 1 <= seconds(ack_timeout) <= 86_400:
            raise ValueError(f"concurrency must be 1 to {_CONCURRENCY_MAX}, and ack_timeout 1 s to 24 h")
        self.queue = queue
        self.completed = self.compensated = self.malformed = 0
        self._concurrency = concurrency
        self._ack_timeout = seconds(ack_timeout)
        self._participants: dict[Url, Participant] = {}
        for target in targets:
            new = Participant(target, tls_ca)
            prefix = new.prefix if "?" in new.prefix.path else new.prefix._replace(path=new.prefix.path.rstrip("/"))
            old = self._participants.get(prefix)
            if old and old.has_credentials and new.has_credentials:
                raise ValueError(f"{target.url} has credentials twice; keep one entry")
            self._participants[prefix] = old if old and old.has_credentials else new
        self._origins = {prefix[:3]: _Origin((concurrency + 1) // 2) for prefix in self._participants}
        # The positions of the events in work, with the ids of their newest deliveries.
        self._held: dict[int, int] = {}
        self._is_running = self._is_stopped = False
        self._fetching: asyncio.Task[Sequence[pb.group.Delivery]] | None = None

    @operation
    async def run(self) -> None:
        """Runs sagas until `stop`. It waits while the cluster cannot be reached.

        After Ctrl-C or a cancellation, another runner continues after the ack timeout, and repeats the last calls.
        Raises if a call to the cluster is denied, or if the queue's group is deleted or has other settings.
        """
        if self._is_running:
            raise RuntimeError("this runner is running; one is enough for a process")
        self._is_running = True
        tasks: set[asyncio.Task[Any]] = set()
        try:
            await self._create_group()
            await self._consume(tasks)
        finally:
            self._is_running, self._fetching, self._held = False, None, {}
            for task in tasks:
                task.cancel()
            for participant in self._participants.values():
                participant.close()

    def stop(self) -> None:
        """Makes `run` finish the calls in flight, and return. Any thread or signal handler may call it."""
        self._is_stopped = True
        self._core.runner.soon(lambda: self._fetching and self._fetching.cancel())

    def _tolerate(self, error: QuorateError, *lasting: str) -> None:
        """Raises the error if waiting does not help."""
        if self._core.runner.is_closed:
            raise ClientClosed("the client was closed") from None
        if is_denied_permanently(error) or error.reason in lasting:
            raise error
        log.warning("saga runner interrupted queue=%s error=%s", self.queue, error)

    async def _create_group(self) -> None:
        group = pb.group.Group(
            name=self.queue,
            stream=self.queue,
            filters=[pb.event.EventFilter(types=WAKE_UPS)],
            strategy=pb.group.STRATEGY_ORDERED_BY_KEY,
            ack_timeout=duration(self._ack_timeout),
            max_attempts=_DELIVERIES_MAX,
        )
        while not self._is_stopped:
            try:
                created = await self._core.call(pb.group.CreateRequest(group=group), pb.group.CreateResponse)
            except QuorateError as error:
                if error.reason == "GROUP_EXISTS" and group.HasField("ack_timeout"):
                    group.ClearField("ack_timeout")  # An existing group keeps its timeout.
                    continue
                self._tolerate(error, "GROUP_EXISTS", "INVALID_ARGUMENT")
                await asyncio.sleep(_PAUSE_SECONDS)
            else:
                self._ack_timeout = seconds(created.group.ack_timeout)
                return

    async def _consume(self, tasks: set[asyncio.Task[Any]]) -> None:
        """Has at most one fetch and one settlement in flight. What becomes due meanwhile goes into the next one."""
        start, name = self._core.runner.background, f"{process_name()} {self._core.ids.draw()[-8:]}"
        settlements: list[pb.group.Settlement] = []
        settling: asyncio.Task[None] | None = None
        tasks.add(start(self._extend()))
        while True:
            if settlements and not settling:
                tasks.add(settling := start(self._settle(settlements)))
                settlements = []
            if self._is_stopped and not self._held and not settling:
                return
            free = self._concurrency - len(self._held) - len(settlements)
            if free > 0 and not self._fetching and not self._is_stopped:
                self._fetching = start(self._fetch(name, free))
                tasks.add(self._fetching)
            for task in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
                tasks.remove(task)
                if task is self._fetching:
                    self._fetching = None
                    for delivery in () if task.cancelled() and self._is_stopped else task.result():
                        if delivery.event.position not in self._held:
                            tasks.add(start(self._handle(delivery.event)))
                        self._held[delivery.event.position] = delivery.delivery_id
                elif settlement := task.result():
                    settlement.delivery_id = self._held.pop(settlement.position)
                    settlements.append(settlement)
                elif task is settling:
                    settling = None

    async def _fetch(self, name: str, most: int) -> Sequence[pb.group.Delivery]:
        while True:
            request = pb.group.FetchRequest(group=self.queue, consumer=name, max=most, wait=duration(_FETCH_SECONDS))
            try:
                return (await self._core.call(request, pb.group.FetchResponse)).deliveries
            except QuorateError as error:
                self._tolerate(error, "GROUP_NOT_FOUND", "INVALID_ARGUMENT")
                await asyncio.sleep(_PAUSE_SECONDS)

    async def _settle(self, settlements: Sequence[pb.group.Settlement]) -> None:
        """If it fails, the events are delivered again."""
        request = pb.group.SettleRequest(group=self.queue, settlements=settlements)
        try:
            await self._core.call(request, pb.group.SettleResponse)
        except QuorateError as error:
            self._tolerate(error)

    async def _extend(self) -> None:
        """The work on a lost delivery continues: the key's revision lets only one runner write."""
        while True:
            await asyncio.sleep(self._ack_timeout / 3)
            if extensions := [pb.group.Extension(position=at, delivery_id=id) for at, id in self._held.items()]:
                request = pb.group.ExtendRequest(group=self.queue, extensions=extensions)
                try:
                    self._ack_timeout = seconds((await self._core.call(request, pb.group.ExtendResponse)).ack_timeout)
                except QuorateError as error:
                    self._tolerate(error)

    async def _handle(self, event: pb.event.RecordedEvent) -> pb.group.Settlement:
        """Works on the saga of an event, and returns the settlement without its delivery id."""
        try:
            delay = await self._drive(event)
        except Exception as error:
            self._tolerate(as_error(error))
            delay = _PAUSE_SECONDS
        action = pb.group.ACTION_ACKNOWLEDGE if delay is None else pb.group.ACTION_RETRY
        return pb.group.Settlement(position=event.position, action=action, delay=duration(delay))

    async def _read(self, id: str) -> pb.kv.KeyValue:
        """A missing key has the revision 0."""
        found = await self._core.call(pb.kv.RangeRequest(key=f"{self.queue}/{id}".encode()), pb.kv.RangeResponse)
        return found.kvs[0] if found.kvs else pb.kv.KeyValue()

    async def _drive(self, event: pb.event.RecordedEvent) -> float | None:
        """Returns after how long the saga needs a runner again, if it does."""
        try:
            id = saga_name("saga id", event.key.decode(errors="replace"))
            stored = await self._read(id)
            if not stored.mod_revision or (saga := Progress.parse(stored.value)).state != "running":
                return None
        except ValueError as error:
            # A parked event would count towards the group's limit, so it is acknowledged.
            self.malformed += 1
            log.warning("malformed saga skipped queue=%s position=%d error=%s", self.queue, event.position, error)
            return None
        guard = Guard(self.queue, id, stored.mod_revision)
        notes = saga.stick_if_forbidden(lambda url: any(prefix.covers(url) for prefix in self._participants))
        while True:
            now_ms = _now_ms()
            notes = notes or saga.expire_if_late(now_ms)
            if notes is None:
                if (pause := saga.pause_ms(now_ms)) or self._is_stopped:
                    return pause / 1000
                outcome = await self._call(guard, saga, saga.timeout_ms(now_ms))
                if not isinstance(outcome, Outcome):
                    return outcome
                notes = saga.called(_now_ms(), outcome)
            written = await self._core.call(guard.transition(saga, notes), pb.transaction.WriteResponse)
            if not written.succeeded:
                return _PAUSE_SECONDS
            if saga.state != "running":
                self.completed += saga.state == "completed"
                self.compensated += saga.state == "compensated"
                if saga.state == "stuck":
                    log.warning("saga stuck queue=%s id=%s", self.queue, id)
                return None
            guard, notes = Guard(self.queue, id, written.keys.revision), None

    async def _call(self, guard: Guard, saga: Progress, timeout_ms: int) -> Outcome | float:
        """Makes the call that is due. Without an outcome, it returns for how long to hand the saga back."""
        step, url = saga.due, Url.parse(saga.due.urls[saga.operation])
        # The longest allowed URL decides, also if it has no credentials.
        prefix = max((prefix for prefix in self._participants if prefix.covers(url)), key=lambda found: len(found.path))
        request = pb.saga.StepRequest(
            queue=self.queue, saga_id=guard.id, step=step.name, operation=saga.operation, payload=step.payload.encode()
        )
        origin = self._origins[url[:3]]
        if not await origin.admit():
            return _BUSY_SECONDS
        start = self._core.runner.background
        calling = start(self._participants[prefix].call(url.path, request, timeout_ms / 1000))
        tasks: list[asyncio.Task[Any]] = [calling]
        if saga.operation == "action":
            tasks.append(start(self._await_change(guard)))
        try:
            done, _ = await asyncio.wait(tasks, timeout=timeout_ms / 1000, return_when=asyncio.FIRST_COMPLETED)
        finally:
            origin.permits.release()
            for task in tasks:
                task.cancel()
        if calling in done:
            return calling.result()
        return 0 if done else Outcome("unknown", f"no response within {span(timeout_ms)}")

    async def _await_change(self, guard: Guard) -> None:
        while True:
            await asyncio.sleep(_RECHECK_SECONDS)
            with contextlib.suppress(QuorateError):
                if (await self._read(guard.id)).mod_revision != guard.revision:
                    return
