//! Timers in log time. Each entry first handles those that are due at its time, then executes its
//! command (`machine/timers.rs`). The log's time is the only clock (rule 30).

use quorate_types::Duration;

/// The interval between entries that do pending work, in log time.
pub(crate) const WORK_INTERVAL: Duration = Duration::from_millis(10);

macro_rules! timer_kinds {
    ($($(#[$doc:meta])* $kind:ident = $byte:literal, $name:literal;)*) => {
        /// What a timer is for. The numbers are stored, and order the timers of one deadline.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub(crate) enum TimerKind {
            $($(#[$doc])* $kind = $byte,)*
        }

        impl TimerKind {
            pub(crate) const fn from_byte(byte: u8) -> Option<Self> {
                match byte {
                    $($byte => Some(Self::$kind),)*
                    _ => None,
                }
            }

            /// The name that operators see.
            pub(crate) const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

timer_kinds! {
    /// The end of a wait for a lock; the key is the queue position.
    LockWait = 1, "lock-wait";
    /// The age of a stream's oldest event; the key is the stream's name.
    EventAge = 2, "event-age";
    /// The next sweep of removed events; there is no key.
    EventSweep = 3, "event-sweep";
    /// Pending work: objects bound to ended sessions, changes behind the compact revision, rows of
    /// deleted groups, and the usage of new namespaces. There is no key.
    LeftoverWork = 4, "leftover-work";
    /// The end of a delivery or delay in a consumer group; the key is the group's name.
    GroupDelivery = 5, "group-delivery";
    /// The end of a lock delay; the key is the grant's row.
    LockDelay = 6, "lock-delay";
    /// Waiters may be able to join the holders of a lock; the key is its name.
    LockAdmission = 7, "lock-admission";
    /// Chunks of a persistent query to delete; the key is its id and the range of their numbers.
    QuerySweep = 8, "query-sweep";
    /// Consumer groups have new events to count; the key is the name of the group to continue with.
    GroupCount = 9, "group-count";
    /// A compaction for a namespace's history; the key is a part of the keyspace, and the namespace.
    NamespaceHistory = 10, "namespace-history";
    /// The retention of keys by age; `kv/retention.rs` describes the key.
    KeyRetention = 11, "key-retention";
    /// The next step over the streams of a prefix whose limits have changed; the key is the prefix.
    PrefixPass = 16, "prefix-pass";
    /// The age of the oldest finished decision of a transaction; the key is its namespace, if any.
    DecisionAge = 17, "decision-age";
    /// The next check of whether a session's dropped decisions still matter; the key is that of their row.
    DecisionHistory = 18, "decision-history";
    /// A pass over a shard set; the key is its name.
    ShardPass = 19, "shard-pass";
    /// The end of a grace or of a step of a move in a shard set; the key is its name.
    ShardDeadline = 20, "shard-deadline";
    /// The next step of a stream's compaction by key; the key is its name.
    KeyCompaction = 30, "key-compaction";
    /// The next step of an erasure; the key is its id.
    Erasure = 31, "erasure";
    /// The age of the producer that has been idle longest; the key is its namespace, if any.
    KafkaProducers = 32, "kafka-producers";
    /// The age of an empty group of Kafka's clients; the key is its name.
    KafkaGroup = 33, "kafka-group";
    /// The end of the record of a service that has lost its last instance; the key is its name.
    LostService = 60, "lost-service";
    /// A purge that a namespace had to wait for; the key is its number.
    Purge = 50, "purge";
    /// A namespace has the bytes that a paused query waits for; the key is the namespace.
    QueryResume = 40, "query-resume";
    /// Rows of a materialized view to delete; the key is its id.
    ViewSweep = 41, "view-sweep";
    /// The next count of the wait for locks after a restore; there is no key.
    RestoreWait = 70, "restore-wait";
    /// The queues of locks to serve after that wait; the key is the name to continue with.
    RestoreQueues = 71, "restore-queues";
    /// Timers of age to put back after a restore has held them; there is no key.
    RestoreRetention = 72, "restore-retention";
}

impl TimerKind {
    /// Whether the timer deletes data because of its age. A restore holds such timers (decision 76).
    pub(crate) const fn deletes_by_age(self) -> bool {
        match self {
            Self::EventAge
            | Self::KeyCompaction
            | Self::KeyRetention
            | Self::DecisionAge
            | Self::DecisionHistory
            | Self::KafkaProducers
            | Self::KafkaGroup => true,
            // These delete what a command or a limit of size has removed already.
            Self::EventSweep
            | Self::LeftoverWork
            | Self::QuerySweep
            | Self::ViewSweep
            | Self::NamespaceHistory
            | Self::PrefixPass
            | Self::Erasure
            | Self::Purge
            // These delete no data. The record of a lost service is only an alarm.
            | Self::LockWait
            | Self::LockDelay
            | Self::LockAdmission
            | Self::GroupDelivery
            | Self::GroupCount
            | Self::ShardPass
            | Self::ShardDeadline
            | Self::LostService
            | Self::QueryResume
            | Self::RestoreWait
            | Self::RestoreQueues
            | Self::RestoreRetention => false,
        }
    }
}
