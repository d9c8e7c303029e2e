"""The client's side of two-phase commit.

It is written once, as coroutines that run in the caller's thread or task, because they use the caller's
connections. After Commit was sent, only the state ABORTED rolls a branch back.
"""

import asyncio
import enum
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Literal, Self, overload

from .. import pb
from .._flavor import Async, Blocking, Caller, Flavor, Handle
from .._runner import Work, finished, log
from .._values import Data
from ..errors import QuorateError, Refused, TransactionAborted, TransactionUnknown
from ..event import Event, Filter, RecordedEvent, _append
from ..kv import Op
from ..lock import Session
from ._branch import Branch, MysqlBranch, PostgresBranch
from ._coordinator import Committed, Coordinator, Owner
from ._database import Database, Resource

_BRANCHES_MAX = 16
_REASON_CHARACTERS_MAX = 250
# gRPC does not report when a request has left, so `Step.COMMIT_SENT` follows after this time.
_SEND_SECONDS = 0.001


class Step(enum.Enum):
    """The steps of a commit in their order, with the names that they have in Rust.

    The two steps of a branch occur once for each. `FINISHED` comes later, and in another thread.
    """

    BEGUN = "begun"
    PREPARING = "preparing"
    BRANCH_PREPARED = "branch-prepared"
    PREPARED = "prepared"
    COMMIT_SENT = "commit-sent"
    DECIDED = "decided"
    BRANCH_COMMITTED = "branch-committed"
    COMMITTED = "committed"
    FINISHED = "finished"


Observer = Callable[[Step, str], object]


class Transaction[F: Flavor](Caller[F]):
    """A two-phase commit, for one `with` block and one thread or task. See `Client.transaction`.

    `id` is its id. `decision` is set once the cluster's decision is known, and has the revision of its keys
    and the positions of its events. Keys and events are only collected, and written with the decision.
    """

    _owner: Owner

    def __init__(self, parent: Handle[F], coordinator: Coordinator, ttl: float, observer: Observer | None) -> None:
        super().__init__(parent)
        self.id = ""
        self.decision: pb.transaction.Transaction | None = None
        self._coordinator = coordinator
        self._ttl = ttl
        self._observer = observer
        self._state: Literal["new", "open", "ended"] = "new"
        self._request = pb.transaction.CommitRequest()
        self._branches: list[Branch] = []
        self._needs_decision = False

    @overload
    def postgres[C](self: Transaction[Blocking], connection: C) -> C: ...
    @overload
    def postgres[C](self: Transaction[Async], connection: C) -> Work[C]: ...
    def postgres(self, connection: Any) -> Any:
        """Begins a branch in a connection of psycopg, unless it has one, and returns the connection.

        The connection must be outside a transaction. If the block is interrupted or the outcome is unknown,
        it is closed. Raises `ResourceNotFound` or `WrongResource`, after which the transaction aborts.
        """
        return self._run(self._join(connection, PostgresBranch))

    @overload
    def mysql[C](self: Transaction[Blocking], connection: C) -> C: ...
    @overload
    def mysql[C](self: Transaction[Async], connection: C) -> Work[C]: ...
    def mysql(self, connection: Any) -> Any:
        """The same for a connection of PyMySQL or aiomysql, to MySQL or MariaDB."""
        return self._run(self._join(connection, MysqlBranch))

    def when(self, *conditions: pb.kv.Compare) -> None:
        """Aborts with the cause `COMPARISON_FAILED` unless these hold at the decision. See `If`."""
        self._expect_open()
        self._request.keys.compare.extend(conditions)

    def put(self, key: Data, value: Data, *, session: Session[Any] | None = None) -> None:
        """Writes a key. A transaction has at most 128 puts and deletions, and writes a key at most once."""
        self._expect_open()
        self._request.keys.success.append(Op.put(key, value, session=session))

    def delete(self, key: Data, *, prefix: bool = False) -> None:
        """Deletes a key, or all keys with this prefix."""
        self._expect_open()
        self._request.keys.success.append(Op.delete(key, prefix=prefix))

    def append(
        self,
        stream: str,
        *events: Event | RecordedEvent | Sequence[Event | RecordedEvent],
        expected_version: int | Literal["exists"] | None = None,
        none_match: Iterable[Filter] = (),
        after: int = 0,
    ) -> None:
        """Appends events, as `client.events.append` does. All calls together make one append.

        So `expected_version` is that before the transaction, and only one call has `none_match`.
        """
        self._expect_open()
        added, whole = _append(stream, events, expected_version, none_match, after), self._request.events
        if not self._request.HasField("events"):
            whole.CopyFrom(added)
            return
        if added.HasField("condition"):
            if whole.HasField("condition"):
                raise ValueError("only one append of a transaction may have none_match; list all filters there")
            whole.condition.CopyFrom(added.condition)
        if expected := added.WhichOneof("expected"):
            whole.checks.add(stream=added.stream, **{expected: getattr(added, expected)})
        for event in added.events:
            event.stream = event.stream or added.stream
        whole.events.extend(added.events)

    def __enter__(self) -> Self:
        self._expect(is_async=False)
        self._run(self._begin())
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._run(self._end(error))

    async def __aenter__(self) -> Self:
        self._expect(is_async=True)
        await self._begin()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await self._end(error)

    def _expect_open(self) -> None:
        if self._state != "open":
            raise RuntimeError("this transaction is not open; use it inside its `with` block")

    def _reach(self, step: Step) -> None:
        try:
            if self._observer:
                finished(self._observer(step, self.id))
        except Exception:
            # The caller would take the exception for a rollback.
            if list(Step).index(step) < list(Step).index(Step.COMMIT_SENT):
                raise
            log.exception("the observer of a transaction failed")

    async def _begin(self) -> None:
        if self._state != "new":
            raise RuntimeError("this Transaction was used already; get a new one from the client")
        self._state = "ended"
        self._owner, self.id = await self._wait(lambda: self._coordinator.begin(self._ttl))
        self._request.transaction_id, self._state = self.id, "open"
        self._reach(Step.BEGUN)

    async def _join[C](self, connection: C, kind: type[Branch]) -> C:
        self._expect_open()
        for branch in self._branches:
            if branch.database.connection is connection:
                if branch.state != "open":
                    raise RuntimeError("the branch in this connection has failed to begin, or is still beginning")
                return connection
        database = Database(connection, is_async=self._is_async, is_postgres=kind is PostgresBranch)
        if len(self._branches) == _BRANCHES_MAX:
            raise ValueError(f"a transaction has at most {_BRANCHES_MAX} branches")
        self._branches.append(branch := kind(database, self.id, len(self._branches)))
        try:
            branch.resource = await database.resource()
            resolver = pb.transaction.RESOLVER_STATE_UNSPECIFIED
            if branch.resource not in self._owner.checked:
                check = pb.transaction.ResolveRequest(resource=branch.resource.encoded())
                resolver = (await self._call(check, pb.transaction.ResolveResponse)).resolver
                self._owner.checked.add(branch.resource)
            self._coordinator.check_resolver(branch.resource, resolver)
            await branch.begin()
        except BaseException as error:
            branch.failure = error
            if not isinstance(error, Exception):
                branch.close()
            raise
        return connection

    async def _end(self, error: BaseException | None) -> None:
        try:
            self._state = "ended"
            if error is None:
                await self._commit()
            elif isinstance(error, Exception):
                await self._roll_back()
        finally:
            # Nothing here waits. A branch that is not ended by now was interrupted, or its outcome is unknown.
            if self._needs_decision:
                self._coordinator.abort_soon(self._owner, self.id)
            for branch in self._branches:
                branch.close()

    async def _each[T](self, action: Callable[[Branch], Awaitable[T]]) -> list[T]:
        """A blocking driver cannot be interrupted in another thread, so only asyncio runs these concurrently."""
        if not self._is_async or len(self._branches) < 2:
            return [await action(branch) for branch in self._branches]
        results: list[T] = []
        # It waits for all, also after a cancellation, so that no task still uses a connection.
        for result in await asyncio.gather(*map(action, self._branches), return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
        return results

    async def _commit(self) -> None:
        if aborted := self._refusal() or await self._prepare():
            await self._roll_back()
            raise aborted
        self._reach(Step.PREPARED)
        decision, failure = await self._decide()
        self._reach(Step.DECIDED)
        listed = {branch.number for branch in decision.branches}
        committed: list[tuple[Resource, int]] = []

        async def carry_out(branch: Branch) -> None:
            commits = decision.state == pb.transaction.STATE_COMMITTED and branch.number in listed
            if error := await branch.end(commits=commits):
                log.warning("a resolver completes transaction %s in %r: %s", self.id, branch.resource.name, error)
            elif commits:
                committed.append((branch.resource, branch.number))
                self._reach(Step.BRANCH_COMMITTED)

        await self._each(carry_out)
        if decision.state == pb.transaction.STATE_ABORTED:
            if isinstance(failure, Refused) and decision.cause == "REQUESTED":
                raise self._aborted(failure.reason or failure.code.name, str(failure), failure)
            raise self._aborted(decision.cause, decision.reason, failure)
        self._reach(Step.COMMITTED)
        if committed:
            notify = (lambda: self._reach(Step.FINISHED)) if self._observer else None
            self._coordinator.finish_soon(Committed(self.id, committed, notify))

    def _refusal(self) -> TransactionAborted | None:
        """Why it cannot commit, as far as that is known without a call."""
        for branch in self._branches:
            if branch.state != "open" or branch.has_failed():
                why = branch.failure or "its connection has failed, or has left the transaction"
                return self._aborted("BRANCH_FAILED", f"branch {branch.number} has failed: {why}", branch.failure)
        if not self._owner.held:
            return self._aborted("SESSION_ENDED", "its session has ended, or was not renewed in time")
        return None

    async def _prepare(self) -> TransactionAborted | None:
        failures: list[TransactionAborted] = []

        async def prepare(branch: Branch) -> None:
            if failures:
                return
            try:
                await branch.prepare()
            except Exception as error:
                why = f"the prepare in {branch.resource.name!r} has failed: {error}"
                failures.append(self._aborted("BRANCH_FAILED", why, error))
            else:
                self._reach(Step.BRANCH_PREPARED)

        self._reach(Step.PREPARING)
        self._needs_decision = True
        await self._each(prepare)
        return failures[0] if failures else None

    async def _roll_back(self) -> None:
        """Only before Commit is sent. After a prepare, a rollback that is not confirmed needs an Abort."""
        if not any(await self._each(lambda branch: branch.end(commits=False))):
            self._needs_decision = False

    async def _decide(self) -> tuple[pb.transaction.Transaction, QuorateError | None]:
        """The decision, and the error of Commit if Abort had to find it."""
        for branch in self._branches:
            self._request.branches.add(resource=branch.resource.encoded(), number=branch.number)
        failure = None
        try:
            decision = (await self._send_commit()).transaction
        except QuorateError as error:
            # A refusal is no decision, because a delayed copy of the request can still succeed.
            failure = error
            abort = pb.transaction.AbortRequest(transaction_id=self.id, reason=str(error)[:_REASON_CHARACTERS_MAX])
            abort.prepared = bool(self._branches)
            try:
                decision = (await self._call(abort, pb.transaction.AbortResponse)).transaction
            except QuorateError as second:
                raise self._unknown(str(second)) from error
        self._needs_decision = False
        if decision.state not in (pb.transaction.STATE_COMMITTED, pb.transaction.STATE_ABORTED):
            self._owner.retire(decision.reason)
            raise self._unknown(decision.reason)
        # After the second, all later numbers of the session may be aborted too.
        if decision.cause in ("SESSION_ENDED", "FORGOTTEN"):
            self._owner.retire(decision.reason)
        self.decision = decision
        return decision, failure

    async def _send_commit(self) -> pb.transaction.CommitResponse:
        if not self._observer:
            return await self._call(self._request, pb.transaction.CommitResponse)

        async def send() -> asyncio.Task[pb.transaction.CommitResponse]:
            call = self._core.runner.background(self._core.call(self._request, pb.transaction.CommitResponse))
            await asyncio.wait([call], timeout=_SEND_SECONDS)
            return call

        async def receive() -> pb.transaction.CommitResponse:
            return await call

        call = await self._wait(send)
        self._reach(Step.COMMIT_SENT)
        return await self._wait(receive)

    def _aborted(self, cause: str, why: str, source: BaseException | None = None) -> TransactionAborted:
        error = TransactionAborted(f"transaction {self.id} is aborted: {why}")
        error.transaction_id, error.cause, error.__cause__ = self.id, cause, source
        return error

    def _unknown(self, why: str) -> TransactionUnknown:
        error = TransactionUnknown(f"the outcome of transaction {self.id} is unknown: {why}", reason="OUTCOME_UNKNOWN")
        error.transaction_id = self.id
        return error
