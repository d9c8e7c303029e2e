"""Locks, elections and sessions."""

from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass
from typing import Any, Protocol

from . import pb
from ._flavor import Flavor, Handle, Scope, Stream, direct, operation
from ._lease import Lease
from ._values import seconds
from .errors import LockLost


class Fenced(Protocol):
    """What a write takes as `lock=`: a lock, a leadership, or the grant or guard of a shard."""

    @property
    def proof(self) -> pb.kv.HeldLock:
        """The lock's name and token."""


class Fence[F: Flavor](Lease[F]):
    """A lock or a leadership. Pass it as `lock=` to a write, which then fails unless it is still held."""

    _proof: pb.kv.HeldLock | None = None

    def __init__(
        self,
        parent: Handle[F],
        request: Any,
        on_lost: Callable[[], object] | None,
        cancel: bool,
        session: Session[Any] | None,
    ) -> None:
        super().__init__(parent, request, on_lost, cancel, session)
        request.session_id = session.id if session else 0
        request.keep_place = not request.HasField("wait") or seconds(request.wait) > 0
        self.name: str = request.name

    @property
    def proof(self) -> pb.kv.HeldLock:
        """The lock's name and token, for `require_lock` of a raw request."""
        if self._proof is None:
            raise LockLost(f"{self._label} was not acquired; use it in a `with` block")
        return self._proof

    @property
    def fencing_token(self) -> int:
        """Larger than the tokens of all earlier holders. Pass it to the resource that the lock protects."""
        return self.proof.fencing_token

    def _renewal(self) -> pb.session.KeepAliveRequest:
        lock = pb.lock.RenewRequest(name=self.proof.name, fencing_token=self.fencing_token)
        return pb.session.KeepAliveRequest(lock=lock)


class Lock[F: Flavor](Fence[F]):
    """A lock that is renewed while it is held. See `Client.lock`."""

    _LABEL = "lock {request.name!r}"

    acquire = Scope.start
    release = Scope.close

    async def _acquire(self) -> float:
        grant = await self._core.call(self._request, pb.lock.AcquireResponse)
        self._proof = pb.kv.HeldLock(name=self.name, fencing_token=grant.fencing_token)
        return seconds(grant.ttl)

    async def _withdraw(self) -> None:
        request = pb.lock.ReleaseRequest(name=self.name, acquire_request_id=self._request.request_id)
        await self._core.call(request, pb.lock.ReleaseResponse)

    async def _release(self) -> None:
        request = pb.lock.ReleaseRequest(name=self.name, fencing_token=self.fencing_token)
        await self._core.call(request, pb.lock.ReleaseResponse)


class Leadership[F: Flavor](Fence[F]):
    """The leadership in an election. See `Client.leadership`."""

    _LABEL = "the leadership of {request.name!r}"

    @direct
    async def proclaim(self, value: str) -> None:
        """Changes the value that observers see; at most 1,024 bytes. Raises `LockLost` if it is lost."""
        request = pb.election.ProclaimRequest(name=self.name, fencing_token=self.fencing_token, value=value)
        await self._core.call(request, pb.election.ProclaimResponse)

    async def _acquire(self) -> float:
        grant = await self._core.call(self._request, pb.election.CampaignResponse)
        self._proof = pb.kv.HeldLock(name=grant.lock, fencing_token=grant.fencing_token)
        return seconds(grant.ttl)

    async def _withdraw(self) -> None:
        request = pb.election.ResignRequest(name=self.name, campaign_request_id=self._request.request_id)
        await self._core.call(request, pb.election.ResignResponse)

    async def _release(self) -> None:
        request = pb.election.ResignRequest(name=self.name, fencing_token=self.fencing_token)
        await self._core.call(request, pb.election.ResignResponse)


class Session[F: Flavor](Lease[F]):
    """A session, whose keys, locks and instances end with it. See `Client.session`."""

    _LABEL = "the session"
    _id = 0

    @property
    def id(self) -> int:
        """The session's id, for raw requests."""
        if not self._id:
            raise LockLost("the session was not opened; use it in a `with` block")
        return self._id

    async def _acquire(self) -> float:
        opened = await self._core.call(self._request, pb.session.OpenSessionResponse)
        self._id = opened.session_id
        return seconds(opened.ttl)

    def _renewal(self) -> pb.session.KeepAliveRequest:
        return pb.session.KeepAliveRequest(session_id=self.id)

    async def _release(self) -> None:
        await self._core.call(pb.session.CloseSessionRequest(session_id=self.id), pb.session.CloseSessionResponse)


@dataclass(frozen=True)
class Leader:
    """The leader of an election, with the value that it has published."""

    value: str
    fencing_token: int
    owner: str


def _leader(state: pb.election.LeaderResponse | pb.election.ObserveResponse) -> Leader | None:
    leader = state.leader
    return Leader(leader.value, leader.fencing_token, leader.owner) if state.HasField("leader") else None


class Elections[F: Flavor](Handle[F]):
    """`client.elections`: finds leaders. `Client.leadership` enters an election."""

    @direct
    async def leader(self, name: str) -> Leader | None:
        """The current leader, if there is one."""
        return _leader(await self._core.call(pb.election.LeaderRequest(name=name), pb.election.LeaderResponse))

    @operation
    async def observe(self, name: str) -> Stream[F, Leader | None]:
        """The current leader, then each change. After an interruption it continues with the newest one."""

        async def batches() -> AsyncGenerator[list[Leader | None]]:
            last: list[Leader | None] = []
            revision = 0
            request = pb.election.ObserveRequest(name=name)
            async with self._core.stream(request, pb.election.ObserveResponse, has_snapshot=True) as responses:
                async for state, _ in responses:
                    if state.revision >= revision and [_leader(state)] != last:
                        revision, last = state.revision, [_leader(state)]
                        yield last

        return await Stream(self, batches())._opened()
