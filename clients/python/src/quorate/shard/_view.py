"""Follows the watch of a set. Through an outage, and until a new snapshot is complete, the last state stays."""

import asyncio
import math
from collections.abc import AsyncGenerator, Callable, Iterable, Set
from contextlib import aclosing
from dataclasses import replace

from .. import pb
from .._core import Core
from .._runner import as_error, log
from .._status import Code
from .._values import Data, now
from ..errors import QuorateError, ShardSetNotFound
from .assignment import Assignment, MemberStatus, Shard, ShardSet, shard_of

_PAUSE_SECONDS = 1


class View:
    """The newest state of a set. `set` is None while it does not exist."""

    def __init__(self, core: Core, name: str) -> None:
        self.name = name
        self.set: ShardSet | None = None
        self.members: dict[str, MemberStatus] = {}
        self.shards: list[Shard] = []
        # Why the watch has failed, until it delivers again.
        self.error: QuorateError | None = None
        self._core = core
        self._changed: asyncio.Future[None] | None = None

    def existing(self) -> ShardSet:
        if self.set is None:
            message = f"shard set {self.name!r} was deleted; define it again"
            raise ShardSetNotFound(message, code=Code.NOT_FOUND, reason="SHARD_SET_NOT_FOUND")
        return self.set

    def assignment(self) -> Assignment:
        return Assignment(self.existing(), dict(sorted(self.members.items())), tuple(self.shards))

    def locate(self, key: Data) -> Shard | None:
        return self.shards[shard_of(key, len(self.shards))] if self.shards else None

    async def updates(self, core: Core) -> AsyncGenerator[Set[int]]:
        """Applies each snapshot and each batch of changes, and yields the shards that may have changed."""
        snapshot: list[pb.shard.ShardEvent] | None = None
        stream = core.stream(pb.shard.WatchRequest(name=self.name), pb.shard.WatchResponse, has_snapshot=True)
        async with stream as responses:
            async for response, is_first in responses:
                if is_first:
                    snapshot = []
                if snapshot is not None:
                    snapshot += response.events
                    if response.caught_up:
                        events, snapshot = snapshot, None
                        yield self._clear() | self._apply(events)
                elif response.events:
                    yield self._apply(response.events)

    def _clear(self) -> Set[int]:
        changed = set(range(len(self.shards)))
        self.set, self.members, self.shards = None, {}, []
        return changed

    def _apply(self, events: Iterable[pb.shard.ShardEvent]) -> Set[int]:
        changed: set[int] = set()
        for event in events:
            match event.WhichOneof("change"):
                case "set":
                    self.set = ShardSet._of(event.set)
                    self.shards += map(Shard, range(len(self.shards), event.set.shard_count))
                case "member":
                    self.members[event.member.instance_id] = MemberStatus._of(event.member)
                case "shard" if event.shard.number < len(self.shards):
                    self.shards[event.shard.number] = Shard._of(event.shard)
                    changed.add(event.shard.number)
                case "removed_member":
                    self.members.pop(event.removed_member, None)
                case "deleted":
                    changed |= self._clear()
        return changed

    async def follow(self, take: Callable[[Set[int]], None]) -> None:
        """Passes each change to `take` until it is cancelled. It fails only before the first snapshot."""
        is_started = False
        while True:
            try:
                async with aclosing(self.updates(replace(self._core, reconnect_timeout=math.inf))) as updates:
                    async for changed in updates:
                        is_started, self.error = True, None
                        take(changed)
                        self.notify()
            except Exception as error:
                if not is_started:
                    raise
                self.error = as_error(error)
                if isinstance(error, ShardSetNotFound):
                    take(self._clear())
                    self.notify()
                else:
                    log.warning("watch of shards failed set=%s error=%s", self.name, error)
            await asyncio.sleep(_PAUSE_SECONDS)

    async def started(self, following: asyncio.Task[None]) -> None:
        """Waits for the first snapshot of that task of `follow`, or raises its error."""
        following.add_done_callback(lambda _: self.notify())
        if not await self.until(lambda: self.set or following.done(), 2 * self._core.timeout):
            raise self._core.nodes.unreachable()
        if following.done():
            following.result()

    def notify(self) -> None:
        """Has the waiting tasks check their conditions."""
        if self._changed:
            self._changed.set_result(None)
            self._changed = None

    async def until(self, is_met: Callable[[], object], limit: float = math.inf) -> bool:
        """Waits for a condition for at most `limit` seconds, and returns whether it is met."""
        deadline = now() + limit
        while not is_met():
            if (left := deadline - now()) <= 0:
                return False
            self._changed = self._changed or asyncio.get_running_loop().create_future()
            # Timers do not advance while the machine is suspended, so none is longer than a second.
            await asyncio.wait([self._changed], timeout=min(left, 1))
        return True
