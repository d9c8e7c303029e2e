"""`client.shards`: defines sets, reads and changes their assignment, and creates members and routers."""

import builtins
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

import grpc

from .. import pb
from .._flavor import Flavor, Handle, Stream, direct, operation
from .._values import Seconds, duration, positive, process_name
from ..discovery import Probe
from ._view import View
from .assignment import Assignment, MemberStatus, Shard, ShardSet
from .handler import ShardHandler
from .member import Member
from .router import Options, Router


class Shards[F: Flavor](Handle[F]):
    """`client.shards`. All calls but `define` and `list` raise `ShardSetNotFound` for an unknown set."""

    @direct
    async def define(
        self,
        name: str,
        service: str,
        shard_count: int,
        *,
        moves_max: int = 8,
        hand_over_timeout: Seconds = 30,
        restart_grace: Seconds = 10,
        critical_grace: Seconds = 30,
        lock_delay: Seconds = 0,
        zones: Sequence[str] = (),
        load_timeout: Seconds | None = None,
        load_backoff: Seconds | None = None,
        if_not_exists: bool = False,
    ) -> ShardSet:
        """Creates a set, or replaces all its settings. Raises `ShardSetExists` for another service or count.

        Args:
            name: 1 to 256 bytes.
            service: The service whose instances may join.
            shard_count: 1 to 4,096.
            moves_max: The most moves at once; 1 to 256.
            hand_over_timeout: The limit for warming a shard up, and that for releasing it; 1 s to 1 h.
            restart_grace: How long shards wait, unserved, for a member to return; at most 1 h.
            critical_grace: How long a critical member keeps its shards; at most 1 h.
            lock_delay: How long a shard has no owner after its lock has expired or was broken; at most 60 s.
            zones: Members in these zones get all shards while one of them can take shards.
            load_timeout: A load fails if its member completes none for this long; 1 s to 24 h, default 60 s.
            load_backoff: The first exclusion of a member that cannot load shards; 1 s to 1 h, default 30 s.
            if_not_exists: Leaves the settings of an existing set unchanged.
        """
        if isinstance(zones, str):
            raise TypeError(f"zones is a list of names; write [{zones!r}]")
        settings = pb.shard.ShardSet(
            name=name,
            service=service,
            shard_count=shard_count,
            moves_max=positive("moves_max", moves_max),
            hand_over_timeout=duration(hand_over_timeout),
            restart_grace=duration(restart_grace),
            critical_grace=duration(critical_grace),
            lock_delay=duration(lock_delay),
            zones=zones,
            load_timeout=duration(load_timeout),
            load_backoff=duration(load_backoff),
        )
        request = pb.shard.DefineRequest(set=settings, if_not_exists=if_not_exists)
        return ShardSet._of((await self._core.call(request, pb.shard.DefineResponse)).set)

    def member(
        self,
        name: str,
        address: str,
        handler: ShardHandler,
        *,
        instance_id: str = "",
        ttl: Seconds = 10,
        zone: str = "",
        weight: int = 1,
        probe: Probe | None = None,
    ) -> Member[F]:
        """A member of the set for a `with` block. Entering registers its instance and joins; the shards follow.

        Args:
            name: The set.
            address: Where its server listens: `host:port`.
            handler: Loads and flushes its shards.
            instance_id: A member keeps its shards over a restart only with the same id.
            ttl: It loses its shards this many seconds after its last renewal; 1 s to 24 h.
            zone: The instance's zone.
            weight: Determines its share; 1 to 65,535.
            probe: The nodes check the instance, and it gets its share once that passes.
        """
        instance = pb.discovery.RegisterRequest(
            address=address,
            instance_id=instance_id,
            zone=zone,
            weight=positive("weight", weight),
            probe=probe._encoded() if probe else None,
        )
        session = pb.session.OpenSessionRequest(ttl=duration(ttl), owner=process_name())
        return Member(self, name, handler, instance, session)

    def router(
        self, name: str, *, credentials: grpc.ChannelCredentials | None = None, options: Options = ()
    ) -> Router[F]:
        """A router to the members of the set, for a `with` block.

        `credentials` and `options` are those of its gRPC channels; by default they are in plaintext.
        """
        return Router(self, name, credentials, options)

    @direct
    async def describe(self, name: str) -> Assignment:
        """A set with its members and all its shards."""
        request = pb.shard.DescribeRequest(name=name)
        first = page = await self._core.call(request, pb.shard.DescribeResponse)
        shards = [*page.shards]
        while page.shards and len(shards) < first.set.shard_count:
            request.first_shard = len(shards)
            page = await self._core.call(request, pb.shard.DescribeResponse)
            shards += page.shards
        members = {member.instance_id: MemberStatus._of(member) for member in first.members}
        return Assignment(ShardSet._of(first.set), members, tuple(map(Shard._of, shards)))

    @operation
    async def watch(self, name: str) -> Stream[F, Assignment]:
        """The assignment, and all of it again after each change. It resumes after interruptions.

        The iterator raises `ShardSetNotFound` once the set is deleted.
        """

        async def batches() -> AsyncGenerator[builtins.list[Assignment]]:
            view, last = View(self._core, name), None
            async with aclosing(view.updates(self._core)) as updates:
                async for _ in updates:
                    if (assignment := view.assignment()) != last:
                        last = assignment
                        yield [assignment]

        return await Stream(self, batches())._opened()

    @operation
    async def list(self, prefix: str = "") -> builtins.list[ShardSet]:
        """The sets whose names have this prefix, ordered by name."""
        pages = self._core.pages(pb.shard.ListRequest(prefix=prefix), pb.shard.ListResponse, lambda page: page.sets)
        return [ShardSet._of(settings) async for page in pages for settings in page]

    @direct
    async def pin(self, name: str, shard: int, instance_id: str | None) -> None:
        """Moves a shard to a member and keeps it there, outside of that member's share. None removes the pin."""
        request = pb.shard.PinRequest(name=name, shard=shard, instance_id=instance_id or "")
        await self._core.call(request, pb.shard.PinResponse)

    @direct
    async def delete(self, name: str) -> None:
        """Deletes a set. Raises `ShardSetInUse` while a member is present or a shard is held."""
        await self._core.call(pb.shard.DeleteRequest(name=name), pb.shard.DeleteResponse)
