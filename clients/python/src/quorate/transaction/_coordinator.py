"""What the transactions of one client share: its sessions, the checked resources, and the calls in the background.

Unless a method says otherwise, it runs on the background thread.
"""

import asyncio
import contextlib
import functools
import itertools
import threading
import uuid
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from .. import pb
from .._flavor import Handle
from .._runner import in_thread, log
from .._values import duration, now, process_name
from ..errors import OutcomeUnknown, QuorateError, Unavailable
from ..lock import Session
from ._database import Resource

_FINISH_PAUSE_SECONDS = 0.02
_FINISH_BRANCHES_MAX = 1000
_QUEUED_TRANSACTIONS_MAX = 10_000
# As `ResolverState::OVERDUE_AFTER` in Rust. It is also how often a client asks.
_RESOLVER_OVERDUE_SECONDS = 60


def warn_without_resolver(name: str, resolver: int) -> None:
    if resolver in (pb.transaction.RESOLVER_STATE_NEVER, pb.transaction.RESOLVER_STATE_OVERDUE):
        log.warning(
            "resource %r has no resolver, so the branches of a crashed client keep their locks and are not listed; "
            "start one with `quorate transactions resolve --config databases.toml`",
            name,
        )


class Committed(NamedTuple):
    """The branches of a transaction that its own connections have committed, and what to call after Finish."""

    transaction_id: str
    branches: list[tuple[Resource, int]]
    notify: Callable[[], None] | None


class Owner(Session[Any]):
    """The session that transactions belong to."""

    _LABEL = "the session of transactions"

    def __init__(self, parent: Handle[Any], ttl: float, cluster: uuid.UUID) -> None:
        super().__init__(parent, pb.session.OpenSessionRequest(ttl=duration(ttl), owner=process_name()), None, False)
        self.checked: set[Resource] = set()
        self._thread = threading.main_thread()
        self._cluster = cluster
        self._numbers = itertools.count(1)

    def is_usable(self) -> bool:
        """Whether a transaction can begin. The session may outlive a restore, but the cluster's id does not."""
        return self.held and self._core.history.latest in ("", str(self._cluster))

    def draw_id(self) -> str:
        return f"{self._cluster.hex}-{self.id:x}-{next(self._numbers):x}"

    def retire(self, why: str) -> None:
        """Stops the renewals. It is not closed: after a restore, its id may belong to another client."""
        self._lose(why)
        self._core.runner.soon(lambda: self._core.runner.cleanups.discard(self._close))

    async def _close(self) -> None:
        # No user holds this session, so its end with the client is no loss to report.
        self._stop_claiming()
        await super()._close()


class Coordinator(Handle[Any]):
    def __init__(self, parent: Handle[Any]) -> None:
        super().__init__(parent)
        self._owners: dict[float, asyncio.Task[Owner]] = {}
        self._queued: deque[Committed] = deque()
        self._finishing: asyncio.Task[None] | None = None
        self._resolver_checks: dict[Resource, float] = {}

    def check_resolver(self, resource: Resource, known: int) -> None:
        """Warns once a minute of a resource without a resolver. Any thread may call it, and it never waits."""
        if now() < self._resolver_checks.get(resource, 0):
            return
        self._resolver_checks[resource] = now() + _RESOLVER_OVERDUE_SECONDS
        if known:
            warn_without_resolver(resource.name, known)
        else:
            self._core.runner.soon(lambda: self._core.runner.background(self._ask_for_resolver(resource)))

    async def _ask_for_resolver(self, resource: Resource) -> None:
        with contextlib.suppress(QuorateError):
            check = pb.transaction.ResolveRequest(resource=resource.encoded())
            state = (await self._core.call(check, pb.transaction.ResolveResponse)).resolver
            warn_without_resolver(resource.name, state)

    async def begin(self, ttl: float) -> tuple[Owner, str]:
        """A session, and a new transaction's id in it."""
        opening = self._owners.get(ttl)
        if opening and opening.done():
            if opening.cancelled() or opening.exception():
                opening = None
            elif not opening.result().is_usable():
                opening.result().retire("")
                opening = None
        # A task of its own, because several callers wait for it, and each may be cancelled.
        opening = self._owners[ttl] = opening or self._core.runner.background(self._open(ttl))
        owner = await asyncio.shield(opening)
        return owner, owner.draw_id()

    async def _open(self, ttl: float) -> Owner:
        # In the other order, a restore in between would give a valid id of another client's session.
        status = await self._core.call(pb.cluster.StatusRequest(local=True), pb.cluster.StatusResponse)
        if not status.cluster_id:
            raise Unavailable("the cluster is not created yet")
        owner = Owner(self, ttl, uuid.UUID(status.cluster_id))
        try:
            await owner._open()
        except QuorateError as error:
            self._core.runner.finish(owner._close())
            if isinstance(error, OutcomeUnknown):
                raise Unavailable(f"the transaction did not begin, because its session failed: {error}") from error
            raise
        return owner

    def abort_soon(self, owner: Owner, transaction_id: str) -> None:
        """Aborts a transaction unless it is decided: an open session must not keep a branch prepared."""

        async def abort() -> None:
            request = pb.transaction.AbortRequest(
                transaction_id=transaction_id, reason="its client gave up", prepared=True
            )
            try:
                await self._core.call(request, pb.transaction.AbortResponse)
            except QuorateError as error:
                owner.retire(f"only its end can abort transaction {transaction_id}: {error}")

        self._core.runner.soon(lambda: self._core.runner.finish(abort()))

    def finish_soon(self, committed: Committed) -> None:
        """Queues a transaction for the next Finish. Closing the client waits for the queue."""

        def queue() -> None:
            if len(self._queued) >= _QUEUED_TRANSACTIONS_MAX:
                log.warning("the queue is full, so a resolver finishes transaction %s", committed.transaction_id)
                return
            self._queued.append(committed)
            if not self._finishing or self._finishing.done():
                self._finishing = self._core.runner.finish(self._finish())

        self._core.runner.soon(queue)

    async def _finish(self) -> None:
        while self._queued:
            await asyncio.sleep(_FINISH_PAUSE_SECONDS)
            batch, count = [], 0
            by_resource: dict[Resource, list[pb.transaction.BranchId]] = {}
            while self._queued and count + len(self._queued[0].branches) <= _FINISH_BRANCHES_MAX:
                batch.append(report := self._queued.popleft())
                count += len(report.branches)
                for resource, number in report.branches:
                    branch = pb.transaction.BranchId(transaction_id=report.transaction_id, number=number)
                    by_resource.setdefault(resource, []).append(branch)
            # One call for each resource, so that the refusal of one does not affect the others.
            if not all(await asyncio.gather(*itertools.starmap(self._finish_in, by_resource.items()))):
                # While the cluster is down, each further batch would delay the client's close by a timeout.
                if self._core.runner.is_closed:
                    self._queued.clear()
            elif observers := [report.notify for report in batch if report.notify]:
                await in_thread(functools.partial(_call_all, observers))

    async def _finish_in(self, resource: Resource, branches: list[pb.transaction.BranchId]) -> bool:
        finished = pb.transaction.FinishedBranches(resource=resource.encoded(), branches=branches)
        try:
            await self._core.call(pb.transaction.FinishRequest(resources=[finished]), pb.transaction.FinishResponse)
        except QuorateError as error:
            log.warning("Finish failed, so a resolver finishes the branches in %r: %s", resource.name, error)
            return False
        return True


def _call_all(observers: list[Callable[[], None]]) -> None:
    for notify in observers:
        try:
            notify()
        except BaseException:
            log.exception("the observer of a transaction failed")
