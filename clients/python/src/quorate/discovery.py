"""Service discovery: registering an instance, and finding the instances of a service."""

import asyncio
import math
from collections.abc import AsyncGenerator, Collection, Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Literal

from . import pb
from ._flavor import Flavor, Handle, Stream, direct, operation
from ._lease import Grant, Lease
from ._runner import log
from ._values import Seconds, duration, from_message, now, seconds
from .errors import InvalidArgument, NotFound, QuorateError

Health = Literal["passing", "warning", "critical", "maintenance", "draining"]

_USABLE: tuple[Health, ...] = ("passing", "warning")


@dataclass(frozen=True)
class Probe:
    """How the nodes check an instance. The fields and defaults are those of `pb.discovery.Probe`.

    Times are in seconds. `tls_ca` is the text of a PEM file.
    """

    kind: Literal["tcp", "http", "grpc"]
    _: KW_ONLY
    http_path: str = ""
    grpc_service: str = ""
    address: str = ""
    interval: Seconds | None = None
    timeout: Seconds | None = None
    failure_threshold: int = 0
    success_threshold: int = 0
    tls: bool = False
    tls_server_name: str = ""
    tls_skip_verify: bool = False
    tls_ca: str = field(default="", repr=False)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)

    def _encoded(self) -> pb.discovery.Probe:
        times = {"interval": duration(self.interval), "timeout": duration(self.timeout)}
        fields: dict[str, Any] = {**vars(self), **times, "kind": f"KIND_{self.kind.upper()}"}
        return pb.discovery.Probe(**fields)


@dataclass(frozen=True)
class Instance:
    """An instance of a service. `address` is `host:port`."""

    id: str
    address: str
    health: Health
    zone: str
    weight: int
    version: str
    metadata: Mapping[str, str]


def _instance(instance: pb.discovery.Instance) -> Instance:
    health = pb.discovery.Health.Name(instance.health).removeprefix("HEALTH_").lower()
    return from_message(Instance, instance, id=instance.instance_id, health=health, metadata=dict(instance.metadata))


def _health(name: Health) -> pb.discovery.Health.ValueType:
    return pb.discovery.Health.Value(f"HEALTH_{name.upper()}")


class Registration[F: Flavor](Grant[F]):
    """An instance that is renewed, and registered again if it has expired. See `Client.registration`.

    If another process has registered the same id, the reason of `error` is `INSTANCE_REPLACED`, and this
    one stays out until the other one has left.
    """

    _LABEL = "the instance of {request.service!r}"

    def __init__(self, parent: Handle[F], request: pb.discovery.RegisterRequest, session: Lease[Any] | None) -> None:
        super().__init__(parent, request, session)
        self._error: QuorateError | None = None
        self._ids: dict[str, Any] = {}
        self._valid_until = 0.0
        # Keeps a repeated registration from overwriting a newer state.
        self._changing = asyncio.Lock()

    @property
    def error(self) -> QuorateError | None:
        """Why the last renewal failed, or why none follows."""
        return self._core.runner.stopped or self._error

    @property
    def instance_id(self) -> str:
        """The instance's id, which the cluster chooses if none was given."""
        return str(self._identity()["instance_id"])

    @property
    def registered(self) -> bool:
        """Whether the cluster has confirmed the instance within its TTL."""
        return not self._closing and now() < self._valid_until

    @operation
    async def set_state(self, state: Literal["serving", "draining", "maintenance"]) -> None:
        """Sets whether the instance gets new calls. An operator's maintenance takes precedence."""
        value = pb.discovery.InstanceState.Value(f"INSTANCE_STATE_{state.upper()}")
        async with self._changing:
            self._request.state = value
            request = pb.discovery.SetInstanceStateRequest(**self._identity(), state=value)
            await self._core.call(request, pb.discovery.SetInstanceStateResponse)

    @operation
    async def set_health(self, health: Literal["passing", "warning", "critical"], detail: str = "") -> None:
        """Reports the health of an instance without a probe. `detail` has at most 256 bytes."""
        request = pb.discovery.SetInstanceHealthRequest(**self._identity(), health=_health(health), detail=detail)
        async with self._changing:
            before, self._request.health = self._request.health, request.health
            try:
                await self._core.call(request, pb.discovery.SetInstanceHealthResponse)
            except InvalidArgument:
                self._request.health = before
                raise

    def _identity(self) -> dict[str, Any]:
        if not self._ids:
            raise RuntimeError(f"{self._label} is not registered; use it in a `with` block")
        return self._ids

    async def _acquire(self) -> float:
        done = await self._core.call(self._request, pb.discovery.RegisterResponse)
        self._request.instance_id, self._request.registration_id = done.instance_id, done.registration_id
        self._ids = {name: getattr(self._request, name) for name in ("service", "instance_id", "registration_id")}
        return seconds(done.ttl)

    def _renewal(self) -> pb.session.KeepAliveRequest:
        return pb.session.KeepAliveRequest(instance=pb.discovery.RenewRequest(**self._ids))

    async def _renew(self, limit: float = math.inf) -> float:
        try:
            return await super()._renew(limit)
        except NotFound:
            self._valid_until = 0
        async with self._changing:
            log.warning("registering %s again", self._label)
            self._request.request_id = ""
            return seconds((await self._core.call(self._request, pb.discovery.RegisterResponse)).ttl)

    async def _release(self) -> None:
        await self._core.call(pb.discovery.DeregisterRequest(**self._ids), pb.discovery.DeregisterResponse)

    async def _granted(self, sent: float) -> float:
        self._confirmed(sent)
        return sent

    def _confirmed(self, sent: float) -> None:
        self._valid_until, self._error = sent + self._ttl, None

    def _failed(self, error: QuorateError) -> None:
        if self._error is None or self._error.reason != error.reason:
            super()._failed(error)
        if error.reason == "INSTANCE_REPLACED":
            self._valid_until = 0
        self._error = error


class Services[F: Flavor](Handle[F]):
    """`client.services`: finds instances. By default only those that should get calls, ordered by id."""

    @direct
    async def resolve(
        self,
        service: str,
        *,
        health: Collection[Health] = _USABLE,
        zone: str = "",
        version: str = "",
        metadata: Mapping[str, str] | None = None,
    ) -> list[Instance]:
        """The instances that match all arguments. An empty `health` is any; `version` may end with `*`."""
        request = pb.discovery.ResolveRequest(
            service=service, health=map(_health, health), zone=zone, version=version, metadata=metadata
        )
        pages = self._core.pages(request, pb.discovery.ResolveResponse, lambda page: page.instances)
        return [_instance(instance) async for page in pages for instance in page]

    @operation
    async def watch(self, service: str, *, health: Collection[Health] = _USABLE) -> Stream[F, list[Instance]]:
        """The current instances, and all of them again after each change. It resumes after interruptions."""
        if not service:
            raise ValueError("the name of the service is empty")
        wanted = {_health(name) for name in health}

        async def batches() -> AsyncGenerator[list[list[Instance]]]:
            known: dict[str, Instance] = {}
            last, is_complete = None, False
            request = pb.discovery.WatchRequest(service=service)
            async with self._core.stream(request, pb.discovery.WatchResponse, has_snapshot=True) as responses:
                async for response, is_first in responses:
                    if is_first:
                        known, is_complete = {}, False
                    for event in response.events:
                        instance = event.instance
                        known.pop(instance.instance_id, None)
                        if event.kind == event.KIND_REGISTERED and (not wanted or instance.health in wanted):
                            known[instance.instance_id] = _instance(instance)
                    is_complete |= response.caught_up
                    if is_complete and known != last:
                        last = dict(known)
                        yield [[known[name] for name in sorted(known)]]

        return await Stream(self, batches())._opened()
