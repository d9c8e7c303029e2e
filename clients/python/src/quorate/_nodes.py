"""The connections to the nodes: single attempts, and the choice of a node for them.

A node gets requests only after it has answered a probe. So a request is never in doubt merely because
a connection could not be made, and a frozen node is avoided until it answers again. The client probes
a node only once it is the best choice, so it connects only to the nodes that it uses.
"""

import asyncio
import contextlib
import functools
import itertools
import math
import random
import threading
import traceback
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Sequence
from typing import Any

import grpc

from ._history import KEY as CLUSTER_KEY
from ._receive import receive
from ._runner import process, resolver, spawn
from ._settings import Settings
from ._status import Code, from_rpc
from ._values import now
from .errors import QuorateError, Unauthenticated, Unavailable, ViewBehind

_NODES_MAX = 64
_PROBE_PAUSE_SECONDS = 0.5
# If a probe takes longer, the next node is tried too.
_PROBE_SLOW_SECONDS = 0.25
# A client connects to the leader once it has made so many calls. For fewer, the saved hop is not worth it.
_LEADER_AFTER_CALLS = 16
# The streams on one connection. Proxies allow at least so many (RFC 9113, section 6.5.2).
_CONNECTION_STREAMS_MAX = 100
_EXIT_ATTEMPT_SECONDS = 0.5
_CLOSE_SECONDS = 0.1
_PROBE_PATH = "/grpc.health.v1.Health/Check"
_OPTIONS = [
    # Only keepalives detect a frozen node behind a stream or a waiting call.
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.keepalive_timeout_ms", 2000),
    ("grpc.http2.ping_timeout_ms", 2000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.client_idle_timeout_ms", 60_000),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
    # A transaction returns as many keys as its caller asks for.
    ("grpc.max_receive_message_length", -1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.service_config_disable_resolution", 1),
]
# Keepalives begin only after the handshake. Despite its name, this option limits the time for that.
_WAITS_OPTIONS = [*_OPTIONS, ("grpc.min_reconnect_backoff_ms", 4000)]


_connections = itertools.count()


def open_channel(
    settings: Settings, address: str, options: Sequence[tuple[str, int]] = _OPTIONS, connection: int | None = None
) -> grpc.Channel:
    """Channels with the same `connection` share one. By default a channel has its own."""
    options = [*options, ("quorate.connection", next(_connections) if connection is None else connection)]
    if settings.tls:
        return grpc.secure_channel(f"dns:///{address}", settings.tls, options)
    return grpc.insecure_channel(f"dns:///{address}", options)


async def response_of(call: Any) -> bytes:
    """Waits for the future of a unary gRPC call. Cancelling cancels the call."""
    future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    call.add_done_callback(lambda done: resolver(future)(done.result))
    try:
        return await future
    finally:
        call.cancel()


async def _next_response(call: Any) -> bytes | None:
    """The next response of a stream, or None at its regular end."""
    future: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
    resolve = resolver(future)
    receive(call, lambda response: resolve(lambda: response))
    if (response := await future) is None:
        await response_of(call)
    return response


class Node:
    def __init__(self, address: str, nodes: Nodes) -> None:
        self.address = address
        self.is_ready = False
        # Spreads many clients over the nodes, until this one fails.
        self.failed_at = -1 - random.random()
        # When a call other than a probe last succeeded.
        self.served_at = -math.inf
        self.error = "no response"
        self.probe: asyncio.Task[None] | None = None
        self._probed_at = -math.inf
        self._nodes = nodes
        # For short calls and the renewals. A channel connects at its first use.
        connection = next(_connections)
        self._calls = open_channel(nodes.settings, address, connection=connection)
        self._method: Callable[[str], Any] = functools.cache(self._calls.unary_unary)
        # A signal can stop the main thread while it holds the mutex of a channel, so no other thread shares its own.
        self._main_calls = open_channel(nodes.settings, address, connection=connection)
        self._main_method: Callable[[str], Any] = functools.cache(self._main_calls.unary_unary)
        # Streams and waiting calls have channels of their own, so that they never block those. Each has its count.
        self._waits: dict[grpc.Channel, int] = {}

    @contextlib.contextmanager
    def _channel(self, *, waits: bool) -> Iterator[grpc.Channel]:
        if not waits:
            yield self._calls
            return
        free = (channel for channel, count in self._waits.items() if count < _CONNECTION_STREAMS_MAX)
        channel = next(free, None) or open_channel(self._nodes.settings, self.address, _WAITS_OPTIONS)
        self._waits[channel] = self._waits.get(channel, 0) + 1
        try:
            yield channel
        finally:
            self._waits[channel] -= 1

    def close(self) -> None:
        if self.probe:
            self.probe.cancel()
        for channel in (self._calls, *self._waits):
            channel.close()
        if not process.is_exiting:
            closing = threading.Thread(target=self._main_calls.close, name="quorate-work", daemon=True)
            closing.start()
            closing.join(_CLOSE_SECONDS)

    def metadata(self, origins: str = "") -> tuple[tuple[str, str], ...]:
        token = self._nodes.settings.token
        credential = (("authorization", token.header()),) if token else ()
        return (*credential, (CLUSTER_KEY, origins)) if origins else credential

    def _failed(self, failure: grpc.RpcError, sent: tuple[tuple[str, str], ...]) -> QuorateError:
        error, token = from_rpc(failure), self._nodes.settings.token
        if isinstance(error, Unauthenticated) and token:
            error._may_retry, error._awaits_token = token.may_retry(sent[0][1]), token.is_renewable
        if isinstance(error, ViewBehind):
            trailers: Any = failure.trailing_metadata()
            error._cluster = str(dict(trailers or ()).get(CLUSTER_KEY, ""))
        if not error.reason and error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
            self.is_ready = False
            self.error = str(error)
        return error

    async def unary(
        self, path: str, request: bytes, timeout: float | None, origins: str = "", waits: bool = False
    ) -> tuple[bytes, str]:
        """The response, and the cluster that it names. `origins` are those of the request's numbers."""
        metadata = self.metadata(origins)
        try:
            with self._channel(waits=waits) as channel:
                method: Any = channel.unary_unary(path) if waits else self._method(path)
                if process.is_exiting:
                    # A future needs a new thread, which Python 3.12 refuses at exit.
                    return bytes(method(request, _EXIT_ATTEMPT_SECONDS, metadata)), ""
                call = method.future(request, timeout, metadata)
                response = await response_of(call)
        except grpc.RpcError as failure:
            raise self._failed(failure, metadata) from None
        return response, self._responded(path, call)

    def block(self, path: str, request: bytes, timeout: float, origins: str) -> tuple[bytes, str]:
        """Like `unary`, in the caller's thread."""
        metadata = self.metadata(origins)
        method = self._main_method if threading.current_thread() is threading.main_thread() else self._method
        try:
            response, call = method(path).with_call(request, timeout, metadata)
        except grpc.RpcError as failure:
            raise self._failed(failure, metadata) from None
        except ValueError as closed:
            raise Unavailable(str(closed), code=Code.UNAVAILABLE) from None
        except BaseException as interruption:
            # After Ctrl-C, these frames may keep a generator alive that holds a mutex of all gRPC calls.
            traceback.clear_frames(interruption.__traceback__)
            raise
        return response, self._responded(path, call)

    def _responded(self, path: str, call: Any) -> str:
        """Records a success, and returns the cluster that it names."""
        if path != _PROBE_PATH:
            self.served_at = now()
            self._nodes.served += 1
        headers: dict[str, str] = dict(call.initial_metadata() or ())
        self._nodes.leader = headers.get("quorate-leader", self._nodes.leader)
        return headers.get(CLUSTER_KEY, "")

    async def stream(
        self, path: str, request: bytes | Iterator[bytes], origins: str = "", headers: tuple[tuple[str, str], ...] = ()
    ) -> AsyncGenerator[tuple[bytes | None, str]]:
        """Reads a response only on demand, so that flow control holds back what a slow reader has left.

        Each response comes with the cluster that the node has named. So does None at the regular end.
        Only the renewals have several requests.
        """
        metadata, cluster = self.metadata(origins) + headers, None
        with self._channel(waits=isinstance(request, bytes)) as channel:
            method: Any = channel.unary_stream(path) if isinstance(request, bytes) else channel.stream_stream(path)
            call = method(request, metadata=metadata)
            try:
                while True:
                    response = await _next_response(call)
                    if cluster is None:
                        cluster = dict(call.initial_metadata() or ()).get(CLUSTER_KEY, "")
                    yield response, cluster
                    if response is None:
                        return
            except grpc.RpcError as failure:
                raise self._failed(failure, metadata) from None
            finally:
                call.cancel()

    def needs_probe(self, pause: float = _PROBE_PAUSE_SECONDS) -> bool:
        return not self.is_ready and not self.probe and now() - self._probed_at >= pause

    def start_probe(self, pause: float) -> None:
        if self.needs_probe(pause):
            self.probe, self._probed_at = spawn(self._probe()), now()

    async def probed(self) -> None:
        """Waits for the end of its probe, unless that is slow."""
        if self.probe and (left := self._probed_at + _PROBE_SLOW_SECONDS - now()) > 0:
            await asyncio.wait([self.probe], timeout=left)

    async def _probe(self) -> None:
        try:
            await self.unary(_PROBE_PATH, b"", self._nodes.settings.timeout)
            # A connection that is in use has keepalives, and may have no room for a probe.
            if self._waits and not any(self._waits.values()):
                await self.unary(_PROBE_PATH, b"", self._nodes.settings.timeout, "", True)
            self.is_ready = True
        except QuorateError as error:
            self.is_ready = bool(error.reason) or error.code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
        finally:
            self.probe = None
            self._probed_at = now()
            if not self.is_ready:
                self.failed_at = now()


def first_ready(nodes: Sequence[Node]) -> Node | None:
    return next((node for node in nodes if node.is_ready), None)


class Nodes:
    """The configured nodes, and leaders that refusals have named."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.leader = ""
        self.all: dict[str, Node] = {}
        # The number of calls that have succeeded.
        self.served = 0
        # When an attempt in a caller's thread last reached its limit.
        self.timed_out_at = -math.inf
        self._is_closed = False

    def ranked(self, *, to_leader: bool, busy: Collection[Node] = ()) -> list[Node]:
        """The leader, and then the nodes whose last failures are the oldest. Any node answers any request."""

        def rank(node: Node) -> tuple[bool, float]:
            is_worth = node.is_ready or self.served >= _LEADER_AFTER_CALLS
            return not (to_leader and node.address == self.leader and is_worth), node.failed_at

        # A caller's thread gets here too, so the values are copied at once.
        return sorted((node for node in list(self.all.values()) if node not in busy), key=rank)

    async def pick(self, *, to_leader: bool, busy: Collection[Node] = ()) -> Node:
        """The best ready node. It connects to a better one."""
        if self._is_closed:
            raise asyncio.CancelledError
        if not self.all:
            self.all = {address: Node(address, self) for address in self.settings.endpoints}
        nodes = self.ranked(to_leader=to_leader, busy=busy)
        if ready := first_ready(nodes):
            nodes[0].start_probe(_PROBE_PAUSE_SECONDS)
            # The ready node may have just failed.
            if nodes[0].failed_at < ready.failed_at:
                await nodes[0].probed()
            return first_ready(nodes) or ready
        for node in nodes:
            node.start_probe(0)
            await node.probed()
            if ready := first_ready(nodes):
                return ready
        while not (ready := first_ready(nodes)):
            probes = [node.probe for node in nodes if node.probe]
            if not probes:
                raise self.unreachable()
            await asyncio.wait(probes, timeout=_PROBE_PAUSE_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            # While a frozen node delays its probe, another one may come back.
            if any(node.probe for node in nodes):
                for node in nodes:
                    node.start_probe(_PROBE_PAUSE_SECONDS)
        return ready

    async def pick_within(self, limit: float, *, to_leader: bool) -> Node:
        picking = spawn(self.pick(to_leader=to_leader))
        try:
            await asyncio.wait([picking], timeout=None if limit == math.inf else limit)
            if not picking.done():
                raise self.unreachable()
            return picking.result()
        finally:
            picking.cancel()

    def unreachable(self) -> Unavailable:
        causes = "; ".join(f"{node.address}: {node.error}" for node in self.all.values() if not node.is_ready)
        return Unavailable(f"no node responds ({causes})", code=Code.UNAVAILABLE)

    def avoid(self, node: Node) -> None:
        node.failed_at = now()
        if self.leader == node.address:
            self.leader = ""

    def failed(self, node: Node, error: QuorateError) -> None:
        """Directs the next attempt after a transient error."""
        # Each node has its own rate, so asking the next one would evade the quota.
        if error.reason != "RATE_LIMITED":
            self.avoid(node)
        if leader := error.metadata.get("leader_address"):
            self.leader = leader
            if leader not in self.all and len(self.all) < _NODES_MAX:
                with contextlib.suppress(ValueError):
                    self.settings.check(leader)
                    self.all[leader] = Node(leader, self)

    def close(self) -> None:
        self._is_closed = True
        for node in self.all.values():
            node.close()
