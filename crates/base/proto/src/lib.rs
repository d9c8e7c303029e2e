//! Quorate's protocol: the generated messages and stubs with one module per area, as in `proto/`,
//! and the refusals, statuses and metadata that accompany them.

pub mod batching;
mod codec;
#[cfg(test)]
mod compatibility_tests;
#[doc(hidden)]
pub mod deep;
#[doc(hidden)]
pub mod erased;
mod grant;
#[doc(hidden)]
pub mod kept;
#[cfg(test)]
mod levels_tests;
mod outcome;
mod partition;
mod probe;
mod problem;
mod resolver;
pub mod status;
mod trace_parent;
mod txn;
mod unary;

pub use codec::Codec;
pub use kept::CLUSTER_ID_KEY;
pub use outcome::refusal;
pub use partition::{
    KAFKA_ADDRESS_KEY, RECORD_TYPE, TYPE_HEADER, is_legal_topic, partition_stream, split_partition,
};
pub use trace_parent::{MalformedTraceParent, TRACEPARENT, TraceParent};
pub use unary::{Effect, Method, Unary};

/// The metadata key of the leader's client address, `host:port`, in responses. Absent if the
/// responding node knows no leader.
pub const LEADER_KEY: &str = "quorate-leader";

/// The metadata key of a refusal's reason, such as `LOCK_HELD`, for clients that cannot decode the details
/// of a status.
pub const REASON_KEY: &str = "quorate-reason";

/// The metadata key that keeps a request out of the samples of `ClusterService.Observe`. It is still
/// counted.
pub const UNSAMPLED_KEY: &str = "quorate-unsampled";

/// The metadata key that marks a `SaveSnapshot` as an archive's base, which an erasure ends instead of
/// waiting for it.
pub const BASE_KEY: &str = "quorate-base";

/// The metadata key that limits how long a SELECT waits for its materialized views, in milliseconds.
/// A deadline would also end its result.
pub const VIEW_WAIT_KEY: &str = "quorate-view-wait-ms";

/// The TTL of locks and sessions if a request has none.
pub const TTL_DEFAULT: core::time::Duration = core::time::Duration::from_secs(30);

/// The maximum number of puts per message of a put stream.
pub const MESSAGE_PUTS_MAX: usize = 10_000;

/// The service under which the nodes of a cluster register themselves. Clients cannot change it.
pub const NODE_SERVICE: &str = "quorate";

/// The stream of audit events. Only the state machine appends to it.
pub const AUDIT_STREAM: &str = "$audit";

/// What precedes an election's name in the name of its lock.
pub const ELECTION_PREFIX: &str = "election/";

/// The name of the lock that an election's leader holds.
#[must_use]
pub fn election_lock(election: &str) -> String {
    format!("{ELECTION_PREFIX}{election}")
}

/// What precedes a shard set's name in the names of its locks.
pub const SHARD_PREFIX: &str = "shard/";

/// What precedes the common name of a client certificate in the identities of a user.
pub const COMMON_NAME_PREFIX: &str = "CN=";

/// The name of the lock that a shard's owner holds.
#[must_use]
pub fn shard_lock(set: &str, shard: u32) -> String {
    format!("{SHARD_PREFIX}{set}/{shard}")
}

macro_rules! area {
    ($area:ident) => {
        #[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
        pub mod $area {
            #[doc = concat!("Version 1 of the `", stringify!($area), "` area.")]
            pub mod v1 {
                include!(concat!("../generated/quorate.", stringify!($area), ".v1.rs"));
            }
        }
    };
}

area!(auth);
area!(batch);
area!(cluster);
area!(command);
area!(config);
area!(discovery);
area!(election);
area!(event);
area!(group);
area!(kafka);
area!(kv);
area!(lab);
area!(lock);
area!(raft);
area!(saga);
area!(session);
area!(shard);
area!(sql);
area!(transaction);

/// All encoded descriptors, for reflection and for the canonical JSON form.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");
