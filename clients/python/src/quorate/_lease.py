"""What the cluster grants for a time: it is renewed in the background, and released at the end.

A confirmation counts from when its request was sent, while the cluster counts from the arrival. So this
side stops claiming a lock before the cluster grants it to another client. Whether a lock is held depends
only on the clock, not on whether the background thread has run. A lost lock stays lost.

No mutex guards this state: a signal handler may wait for the background thread at any point of `held`.
"""

import asyncio
import contextlib
import inspect
import math
import os
import random
import threading
import weakref
from collections.abc import Callable
from typing import Any, ClassVar, Self

from . import pb
from ._core import end_of_wait
from ._flavor import Flavor, Handle, Scope, operation
from ._runner import Work, as_error, finished, log, process
from ._status import DENIALS, is_denied_permanently, is_fault, is_transient
from ._values import Seconds, duration, now, seconds
from .errors import FailedPrecondition, LockLost, NotFound, QuorateError, Refused, Unavailable

# The clocks of client and node may differ in speed by a twentieth.
_CLAIMED_SHARE = 0.95
_PAUSE_SECONDS = 0.25


async def sleep_until(moment: float) -> None:
    # Timers do not advance while the machine is suspended.
    while (left := moment - now()) > 0:
        await asyncio.sleep(min(left, 1))


class Grant[F: Flavor](Scope[F]):
    """Subclasses set `_LABEL`, and implement `_acquire`, `_renewal` and `_release`."""

    # Names the grant in messages. It may refer to the fields of the request.
    _LABEL: ClassVar[str]

    def __init__(self, parent: Handle[F], request: Any, session: Lease[Any] | None = None) -> None:
        super().__init__(parent)
        # The caller's session, if it is bound to one.
        self._bound_to = session
        self._request = request
        self._label = self._LABEL.format(request=request)
        self._ttl = 0.0
        self._is_granted = False
        self._is_in_doubt = False
        self._wait_ends = -math.inf
        self._tasks: list[asyncio.Task[Any]] = []
        self._closing: asyncio.Task[None] | None = None
        self._thread = threading.current_thread()

    async def _acquire(self) -> float:
        """Sends `_request`, and returns the TTL in seconds."""
        raise NotImplementedError

    def _renewal(self) -> pb.session.KeepAliveRequest:
        raise NotImplementedError

    async def _release(self) -> None:
        raise NotImplementedError

    async def _renew(self, limit: float = math.inf) -> float:
        return await self._core.renewals.renew(self._renewal(), self._ttl, limit)

    async def _withdraw(self) -> None:
        """Ends a grant that may have crossed a failure or a cancellation. The same id gets it again."""
        await self._acquire()
        await self._release()

    async def _granted(self, sent: float) -> float:
        """Returns the time from which the TTL counts."""
        return sent

    def _confirmed(self, sent: float) -> None:
        pass

    def _failed(self, error: QuorateError) -> None:
        log.warning("renewal failed for %s: %s", self._label, error)

    def _begin(self, *, is_async: bool) -> None:
        super()._begin(is_async=is_async)
        self._thread = threading.current_thread()

    async def _open(self) -> None:
        task = asyncio.current_task()
        assert task
        self._tasks.append(task)
        self._core.runner.cleanups.add(self._close)
        self._wait_ends, is_last = end_of_wait(self._request), False
        # The cluster refuses a session's second request until its first one is withdrawn.
        if self._bound_to and (ending := self._bound_to._ending.get(self._label)):
            await asyncio.wait([ending], timeout=self._core.timeout / 2)
        while True:
            sent, self._is_in_doubt = now(), True
            try:
                self._ttl = await self._acquire()
            except Refused, Unavailable:
                # A place that a refused call has kept would stay as long as the caller's session.
                self._is_in_doubt = self._bound_to is not None and getattr(self._request, "keep_place", False)
                raise
            self._is_granted = True
            try:
                sent = await self._granted(sent)
                break
            except FailedPrecondition, NotFound:
                if is_last:
                    raise
            # The grant has ended before its first use, so queue again for the rest of the wait.
            self._is_granted, self._request.request_id = False, ""
            is_last = now() >= self._wait_ends
            if math.isfinite(self._wait_ends):
                self._request.wait.CopyFrom(duration(max(self._wait_ends - now(), 0)))
        self._tasks.append(self._core.runner.background(self._keep(sent)))

    async def _keep(self, sent: float) -> None:
        # Clients that started together do not renew together.
        due = sent + self._ttl * random.uniform(1 / 4, 1 / 3)
        while True:
            await sleep_until(due)
            sent = now()
            try:
                self._ttl = await self._renew()
            except Exception as error:
                if self._core.runner.is_closed:
                    return
                due = sent + min(max(self._ttl / 10, 0.05), 5) * random.uniform(0.5, 1)
                self._failed(as_error(error))
            else:
                due = sent + max(self._ttl * random.uniform(1 / 4, 1 / 3), 0.05)
                self._confirmed(sent)

    async def _close(self) -> None:
        self._closing = self._closing or self._core.runner.finish(self._end())
        if self._bound_to:
            self._bound_to._ending[self._label] = self._closing
        await asyncio.shield(self._closing)

    async def _end(self) -> None:
        self._core.runner.cleanups.discard(self._close)
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        # A daemon thread continues its work until the process is gone.
        if process.is_exiting and self._thread.daemon and self._thread.is_alive():
            return
        if not self._is_granted and not (self._is_in_doubt and self._request.request_id):
            return
        release = self._release if self._is_granted else self._withdraw
        try:
            await release()
        except (FailedPrecondition, NotFound) as error:
            self._was_gone(error)
        except QuorateError as error:
            if self._bound_to:
                self._core.runner.background(self._repeat(release, self._bound_to))
            log.warning("release failed for %s, which ends with its session: %s", self._label, error)

    @staticmethod
    async def _repeat(release: Callable[[], Work[None]], session: Lease[Any]) -> None:
        """The caller's session does not expire, so a release is repeated until the cluster answers."""
        while session.held:
            try:
                return await release()
            except QuorateError as error:
                if not is_transient(error) and (not isinstance(error, DENIALS) or is_denied_permanently(error)):
                    return None
            await asyncio.sleep(_PAUSE_SECONDS)
        return None

    def _was_gone(self, error: QuorateError) -> None:
        pass


class Lease[F: Flavor](Grant[F]):
    """A grant that guards work, so that its loss is reported."""

    def __init__(
        self,
        parent: Handle[F],
        request: Any,
        on_lost: Callable[[], object] | None,
        cancel: bool,
        session: Lease[Any] | None = None,
    ) -> None:
        super().__init__(parent, request, session)
        if not self._is_async and inspect.iscoroutinefunction(on_lost):
            raise TypeError("an on_lost with `async def` needs quorate.aio.Client")
        self._on_lost = on_lost
        # For a session: the tasks that end its grants, by their labels.
        self._ending: weakref.WeakValueDictionary[str, asyncio.Task[None]] = weakref.WeakValueDictionary()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._cancels = cancel
        self._pid = os.getpid()
        self._valid_until = -math.inf
        self._is_claimed = False
        self._loss = ""
        self._last_failure = ""
        self._over = asyncio.Event()
        self._body: asyncio.Task[Any] | None = None
        self._has_cancelled = False

    @property
    def remaining(self) -> float:
        """For how many seconds it is certainly held, even if no further renewal succeeds."""
        if os.getpid() != self._pid:
            return 0
        # The clock is read first, so that a pause in between cannot outdate a deadline that was extended.
        is_claimed, moment = self._is_claimed, now()
        left = self._valid_until - moment
        if is_claimed and left <= 0:
            self._lose(f"it was not renewed in time{self._last_failure}")
        elif is_claimed and self._bound_to and not self._bound_to.held:
            self._lose("its session has ended")
        return max(left, 0) if self._is_claimed else 0

    @property
    def held(self) -> bool:
        """Whether it is held now, by the local deadline. Once false, it stays false."""
        return self.remaining > 0

    def check(self) -> None:
        """Raises `LockLost` unless it is held now."""
        if not self.held:
            raise LockLost(f"{self._label} is lost: {self._loss}" if self._loss else f"{self._label} is not held")

    @operation
    async def wait_lost(self, timeout: Seconds | None = None) -> bool:
        """Waits until it is no longer held. Returns false if it is still held after `timeout` seconds."""
        if self.held:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._over.wait(), None if timeout is None else seconds(timeout))
        return not self.held

    def _lose(self, why: str) -> None:
        if self._is_claimed:
            self._loss = self._loss or why
            self._is_claimed = False
            self._core.runner.soon(self._ended)

    def _ended(self) -> None:
        if self._over.is_set():
            return
        self._over.set()
        for task in self._tasks[1:]:
            task.cancel()
        if not self._loss or process.is_exiting:
            return
        log.warning("%s is lost: %s", self._label, self._loss)
        if body := self._body:
            with contextlib.suppress(RuntimeError):  # The user's loop may be closed.
                body.get_loop().call_soon_threadsafe(self._cancel_body)
        if self._on_lost:
            threading.Thread(target=self._notify, args=(self._on_lost,), name="quorate-on-lost", daemon=True).start()

    def _notify(self, on_lost: Callable[[], object]) -> None:
        try:
            result = on_lost()
            if self._loop and inspect.iscoroutine(result):
                result = asyncio.run_coroutine_threadsafe(result, self._loop).result()
            finished(result)
        except BaseException:
            log.exception("on_lost failed for %s", self._label)

    def _begin(self, *, is_async: bool) -> None:
        super()._begin(is_async=is_async)
        self._loop = asyncio.get_running_loop() if is_async else None

    def _cancel_body(self) -> None:
        # This runs on the user's loop, so the task is either inside the block or has reset `_body`.
        if self._body:
            self._has_cancelled = self._body.cancel()

    async def _granted(self, sent: float) -> float:
        # After a wait in the queue the time of the grant is unknown, and only a renewal determines it.
        # So is the last renewal of the caller's session.
        is_confirmed, outage_began = now() - sent < self._ttl / 3 and not self._bound_to, math.inf
        while not is_confirmed:
            sent = now()
            try:
                self._ttl = await self._renew(self._core.timeout)
                is_confirmed, outage_began = now() - sent < self._ttl * _CLAIMED_SHARE, math.inf
            except QuorateError as error:
                outage_began = min(outage_began, sent)
                is_late = now() >= min(self._wait_ends, outage_began + self._core.reconnect_timeout)
                if is_late or not is_transient(error) or is_fault(error) or self._core.runner.is_closed:
                    raise
                await asyncio.sleep(_PAUSE_SECONDS)
        self._pid = os.getpid()
        self._valid_until, self._is_claimed = sent + self._ttl * _CLAIMED_SHARE, True
        self._tasks.append(self._core.runner.background(self._watch_deadline()))
        return sent

    async def _watch_deadline(self) -> None:
        while self.held:
            await sleep_until(self._valid_until)

    def _confirmed(self, sent: float) -> None:
        # A late confirmation changes nothing, because a caller may have seen the loss.
        if self.held:
            self._valid_until = max(self._valid_until, sent + self._ttl * _CLAIMED_SHARE)
            self._last_failure = ""

    def _failed(self, error: QuorateError) -> None:
        self._last_failure = f": {error}"
        if isinstance(error, FailedPrecondition | NotFound) or is_denied_permanently(error):
            self._lose(str(error))

    def _was_gone(self, error: QuorateError) -> None:
        if self._is_granted:
            self._loss = self._loss or str(error)

    async def _close(self) -> None:
        self._lose("the client was closed" if self._core.runner.is_closed else "")
        await super()._close()

    def _stop_claiming(self) -> None:
        if self.held:
            self._lose("")

    def _report(self, error: BaseException | None) -> None:
        if self._loss and error is None and os.getpid() == self._pid:
            self.check()

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._stop_claiming()
        super().__exit__(kind, error, trace)

    async def __aenter__(self) -> Self:
        await Scope.__aenter__(self)
        if self._cancels:
            self._body = asyncio.current_task()
            if not self.held:
                await self.__aexit__(None, None, None)
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        body, self._body = self._body, None
        self._stop_claiming()
        if body and self._has_cancelled:
            # As in `asyncio.timeout`: a cancellation from elsewhere is still propagated.
            others = body.uncancel()
            if isinstance(error, asyncio.CancelledError) and not others:
                error = None
        await super().__aexit__(kind, error, trace)
