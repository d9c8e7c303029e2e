"""The shard of a key, and a set with its members and shards."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Literal

import xxhash

from .. import pb
from .._values import Data, encode, from_message, seconds


def shard_of(key: Data, shard_count: int) -> int:
    """The shard of a key: its XXH3 hash of 64 bits with seed 0, modulo the number of shards."""
    return xxhash.xxh3_64_intdigest(encode(key)) % shard_count


@dataclass(frozen=True)
class ShardSet:
    """A set's settings, as in `pb.shard.ShardSet`. Times are in seconds."""

    name: str
    service: str
    shard_count: int
    moves_max: int
    hand_over_timeout: float
    restart_grace: float
    critical_grace: float
    lock_delay: float
    zones: tuple[str, ...]
    load_timeout: float = 60
    load_backoff: float = 30

    @staticmethod
    def _of(message: pb.shard.ShardSet) -> ShardSet:
        names = ("hand_over_timeout", "restart_grace", "critical_grace", "lock_delay")
        times = {name: seconds(getattr(message, name)) for name in names}
        times["load_timeout"] = seconds(message.load_timeout) or ShardSet.load_timeout
        times["load_backoff"] = seconds(message.load_backoff) or ShardSet.load_backoff
        return from_message(ShardSet, message, zones=tuple(message.zones), **times)


@dataclass(frozen=True)
class LoadFailure:
    """The last of a series of failed loads, as in `pb.shard.LoadFailure`."""

    shard: int
    instance_id: str
    error: str
    count: int
    first_time: datetime

    @staticmethod
    def _in(parent: pb.shard.Member | pb.shard.Shard) -> LoadFailure | None:
        if not parent.HasField("failure"):
            return None
        return from_message(LoadFailure, parent.failure, first_time=parent.failure.first_time.ToDatetime(UTC))


@dataclass(frozen=True)
class MemberStatus:
    """An instance that has joined a set, as in `pb.shard.Member`. `address` is `host:port`.

    It has a `failure` if others can load a shard that it could not, and then gets none before `excluded_until`.
    """

    id: str
    address: str
    state: Literal["active", "standby", "draining", "critical", "absent"]
    zone: str
    weight: int
    session_id: int
    failure: LoadFailure | None = None
    excluded_until: datetime | None = None

    @staticmethod
    def _of(member: pb.shard.Member) -> MemberStatus:
        until = member.excluded_until.ToDatetime(UTC) if member.HasField("excluded_until") else None
        failure, state = LoadFailure._in(member), _state(member)
        return from_message(
            MemberStatus, member, id=member.instance_id, state=state, failure=failure, excluded_until=until
        )


@dataclass(frozen=True)
class Shard:
    """A shard, as in `pb.shard.Shard`. `owner`, `next` and `pin` are ids of members, or empty.

    `load` is "unspecified" without an owner, or with one that reports nothing.
    """

    number: int
    state: Literal["unowned", "owned", "preparing", "releasing"] = "unowned"
    owner: str = ""
    session_id: int = 0
    fencing_token: int = 0
    next: str = ""
    next_session_id: int = 0
    pin: str = ""
    state_time: datetime | None = None
    load: Literal["unspecified", "loading", "loaded", "failed"] = "unspecified"
    failure: LoadFailure | None = None

    @staticmethod
    def _of(shard: pb.shard.Shard) -> Shard:
        time = shard.state_time.ToDatetime(UTC) if shard.HasField("state_time") else None
        load = pb.shard.Shard.Load.Name(shard.load).removeprefix("LOAD_").lower()
        failure = LoadFailure._in(shard)
        return from_message(Shard, shard, state=_state(shard), state_time=time, load=load, failure=failure)


def _state(message: pb.shard.Member | pb.shard.Shard) -> Any:
    names: Any = message.State
    return names.Name(message.state).removeprefix("STATE_").lower()


@dataclass(frozen=True)
class Assignment:
    """A set with its members by id, and all its shards by number."""

    set: ShardSet
    members: Mapping[str, MemberStatus]
    shards: Sequence[Shard]

    def locate(self, key: Data) -> Shard:
        """The shard of a key."""
        return self.shards[shard_of(key, self.set.shard_count)]
