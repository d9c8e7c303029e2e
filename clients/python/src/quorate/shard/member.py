"""A member of a set: its session and instance, the calls that it serves, and its end.

It serves nothing after its own deadline for the session. Each call checks that, so it also holds right
after a pause of the process.
"""

import asyncio
import inspect
from collections.abc import Iterable
from typing import Literal

from .. import pb
from .._flavor import Flavor, Handle, Scope, operation
from .._runner import as_error, log
from .._status import DENIALS, is_transient
from .._values import Data, Seconds, encode, seconds
from ..errors import ClientClosed, LockLost, NotOwner, QuorateError
from ..lock import Session
from ._slot import Slot
from ._view import View
from ._work import Worker
from .assignment import ShardSet
from .handler import ShardGrant, ShardHandler

# The pause after a failed call, and how long the assignment may omit the member before it joins again.
_PAUSE_SECONDS = 0.5
# How long a call waits for a shard that is about to be served here.
_WAIT_SECONDS = 1


class Member[F: Flavor](Scope[F]):
    """An instance that serves shards during a `with` block, whose end is `leave`. See `Shards.member`.

    If its session is lost, it discards all shards and joins again. It ends by itself if another process
    takes its id, its set is deleted or its permission is revoked; `error` is then the reason. Closing
    the client ends it without callbacks.
    """

    _settings: ShardSet

    def __init__(
        self,
        parent: Handle[F],
        name: str,
        handler: ShardHandler,
        instance: pb.discovery.RegisterRequest,
        session: pb.session.OpenSessionRequest,
    ) -> None:
        super().__init__(parent)
        methods = (handler.prepare, handler.acquire, handler.release, handler.discard)
        if not self._is_async and any(map(inspect.iscoroutinefunction, methods)):
            raise TypeError("a handler with `async def` needs quorate.aio.Client")
        self.error: QuorateError | None = None
        self._view = View(self._core, name)
        self._worker = Worker(self._core, self._view, handler)
        self._instance = instance
        self._session_request = session
        self._session: Session[F] | None = None
        self._order: Literal["stay", "leave", "suspend"] = "stay"
        self._life: asyncio.Task[None] | None = None

    @property
    def instance_id(self) -> str:
        """The id of its instance, which the cluster chooses if none was given."""
        return self._instance.instance_id

    @property
    def shards(self) -> list[int]:
        """The shards that its handler has acquired and not yet released, in order."""
        return sorted(slot.number for slot in self._worker.slots.copy().values() if slot.loaded)

    @property
    def failures(self) -> dict[int, Exception]:
        """The exception of each shard whose last callback has failed. Report them in your health check."""
        return self._worker.failures.copy()

    @property
    def watch_error(self) -> QuorateError | None:
        """Why it does not learn of new assignments at present. An outage is no error."""
        return self._core.runner.stopped or self._view.error

    def enter(self, key: Data) -> ShardGuard[F]:
        """A `with` block for a call with this key. The key's shard is not released during the block.

        Entering waits for up to 1 s if the shard is being loaded or is about to move here. It raises
        `NotOwner` if the member does not serve the shard.
        """
        return ShardGuard(self, encode(key))

    @operation
    async def leave(self) -> None:
        """Hands its shards to other members and ends. It serves each shard until that moves.

        If no other member can take them, it flushes them. Keep your server running until this returns.
        Raises `error`, which is `LockLost` if shards were dropped without a flush meanwhile.
        """
        await self._close()
        self._report(None)

    @operation
    async def suspend(self) -> None:
        """Flushes its shards and ends, without moving them. Raises like `leave`.

        They are not served until a member with the same id joins, or the set's `restart_grace` ends.
        """
        self._order = "suspend"
        await self._close()
        self._report(None)

    @operation
    async def wait_ended(self, timeout: Seconds | None = None) -> bool:
        """Waits until it has ended. Returns false if it is still a member after `timeout` seconds."""
        if self._life:
            await asyncio.wait([self._life], timeout=None if timeout is None else seconds(timeout))
        return self._life is None or self._life.done()

    def _report(self, error: BaseException | None) -> None:
        if self.error and error is None:
            raise self.error

    def _begin(self, *, is_async: bool) -> None:
        super()._begin(is_async=is_async)
        self._worker.loop = asyncio.get_running_loop() if is_async else None

    async def _open(self) -> None:
        try:
            await self._view.started(self._worker.spawn(self._view.follow(self._take)))
            self._instance.service = self._view.existing().service
            await self._open_session()
        except BaseException:
            self._worker.cancel()
            raise
        self._worker.spawn(self._worker.send_reports())
        self._life = self._core.runner.background(self._live())

    async def _close(self) -> None:
        if self._order == "stay":
            self._order = "leave"
        self._view.notify()
        if self._life:
            await asyncio.wait([self._life])

    def _take(self, changed: Iterable[int]) -> None:
        if self._view.set:
            self._settings = self._view.set
        self._is_live()
        self._worker.observe(changed)

    def _is_live(self) -> bool:
        """Checks the session's deadline, and discards all shards if that has passed."""
        if not (self._session and self._session.held):
            self._worker.set_session(0)
        return bool(self._worker.session_id)

    def _is_present(self) -> bool:
        member = self._view.members.get(self.instance_id)
        return (
            self._is_live()
            and member is not None
            and member.session_id == self._worker.session_id
            and member.state != "absent"
        )

    async def _open_session(self) -> None:
        runner, request = self._core.runner, pb.session.OpenSessionRequest()
        request.CopyFrom(self._session_request)
        session = Session(self, request, lambda: runner.soon(self._is_live), cancel=False)
        try:
            # Closing a session cancels the task that has opened it.
            await runner.background(session._open())
            self._instance.session_id = session.id
            await self._join()
        except BaseException:
            session._abandon()
            raise
        self._session = session
        self._worker.instance_id = self.instance_id
        self._worker.set_session(session.id)

    async def _join(self) -> None:
        """After the first time, this repeats the registration, and so replaces no other process."""
        instance = self._instance
        instance.request_id = ""
        done = await self._core.call(instance, pb.discovery.RegisterResponse)
        instance.instance_id, instance.registration_id = done.instance_id, done.registration_id
        request = pb.shard.JoinRequest(
            name=self._view.name, instance_id=instance.instance_id, session_id=instance.session_id, reports_loads=True
        )
        await self._core.call(request, pb.shard.JoinResponse)

    async def _live(self) -> None:
        worker = self._worker
        try:
            await self._stay()
            discarded = worker.discarded
            if self._order == "leave" and not self.error and self._is_live():
                await self._drain()
            worker.stop()
            await self._view.until(worker.is_idle, self._settings.hand_over_timeout)
            if (dropped := worker.discarded - discarded + len(self.shards)) and not self.error:
                self.error = LockLost(
                    f"{dropped} shards were not flushed: their grants ended first, "
                    "or `release` did not succeed within the set's hand_over_timeout"
                )
        except asyncio.CancelledError:
            if self.shards and not self.error:
                self.error = ClientClosed(f"the client was closed before {len(self.shards)} shards were flushed")
            raise
        except Exception as error:
            self.error = as_error(error)
        finally:
            worker.cancel()
            if self._session:
                await self._session._close()

    async def _stay(self) -> None:
        """Joins again whenever the session or the instance is lost, until an order or a permanent refusal."""

        def has_order() -> bool:
            return self._order != "stay"

        while True:
            await self._view.until(lambda: has_order() or not self._is_present())
            await self._view.until(lambda: has_order() or self._is_present() or not self._is_live(), _PAUSE_SECONDS)
            if has_order():
                return
            try:
                if not self._is_live():
                    await self._reopen()
                elif not self._is_present():
                    await self._join()
            except QuorateError as error:
                if self._core.runner.is_closed:
                    raise asyncio.CancelledError from None
                if isinstance(error, DENIALS) or error.reason in ("INSTANCE_REPLACED", "SHARD_SET_NOT_FOUND"):
                    log.error("member ends set=%s error=%s", self._view.name, error)
                    self.error = error
                    return
                if error.reason == "SESSION_NOT_FOUND" and self._session:
                    self._session._lose(str(error))
                log.warning("joining again failed set=%s error=%s", self._view.name, error)
                await self._view.until(has_order, _PAUSE_SECONDS)

    async def _reopen(self) -> None:
        if session := self._session:
            # Closing the session ends its locks without their delay, so running calls end first.
            await self._view.until(self._worker.is_idle, seconds(self._session_request.ttl))
            self._session = None
            session._abandon()
        await self._open_session()

    async def _drain(self) -> None:
        """Sets the instance to draining, and waits until other members have its shards."""
        instance = self._instance
        request = pb.discovery.SetInstanceStateRequest(
            service=instance.service,
            instance_id=instance.instance_id,
            registration_id=instance.registration_id,
            state=pb.discovery.INSTANCE_STATE_DRAINING,
        )

        def is_over() -> bool:
            # Without its watch, it would never learn that the shards have moved.
            return self._order == "suspend" or not self._is_live() or self._view.error is not None

        while True:
            try:
                await self._core.call(request, pb.discovery.SetInstanceStateResponse)
                break
            except QuorateError as error:
                log.warning("draining a member failed set=%s error=%s", self._view.name, error)
                if not is_transient(error) or self._core.runner.is_closed:
                    return
                if await self._view.until(is_over, _PAUSE_SECONDS):
                    return
        # A member that has only just joined may not be in the assignment yet.
        await self._view.until(lambda: is_over() or self._is_present(), _PAUSE_SECONDS)
        # The shards of an absent member wait for it instead of moving.
        await self._view.until(lambda: is_over() or not self._is_present() or self._has_drained())

    def _has_drained(self) -> bool:
        """Whether it gets no more shards, and has none or no other member can take them."""
        own = self._worker.session_id
        takers = {member.session_id for member in self._view.members.values() if member.state in ("active", "standby")}
        has_shards = any(own in (shard.session_id, shard.next_session_id) for shard in self._view.shards)
        return own not in takers and not (takers and has_shards)

    def _admit(self, key: bytes) -> Slot | Literal["wait", "refuse"]:
        shard = self._view.locate(key)
        slot = self._worker.slots.get(shard.number) if shard and self._is_live() else None
        if slot is None:
            return "refuse"
        kind, token, _ = slot.goal(self._worker.is_stopping)
        if kind == "serve" and slot.loaded == token:
            return slot
        return "refuse" if kind in ("none", "release") else "wait"


class ShardGuard[F: Flavor](Scope[F]):
    """A call in a shard. See `Member.enter`.

    The grant can still end during the block, for example if the process is paused. So pass the guard as
    `lock=` to writes in Quorate, and its `fencing_token` to other systems.
    """

    def __init__(self, member: Member[F], key: bytes) -> None:
        super().__init__(member)
        self._member = member
        self._key = key
        self._slot: Slot | None = None
        self._grant: ShardGrant | None = None

    @property
    def shard(self) -> int:
        """The number of the key's shard."""
        return self._granted().shard

    @property
    def fencing_token(self) -> int:
        """Larger than the tokens of all earlier owners of the shard."""
        return self._granted().fencing_token

    @property
    def proof(self) -> pb.kv.HeldLock:
        """The lock's name and token, for `require_lock` of a raw request."""
        return self._granted().proof

    def _granted(self) -> ShardGrant:
        if self._grant is None:
            raise LockLost("the shard was not entered; use it in a `with` block")
        return self._grant

    async def _open(self) -> None:
        member, view = self._member, self._member._view
        await view.until(lambda: member._admit(self._key) != "wait", _WAIT_SECONDS)
        if not isinstance(slot := member._admit(self._key), Slot):
            shard = view.locate(self._key)
            raise NotOwner(shard.number, shard.fencing_token) if shard else NotOwner(0, 0)
        slot.calls += 1
        self._slot, self._grant = slot, ShardGrant(view.name, slot.number, slot.loaded)

    async def _close(self) -> None:
        if slot := self._slot:
            self._slot = None
            slot.calls -= 1
            self._member._worker.advance(slot)
