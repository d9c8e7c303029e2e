//! What an application does when it gets and loses shards.

use std::sync::Arc;

use quorate_balance::BoxError;
use quorate_proto::kv::v1::HeldLock;
use quorate_types::FencingToken;

use crate::protocol::lock_name;

/// Loads and flushes the shards of a [`Member`](crate::Member).
///
/// A shard has one callback at a time, and none while a [`ShardGuard`](crate::ShardGuard) of it
/// exists. Callbacks of different shards run concurrently. An error or a panic is logged, and
/// [`Member::error`](crate::Member::error) returns it.
pub trait Handler: Send + Sync + 'static {
    /// Warms up a shard that another member still serves and changes. The move continues even if
    /// this fails, and it is cancelled after the set's `hand_over_timeout`. Shards without an owner
    /// are acquired without it. Default: does nothing.
    fn prepare(&self, shard: u32) -> impl Future<Output = Result<(), BoxError>> + Send {
        let _ = shard;
        async { Ok(()) }
    }

    /// Loads a shard; it is served once this succeeds. After a failure it is called again, with
    /// pauses of 50 ms to 5 s, while the grant lasts. At most 64 run at once.
    ///
    /// The cluster moves the shard to another member if this keeps failing, or exceeds the set's
    /// `load_timeout`. Each reader of the set sees the first 256 bytes of the error.
    fn acquire(&self, grant: &Grant) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Flushes a shard and drops its state; the next owner gets it once this succeeds. After a
    /// failure it is called again, like [`Handler::acquire`].
    fn release(&self, grant: &Grant) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Drops what the other callbacks have left of a shard, without flushing: its grant is lost, or
    /// its move was cancelled.
    fn discard(&self, shard: u32) -> impl Future<Output = ()> + Send;
}

/// The ownership of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub(super) set: Arc<str>,
    pub(super) shard: u32,
    pub(super) token: FencingToken,
}

impl Grant {
    /// The shard's number.
    #[must_use]
    pub const fn shard(&self) -> u32 {
        self.shard
    }

    /// The token, which is larger than those of all earlier owners of the shard.
    #[must_use]
    pub const fn fencing_token(&self) -> FencingToken {
        self.token
    }

    /// The shard's lock as a condition for writes: with it in `require_lock`, the cluster rejects
    /// the write once the grant has ended.
    #[must_use]
    pub fn proof(&self) -> HeldLock {
        HeldLock { name: lock_name(&self.set, self.shard), fencing_token: self.token.value() }
    }
}
