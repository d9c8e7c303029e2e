"""Carries out the decisions of a member's slots: callbacks and reports. It runs on the background thread."""

import asyncio
import contextlib
import inspect
import itertools
from collections.abc import Iterable

from .. import pb
from .._core import Core
from .._runner import Work, as_error, as_exception, finished, in_thread, log
from ._slot import NONE, Callback, Slot, role_in
from ._view import View
from .handler import ShardGrant, ShardHandler

# The first member of a set gets all its shards. Loads have their own limit, so that they delay no flush.
_CALLBACKS_MAX = 64
_STEPS_MAX = 256
_ERROR_BYTES_MAX = 256
_PAUSE_SECONDS = 0.2


class Worker:
    def __init__(self, core: Core, view: View, handler: ShardHandler) -> None:
        self.slots: dict[int, Slot] = {}
        self.instance_id = ""
        # 0 while the member has no session.
        self.session_id = 0
        self.is_stopping = False
        # How many loaded shards were dropped without a flush.
        self.discarded = 0
        # The exception of each shard whose last callback has failed.
        self.failures: dict[int, Exception] = {}
        # The application's loop; None for the blocking client.
        self.loop: asyncio.AbstractEventLoop | None = None
        self._core = core
        self._view = view
        self._handler = handler
        self._reports: set[Slot] = set()
        self._results: set[Slot] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_cancelled = False
        self._loading = asyncio.Semaphore(_CALLBACKS_MAX)
        self._others = asyncio.Semaphore(_CALLBACKS_MAX)

    def spawn(self, work: Work[None]) -> asyncio.Task[None]:
        task = self._core.runner.background(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def cancel(self) -> None:
        self._is_cancelled = True
        for task in self._tasks:
            task.cancel()

    def observe(self, numbers: Iterable[int]) -> None:
        shards = self._view.shards
        for number in numbers:
            is_known = self.session_id and number < len(shards)
            role = role_in(shards[number], self.instance_id, self.session_id) if is_known else NONE
            if role != NONE or number in self.slots:
                slot = self.slots.setdefault(number, Slot(number))
                slot.assign(role)
                slot.shown = shards[number].load if is_known else "unspecified"
                self.advance(slot)

    def set_session(self, session_id: int) -> None:
        """Discards all shards of another session, and takes those of this one."""
        if session_id != self.session_id:
            self.session_id = session_id
            self.observe({*self.slots, *range(len(self._view.shards))})
            self._view.notify()

    def stop(self) -> None:
        self.is_stopping = True
        self.observe(list(self.slots))
        self._view.notify()

    def is_idle(self) -> bool:
        return not any(slot.has_state or slot.is_running for slot in self.slots.values())

    def advance(self, slot: Slot) -> None:
        """Starts the callback or queues the report that is due."""
        if self._is_cancelled or self._core.runner.is_closed:
            return
        if slot.due_result(self.is_stopping):
            self._results.add(slot)
        if not slot.is_running and (callback := slot.due(self.is_stopping)):
            slot.is_running = True
            self.spawn(self._run(slot, callback))
        elif slot.has_report(self.is_stopping):
            self._reports.add(slot)

    async def _run(self, slot: Slot, callback: Callback) -> None:
        async with self._loading if callback == "acquire" else self._others:
            goal = slot.goal(self.is_stopping)
            # The role may have changed during the wait for a permit.
            is_due, has_succeeded = slot.due(self.is_stopping) == callback, True
            if is_due:
                if callback == "discard" and slot.loaded:
                    slot.loaded, self.discarded = 0, self.discarded + 1
                has_succeeded = await self._call(callback, ShardGrant(self._view.name, slot.number, goal.token))
                slot.completed(callback, goal.token, has_succeeded)
        if not has_succeeded and slot.due(self.is_stopping) == callback and slot.goal(self.is_stopping) == goal:
            pause = slot.pause()
            self._results.add(slot)
            self._view.notify()
            await self._view.until(lambda: slot.goal(self.is_stopping) != goal, pause)
        slot.is_running = False
        self.advance(slot)
        self._view.notify()

    async def _call(self, callback: Callback, grant: ShardGrant) -> bool:
        method = getattr(self._handler, callback)
        argument = grant if callback in ("acquire", "release") else grant.shard

        async def awaited() -> None:
            result = method(argument)
            finished(await result if inspect.isawaitable(result) else result)

        try:
            if self.loop is None:
                await in_thread(lambda: finished(method(argument)))
            else:
                await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(awaited(), self.loop))
        except (Exception, asyncio.CancelledError, SystemExit, KeyboardInterrupt) as error:
            # A cancellation within the application's loop is only a failure of the callback.
            if self._is_cancelled or self._core.runner.is_closed:
                raise
            log.warning("%s failed set=%s shard=%d error=%r", callback, grant.set, grant.shard, error)
            self.failures[grant.shard] = as_exception(error)
            return False
        self.failures.pop(grant.shard, None)
        return True

    async def send_reports(self) -> None:
        """Sends the steps and results that are due, one report at a time, until the cluster has answered them."""
        while await self._view.until(lambda: self._reports or self._results):
            self._reports = {slot for slot in self._reports if slot.has_report(self.is_stopping)}
            await (self._send_steps() if self._reports else self._send_results())
            if self._is_cancelled or self._core.runner.is_closed:
                return

    async def _send_steps(self) -> None:
        steps = [(slot, slot.role) for slot in itertools.islice(self._reports, _STEPS_MAX)]
        request = pb.shard.ReportRequest(name=self._view.name, session_id=self.session_id)
        for slot, role in steps:
            grants = request.ready if role.kind == "prepare" else request.released
            grants.add(shard=slot.number, fencing_token=role.token)
        if await self._send(request):
            for slot, role in steps:
                slot.reported = role

    async def _send_results(self) -> None:
        due = [(slot, result) for slot in self._results if (result := slot.due_result(self.is_stopping))]
        self._results = {slot for slot, _ in due}
        request = pb.shard.ReportRequest(name=self._view.name, session_id=self.session_id)
        for slot, result in due[:_STEPS_MAX]:
            if result.round is None:
                request.loaded.add(shard=slot.number, fencing_token=result.token)
            else:
                error = _excerpt(self.failures.get(slot.number))
                request.failed.add(shard=slot.number, fencing_token=result.token, error=error)
        if due and await self._send(request):
            for slot, result in due[:_STEPS_MAX]:
                slot.reported_result = result

    async def _send(self, request: pb.shard.ReportRequest) -> bool:
        """Returns whether the cluster has answered."""
        try:
            await self._core.call(request, pb.shard.ReportResponse)
        except Exception as error:
            if not (self._is_cancelled or self._core.runner.is_closed):
                log.warning("report of shards failed set=%s error=%s", self._view.name, as_error(error))
                await asyncio.sleep(_PAUSE_SECONDS)
            return False
        return True


def _excerpt(error: Exception | None) -> str:
    """The start of an exception, as one line."""
    if error is None:
        return ""
    text = type(error).__name__
    # The application's `__str__` may raise too.
    with contextlib.suppress(Exception):
        text = f"{text}: {error}".removesuffix(": ")
    line = "".join(char if char.isprintable() else " " for char in text[:_ERROR_BYTES_MAX])
    return line.encode()[:_ERROR_BYTES_MAX].decode(errors="ignore")
