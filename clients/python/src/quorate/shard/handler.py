"""What an application does when it gets and loses shards."""

from dataclasses import dataclass

from .. import pb


@dataclass(frozen=True)
class ShardGrant:
    """The ownership of one shard. Pass it as `lock=` to a write, which then fails once the grant has ended.

    `fencing_token` is larger than those of all earlier owners of the shard.
    """

    set: str
    shard: int
    fencing_token: int

    @property
    def proof(self) -> pb.kv.HeldLock:
        """The lock's name and token, for `require_lock` of a raw request."""
        return pb.kv.HeldLock(name=f"shard/{self.set}/{self.shard}", fencing_token=self.fencing_token)


class ShardHandler:
    """Loads and flushes the shards of a `Member`. Override what you need; the defaults do nothing.

    A shard has one callback at a time, and none while a call is in it. Callbacks of different shards run
    concurrently: in threads for `quorate.Client`, and for `quorate.aio.Client` in the event loop that has
    started the member, where they may be `async def`. Exceptions are logged, and appear in `Member.failures`.
    No callback is interrupted, so give its own calls timeouts.
    """

    def prepare(self, shard: int) -> object:
        """Warms up a shard that another member still serves and changes. The move continues even if this fails.

        Shards without an owner are acquired without it.
        """

    def acquire(self, grant: ShardGrant) -> object:
        """Loads a shard, which is served once this returns. At most 64 run at once.

        After an exception it is called again, with pauses of 50 ms to 5 s, while the grant lasts. The cluster moves
        the shard to another member if this keeps failing, or exceeds the set's `load_timeout`. Each reader of the
        set sees the first 256 bytes of the exception.
        """

    def release(self, grant: ShardGrant) -> object:
        """Flushes a shard and drops its state. The next owner gets it once this returns. Retried like `acquire`."""

    def discard(self, shard: int) -> object:
        """Drops what is left of a shard, without flushing: its grant is lost, or its move was cancelled."""
