//! Shards with one owner: a stateful service spreads its keys over its instances.
//!
//! Each instance is a [`Member`] of a set. Its [`Handler`] loads and flushes the shards that the
//! cluster assigns to it, and each of its calls begins with [`Member::enter`]. A [`Router`] sends a
//! call to the owner of its key. `docs/guides/shard.md` is an introduction.

mod follow;
mod member;
mod protocol;
mod router;

pub use member::{Error, Grant, Handler, Member, MemberBuilder, NotOwner, ShardGuard};
/// The member's decisions, for the simulator. Not part of the API.
#[doc(hidden)]
pub use protocol::{Admission, Callback, Machine, Report};
pub use protocol::{Assignment, NOT_OWNER, lock_name, shard_of};
pub use router::Router;

pub use quorate_balance::{BoxError, HashKey};
pub use quorate_client as client;
pub use quorate_proto::shard::v1::ShardSet;
