"""The connections to the nodes: single attempts, and the choice of a node for them.

A node gets requests only after it has answered a probe. So a request is never in doubt merely because
a connection could not be made, and a frozen node is avoided until it answers again.
"""

import asyncio
import contextlib
import math
import queue
import random
import threading
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Sequence
from typing import Any

import grpc

from ._history import KEY as CLUSTER_KEY
from ._runner import process, resolver, spawn
from ._settings import Settings
from ._status import Code, from_rpc
from ._values import now
from .errors import QuorateError, Unauthenticated, Unavailable, ViewBehind

_NODES_MAX = 64
_PROBE_PAUSE_SECONDS = 0.5
_EXIT_ATTEMPT_SECONDS = 0.5
_PROBE_PATH = "/grpc.health.v1.Health/Check"
_OPTIONS = [
    # Only keepalives detect a frozen node behind a stream or a waiting call.
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.keepalive_timeout_ms", 2000),
    ("grpc.http2.ping_timeout_ms", 2000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
    # A transaction returns as many keys as its caller asks for.
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.service_config_disable_resolution", 1),
]
# Keepalives begin only after the handshake. Despite its name, this option limits the time for that.
_WAITS_OPTIONS = [*_OPTIONS, ("grpc.min_reconnect_backoff_ms", 4000)]


def open_channel(settings: Settings, address: str, options: Sequence[tuple[str, int]] = _OPTIONS) -> grpc.Channel:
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


class Node:
    def __init__(self, address: str, nodes: "Nodes") -> None:
        self.address = address
        self.is_ready = False
        # Spreads the streams of many clients over the nodes, until this one fails.
        self.failed_at = -1 - random.random()
        self.error = "no response"
        self.probe: asyncio.Task[None] | None = None
        self._probed_at = -math.inf
        self._nodes = nodes
        # A node limits the concurrent streams of each connection. Streams and waiting calls have their own,
        # which connects at its first use, so that they never delay a renewal or a release.
        self._calls = open_channel(nodes.settings, address)
        self._waits: grpc.Channel | None = None
        self._wait_count = 0

    @contextlib.contextmanager
    def _channel(self, *, waits: bool) -> Iterator[grpc.Channel]:
        if not waits:
            yield self._calls
            return
        self._waits = self._waits or open_channel(self._nodes.settings, self.address, _WAITS_OPTIONS)
        self._wait_count += 1
        try:
            yield self._waits
        finally:
            self._wait_count -= 1

    def close(self) -> None:
        if self.probe:
            self.probe.cancel()
        self._calls.close()
        if self._waits:
            self._waits.close()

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
                method: Any = channel.unary_unary(path)
                if process.is_exiting:
                    # A future needs a new thread, which Python 3.12 refuses at exit.
                    return bytes(method(request, _EXIT_ATTEMPT_SECONDS, metadata)), ""
                call = method.future(request, timeout, metadata)
                response = await response_of(call)
        except grpc.RpcError as failure:
            raise self._failed(failure, metadata) from None
        headers = dict(call.initial_metadata() or ())
        self._nodes.leader = headers.get("quorate-leader", self._nodes.leader)
        return response, headers.get(CLUSTER_KEY, "")

    async def stream(
        self, path: str, request: bytes, origins: str = "", headers: tuple[tuple[str, str], ...] = ()
    ) -> AsyncGenerator[tuple[bytes | None, str]]:
        """Reads a response only on demand, so that flow control holds back what a slow reader has left.

        Each response comes with the cluster that the node has named. So does None at the regular end.
        """
        metadata, cluster = self.metadata(origins) + headers, None
        with self._channel(waits=True) as channel:
            method: Any = channel.unary_stream(path)
            call = method(request, metadata=metadata)
            demands: queue.SimpleQueue[Callable[[Callable[[], bytes | None]], None] | None] = queue.SimpleQueue()

            def read() -> None:
                while resolve := demands.get():
                    resolve(lambda: next(call, None))

            try:
                threading.Thread(target=read, name="quorate-stream", daemon=True).start()
                while True:
                    future: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
                    demands.put(resolver(future))
                    response = await future
                    if cluster is None:
                        cluster = dict(call.initial_metadata() or ()).get(CLUSTER_KEY, "")
                    yield response, cluster
                    if response is None:
                        return
            except grpc.RpcError as failure:
                raise self._failed(failure, metadata) from None
            finally:
                call.cancel()
                demands.put(None)

    def start_probe(self, pause: float) -> None:
        if not self.is_ready and not self.probe and now() - self._probed_at >= pause:
            self.probe = spawn(self._probe())

    async def _probe(self) -> None:
        try:
            await self.unary(_PROBE_PATH, b"", self._nodes.settings.timeout)
            # A connection that is in use has keepalives, and may have no room for a probe.
            if self._waits and not self._wait_count:
                await self.unary(_PROBE_PATH, b"", self._nodes.settings.timeout, "", True)
            self.is_ready = True
        except QuorateError as error:
            self.is_ready = bool(error.reason) or error.code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
        finally:
            self.probe = None
            self._probed_at = now()


class Nodes:
    """The configured nodes, and leaders that refusals have named."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.leader = ""
        self.all: dict[str, Node] = {}
        self._is_closed = False

    async def pick(self, *, to_leader: bool, busy: Collection[Node] = ()) -> Node:
        """The leader, or else the node whose last failure is the oldest. Any node answers any request."""
        if self._is_closed:
            raise asyncio.CancelledError
        if not self.all:
            self.all = {address: Node(address, self) for address in self.settings.endpoints}
        nodes = [node for node in self.all.values() if node not in busy]
        pause = _PROBE_PAUSE_SECONDS if any(node.is_ready for node in nodes) else 0
        for node in nodes:
            node.start_probe(pause)
        while not (ready := [node for node in nodes if node.is_ready]):
            probes = [node.probe for node in nodes if node.probe]
            if not probes:
                raise self.unreachable()
            await asyncio.wait(probes, timeout=_PROBE_PAUSE_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            # While a frozen node delays its probe, another one may come back.
            if any(node.probe for node in nodes):
                for node in nodes:
                    node.start_probe(_PROBE_PAUSE_SECONDS)
        return min(ready, key=lambda node: (to_leader and node.address != self.leader, node.failed_at))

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
