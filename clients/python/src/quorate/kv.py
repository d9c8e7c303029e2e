"""Keys: reads, writes, transactions and watches. Keys and values are bytes; a `str` is encoded as UTF-8."""

import contextlib
import secrets
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from . import pb
from ._flavor import Flavor, Handle, Stream, direct, operation
from ._values import Data, Seconds, as_uuid, duration, encode
from .errors import OutcomeUnknown, QuorateError, Refused, Unavailable
from .lock import Fenced, Session

# The owner of a lease that serves as a TTL; the Rust client has the same.
_TTL_OWNER = "ttl of a key"


@dataclass(frozen=True)
class Entry:
    """A version of a key. `revision` is that of its last change; `version` counts its writes, from 1."""

    key: bytes
    value: bytes
    revision: int
    create_revision: int
    version: int


@dataclass(frozen=True)
class Change:
    """A change of a key. `value` is None for a deletion; `previous` is set only on request."""

    key: bytes
    value: bytes | None
    revision: int
    previous: Entry | None = None


@dataclass(frozen=True)
class TxnResult:
    """The result of a transaction, which is true if its conditions held.

    `entries` has what the `get` operations of the executed list have found.
    """

    succeeded: bool
    revision: int
    entries: Sequence[Entry]

    def __bool__(self) -> bool:
        return self.succeeded


def _entry(kv: pb.kv.KeyValue) -> Entry:
    return Entry(kv.key, kv.value, kv.mod_revision, kv.create_revision, kv.version)


def _range(key: Data, prefix: bool) -> dict[str, Any]:
    start = encode(key)
    if not prefix:
        return {"key": start}
    stem = start.rstrip(b"\xff")
    return {"key": start or b"\0", "range_end": stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"}


def _deletion(key: Data, prefix: bool) -> pb.kv.DeleteRangeRequest:
    if prefix and not key:
        raise ValueError("an empty prefix would delete all keys; to do that, send a raw DeleteRangeRequest")
    return pb.kv.DeleteRangeRequest(**_range(key, prefix))


class If:
    """The conditions of a transaction. A `pb.kv.Compare` expresses all others."""

    @staticmethod
    def value(key: Data, value: Data) -> pb.kv.Compare:
        """The key exists and has this value."""
        return pb.kv.Compare(key=encode(key), operator=pb.kv.Compare.OPERATOR_EQUAL, value=encode(value))

    @staticmethod
    def revision(key: Data, revision: int) -> pb.kv.Compare:
        """The key was last changed at this revision; with 0, it does not exist."""
        return pb.kv.Compare(key=encode(key), operator=pb.kv.Compare.OPERATOR_EQUAL, mod_revision=revision)

    @staticmethod
    def absent(key: Data) -> pb.kv.Compare:
        """The key does not exist."""
        return If.revision(key, 0)

    @staticmethod
    def exists(key: Data) -> pb.kv.Compare:
        """The key exists."""
        return pb.kv.Compare(key=encode(key), operator=pb.kv.Compare.OPERATOR_GREATER, version=0)

    @staticmethod
    def held(lock: Fenced) -> pb.kv.Compare:
        """The lock or leadership is still held."""
        return pb.kv.Compare(held_lock=lock.proof)


class Op:
    """The operations of a transaction."""

    @staticmethod
    def get(key: Data) -> pb.kv.RequestOp:
        """Reads a key."""
        return pb.kv.RequestOp(range=pb.kv.RangeRequest(key=encode(key)))

    @staticmethod
    def put(key: Data, value: Data, *, session: Session[Any] | None = None) -> pb.kv.RequestOp:
        """Writes a key."""
        put = pb.kv.PutRequest(key=encode(key), value=encode(value), session_id=session.id if session else 0)
        return pb.kv.RequestOp(put=put)

    @staticmethod
    def delete(key: Data, *, prefix: bool = False) -> pb.kv.RequestOp:
        """Deletes a key, or all keys with this prefix."""
        return pb.kv.RequestOp(delete_range=_deletion(key, prefix))


class Kv[F: Flavor](Handle[F]):
    """`client.kv`. Reads are linearizable.

    A write with `lock` raises `WrongFencingToken` unless that lock is still held. Writes with the same
    `request_id`, which may be any text but the empty one, take effect once within about 10 minutes.
    """

    @direct
    async def get(self, key: Data, *, revision: int = 0) -> bytes | None:
        """The key's value, now or at `revision`; None if it does not exist."""
        found = await self._find(key, revision)
        return found.value if found else None

    @direct
    async def entry(self, key: Data, *, revision: int = 0) -> Entry | None:
        """The same with the key's revisions."""
        return await self._find(key, revision)

    async def _find(self, key: Data, revision: int) -> Entry | None:
        found = await self._core.call(pb.kv.RangeRequest(key=encode(key), revision=revision), pb.kv.RangeResponse)
        return _entry(found.kvs[0]) if found.kvs else None

    @direct
    async def revision(self, key: Data = b"\0") -> int:
        """The newest revision of all keys. With permissions, pass a key that the user may read."""
        return await self._revision(key)

    async def _revision(self, key: Data) -> int:
        request = pb.kv.RangeRequest(key=encode(key), keys_only=True)
        return (await self._core.call(request, pb.kv.RangeResponse)).revision

    @operation
    async def scan(self, prefix: Data = "", *, revision: int = 0, keys_only: bool = False) -> Stream[F, Entry]:
        """All keys with this prefix in order, as they were at one revision. It reads them page by page."""
        request = pb.kv.RangeRequest(**_range(prefix, True), revision=revision, keys_only=keys_only)

        async def pages() -> AsyncGenerator[Iterable[Entry]]:
            while True:
                page = await self._core.call(request, pb.kv.RangeResponse)
                yield map(_entry, page.kvs)
                if not page.more:
                    return
                request.key, request.revision = page.next_key, request.revision or page.revision

        return await Stream(self, pages())._opened()

    @direct
    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Seconds | None = None,
        session: Session[Any] | None = None,
        lock: Fenced | None = None,
        request_id: str | None = None,
    ) -> int:
        """Writes a value of at most 1.5 MiB, and returns the revision of the write.

        The key is deleted after `ttl` seconds (at least 1), or when `session` ends. A later put replaces both.
        """
        request = Op.put(key, value, session=session).put
        request.MergeFrom(pb.kv.PutRequest(require_lock=lock.proof if lock else None, request_id=as_uuid(request_id)))
        if ttl is None:
            return (await self._core.call(request, pb.kv.PutResponse)).revision
        if session or request_id:
            raise ValueError("a put with a ttl takes no session or request_id")
        return await self._put_with_ttl(request, ttl)

    async def _put_with_ttl(self, request: pb.kv.PutRequest, ttl: Seconds) -> int:
        request.lease_id = secrets.randbits(63) or 1
        lease = pb.session.OpenSessionRequest(ttl=duration(ttl), owner=_TTL_OWNER, lease_id=request.lease_id)
        try:
            await self._core.call(lease, pb.session.OpenSessionResponse)
        except OutcomeUnknown as error:
            raise Unavailable(f"the key was not written, because its lease failed: {error}") from error
        runner, unused = self._core.runner, 0
        # A caller that may not read the key leaves the old lease to expire.
        with contextlib.suppress(Refused):
            old = await self._core.call(pb.kv.RangeRequest(key=request.key, keys_only=True), pb.kv.RangeResponse)
            unused = old.kvs[0].lease_id if old.kvs else 0
        try:
            revision = (await self._core.call(request, pb.kv.PutResponse)).revision
        except Refused, Unavailable:
            runner.soon(lambda: runner.finish(self._close_unused(request.lease_id)))
            raise
        except OutcomeUnknown as error:
            error.request_id = None  # A repetition has another lease, and so is another request.
            raise
        if unused:
            runner.soon(lambda: runner.finish(self._close_unused(unused)))
        return revision

    async def _close_unused(self, lease_id: int) -> None:
        """Closes the lease of a TTL unless it has a key, so that repeated writes do not collect leases."""
        with contextlib.suppress(QuorateError):
            found = await self._core.call(pb.session.DescribeRequest(lease_id=lease_id), pb.session.DescribeResponse)
            if found.session.owner == _TTL_OWNER and not found.session.key_count:
                request = pb.session.CloseSessionRequest(session_id=found.session.session_id)
                await self._core.call(request, pb.session.CloseSessionResponse)

    @direct
    async def delete(
        self,
        key: Data,
        *,
        prefix: bool = False,
        lock: Fenced | None = None,
        request_id: str | None = None,
    ) -> int:
        """Deletes a key, or atomically all keys with this prefix, and returns their number.

        Raises `TooLarge` and deletes nothing if they exceed `quorate kv limits`, a million by default.
        """
        request = pb.kv.DeleteRangeRequest(require_lock=lock.proof if lock else None, request_id=as_uuid(request_id))
        request.MergeFrom(_deletion(key, prefix))
        return (await self._core.call(request, pb.kv.DeleteRangeResponse)).deleted

    @direct
    async def txn(
        self,
        when: Iterable[pb.kv.Compare] = (),
        then: Iterable[pb.kv.RequestOp] = (),
        otherwise: Iterable[pb.kv.RequestOp] = (),
        *,
        request_id: str | None = None,
    ) -> TxnResult:
        """Atomically runs `then` if all conditions hold, and else `otherwise`. See `If` and `Op`.

        Each list has at most 128 operations, and writes a key at most once.
        """
        request = pb.kv.TxnRequest(compare=when, success=then, failure=otherwise, request_id=as_uuid(request_id))
        done = await self._core.call(request, pb.kv.TxnResponse)
        return TxnResult(done.succeeded, done.revision, [_entry(kv) for op in done.responses for kv in op.range.kvs])

    @operation
    async def watch(
        self, key: Data, *, prefix: bool = False, start: int = 0, previous: bool = False
    ) -> Stream[F, Change]:
        """Each change of a key, or of all keys with this prefix: after this call, or from revision `start`.

        It resumes after interruptions, and neither repeats nor omits a change. It raises `Compacted` if
        changes that it has not delivered are no longer kept.
        """
        request = pb.kv.WatchRequest(**_range(key, prefix), prev_kv=previous)
        request.start_revision = start or await self._revision(request.key) + 1

        async def batches() -> AsyncGenerator[Iterable[Change]]:
            # A stream resumes at whole revisions, so it repeats the delivered parts of a large one.
            delivered = repeated = 0
            async with self._core.stream(request, pb.kv.WatchResponse) as responses:
                async for response, is_first in responses:
                    repeated = delivered if is_first else repeated
                    events = response.events[repeated:]
                    repeated = max(repeated - len(response.events), 0)
                    if response.revision >= request.start_revision:
                        request.start_revision = response.revision + 1
                        delivered = repeated = 0
                    if response.fragment:
                        delivered += len(events)
                    yield map(_change, events)

        return await Stream(self, batches())._opened()


def _change(event: pb.kv.KvEvent) -> Change:
    value = event.kv.value if event.kind == pb.kv.KvEvent.KIND_PUT else None
    previous = _entry(event.prev_kv) if event.HasField("prev_kv") else None
    return Change(event.kv.key, value, event.kv.mod_revision, previous)
