"""The one stream on which a client renews all that it holds. No limit of ordinary calls delays it.

A renewal is at one node at a time, and is never repeated while that node answers others. So a slow cluster
gets no additional work. The rules are those of the Rust client (crates/libs/client/src/lease/stream.rs).
"""

import asyncio
import math
import queue
from collections import deque
from contextlib import aclosing
from dataclasses import dataclass

from . import pb
from ._nodes import Node, Nodes
from ._runner import Runner, as_error, spawn
from ._status import Code, backoff, from_renewal, is_transient, unchanged
from ._values import now, seconds
from .errors import QuorateError, Unavailable

_PATH = "/quorate.session.v1.SessionService/KeepAlive"
# The stream leaves a node that is silent for a sixth of the shortest TTL, within these bounds.
_SILENT_SECONDS_MIN = 0.125
_SILENT_SECONDS_MAX = 2
# Each node that is left doubles the silence that the next one is allowed, up to this factor.
_PATIENCE_MAX = 4


@dataclass
class _Renewal:
    request: bytes
    ttl: float
    queued_at: float
    result: asyncio.Future[float]

    @property
    def silence_max(self) -> float:
        return min(max(self.ttl / 6, _SILENT_SECONDS_MIN), _SILENT_SECONDS_MAX)

    def end(self, outcome: float | QuorateError) -> None:
        if self.result.done():
            return
        if isinstance(outcome, QuorateError):
            self.result.set_exception(outcome)
        else:
            self.result.set_result(outcome)


class Renewals:
    def __init__(self, runner: Runner, nodes: Nodes) -> None:
        self._runner = runner
        self._nodes = nodes
        self._running: asyncio.Task[None] | None = None
        # In the order of their responses.
        self._unanswered: deque[_Renewal] = deque()
        # The requests of the current stream. None ends them.
        self._outgoing: queue.SimpleQueue[bytes | None] | None = None
        self._silent_since = 0.0
        self._silence_max = 0.0
        self._patience = 1
        self._has_responded = False
        # Wakes the task when the end of the allowed silence has come closer.
        self._woken: asyncio.Future[None] | None = None

    async def renew(self, request: pb.session.KeepAliveRequest, ttl: float, limit: float = math.inf) -> float:
        """Extends what has this TTL now, and returns its new one, in seconds.

        It waits for a slow node until `limit`, and reports failed nodes only after a third of the TTL.
        """
        loop = asyncio.get_running_loop()
        renewal = _Renewal(request.SerializeToString(), ttl, now(), loop.create_future())
        if not self._unanswered or renewal.silence_max < self._silence_max:
            self._silent_since, self._silence_max = now(), renewal.silence_max
            if self._woken and not self._woken.done():
                self._woken.set_result(None)
        self._unanswered.append(renewal)
        if self._outgoing:
            self._outgoing.put(renewal.request)
        if not self._running or self._running.done():
            self._running = self._runner.background(self._run())
        if limit < math.inf:
            loop.call_later(limit, renewal.end, _silence(limit))
        return await renewal.result

    async def _run(self) -> None:
        """Uses one node after another, until a stream ends while there is nothing to renew."""
        failures = 0
        while unanswered := [renewal for renewal in self._unanswered if not renewal.result.done()]:
            self._unanswered, self._has_responded, node = deque(unanswered), False, None
            try:
                node = await self._nodes.pick_within(1, to_leader=False)
                await self._renew_at(node)
            except Exception as failure:
                error = unchanged(as_error(failure))
            if node:
                self._nodes.failed(node, error)
            if self._has_responded:
                # A proxy may end a good stream with any error. A lasting one comes again.
                failures = 0
                continue
            for renewal in self._unanswered:
                if not is_transient(error) or now() - renewal.queued_at >= renewal.ttl / 3:
                    renewal.end(error)
            failures += 1
            await asyncio.sleep(backoff(failures))

    async def _renew_at(self, node: Node) -> None:
        """Runs the stream at a node, and raises why it has ended."""
        outgoing = self._outgoing = queue.SimpleQueue()
        for renewal in self._unanswered:
            outgoing.put(renewal.request)
        self._silent_since = now()
        reading = spawn(self._read(node, outgoing))
        try:
            while not reading.done():
                allowed = self._silence_max * self._patience
                left = self._silent_since + allowed - now() if self._unanswered else None
                if left is not None and left <= 0:
                    self._patience = min(2 * self._patience, _PATIENCE_MAX)
                    raise _silence(allowed)
                self._woken = asyncio.get_running_loop().create_future()
                await asyncio.wait([reading, self._woken], timeout=left, return_when=asyncio.FIRST_COMPLETED)
            reading.result()
            raise Unavailable("the stream of renewals ended", code=Code.UNAVAILABLE)
        finally:
            reading.cancel()
            outgoing.put(None)
            self._outgoing = None

    async def _read(self, node: Node, outgoing: queue.SimpleQueue[bytes | None]) -> None:
        async with aclosing(node.stream(_PATH, iter(outgoing.get, None))) as responses:
            async for encoded, _ in responses:
                if encoded is None:
                    return
                response, renewal = pb.session.KeepAliveResponse.FromString(encoded), self._unanswered.popleft()
                renewal.end(from_renewal(response.error) if response.expired else seconds(response.ttl))
                self._has_responded, self._silent_since = True, now()
                if now() - renewal.queued_at < renewal.silence_max:
                    self._patience = 1


def _silence(span: float) -> Unavailable:
    return Unavailable(f"no response within {span:g} s", code=Code.DEADLINE_EXCEEDED)
