"""Sends each call to the owner of its key, and repeats it while that provably had no effect."""

import asyncio
import contextlib
import math
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

import grpc

from .._flavor import Flavor, Handle, Scope, operation
from .._nodes import response_of
from .._runner import spawn
from .._status import Code, was_not_sent
from .._values import Data, encode, now, seconds
from ..errors import NOT_OWNER, ClientClosed, QuorateError, Unavailable
from ._view import View
from .assignment import Assignment, MemberStatus, Shard

Metadata = Sequence[tuple[str, str | bytes]]
Options = Sequence[tuple[str, Any]]

# The pause before the same owner is called again. It doubles with each attempt.
_PAUSE_FIRST_SECONDS = 0.005
_PAUSE_MAX_SECONDS = 0.5
# How long a call without a timeout waits for an owner.
_WAIT_SECONDS = 60
# No other member can take the calls, so none is left alone for long.
_OPTIONS = {
    "grpc.initial_reconnect_backoff_ms": 100,
    "grpc.max_reconnect_backoff_ms": 1000,
    "grpc.use_local_subchannel_pool": 1,
    "grpc.enable_http_proxy": 0,
}


class _Link:
    """The connection to a member. It gets calls once it is established, so that none hangs on a dead host."""

    def __init__(self, channel: grpc.Channel, notify: Callable[[], None]) -> None:
        self.channel = channel
        self.calls = 0
        self.is_ready = False
        self.is_obsolete = False
        self._notify = notify
        self._probe: asyncio.Task[None] | None = None

    async def call(self, path: str, request: bytes, **options: Any) -> bytes:
        method: Any = self.channel.unary_unary(path)
        return await response_of(method.future(request, **options))

    def connect(self) -> None:
        if not self.is_ready and not self._probe:
            self._probe = spawn(self._connect())

    async def _connect(self) -> None:
        # UNIMPLEMENTED also shows that the connection was made.
        with contextlib.suppress(grpc.RpcError):
            await self.call("/grpc.health.v1.Health/Check", b"", wait_for_ready=True)
        self.is_ready, self._probe = True, None
        self._notify()

    def close(self) -> None:
        if self._probe:
            self._probe.cancel()
        self.channel.close()


class Router[F: Flavor](Scope[F]):
    """Follows a set during a `with` block, and sends gRPC calls to its members. See `Shards.router`.

    While the cluster is unavailable, the last assignment stays in use.
    """

    def __init__(
        self, parent: Handle[F], name: str, credentials: grpc.ChannelCredentials | None, options: Options
    ) -> None:
        super().__init__(parent)
        self._view = View(self._core, name)
        self._credentials = credentials
        self._options = list((_OPTIONS | dict(options)).items())
        # By address and session: a member that has restarted gets a new connection, without back-off.
        self._links: dict[tuple[str, int], _Link] = {}
        self._following: asyncio.Task[None] | None = None

    @property
    def error(self) -> QuorateError | None:
        """Why it does not follow the set, such as a revoked permission. An outage is no error."""
        return self._core.runner.stopped or self._view.error

    def channel(self, key: Data) -> Any:
        """A channel for a generated stub, whose unary calls go to the owner of this key. It is cheap.

        A call takes `timeout` and `metadata`, and is awaited for `quorate.aio.Client`. It waits while the
        shard has no connected owner, and is repeated if a member refuses it with `NotOwner` or did not
        receive it. At its timeout, or after 60 s if it has none, that ends with `Unavailable`. Any other
        failure is a `grpc.RpcError`; the call may then have had an effect.
        """
        return _Channel(self, encode(key))

    @operation
    async def assignment(self) -> Assignment:
        """The newest assignment that it knows, for other protocols than gRPC. It does not call the cluster."""
        return self._view.assignment()

    async def _open(self) -> None:
        self._core.runner.cleanups.add(self._close)
        self._following = self._core.runner.background(self._view.follow(lambda _: self._prune()))
        await self._view.started(self._following)

    async def _close(self) -> None:
        self._core.runner.cleanups.discard(self._close)
        if self._following:
            self._following.cancel()
        self._following = None
        self._prune()
        self._view.notify()

    def _prune(self) -> None:
        """Closes the connections to former members, once their calls have ended."""
        current = (
            {(member.address, member.session_id) for member in self._view.members.values()}
            if self._following
            else set()
        )
        for name, link in list(self._links.items()):
            link.is_obsolete = name not in current
            if link.is_obsolete and not link.calls:
                self._links.pop(name).close()

    def _locate(self, key: bytes) -> tuple[Shard, MemberStatus | None]:
        if not self._following:
            raise ClientClosed("the router is not open; use it in a `with` block")
        self._view.existing()
        shard = self._view.locate(key)
        assert shard
        return shard, self._view.members.get(shard.owner)

    def _connected(self, key: bytes) -> _Link | None:
        if not (owner := self._locate(key)[1]):
            return None
        if not (link := self._links.get((owner.address, owner.session_id))):
            target, tls, options = f"dns:///{owner.address}", self._credentials, self._options
            channel = grpc.secure_channel(target, tls, options) if tls else grpc.insecure_channel(target, options)
            link = self._links[owner.address, owner.session_id] = _Link(channel, self._view.notify)
        link.connect()
        return link if link.is_ready else None

    async def _send(self, key: bytes, path: str, request: bytes, timeout: float | None, metadata: Any) -> bytes:
        timeout = None if timeout is None else seconds(timeout)
        deadline = now() + (_WAIT_SECONDS if timeout is None else timeout)
        pause, last = _PAUSE_FIRST_SECONDS, ""
        while await self._view.until(lambda: self._connected(key), deadline - now()) and now() < deadline:
            link, token = self._connected(key), self._locate(key)[0].fencing_token
            assert link
            link.calls += 1
            try:
                left = None if timeout in (None, math.inf) else deadline - now()
                return await link.call(path, request, timeout=left, metadata=metadata)
            except grpc.RpcError as failure:
                newest = _refusal_in(failure)
                if newest is None and failure.code() == Code.UNAVAILABLE:
                    link.is_ready = False
                if newest is None and not was_not_sent(failure):
                    raise
                last = f"the last attempt failed: {failure.details()}"
            finally:
                link.calls -= 1
                if not link.calls and link.is_obsolete:
                    self._prune()
            # A member that knows a newer grant will not serve this one again.
            await self._moved(key, token, min(_PAUSE_MAX_SECONDS if (newest or 0) > token else pause, deadline - now()))
            pause = min(2 * pause, _PAUSE_MAX_SECONDS)
        shard, owner = self._locate(key)
        why = (last or f"its owner {owner.id!r} at {owner.address} is not connected") if owner else "it has no owner"
        if shard.load == "failed" and shard.failure:
            why = f"its owner {shard.owner!r} cannot load it: {shard.failure.error}"
        name = self._view.name
        raise Unavailable(
            f"shard {shard.number} of {name!r} was not served in time: {why}; see `quorate shards describe {name}`",
            code=Code.UNAVAILABLE if timeout is None else Code.DEADLINE_EXCEEDED,
        )

    async def _moved(self, key: bytes, token: int, limit: float) -> None:
        await self._view.until(lambda: self._locate(key)[0].fencing_token != token, limit)


def _refusal_in(failure: Any) -> int | None:
    """The token in a member's refusal."""
    token = dict(failure.trailing_metadata() or ()).get(NOT_OWNER, "")
    return int(token) if failure.code() == Code.UNAVAILABLE and token.isdecimal() else None


class _Channel:
    """The part of `grpc.Channel` that generated stubs use."""

    def __init__(self, router: Router[Any], key: bytes) -> None:
        self._router = router
        self._key = key

    def unary_unary(
        self, path: str, request_serializer: Any = None, response_deserializer: Any = None, **_: object
    ) -> Callable[..., Any]:
        router, runner = self._router, self._router._core.runner
        serialize, deserialize = request_serializer or bytes, response_deserializer or bytes

        def blocking(request: Any, timeout: float | None = None, metadata: Metadata | None = None) -> Any:
            encoded = serialize(request)
            return deserialize(runner.block(lambda: router._send(self._key, path, encoded, timeout, metadata)))

        async def awaited(request: Any, timeout: float | None = None, metadata: Metadata | None = None) -> Any:
            encoded = serialize(request)
            return deserialize(await runner.wait(lambda: router._send(self._key, path, encoded, timeout, metadata)))

        return awaited if router._is_async else blocking

    def unary_stream(self, path: str, *_: object, **__: object) -> Callable[..., NoReturn]:
        def refuse(*_: object, **__: object) -> NoReturn:
            raise TypeError(f"a router sends only unary calls; find the owner for {path} with `assignment`")

        return refuse

    stream_unary = stream_stream = unary_stream
