//! Timers in log time. Each entry first handles those that are due at its time, then executes its
//! command (`machine.rs`). The log's time is the only clock (rule 30).

use crate::{core::rows::write_buffer::WriteBuffer, group, kv::compaction};
use quorate_types::Duration;

/// The end of a wait for a lock; the key is the queue position.
pub(crate) const WAIT: u8 = 1;
/// The age of a stream's oldest event; the key is the stream's name.
pub(crate) const AGE: u8 = 2;
/// The next sweep of removed events; there is no key.
pub(crate) const SWEEP: u8 = 3;
/// Leftover work: things bound to ended sessions, changes behind the compact revision, rows
/// of deleted groups, and the usage of new namespaces. There is no key.
pub(crate) const WORK: u8 = 4;

/// The end of a delivery or delay in a consumer group; the key is the group's name.
pub(crate) const GROUP: u8 = 5;
/// The end of a lock delay; the key is the grant's row.
pub(crate) const LOCK_DELAY: u8 = 6;
/// Waiters may be able to join the holders of a lock; the key is its name.
pub(crate) const ADMIT: u8 = 7;
/// Chunks of a persistent query to delete; the key is its id and the range of their numbers.
pub(crate) const QUERY_SWEEP: u8 = 8;
/// Consumer groups have new events to count; the key is the name of the group to continue with.
pub(crate) const GROUP_COUNT: u8 = 9;
/// A compaction for a namespace's history; the key is a part of the keyspace, and the namespace.
pub(crate) const HISTORY: u8 = 10;
/// The retention of keys by age; `kv/retention.rs` describes the key.
pub(crate) const RETENTION: u8 = 11;
/// The next step over the streams of a prefix whose limits have changed; the key is the prefix.
pub(crate) const PREFIX_PASS: u8 = 16;
/// The age of the oldest finished decision of a transaction; there is no key.
pub(crate) const DECISIONS: u8 = 17;
/// The next check of whether a session's dropped decisions still matter; the key is that of their row.
pub(crate) const DECISION_HISTORY: u8 = 18;
/// A pass over a shard set; the key is its name.
pub(crate) const SHARD_PASS: u8 = 19;
/// The end of a grace or of a step of a move in a shard set; the key is its name.
pub(crate) const SHARD_DEADLINE: u8 = 20;
/// The next step of a stream's compaction by key; the key is its name.
pub(crate) const KEY_COMPACTION: u8 = 30;
/// The next step of an erasure; the key is its id.
pub(crate) const ERASURE: u8 = 31;
/// The age of the producer that has been idle longest; there is no key.
pub(crate) const PRODUCERS: u8 = 32;
/// The age of an empty group of Kafka's clients; the key is its name.
pub(crate) const KAFKA_GROUP: u8 = 33;

/// The name of a kind, for operators.
pub(crate) const fn name(kind: u8) -> &'static str {
    match kind {
        WAIT => "lock-wait",
        AGE => "event-age",
        SWEEP => "event-sweep",
        WORK => "leftover-work",
        GROUP => "group-delivery",
        LOCK_DELAY => "lock-delay",
        ADMIT => "lock-admission",
        QUERY_SWEEP => "query-sweep",
        GROUP_COUNT => "group-count",
        HISTORY => "namespace-history",
        RETENTION => "key-retention",
        PREFIX_PASS => "prefix-pass",
        DECISIONS => "decision-age",
        DECISION_HISTORY => "decision-history",
        SHARD_PASS => "shard-pass",
        SHARD_DEADLINE => "shard-deadline",
        KEY_COMPACTION => "key-compaction",
        ERASURE => "erasure",
        PRODUCERS => "kafka-producers",
        KAFKA_GROUP => "kafka-group",
        _ => "of an unknown kind",
    }
}

/// The interval between entries that do leftover work, in log time.
pub(crate) const WORK_INTERVAL: Duration = Duration::from_millis(10);

/// Runs after each entry: while there is leftover work, a timer makes sure that another entry
/// comes.
pub(crate) fn keep_working(buffer: &mut WriteBuffer<'_>) {
    let left = buffer.counters.ended_sessions > 0
        || buffer.counters.counting_namespaces > 0
        || compaction::is_behind(buffer)
        || group::is_behind(buffer);
    if left && buffer.counters.work_due_ms == 0 {
        let due = buffer.now.after(WORK_INTERVAL);
        buffer.set_timer(due, WORK, &[]);
        buffer.counters.work_due_ms = due.as_millis();
    }
}
