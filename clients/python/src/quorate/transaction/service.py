"""Atomic writes of keys and events, the registration of databases, and transactions in doubt."""

import re
import uuid
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, overload

from .. import pb
from .._flavor import Async, Blocking, Caller, Flavor, Stream, direct, operation
from .._runner import Work, log
from .._values import as_uuid
from ..errors import QuorateError, ResourceNotFound, WrongResource
from ..event import Event, Filter, RecordedEvent, _append
from ..kv import TxnResult, _entry
from ._coordinator import warn_without_resolver
from ._database import Database, Resource, unfit


@dataclass(frozen=True)
class WriteResult(TxnResult):
    """The result of a write, which is true if its conditions held. `events` is None unless events were appended."""

    events: pb.event.AppendResponse | None


class Transactions[F: Flavor](Caller[F]):
    """`client.transactions`. `Client.transaction` begins a two-phase commit."""

    @direct
    async def write(
        self,
        when: Iterable[pb.kv.Compare] = (),
        then: Iterable[pb.kv.RequestOp] = (),
        *,
        stream: str = "",
        events: Sequence[Event | RecordedEvent] = (),
        expected_version: int | Literal["exists"] | None = None,
        none_match: Iterable[Filter] = (),
        after: int = 0,
        request_id: str | None = None,
    ) -> WriteResult:
        """If all conditions hold, runs `then` and appends `events`: both or neither.

        The arguments and errors are those of `kv.txn` and `events.append`, but an event whose id exists
        raises `AlreadyExists`.
        """
        keys = pb.kv.TxnRequest(compare=when, success=then)
        append = _append(stream, events, expected_version, none_match, after)
        request = pb.transaction.WriteRequest(
            keys=keys if keys.ByteSize() else None,
            events=append if append.ByteSize() else None,
            request_id=as_uuid(request_id),
        )
        done = await self._core.call(request, pb.transaction.WriteResponse)
        entries = [_entry(kv) for op in done.keys.responses for kv in op.range.kvs]
        return WriteResult(
            done.succeeded, done.keys.revision, entries, done.events if done.HasField("events") else None
        )

    @overload
    def init(self: Transactions[Blocking], connection: object, name: str) -> Resource: ...
    @overload
    def init(self: Transactions[Async], connection: object, name: str) -> Work[Resource]: ...
    def init(self, connection: object, name: str) -> Any:
        """Sets a database up as the resource `name`, and registers it, as `quorate transactions init` does.

        Repeating it changes nothing. The connection must be outside a transaction. Raises `WrongResource` if
        the database has another name or cannot prepare transactions, or if the name is another database's.
        """
        return self._run(self._init(Database(connection, is_async=self._is_async), name))

    async def _init(self, database: Database, name: str) -> Resource:
        if not re.fullmatch(r"[A-Za-z0-9_./-]{1,128}", name):
            raise ValueError(f"the name {name!r} is not valid; use 1 to 128 letters, digits and `_.-/`")
        if not await database.stored():
            new = Resource(name, uuid.uuid4())
            # A name that is taken must not get into the database, unless a concurrent call has just put it there.
            try:
                await self._call(pb.transaction.ResolveRequest(resource=new.encoded()), pb.transaction.ResolveResponse)
            except ResourceNotFound:
                await database.store(new)
            except WrongResource:
                if not await database.stored():
                    raise
        resource = await database.resource()
        if resource.name != name:
            raise unfit(f"the database is the resource {resource.name!r}, not {name!r}; check the connection")
        request = pb.transaction.RegisterResourceRequest(resource=resource.encoded())
        await self._call(request, pb.transaction.RegisterResourceResponse)
        return resource

    @operation
    async def list(self, resource: str = "") -> Stream[F, pb.transaction.BranchInDoubt]:
        """The branches in doubt in one resource, or in all that the user may read. It reads them page by page.

        It logs a warning for each resource without a resolver, whose branches it may omit.
        """
        request = pb.transaction.ListRequest(resource=resource)
        pages = self._core.pages(request, pb.transaction.ListResponse, lambda page: page.branches)
        branches = await Stream(self, pages)._opened()
        try:
            async for statuses in self._resources(resource):
                for status in statuses:
                    if resource in ("", status.resource.name):
                        warn_without_resolver(status.resource.name, status.resolver)
        except QuorateError as error:
            # An overloaded node refuses that list before this one.
            log.warning("cannot check whether each resource has a resolver: %s", error)
        return branches

    @operation
    async def resources(self, prefix: str = "") -> Stream[F, pb.transaction.ResourceStatus]:
        """The registered databases that the user may read. `resolver` says whether a resolver looks at each."""
        return await Stream(self, self._resources(prefix))._opened()

    def _resources(self, prefix: str) -> AsyncGenerator[Sequence[pb.transaction.ResourceStatus]]:
        request = pb.transaction.ListResourcesRequest(prefix=prefix)
        return self._core.pages(request, pb.transaction.ListResourcesResponse, lambda page: page.resources)

    @direct
    async def describe(self, transaction_id: str) -> pb.transaction.Transaction:
        """A transaction's state and branches. Raises `TransactionNotFound` if the user may see nothing of it."""
        request = pb.transaction.DescribeRequest(transaction_id=transaction_id)
        return (await self._core.call(request, pb.transaction.DescribeResponse)).transaction

    @direct
    async def abort(self, transaction_id: str, reason: str = "", *, resource: str = "") -> pb.transaction.Transaction:
        """Aborts a transaction unless it is decided, and returns it. Check its state: it may be committed.

        For another user's transaction, name a `resource` on which the caller has `admin`, and that user `write`.
        """
        request = pb.transaction.AbortRequest(transaction_id=transaction_id, reason=reason, resource=resource)
        return (await self._core.call(request, pb.transaction.AbortResponse)).transaction
