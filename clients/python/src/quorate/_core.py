"""Calls and streams over all nodes: deadlines, request ids, retries and resumption.

A call is in doubt once one of its attempts may have taken effect. A change that is in doubt ends with
a refusal only if that refusal also holds for the earlier attempts. The rules are those of the Rust
client (crates/libs/client/src/call/outcome.rs).
"""

import asyncio
import functools
import math
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import Any, Literal

from google.protobuf.descriptor_pb2 import MethodOptions
from google.protobuf.message import Message

from ._history import History, kept
from ._nodes import Node, Nodes, first_ready
from ._renewals import Renewals
from ._runner import Runner, is_on_loop, log, spawn
from ._settings import Settings
from ._slots import CALLS_MAX, Slots
from ._status import Code, backoff, is_fault, is_transient, settles_earlier_attempts, unchanged
from ._values import RequestIds, duration, now, seconds
from .errors import ClientClosed, Compacted, OutcomeUnknown, QuorateError, Unavailable, ViewBehind
from .generated import options_pb2

# A read changes nothing. A write takes effect at most once, even if it is sent several times.
Effect = Literal["read", "write", "once"]
# An encoded response, and the cluster that it names.
Answer = tuple[bytes, str]

_IDS_MAX = 4
# Another node is asked too if the first completes no call in this share of the remaining time.
_SILENT_SHARE = 1 / 4
_SILENT_SECONDS_MAX = 2
# A waiting call that was cut or refused only after this time was established, and begins a new outage.
_CUT_AFTER_SECONDS = 1
_REFUSED_AFTER_SECONDS = 10
# After a timeout in a caller's thread, calls use the background thread for this long. It can wait at two nodes.
_SLOW_SECONDS = 30


def method_of(request: Message) -> tuple[str, Effect, Any]:
    """The path, the effect and the descriptor of the method that takes this request."""
    return _method(request.DESCRIPTOR)


@functools.cache
def _method(descriptor: Any) -> tuple[str, Effect, Any]:
    for service in descriptor.file.services_by_name.values():
        for method in service.methods:
            if method.input_type.full_name == descriptor.full_name:
                return f"/{service.full_name}/{method.name}", _effect(method.GetOptions()), method
    raise TypeError(f"{descriptor.full_name} is no request")


def _effect(options: MethodOptions) -> Effect:
    if options.idempotency_level == MethodOptions.NO_SIDE_EFFECTS:
        return "read"
    has_id = options.Extensions[options_pb2.method].repeat == options_pb2.Method.WITH_ID
    return "write" if has_id or options.idempotency_level == MethodOptions.IDEMPOTENT else "once"


@functools.cache
def _is_urgent(descriptor: Any) -> bool:
    """Whether no other calls may delay the request: it is about a lock or a session, or extends deliveries."""
    options = _method(descriptor)[2].GetOptions().Extensions[options_pb2.method]
    is_extension: bool = descriptor.full_name == "quorate.group.v1.ExtendRequest"
    return is_extension or getattr(options, "class") in (options_pb2.Method.LOCKS, options_pb2.Method.SESSIONS)


def scoped[**P, T](generate: Callable[P, AsyncGenerator[T]]) -> Callable[P, aclosing[AsyncGenerator[T]]]:
    """Makes a generator usable only in an `async with` block, so that no stream stays open after its reader."""
    return lambda *args, **kwargs: aclosing(generate(*args, **kwargs))


@dataclass(frozen=True)
class Core:
    """What the handles of a client share. `dataclasses.replace` gives a view with another timeout."""

    runner: Runner
    nodes: Nodes
    renewals: Renewals
    timeout: float
    reconnect_timeout: float
    slots: Slots = field(default_factory=Slots)
    ids: RequestIds = field(default_factory=RequestIds)
    history: History = field(default_factory=History)

    @staticmethod
    def of(settings: Settings) -> Core:
        nodes = Nodes(settings)
        runner = Runner(nodes.close)
        return Core(runner, nodes, Renewals(runner, nodes), settings.timeout, settings.reconnect_timeout)

    async def call[R: Message](self, request: Message, response: type[R]) -> R:
        """Sends a request until it is answered. A change without an id gets one, in `request` itself.

        In a caller's thread it blocks, and never suspends.
        """
        fields: Any = request
        draws = getattr(request, "request_id", None) == ""
        wait_ends = end_of_wait(fields)
        deadline = max(wait_ends, now()) + self.timeout
        for drawn in range(1, _IDS_MAX + 1):
            if draws:
                fields.request_id = self.ids.draw()
            call = _Call(self, request, wait_ends, deadline)
            try:
                encoded, cluster = await call.run() if is_on_loop() else call.block()
            except QuorateError as error:
                if not draws or drawn == _IDS_MAX or not self.may_draw_again(error):
                    raise
            else:
                decoded = response.FromString(encoded)
                if not self.history.has_only(cluster):
                    await self._record(cluster, request, decoded)
                return decoded
        raise AssertionError("the last round returns or raises")

    async def _record(self, cluster: str, request: Message, response: Message) -> None:
        async def record() -> None:
            self.history.record(cluster, request, response)

        if is_on_loop():
            await record()
        else:
            with suppress(ClientClosed):
                self.runner.block(record)

    def may_draw_again(self, error: QuorateError) -> bool:
        """Whether the grant of an earlier attempt has ended, or only the time in the id was too old."""
        if time := error.metadata.get("cluster_time_ms"):
            self.ids.correct(int(time))
        return error.reason in ("GRANT_ENDED", "REQUEST_FORGOTTEN")

    async def pages[R: Message, T](self, request: Any, response: type[R], items: Callable[[R], T]) -> AsyncGenerator[T]:
        """Yields the `items` of each page of a listing with a `page_token`."""
        while True:
            page: Any = await self.call(request, response)
            yield items(page)
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token

    @scoped
    async def stream[R: Message](
        self,
        request: Message,
        response: type[R],
        *,
        ends: bool = False,
        resumes: bool | Callable[[QuorateError], bool] = True,
        has_snapshot: bool = False,
        cluster: str = "",
        headers: tuple[tuple[str, str], ...] = (),
    ) -> AsyncGenerator[tuple[R, bool]]:
        """Yields each response, and whether it is the first of its connection.

        After an interruption `request` is sent again, so the caller keeps its position in it. A stream
        that `has_snapshot` also starts again if its reader has fallen behind the stored history. Unless
        it `resumes`, always or after the error at hand, it is retried only until its first response.
        `cluster` is the one that has just reported the request's start. `headers` is further metadata.
        """
        path = method_of(request)[0]
        outage_max, failures, faults = self.timeout, 0, 0
        outage_began: float | None = None
        origins = self.history.origins(request)
        while True:
            node, began, is_first = None, now(), True
            try:
                left = (outage_began or began) + outage_max - began
                node = await self.nodes.pick_within(left, to_leader=False)
                if cluster:
                    origins = cluster if kept(request) else ""
                async with aclosing(node.stream(path, request.SerializeToString(), origins, headers)) as responses:
                    async for encoded, named in responses:
                        cluster = named or cluster
                        if encoded is None:
                            self.history.record(named, request)
                            continue
                        outage_max, outage_began = self.reconnect_timeout, None
                        if not is_first:
                            failures = faults = 0
                        decoded = response.FromString(encoded)
                        self.history.record(named, request, decoded)
                        yield decoded, is_first
                        is_first = False
                if ends or not resumes:
                    return
                raise Unavailable("the stream ended", code=Code.UNAVAILABLE)
            except QuorateError as error:
                if isinstance(error, ViewBehind):
                    # The repetition must name this cluster, because a restore may follow.
                    self.history.record(error._cluster, request)
                if not is_transient(error) and not (has_snapshot and isinstance(error, Compacted)):
                    raise
                if node:
                    self.nodes.failed(node, error)
                if not is_first and not (resumes(error) if callable(resumes) else resumes):
                    message = f"the stream was interrupted, and cannot be resumed: {error}"
                    raise Unavailable(message, code=error.code, reason=error.reason) from None
                if error.reason == "UNAUTHENTICATED" and now() - began >= _CUT_AFTER_SECONDS:
                    outage_began = None  # It was established, even if it had no response.
                if outage_began is None:
                    outage_began = now() if node else began
                    log.info("stream interrupted method=%s error=%s", path, error)
                if not is_first and now() - began >= _CUT_AFTER_SECONDS:
                    failures = faults = 0  # The stream has worked. A proxy cuts it whenever it is idle.
                else:
                    failures, faults = failures + 1, faults + is_fault(error)
                pause = backoff(failures)
                if now() + pause >= outage_began + outage_max or faults > len(self.nodes.all):
                    raise unchanged(error) from None
            await asyncio.sleep(pause)


def end_of_wait(request: Any) -> float:
    """Until when the request may wait at its node."""
    if not hasattr(request, "wait"):
        return -math.inf
    if request.HasField("wait"):
        return now() + seconds(request.wait)
    return -math.inf if request.DESCRIPTOR.name == "FetchRequest" else math.inf


def unknown(cause: QuorateError, request: Message) -> OutcomeUnknown:
    """The error for a change that is in doubt."""
    error = OutcomeUnknown(f"the outcome is unknown: {cause}", reason="OUTCOME_UNKNOWN", metadata=cause.metadata)
    error.request_id = getattr(request, "request_id", None)
    return error


class _Call:
    """The attempts of one call with one request id."""

    # The node of each attempt in flight and the time of sending; None while it looks for a node.
    _flying: dict[asyncio.Task[Answer], tuple[Node, float] | None]

    def __init__(self, core: Core, request: Message, wait_ends: float, deadline: float) -> None:
        self._core = core
        self._request: Any = request
        self._path, self._effect, _ = method_of(request)
        self._origins = core.history.origins(request)
        self._wait_ends = wait_ends
        self._deadline = deadline
        # A call without a deadline gives up if an outage lasts until this time.
        self._gives_up_at = deadline if deadline < math.inf else now() + core.timeout
        self._flying = {}
        self._in_doubt = False
        self._last: QuorateError | None = None
        self._failures = 0
        self._faults = 0

    def block(self) -> Answer:
        """Makes the first attempt in the caller's thread, if a node is ready. `run` does all else."""
        core = self._core
        nodes = core.nodes.ranked(to_leader=True)
        node = first_ready(nodes)
        is_slow = now() - core.nodes.timed_out_at < _SLOW_SECONDS
        if not node or nodes[0].needs_probe() or self._waits() or is_slow or not core.runner.allows_direct_call():
            return core.runner.block(self.run)
        sent = now()
        limit = self._deadline - sent if self._effect == "once" else self._silence()
        try:
            return node.block(self._path, self._request.SerializeToString(), limit, self._origins)
        except QuorateError as error:
            failure = error
        if failure.code == Code.DEADLINE_EXCEEDED:
            core.nodes.timed_out_at = now()
        try:
            return core.runner.block(lambda: self.run((failure, (node, sent))))
        except ClientClosed as closed:
            if self._effect != "read" and isinstance(failure, OutcomeUnknown):
                raise unknown(closed, self._request) from None
            raise

    async def run(self, failed: tuple[QuorateError, tuple[Node, float]] | None = None) -> Answer:
        """`failed` is the attempt of `block`."""
        slots, has_slot = self._core.slots, False
        try:
            next_attempt = self._failed(*failed) if failed else now()
            if not (self._waits() or _is_urgent(self._request.DESCRIPTOR)):
                # A quarter of the time is left for the call, whose outcome would otherwise be unknown.
                has_slot = await slots.enter((self._deadline - now()) * 3 / 4)
                if not has_slot:
                    message = f"the call was not sent in time, because the client has {CALLS_MAX} in flight"
                    self._last = self._last or Unavailable(message, code=Code.UNAVAILABLE)
                    raise self._expired()
            return await self._run(next_attempt)
        except asyncio.CancelledError:
            if self._core.runner.is_closed and self._may_have_changed():
                raise unknown(QuorateError("the client was closed"), self._request) from None
            raise
        finally:
            for task in self._flying:
                task.cancel()
            if has_slot:
                slots.leave()

    async def _run(self, next_attempt: float) -> Answer:
        while True:
            if now() >= next_attempt:
                next_attempt = self._launch()
            is_waiting = self._deadline == math.inf and any(self._flying.values())
            # Timers do not advance while the machine is suspended, so none is longer than a second.
            wake_at = min(next_attempt, math.inf if is_waiting else self._gives_up_at)
            pause = None if wake_at == math.inf else max(min(wake_at - now(), 1), 0)
            if self._flying:
                await asyncio.wait(self._flying, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
            else:
                await asyncio.sleep(pause or 0)
            done = [task for task in self._flying if task.done()]
            for task in sorted(done, key=lambda task: task.exception() is not None):
                sent = self._flying.pop(task)
                try:
                    return task.result()
                except QuorateError as error:
                    next_attempt = self._failed(error, sent)
            if now() >= self._gives_up_at and not (self._deadline == math.inf and any(self._flying.values())):
                raise self._expired()

    def _launch(self) -> float:
        """Starts an attempt if a node is free for it. Returns when to start the next one."""
        nodes = self._core.nodes
        # A node that completes other calls is only slow, and a repetition would add to the load.
        is_served = any(sent and sent[0].served_at > now() - self._silence() for sent in self._flying.values())
        if all(self._flying.values()) and len(self._flying) < max(len(nodes.all), 1) and not is_served:
            self._flying[spawn(self._attempt())] = None
        # Keepalives may need the whole timeout to find a frozen node, so a read asks another one in any case.
        if self._effect == "once" or (self._waits() and self._effect != "read"):
            return math.inf
        return now() + self._silence()

    def _silence(self) -> float:
        """After how many seconds without a response another node is asked."""
        return max(min((self._deadline - now()) * _SILENT_SHARE, _SILENT_SECONDS_MAX), 0.05)

    def _waits(self) -> bool:
        """Whether a node may keep the request waiting: in a queue, for events or for a materialized view."""
        return self._wait_ends > now() or getattr(self._request, "min_position", 0) > 0

    async def _attempt(self) -> Answer:
        nodes, task = self._core.nodes, asyncio.current_task()
        assert task
        silent = [sent[0] for sent in self._flying.values() if sent]
        node = await nodes.pick(to_leader=True, busy=silent)
        for other in silent:
            nodes.avoid(other)
        self._flying[task] = (node, now())
        if math.isfinite(self._wait_ends):
            self._request.wait.CopyFrom(duration(max(self._wait_ends - now(), 0)))
        left = None if self._deadline == math.inf else self._deadline - now()
        return await node.unary(self._path, self._request.SerializeToString(), left, self._origins, self._waits())

    def _may_have_changed(self) -> bool:
        return self._effect != "read" and (self._in_doubt or any(self._flying.values()))

    def _failed(self, error: QuorateError, sent: tuple[Node, float] | None) -> float:
        """Returns when to try again, or raises the error of the call."""
        # The first request that is cut may be in the queue, however young it is.
        may_be_queued = isinstance(error, OutcomeUnknown) and not self._in_doubt
        self._in_doubt |= isinstance(error, OutcomeUnknown)
        if not is_transient(error):
            if self._may_have_changed() and not settles_earlier_attempts(error):
                raise unknown(error, self._request) from error
            raise error
        # A node's reason explains more than an unreachable node or the deadline does.
        has_reason = error.reason not in ("", "DEADLINE_EXCEEDED")
        if has_reason or not (self._last and self._last.reason):
            self._last = error
        lasted = now() - sent[1] if sent else 0
        if sent:
            self._core.nodes.failed(sent[0], error)
        was_cut = isinstance(error, OutcomeUnknown) or error.reason in ("DRAINING", "UNAUTHENTICATED")
        has_waited = lasted >= (_CUT_AFTER_SECONDS if was_cut else _REFUSED_AFTER_SECONDS)
        if self._deadline == math.inf and (may_be_queued or has_waited):
            self._gives_up_at = now() + max(self._core.reconnect_timeout, self._core.timeout)
            self._failures = 0
        elif self._deadline == math.inf and sent and not self._failures:
            self._gives_up_at = max(self._gives_up_at, now() + self._core.timeout)
        self._failures += 1
        # A proxy cuts a call that has waited for long. That is no fault of a node.
        self._faults = self._faults + 1 if is_fault(error) and not (has_waited and self._waits()) else 0
        node_count = len(self._core.nodes.all)
        pause = backoff(self._failures)
        # The pause that one node asks for does not apply to the others.
        if error.reason == "RATE_LIMITED" or self._failures % node_count == 0:
            pause = max(pause, error.retry_after)
        # If the deadline interrupted another attempt, a certain refusal would become an unknown outcome.
        margin = 0 if self._in_doubt else min(2 * lasted + 0.05, self._core.timeout / 8)
        is_late = now() + pause + margin >= self._gives_up_at
        if is_late and any(self._flying.values()):
            return math.inf
        if is_late or self._faults >= node_count or (self._effect == "once" and self._in_doubt):
            raise self._expired() from None
        return now() + pause

    def _expired(self) -> QuorateError:
        cause = self._last
        if cause is None and any(self._flying.values()):
            cause = Unavailable(f"no response within {self._core.timeout:g} s", code=Code.DEADLINE_EXCEEDED)
        cause = cause or self._core.nodes.unreachable()
        return unknown(cause, self._request) if self._may_have_changed() else unchanged(cause)
