"""Remembers from which cluster a client has its versions and positions.

A restored cluster has a new id, and assigns the lost numbers again. Each request with such a number names the
clusters that the number may come from, and the node refuses it unless it is older than the backup. A number comes
from a later cluster only if a response of that cluster has shown it. The rules are those of the Rust client
(crates/libs/client/src/client/history.rs).
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

KEY = "quorate-cluster-id"

# At least so many of the last streams, keys and documents are remembered, and at most twice as many.
_NAMES_MIN = 50_000
_CLUSTERS_MAX = 8
# Stands for clusters whose ids are lost or malformed. No node shares a number with it.
_UNKNOWN = "unknown"

# What a number counts, and whose counter it is.
Counter = tuple[str, str | bytes]
_POSITION: Counter = ("position", "")
# A reader continues after a cursor. A condition must still be the last number. A choice selects something.
Role = Literal["cursor", "condition", "choice"]
How = Literal["read", "listed", "written", "mentioned"]


def _events(stream: str) -> Counter:
    return ("stream", stream) if stream else _POSITION


def _kind(message: Any) -> str:
    return f"{message.DESCRIPTOR.full_name.split('.')[1]}.{message.DESCRIPTOR.name}"


def kept(request: Any) -> list[tuple[Counter, int, Role]]:
    """The numbers of a request that a restored cluster assigns again."""
    return [number for number in _kept(request) if number[1] > 0]


def _kept(request: Any) -> Iterator[tuple[Counter, int, Role]]:
    start = getattr(request, "from", 0)
    match _kind(request):
        case "kv.TxnRequest":
            for compare in request.compare:
                if not compare.range_end:
                    is_less = compare.operator == compare.OPERATOR_LESS
                    yield ("key", compare.key), compare.version - is_less, "condition"
            for op in (*request.success, *request.failure):
                if op.HasField("txn"):
                    yield from _kept(op.txn)
        case "transaction.WriteRequest" | "transaction.CommitRequest":
            yield from _kept(request.keys)
            yield from _kept(request.events)
        case "event.AppendRequest":
            for check in (request, *request.checks):
                yield ("stream", check.stream), check.expected_version, "condition"
            yield _POSITION, request.condition.after, "condition"
        case "event.ReadRequest":
            if request.backwards:
                yield _events(request.stream), start, "choice"
            else:
                yield _events(request.stream), start - 1, "cursor"
            yield _POSITION, request.last_position, "choice"
        # Every other cluster refuses a subscription that names its own.
        case "event.SubscribeRequest" if not request.cluster_id:
            yield _events(request.stream), start - 1, "cursor"
            yield _POSITION, request.last_position, "choice"
            yield ("notice", ""), request.from_deletion - 1, "cursor"
        case "event.TrimStreamRequest":
            yield ("stream", request.stream), request.before_version - 1, "choice"
            yield _POSITION, request.before_position - 1, "choice"
        case "event.DeleteStreamRequest":
            yield ("stream", request.stream), request.expected_version, "condition"
        case "event.RedactEventRequest":
            yield ("stream", request.stream), request.version, "choice"
        case "event.DescribeErasureRequest":
            yield ("erasure", ""), request.erasure_id, "choice"
        case "sql.ExecuteRequest" | "sql.GetRowsRequest":
            yield _POSITION, request.min_position, "choice"
        case "group.CreateRequest":
            yield _events(request.group.stream), start - 1, "choice"
        case "group.SeekRequest":
            yield ("group", request.group), start - 1, "choice"
        case "group.ListParkedRequest":
            yield _POSITION, request.after, "choice"
        case "group.SettleParkedRequest":
            yield _POSITION, max(request.positions, default=0), "choice"
        case "config.PublishRequest" | "config.RollbackRequest" | "config.DeleteRequest" | "config.GetRequest":
            yield ("document", request.name), getattr(request, "version", 0), "choice"
            yield ("document", request.name), getattr(request, "expected_version", 0), "condition"


def _shown(request: Any, response: Any) -> Iterator[tuple[Counter, int, How]]:
    """The numbers of a response that a caller may keep."""
    match _kind(response):
        case "kv.KeyValue":
            yield ("key", response.key), response.version, "listed"
        case "kv.PutResponse" if response.HasField("prev_kv"):
            yield ("key", response.prev_kv.key), response.prev_kv.version + 1, "written"
        case "event.AppendResponse":
            yield _POSITION, response.last_position, "written"
            for stream in (response, *response.streams):
                yield ("stream", stream.stream), stream.last_version, "written"
        case "event.RecordedEvent":
            is_read = _kind(request).startswith("event.")
            yield ("stream", response.stream), response.version, "read" if is_read else "listed"
            yield _POSITION, response.position, "read" if is_read and not request.stream else "mentioned"
        case "event.Stream":
            yield ("stream", response.name), response.version, "listed"
            yield _POSITION, response.last_position, "mentioned"
        case "event.Erasure":
            yield ("erasure", ""), response.erasure_id, "written"
        case "group.Progress":
            yield ("group", response.group.name), response.last, "listed"
        case "config.Document":
            yield ("document", response.name), response.version, "listed"
        case "config.PublishResponse" | "config.RollbackResponse":
            yield ("document", request.name), response.version, "written"
        case kind:
            for field, value in response.ListFields():
                inner = field.message_type
                if inner and inner.full_name.startswith("quorate.") and not inner.GetOptions().map_entry:
                    for message in [value] if hasattr(value, "DESCRIPTOR") else value:
                        yield from _shown(request, message)
            yield from _shown_beside(kind, request, response)


def _shown_beside(kind: str, request: Any, response: Any) -> Iterator[tuple[Counter, int, How]]:
    match kind:
        case "event.ReadResponse":
            yield _events(request.stream), response.through, "read"
        case "event.SubscribeResponse":
            yield _events(request.stream), response.version if request.stream else response.position, "read"
            yield _POSITION, response.position, "mentioned"
            yield ("notice", ""), response.next_deletion - 1, "read"
        case "event.ListStreamsResponse":
            yield _POSITION, response.last_position, "listed"
        case "group.ListParkedResponse":
            yield _POSITION, response.next_after, "mentioned"
        case "sql.GetRowsResponse" | "sql.Progress":
            yield _POSITION, response.position, "mentioned"
        case "transaction.Transaction":
            yield _POSITION, response.last_position, "written"


@dataclass(slots=True)
class _Seen:
    """The numbers of one counter that one cluster has shown."""

    cluster: str
    # The lowest and the highest of all, and of those that a reader has passed.
    all: tuple[float, int] = (math.inf, 0)
    read: tuple[float, int] = (math.inf, 0)
    listed: int = 0
    written: int = 0

    def add(self, value: int, how: How) -> None:
        self.all = (min(self.all[0], value), max(self.all[1], value))
        if how == "read":
            self.read = (min(self.read[0], value), max(self.read[1], value))
        elif how != "mentioned":
            setattr(self, how, value)

    def includes(self, value: int, role: Role) -> bool:
        if role == "cursor":
            # That this client has written or listed later events does not mean that it has read these.
            return self.read[0] <= value <= self.read[1] or value in (self.listed, self.written)
        return value <= self.all[1] and (role == "choice" or self.all[0] <= value)


class History:
    """What a client and its views know about the origin of their numbers. Only the client's loop changes it."""

    def __init__(self, cluster: str | None = None) -> None:
        # The clusters that a number may come from; the last one has responded last.
        self._clusters: list[str] = []
        if cluster is not None:
            is_legal = cluster and cluster.isascii() and cluster.isprintable()
            self._clusters = cluster.split(",") if is_legal else [_UNKNOWN]
        self._recent: dict[int, _Seen] = {}
        self._older: dict[int, _Seen] = {}

    @property
    def latest(self) -> str:
        return self._clusters[-1] if self._clusters else ""

    @property
    def ids(self) -> str:
        """All clusters that a number may come from, separated by commas."""
        return ",".join(self._clusters)

    def has_only(self, cluster: str) -> bool:
        """Whether a response of this cluster has nothing to record."""
        return self._clusters == [cluster]

    def accept(self) -> None:
        """From now on, all numbers come from the cluster that has responded last."""
        self._clusters, self._recent, self._older = self._clusters[-1:], {}, {}

    def origins(self, request: Any) -> str:
        """The clusters that the numbers of a request may come from; empty if there is nothing to check."""
        origins = set()
        for counter, value, role in kept(request):
            seen = self._recent.get(hash(counter)) or self._older.get(hash(counter))
            if not (seen and seen.includes(value, role)):
                return self.ids
            origins.add(seen.cluster)
        return ",".join(sorted(origins))

    def record(self, cluster: str, request: Any, response: Any = None) -> None:
        """Records a call that has succeeded, or waits for a view."""
        if not cluster:
            return
        if cluster != self.latest:
            self._clusters = [*(known for known in self._clusters if known != cluster), cluster]
            if len(self._clusters) > _CLUSTERS_MAX:
                self._clusters[:2] = [_UNKNOWN]
        if len(self._clusters) == 1:
            return
        for counter, value, role in kept(request):
            if role == "cursor":
                self._add(cluster, counter, value, "read")
        for counter, value, how in () if response is None else _shown(request, response):
            if value > 0:
                self._add(cluster, counter, value, how)

    def _add(self, cluster: str, counter: Counter, value: int, how: How) -> None:
        key = hash(counter)
        seen = self._recent.get(key) or self._older.get(key)
        if not seen or seen.cluster != cluster:
            seen = _Seen(cluster)
        seen.add(value, how)
        if len(self._recent) >= _NAMES_MIN:
            self._recent, self._older = {}, self._recent
        self._recent[key] = seen
