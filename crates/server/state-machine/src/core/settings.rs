//! Settings of the state machine. They influence the result of entries, so only tests and the
//! simulator change them: every real node uses the defaults, which belong to a feature level.

use crate::core::{level::FEATURE_LEVEL, limits::RESULT_BYTES_MAX};
use quorate_proto::kv::v1::WriteLimits;
use quorate_types::{Duration, LogIndex};

const RETAINED_REVISIONS: u64 = 100_000;
const RETAINED_KEY_BYTES: u64 = 1 << 30;
const REMEMBERED_REQUESTS: u64 = 500_000;
const KEPT_DECISIONS: u64 = 500_000;
const DECISION_WINDOW: Duration = Duration::from_secs(3_600);
const HISTORY_WINDOW: Duration = Duration::from_secs(7 * 24 * 3_600);
const UNFINISHED_MAX: u32 = 10_000;
/// How many notices the cluster keeps, and each namespace. Tests reach both with few deletions.
pub(crate) const KEPT_MAX: u64 = if cfg!(test) { 5 } else { 100_000 };
const NAMESPACE_NOTICES_MAX: u64 = if cfg!(test) { 3 } else { 10_000 };
/// How many put streams the cluster remembers, and each namespace.
pub(crate) const STREAMS_MAX: u64 = 10_000;
const NAMESPACE_STREAMS_MAX: u64 = 1_000;
const USERS_MAX: usize = 1_000_000;
const NAMESPACE_USERS_MAX: usize = 10_000;
const NAMESPACE_USERS_GUARANTEED: usize = 500;
const HISTORY_BYTES_MIN: u64 = 64 << 20;
const LIMITS: Limits = Limits { keys: 20_000, bytes: 4 << 20, released: 512 };
/// The limits of a write of keys, until a command changes them.
pub(crate) const WRITE_LIMITS: WriteLimits =
    WriteLimits { keys: 1 << 20, bytes: 256 << 20, operations: 128 };

/// The settings of the state machine.
#[derive(Clone, Debug)]
pub struct MachineConfig {
    /// How many coordination revisions automatic compaction keeps; 0 disables it.
    pub retained_revisions: u64,
    /// The size at which the history of keys is compacted, in bytes, until a command sets another
    /// retention. With 0, `retained_revisions` applies to keys too.
    pub retained_key_bytes: u64,
    /// How much work one entry may do.
    pub limits: Limits,
    /// The result of a write of keys is an outline above this size, in bytes.
    pub outline_above: usize,
    /// Beyond so many requests with a UUID, the oldest blocks of them are forgotten early.
    pub remembered_requests: u64,
    /// How many finished decisions of transactions are kept at most, besides those of namespaces.
    pub kept_decisions: u64,
    /// How long a finished decision is kept, in log time.
    pub decision_window: Duration,
    /// How long the numbers of a session's dropped commits are kept at least, in log time, after
    /// the session has ended and the last one was added. They are kept twice as long at most.
    pub history_window: Duration,
    /// The most unfinished branches of one resource.
    pub unfinished_max: u32,
    /// How many of the latest notices are kept. A view's reads of notices assume the default.
    pub kept_notices: u64,
    /// How many put streams with one batch are remembered, and how many longer ones, besides those of
    /// namespaces.
    pub put_streams: u64,
    /// The most users of the cluster.
    pub users_max: usize,
    /// What each namespace may keep.
    pub shares: Shares,
    /// The highest feature level that the machine follows.
    pub supported_level: u32,
    /// Lowers the memory of the cache of rights, in bytes. It changes no result, so members may differ.
    pub rights_cache_bytes: usize,
    /// A bug that stops the machine.
    pub planted_panic: Option<PlantedPanic>,
}

impl Default for MachineConfig {
    fn default() -> Self {
        Self {
            retained_revisions: RETAINED_REVISIONS,
            retained_key_bytes: RETAINED_KEY_BYTES,
            limits: LIMITS,
            outline_above: RESULT_BYTES_MAX,
            remembered_requests: REMEMBERED_REQUESTS,
            kept_decisions: KEPT_DECISIONS,
            decision_window: DECISION_WINDOW,
            history_window: HISTORY_WINDOW,
            unfinished_max: UNFINISHED_MAX,
            kept_notices: KEPT_MAX,
            put_streams: STREAMS_MAX,
            users_max: USERS_MAX,
            shares: Shares::default(),
            supported_level: FEATURE_LEVEL,
            rights_cache_bytes: usize::MAX,
            planted_panic: None,
        }
    }
}

/// What each namespace may keep of the rows that the cluster limits (decision 57).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Finished decisions of transactions.
    pub decisions: u64,
    /// Unfinished branches, in all resources together.
    pub unfinished: u64,
    /// Erasures that are not done. All other callers together have as many.
    pub erasures_running: u64,
    /// Erasures, including those that are done. All other callers together have as many.
    pub erasures_kept: u64,
    /// Pairs of a Kafka producer and a partition.
    pub producers: u64,
    /// Notices that are no longer among the latest.
    pub notices: u64,
    /// Put streams with one batch, and longer ones.
    pub put_streams: u64,
    /// Users.
    pub users: usize,
    /// Users, once the cluster has half of its own limit, so that each namespace can have as many.
    pub users_guaranteed: usize,
    /// The bytes of audit events per day, if its quota of bytes is smaller.
    pub audit_bytes: u64,
    /// The bytes of replaced versions in each history, if its quota of bytes is smaller. Ordinary
    /// updates stay below half of that, so they compact no tenant's history.
    pub history_bytes: u64,
}

impl Default for Shares {
    fn default() -> Self {
        Self {
            decisions: 100_000,
            unfinished: 50_000,
            erasures_running: 256,
            erasures_kept: 1_000,
            producers: 100_000,
            notices: NAMESPACE_NOTICES_MAX,
            put_streams: NAMESPACE_STREAMS_MAX,
            users: NAMESPACE_USERS_MAX,
            users_guaranteed: NAMESPACE_USERS_GUARANTEED,
            audit_bytes: 1 << 20,
            history_bytes: HISTORY_BYTES_MIN,
        }
    }
}

/// Where the state machine panics on purpose, after it has changed rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlantedPanic {
    /// In a put of this key. The message quotes the key.
    Put(String),
    /// In a timer with this name, such as `lock-wait`.
    Timer(String),
    /// In the entry with this index, whatever it is.
    Entry(LogIndex),
    /// In the commit of a query whose output is refused.
    RefusedOutput,
}

impl PlantedPanic {
    /// How the message of such a panic begins.
    pub const MESSAGE: &str = "a planted panic";

    /// Reads `put:KEY`, `timer:NAME` or `entry:INDEX`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(':')? {
            ("put", key) => Some(Self::Put(key.to_owned())),
            ("timer", name) => Some(Self::Timer(name.to_owned())),
            ("entry", index) => Some(Self::Entry(LogIndex::new(index.parse().ok()?))),
            _ => None,
        }
    }
}

/// Limits for one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of keys that a command reads and changes; a key that is read and deleted
    /// counts twice. A write of keys may exceed it: later entries carry out its deletions.
    pub keys: u64,
    /// The maximum size of the keys and values that a command reads, in bytes.
    pub bytes: u64,
    /// The maximum number of locks, queue positions, instances and keys of ended sessions that one
    /// entry releases. Later entries release the rest.
    pub released: u64,
}

impl Default for Limits {
    fn default() -> Self {
        LIMITS
    }
}

impl Limits {
    /// No limits, for work that does not delay other nodes.
    pub(crate) const NONE: Self = Self { keys: u64::MAX, bytes: u64::MAX, released: u64::MAX };
}
