"""The client: the entry to all features, for both flavors."""

import asyncio
import copy
import dataclasses
import math
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from typing import Any, ClassVar, Self, overload

import grpc
from google.protobuf import message_factory
from google.protobuf.message import Message

from . import pb
from ._core import Core, method_of
from ._flavor import Async, Blocking, Flavor, Handle, Stream, direct, operation
from ._history import History
from ._nodes import open_channel
from ._runner import Work
from ._settings import File, resolve
from ._values import Seconds, duration, positive, process_name, seconds
from .config import Config, Configs
from .discovery import Probe, Registration, Services
from .event import Events
from .group import Groups
from .kv import Kv
from .lock import Elections, Leadership, Lock, Session
from .problem import ProblemList
from .saga import Sagas
from .shard import Shards
from .sql import Params, Result, Script, ViewRows, execution, lookup
from .transaction import Coordinator, Observer, Transaction, Transactions


class BaseClient[F: Flavor](Handle[F]):
    """A client of one cluster. Threads, tasks and event loops can share it. It connects at the first call.

    An argument that is None comes from the same variable, settings file or `./quorate-data` as for the
    command line, unless `use_environment` is false. A wrong setting raises `ValueError` or `OSError`.

    Args:
        endpoints: The nodes as `HOST:PORT`, in a list or separated by commas.
        timeout: The limit of each call with its retries, in seconds; default 5. Waits are added to it.
            With asyncio, 96 calls are in flight at a time; further ones wait within this limit.
        reconnect_timeout: How long streams, consumers and waits for a lock outlast an outage; default no limit.
        tls_ca: A PEM file with the CAs to trust. It turns TLS on.
        tls_client_cert: A PEM file with the client's certificate, for nodes that require one.
        tls_client_key: A PEM file with its private key.
        token: A token or a JWT; empty for none. It needs TLS, except on loopback. A function is called for the
            current one at most once a second and after each refusal. It must not block.
        token_file: A file with the token, which is read again when it changes.
    """

    _AWAITS: ClassVar[bool]

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout: Seconds | None = None,
        reconnect_timeout: Seconds | None = None,
        tls_ca: File | None = None,
        tls_client_cert: File | None = None,
        tls_client_key: File | None = None,
        token: str | Callable[[], str] | None = None,
        token_file: File | None = None,
        use_environment: bool = True,
    ) -> None:
        given = {
            "endpoints": endpoints,
            "timeout": timeout,
            "reconnect_timeout": reconnect_timeout,
            "tls_ca": tls_ca,
            "tls_client_cert": tls_client_cert,
            "tls_client_key": tls_client_key,
            "token": token,
            "token_file": token_file,
        }
        self._core = Core.of(resolve(given, use_environment))
        self._is_async = self._AWAITS
        self._coordinator = Coordinator(self)

    @property
    def kv(self) -> Kv[F]:
        """Keys, transactions and watches."""
        return Kv(self)

    @property
    def events(self) -> Events[F]:
        """Event streams."""
        return Events(self)

    @property
    def groups(self) -> Groups[F]:
        """Consumer groups and their consumers."""
        return Groups(self)

    @property
    def configs(self) -> Configs[F]:
        """Configuration documents."""
        return Configs(self)

    @property
    def services(self) -> Services[F]:
        """The instances of services."""
        return Services(self)

    @property
    def elections(self) -> Elections[F]:
        """The leaders of elections."""
        return Elections(self)

    @property
    def shards(self) -> Shards[F]:
        """Shard sets, their members, and routers to them."""
        return Shards(self)

    @property
    def transactions(self) -> Transactions[F]:
        """Atomic writes of keys and events, and the resources and outcomes of two-phase commits."""
        return Transactions(self)

    def sagas(self, queue: str = "sagas") -> Sagas[F]:
        """The sagas of a queue, which `quorate saga run` or their `runner` carries out."""
        return Sagas(self, queue)

    def transaction(self, *, ttl: Seconds = 10, observer: Observer | None = None) -> Transaction[F]:
        """A two-phase commit over databases, keys and events, for a `with` block. The end of the block commits.

        An exception in the block rolls it back. Leaving raises `TransactionAborted` or `TransactionUnknown`.

        Args:
            ttl: That of the session, which transactions with the same `ttl` share. If the process dies, its
                undecided transactions are aborted after this many seconds; 1 s to 24 h.
            observer: Called at each `Step` of the commit with the transaction's id, for tracing and tests of faults.
                Its exception aborts the transaction. Once Commit is sent, it is only logged.
        """
        return Transaction(self, self._coordinator, seconds(_ttl(ttl)), observer)

    def lock(
        self,
        name: str,
        *,
        ttl: Seconds = 30,
        wait: Seconds | None = None,
        shared: bool = False,
        permits: int | None = None,
        lock_delay: Seconds | None = None,
        owner: str | None = None,
        value: str = "",
        session: Session[F] | None = None,
        on_lost: Callable[[], object] | None = None,
        cancel: bool = True,
    ) -> Lock[F]:
        """A lock for a `with` block, which acquires, renews and releases it. It is not reentrant.

        Entering raises `LockHeld` after `wait`. Leaving raises `LockLost` if it was lost meanwhile.

        Args:
            name: 1 to 512 bytes.
            ttl: It expires this many seconds after its last renewal; 1 s to 24 h.
            wait: How long to wait in the queue; 0 tries once, and None has no limit.
            shared: Holds it together with other shared holders.
            permits: Takes one permit of a semaphore with this many; 1 to 1,000.
            lock_delay: If it expires, it keeps others out for this much longer; at most 60 s.
            owner: A label for operators; by default the host and the process id.
            value: A text that the holder publishes.
            session: Binds it to an open session, whose TTL replaces `ttl`. A session holds a lock only once.
            on_lost: Called in a new thread if it is lost; an `async def` runs in the block's event loop.
            cancel: Whether a loss cancels the body of an `async with` block.
        """
        request = pb.lock.AcquireRequest(
            name=name,
            shared=shared,
            permits=0 if permits is None else positive("permits", permits),
            value=value,
            **_terms(ttl, wait, lock_delay, owner),
        )
        return Lock(self, request, on_lost, cancel, session)

    def leadership(
        self,
        name: str,
        value: str = "",
        *,
        ttl: Seconds = 30,
        wait: Seconds | None = None,
        lock_delay: Seconds | None = None,
        owner: str | None = None,
        session: Session[F] | None = None,
        on_lost: Callable[[], object] | None = None,
        cancel: bool = True,
    ) -> Leadership[F]:
        """A `with` block that begins when this process leads the election, and resigns at its end.

        Observers see `value`, such as an address. Everything else is as for `lock`.
        """
        request = pb.election.CampaignRequest(name=name, value=value, **_terms(ttl, wait, lock_delay, owner))
        return Leadership(self, request, on_lost, cancel, session)

    def session(
        self,
        *,
        ttl: Seconds = 30,
        owner: str | None = None,
        on_lost: Callable[[], object] | None = None,
        cancel: bool = True,
    ) -> Session[F]:
        """A session for a `with` block. Keys, locks and instances that get it end with it. Otherwise as `lock`."""
        request = pb.session.OpenSessionRequest(ttl=_ttl(ttl), owner=process_name() if owner is None else owner)
        return Session(self, request, on_lost, cancel)

    def registration(
        self,
        service: str,
        address: str,
        *,
        ttl: Seconds = 10,
        instance_id: str = "",
        zone: str = "",
        weight: int = 1,
        version: str = "",
        metadata: Mapping[str, str] | None = None,
        probe: Probe | None = None,
        deregister_critical_after: Seconds | None = None,
        session: Session[F] | None = None,
    ) -> Registration[F]:
        """Keeps an instance at `host:port` registered during a `with` block.

        If the process dies, the instance expires after `ttl` seconds (1 s to 24 h). It replaces an instance
        with the same `instance_id`. With a `probe`, it is critical until it has passed it. With a
        `session`, it ends with that instead.
        """
        if deregister_critical_after is not None and seconds(deregister_critical_after) == 0:
            raise ValueError("deregister_critical_after must be at least 1 s, or None to keep a critical instance")
        request = pb.discovery.RegisterRequest(
            service=service,
            address=address,
            ttl=None if session else _ttl(ttl),
            session_id=session.id if session else 0,
            instance_id=instance_id,
            zone=zone,
            weight=positive("weight", weight),
            version=version,
            metadata=metadata,
            probe=probe._encoded() if probe else None,
            deregister_critical_after=duration(deregister_critical_after),
        )
        return Registration(self, request, session)

    def config[T](
        self,
        name: str,
        into: type[T],
        *,
        optional: bool = False,
        validate: Callable[[T], object] | None = None,
        local_copy: File | None = None,
    ) -> Config[F, T]:
        """A value that follows a document during a `with` block.

        Entering raises `ConfigNotFound`, `InvalidConfig` or `Unavailable`. Later, the last valid value
        stays through bad versions and outages.

        Args:
            name: The document.
            into: A dataclass, a model of Pydantic, `dict`, or `str` for a plain text.
            optional: Uses the defaults of `into` while the document does not exist.
            validate: Rejects a value by raising an exception or returning False. It runs in a thread.
            local_copy: A file for the last valid document, to start from if the cluster does not respond.
        """
        return Config(self, name, into, optional=optional, validate=validate, local_copy=local_copy)

    @operation
    async def sql(
        self, statement: str, params: Params = None, *, min_position: int = 0, request_id: str | None = None
    ) -> Result[F]:
        """Runs one statement, and returns an iterator over its rows.

        `params` has the values of `?` or `$1` in a list, or those of `:name` in a dict. A query waits until its
        materialized views include the event at `min_position`, or raises `ViewBehind`.

        Raises `InvalidSql`. The iterator raises `QueryFailed`, or `Unavailable` if the query's node fails.
        A query with EMIT CHANGES then continues on any node, without a gap or a repeated row.
        """
        return await Result(self, execution(statement, params, min_position, request_id))._opened()

    @direct
    async def sql_get(
        self, view: str, *key: Any, min_position: int = 0, stale: bool = False, page_token: bytes | None = None
    ) -> ViewRows:
        """The rows of a materialized view whose key begins with these values. `one()` is the row of a whole key.

        It waits until the view includes the event at `min_position`, such as the `last_position` of an append, or
        raises `ViewBehind`. More than 1,000 rows or 1 MiB raise `TooLarge`, unless there is a `page_token`: empty
        for the first page, and then the `next_page_token` of the previous one.
        """
        request = pb.sql.GetRowsRequest(view=view, min_position=min_position, stale=stale)
        return await lookup(self._core, request, key, page_token)

    def sql_script(self) -> Script[F]:
        """Begins a sequence of statements that share temporary sources and views."""
        return Script(self)

    @operation
    async def problems(self) -> ProblemList:
        """What needs attention, in the cluster and in the applications that the user may read. Needs no quorum."""
        request = pb.cluster.ListProblemsRequest()
        return ProblemList._of(await self._core.call(request, pb.cluster.ListProblemsResponse))

    @operation
    async def call(self, request: Message) -> Any:
        """Sends any request of `quorate.pb` with one response, with the client's retries and request ids."""
        return await self._core.call(copy.deepcopy(request), _response(request, is_stream=False))

    @operation
    async def stream(self, request: Message) -> Stream[F, Any]:
        """Sends any request of `quorate.pb` with a stream of responses. The stream is not resumed."""

        async def batches() -> AsyncGenerator[list[Message]]:
            async with self._core.stream(request, _response(request, is_stream=True), resumes=False) as responses:
                async for response, _ in responses:
                    yield [response]

        return await Stream(self, batches())._opened()

    @operation
    async def channel(self) -> tuple[grpc.Channel, tuple[tuple[str, str], ...]]:
        """A new channel to one node for the stubs of `quorate.generated`, and the metadata for its calls.

        It has TLS and keepalives, but no retries. The caller closes it.
        """
        node = await self._core.nodes.pick_within(self._core.timeout, to_leader=True)
        return open_channel(self._core.nodes.settings, node.address), node.metadata()

    def with_timeout(self, timeout: Seconds) -> Self:
        """The same client with another limit for its calls, in seconds. Closing one closes both."""
        if not 0 < seconds(timeout) < math.inf:
            raise ValueError("timeout must be positive, and at most 100 years")
        view = copy.copy(self)
        view._core = dataclasses.replace(self._core, timeout=seconds(timeout))
        return view

    def with_cluster_id(self, cluster_id: str) -> Self:
        """The same client for versions and positions that come from this cluster, such as stored ones.

        If it was restored since, a call with a number that the restore has lost raises `WrongIdentity`.
        `events.cluster_id()` returns the id. Closing one client closes both.
        """
        view = copy.copy(self)
        view._core = dataclasses.replace(self._core, history=History(cluster_id))
        return view

    def accept_restore(self) -> None:
        """Declares that the program keeps no version or position from before a restore any more.

        The client then accepts all numbers of the cluster that has responded last, also those that it has not read.
        """
        self._core.history.accept()

    @overload
    def close(self: BaseClient[Blocking]) -> None: ...
    @overload
    def close(self: BaseClient[Async]) -> Work[None]: ...
    def close(self) -> Any:
        """Releases locks and registrations, ends streams and calls with `ClientClosed`, and disconnects."""
        return self.__aexit__() if self._is_async else self.__exit__()

    def __enter__(self) -> Self:
        self._expect(is_async=False)
        return self

    def __exit__(self, *_: object) -> None:
        self._core.runner.close_and_wait()

    async def __aenter__(self) -> Self:
        self._expect(is_async=True)
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.shield(asyncio.wrap_future(self._core.runner.close()))


class Client(BaseClient[Blocking]):
    """The client whose methods block. `BaseClient` describes its arguments."""

    _AWAITS = False


def _ttl(ttl: Seconds) -> Any:
    # To the cluster, an instance with a TTL of 0 never expires.
    if seconds(ttl) < 1:
        raise ValueError(f"ttl must be at least 1 s, not {ttl}")
    return duration(ttl)


def _terms(ttl: Seconds, wait: Seconds | None, lock_delay: Seconds | None, owner: str | None) -> dict[str, Any]:
    return {
        "ttl": _ttl(ttl),
        "wait": None if wait is None or seconds(wait) == math.inf else duration(wait),
        "lock_delay": duration(lock_delay),
        "owner": process_name() if owner is None else owner,
    }


def _response(request: Message, *, is_stream: bool) -> type[Message]:
    method = method_of(request)[2]
    if method.server_streaming != is_stream:
        raise TypeError(f"use client.{'call' if is_stream else 'stream'} for {method.name}")
    return message_factory.GetMessageClass(method.output_type)
