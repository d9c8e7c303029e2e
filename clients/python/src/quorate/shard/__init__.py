"""Shards with one owner: sets, their members, and the routing of calls to them.

Members and routers behave like those of the Rust crate `quorate-shard`, and can be mixed with them.
"""

from .assignment import Assignment, LoadFailure, MemberStatus, Shard, ShardSet, shard_of
from .handler import ShardGrant, ShardHandler
from .member import Member, ShardGuard
from .router import Router
from .service import Shards

__all__ = [
    "Assignment",
    "LoadFailure",
    "Member",
    "MemberStatus",
    "Router",
    "Shard",
    "ShardGrant",
    "ShardGuard",
    "ShardHandler",
    "ShardSet",
    "Shards",
    "shard_of",
]
