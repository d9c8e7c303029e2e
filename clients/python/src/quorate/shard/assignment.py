"""The shard of a key, and a set with its members and shards."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timezone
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

    @staticmethod
    def _of(message: pb.shard.ShardSet) -> "ShardSet":
        names = ("hand_over_timeout", "restart_grace", "critical_grace", "lock_delay")
        times = {name: seconds(getattr(message, name)) for name in names}
        return from_message(ShardSet, message, zones=tuple(message.zones), **times)


@dataclass(frozen=True)
class MemberStatus:
    """An instance that has joined a set, as in `pb.shard.Member`. `address` is `host:port`."""

    id: str
    address: str
    state: Literal["active", "standby", "draining", "critical", "absent"]
    zone: str
    weight: int
    session_id: int

    @staticmethod
    def _of(member: pb.shard.Member) -> "MemberStatus":
        return from_message(MemberStatus, member, id=member.instance_id, state=_state(member))


@dataclass(frozen=True)
class Shard:
    """A shard, as in `pb.shard.Shard`. `owner`, `next` and `pin` are ids of members, or empty."""

    number: int
    state: Literal["unowned", "owned", "preparing", "releasing"] = "unowned"
    owner: str = ""
    session_id: int = 0
    fencing_token: int = 0
    next: str = ""
    next_session_id: int = 0
    pin: str = ""
    state_time: datetime | None = None

    @staticmethod
    def _of(shard: pb.shard.Shard) -> "Shard":
        time = shard.state_time.ToDatetime(timezone.utc) if shard.HasField("state_time") else None
        return from_message(Shard, shard, state=_state(shard), state_time=time)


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
