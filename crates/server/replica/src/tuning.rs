//! Settings of a node, with defaults for a local network.

use quorate_types::Duration;

/// The settings of a node. Every member of a cluster should have the same timeouts.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// The interval between a leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// The shortest time without a heartbeat after which a follower campaigns.
    pub election_timeout_min: Duration,
    /// The longest election timeout.
    pub election_timeout_max: Duration,
    /// How many bytes of applied log are kept for followers that lag. The newest 4 MiB are in
    /// memory; the rest is on disk, and only while a member needs it.
    pub retained_log_bytes: u64,
    /// The most open calls on this node, without those that wait in the state machine; more are
    /// rejected as overload.
    pub calls_max: usize,
    /// The most calls of this node that wait in the state machine, as for a lock.
    pub waiters_max: usize,
    /// How long a call waits for a leader before it is rejected.
    pub leader_wait_timeout: Duration,
    /// How long a write to the log may wait before this node's disk counts as stalled.
    pub disk_stall_timeout: Duration,
    /// How long log time waits before it follows a jump of the clocks.
    pub clock_jump_delay: Duration,
    /// The cluster's feature level is not raised above this; 0 is no limit.
    pub feature_level_max: u32,
    /// For how long a restore grants no lock; `None` for its default.
    pub restore_lock_wait: Option<Duration>,
    /// The lowest number to which a restore raises revisions, fencing tokens and ids.
    pub restore_revision_min: u64,
    /// The size of one segment of the log on disk, in bytes.
    pub segment_bytes: u64,
    /// How many bytes must be free in the file system of the data directory. The cluster accepts
    /// commands that need space while a quorum has that much; 0 disables the check.
    pub min_free_disk: u64,
    /// New keys are rejected while the index of keys takes more bytes of memory; 0 is no limit.
    pub index_memory: u64,
    /// Lowers the memory of the state machine's cache of rights, in bytes.
    pub rights_cache_bytes: usize,
}

/// The most bytes of the retained log that are in memory.
const MEMORY_LOG_BYTES_MAX: u64 = 4 << 20;

/// The most bytes of log after which the state is made durable.
const PERSIST_BYTES_MAX: u64 = 6 << 20;

impl Tuning {
    pub(crate) fn persist_bytes(&self) -> u64 {
        (self.retained_log_bytes / 4).min(PERSIST_BYTES_MAX)
    }

    pub(crate) fn memory_log_bytes(&self) -> u64 {
        self.retained_log_bytes.min(MEMORY_LOG_BYTES_MAX)
    }
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(600),
            retained_log_bytes: 1 << 30,
            calls_max: 4_096,
            waiters_max: 16_384,
            leader_wait_timeout: Duration::from_secs(2),
            disk_stall_timeout: Duration::from_secs(2),
            clock_jump_delay: Duration::from_secs(3_600),
            feature_level_max: 0,
            restore_lock_wait: None,
            restore_revision_min: 0,
            segment_bytes: 16 << 20,
            min_free_disk: 256 << 20,
            index_memory: 4 << 30,
            rights_cache_bytes: usize::MAX,
        }
    }
}
