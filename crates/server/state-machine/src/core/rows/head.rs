//! The position of the state in the log, and the row that stores it.
//!
//! The row is written with each batch. It also holds the internal counters, so that a command does
//! not have to write extra rows for them.

use bytes::Bytes;
use prost::Message as _;

use crate::core::{
    access::rights::AuthHead,
    duration,
    level::{FEATURE_LEVEL, FIRST_LEVEL, TEST_LEVEL, UPGRADE_STEPS, draft_of, too_old},
    rows::{
        effect::Keyspace,
        holds::RestoreHolds,
        tables::{Key, Table},
    },
};
use quorate_proto::{auth::v1::Mode, kv::v1::WriteLimits};
use quorate_raft::Membership;
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogIndex, LogTime, NodeId, Position, Revision, Term};

/// The position of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The last applied entry.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// The log time of that entry.
    pub time: LogTime,
    /// The newest coordination revision: that of locks, instances, documents, members and shards.
    /// For keys, use [`Head::kv_revision`].
    pub revision: Revision,
    /// Replaced versions at or below this coordination revision are discarded.
    pub compact_revision: Revision,
    /// The revisions of keys.
    pub kv: KvHead,
    /// The last event's position.
    pub position: Position,
    /// The number of the last notice of a deletion or redaction.
    pub notices: u64,
    /// The membership in force.
    pub membership: Membership,
    /// How far log time is ahead of the time of day after a repair (`clock.rs`).
    pub time_offset: Duration,
    /// The version and the mode of the permissions.
    pub auth: AuthHead,
}

/// One part of the keyspace for each revision counter.
pub(crate) const HISTORIES: [Keyspace; 2] = [Keyspace::Locks, Keyspace::User];

/// The revisions of keys, which have their own counter (decision 31).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KvHead {
    /// The newest revision.
    pub revision: Revision,
    /// Replaced versions at or below this revision are discarded.
    pub compact_revision: Revision,
    /// The revision of the oldest deletion that is not carried out yet; zero if there is none.
    pub deleting_from: Revision,
}

impl Head {
    /// The newest revision of users' keys.
    #[must_use]
    pub fn kv_revision(&self) -> Revision {
        self.revision_of(Keyspace::User)
    }

    /// The newest revision of the counter that a part of the keyspace uses.
    #[must_use]
    pub fn revision_of(&self, keyspace: Keyspace) -> Revision {
        if keyspace == Keyspace::User { self.kv.revision } else { self.revision }
    }

    /// The revision up to which the history of a part of the keyspace is compacted.
    #[must_use]
    pub fn compact_revision_of(&self, keyspace: Keyspace) -> Revision {
        if keyspace == Keyspace::User { self.kv.compact_revision } else { self.compact_revision }
    }

    pub(crate) fn set_revision(&mut self, keyspace: Keyspace, revision: Revision) {
        match keyspace {
            Keyspace::User => self.kv.revision = revision,
            _ => self.revision = revision,
        }
    }

    pub(crate) fn compact(&mut self, keyspace: Keyspace, revision: Revision) {
        match keyspace {
            Keyspace::User => self.kv.compact_revision = revision,
            _ => self.compact_revision = revision,
        }
    }
}

/// The progress of a sweep (`compaction.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Swept {
    /// All changes up to and including this revision were swept.
    pub(crate) revision: u64,
    /// How many changes of the next revision were also swept.
    pub(crate) changes: u32,
}

/// How much history of keys is kept (`kv/retention.rs`).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Retained {
    /// The number of the entry that set the retention.
    #[prost(uint64, tag = "1")]
    pub(crate) set_by: u64,
    /// The limit by count; 0 is none.
    #[prost(uint64, tag = "2")]
    pub(crate) revisions: u64,
    /// The limit by age, in milliseconds; 0 is none.
    #[prost(uint64, tag = "3")]
    pub(crate) age_ms: u64,
    /// The last revision whose compaction is scheduled.
    #[prost(uint64, tag = "4")]
    pub(crate) scheduled: u64,
    /// When the next one is scheduled, in milliseconds of log time; 0 if that timer is not set.
    #[prost(uint64, tag = "5")]
    pub(crate) due_ms: u64,
    /// The limit by size, in bytes; 0 is none.
    #[prost(uint64, tag = "6")]
    pub(crate) bytes: u64,
}

/// The newer half of a history of keys that is limited by size (`kv/retention.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewerHistory {
    /// The last revision of the older half.
    pub(crate) after: u64,
    /// The size of the changes since.
    pub(crate) bytes: u64,
}

/// How many rows of some kinds the state has, kept up to date so that metrics need no scan.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Counts {
    /// Keys of users.
    #[prost(uint64, tag = "1")]
    pub keys: u64,
    /// Sessions, including leases and those of the nodes.
    #[prost(uint64, tag = "2")]
    pub sessions: u64,
    /// Grants of locks, including those of elections.
    #[prost(uint64, tag = "3")]
    pub locks: u64,
}

impl Counts {
    /// Counts a row that was created (1) or deleted (-1). Nothing depends on the counts, so a wrong
    /// one must not stop the node.
    pub(crate) fn add_row(&mut self, keyspace: Keyspace, change: i64) {
        match keyspace {
            Keyspace::User => self.keys = self.keys.saturating_add_signed(change),
            Keyspace::Locks => self.locks = self.locks.saturating_add_signed(change),
            Keyspace::Instances | Keyspace::Configs | Keyspace::Members | Keyspace::Shards => {}
        }
    }
}

/// The decisions of transactions (`transaction/retention.rs`).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Decisions {
    /// The number of the oldest finished decision that is kept.
    #[prost(uint64, tag = "1")]
    pub(crate) first: u64,
    /// The number for the next finished decision.
    #[prost(uint64, tag = "2")]
    pub(crate) next: u64,
    /// Whether the timer for the oldest is set.
    #[prost(bool, tag = "3")]
    pub(crate) has_timer: bool,
    /// How many commits were ever stored.
    #[prost(uint64, tag = "4")]
    pub(crate) commits: u64,
    /// How many aborts were ever stored.
    #[prost(uint64, tag = "5")]
    pub(crate) aborts: u64,
}

/// Internal counters, replicated like everything else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    /// The feature level, which is the format of the state; 0 before the founding.
    pub(crate) format: u32,
    /// The sweep behind [`Head::compact_revision`].
    pub(crate) swept: Swept,
    /// The sweep behind [`KvHead::compact_revision`].
    pub(crate) kv_swept: Swept,
    /// The revision whose deletions that sweep has left, because a watch could start at it; 0 if
    /// there is none.
    pub(crate) left_revision: u64,
    /// How many changes of that revision were swept again.
    pub(crate) left_changes: u32,
    /// The retention of keys; `None` until a command sets it.
    pub(crate) retained: Option<Retained>,
    /// The changes of keys that the next compaction by size keeps.
    pub(crate) newer_history: NewerHistory,
    /// The limits of writes of keys; `None` until a command sets them.
    pub(crate) write_limits: Option<WriteLimits>,
    /// The number of the oldest block of requests that may exist.
    pub(crate) request_first: u64,
    /// The number for the next such block.
    pub(crate) request_next: u64,
    /// How many requests are remembered.
    pub(crate) request_count: u64,
    /// The total size of their outcomes, in bytes.
    pub(crate) request_bytes: u64,
    /// The latest time in a forgotten UUIDv7, in milliseconds since 1970.
    pub(crate) forgotten_ms: u64,
    /// Whether the state was restored from a backup and no entry was applied since (`restore.rs`).
    pub(crate) restored: bool,
    /// What a restore holds back.
    pub(crate) holds: RestoreHolds,
    /// How many ended sessions still have something bound to them.
    pub(crate) ended_sessions: u64,
    /// When the timer for pending work is due, in milliseconds of log time; 0 if it is not set.
    pub(crate) work_due_ms: u64,
    /// Added to an entry's index when an id is derived from it; above 0 after a restore.
    pub(crate) id_base: u64,
    /// The approximate disk space of the deletions of keys that are not swept yet (`deletions.rs`).
    pub(crate) deletion_bytes: u64,
    /// How many deleted consumer groups still have rows.
    pub(crate) deleted_groups: u64,
    /// How many consumer groups there are.
    pub(crate) groups: u64,
    /// The position up to which the current or last round counts their events; 0 if it left some.
    pub(crate) counted_position: u64,
    /// Whether the timer for such a round is set.
    pub(crate) counting: bool,
    /// How many prefixes of streams have limits.
    pub(crate) prefix_rules: u64,
    /// The last id of a user or credential.
    pub(crate) auth_id: u64,
    /// How many users there are.
    pub(crate) users: u64,
    /// How many roles there are.
    pub(crate) roles: u64,
    /// How many namespaces there are.
    pub(crate) namespaces: u64,
    /// How many namespaces still count their older data.
    pub(crate) counting_namespaces: u64,
    /// How many of the remembered requests are in the windows of namespaces.
    pub(crate) namespace_requests: u64,
    /// How many of these windows are not empty.
    pub(crate) request_windows: u64,
    /// How many requests were remembered while there were any, which selects the next window to
    /// expire.
    pub(crate) request_tick: u64,
    /// The window whose old requests were expired last.
    pub(crate) last_expired_window: u64,
    /// The numbers of keys, sessions and locks.
    pub(crate) counts: Counts,
    /// The decisions of transactions.
    pub(crate) decisions: Decisions,
}

/// The encoded row.
#[derive(Clone, PartialEq, prost::Message)]
struct HeadRow {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
    #[prost(uint64, tag = "4")]
    time_ms: u64,
    #[prost(uint64, tag = "5")]
    revision: u64,
    #[prost(uint64, tag = "6")]
    compact_revision: u64,
    #[prost(uint64, tag = "7")]
    position: u64,
    #[prost(uint64, repeated, tag = "8")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "9")]
    outgoing: Vec<u64>,
    #[prost(uint64, repeated, tag = "10")]
    learners: Vec<u64>,
    #[prost(uint64, tag = "11")]
    swept_revision: u64,
    #[prost(uint64, tag = "12")]
    request_first: u64,
    #[prost(uint64, tag = "13")]
    request_next: u64,
    #[prost(uint64, tag = "14")]
    request_count: u64,
    #[prost(uint64, tag = "15")]
    request_bytes: u64,
    #[prost(bool, tag = "16")]
    restored: bool,
    #[prost(uint64, tag = "17")]
    id_base: u64,
    #[prost(uint32, tag = "18")]
    swept_changes: u32,
    #[prost(uint64, tag = "19")]
    forgotten_ms: u64,
    #[prost(uint64, tag = "20")]
    time_offset_ms: u64,
    #[prost(uint64, tag = "21")]
    ended_sessions: u64,
    #[prost(uint64, tag = "22")]
    work_due_ms: u64,
    #[prost(uint64, tag = "23")]
    deletion_bytes: u64,
    #[prost(uint64, tag = "24")]
    deleted_groups: u64,
    #[prost(uint64, tag = "40")]
    groups: u64,
    #[prost(uint64, tag = "41")]
    counted_position: u64,
    #[prost(bool, tag = "42")]
    counting: bool,
    #[prost(uint64, tag = "45")]
    prefix_rules: u64,
    #[prost(uint64, tag = "46")]
    notices: u64,
    #[prost(uint64, tag = "26")]
    kv_revision: u64,
    #[prost(uint64, tag = "27")]
    kv_compact_revision: u64,
    #[prost(uint64, tag = "28")]
    kv_swept_revision: u64,
    #[prost(uint32, tag = "29")]
    kv_swept_changes: u32,
    #[prost(uint64, tag = "30")]
    left_revision: u64,
    #[prost(uint32, tag = "31")]
    left_changes: u32,
    #[prost(message, optional, tag = "32")]
    retained: Option<Retained>,
    #[prost(uint64, tag = "33")]
    deleting_from: u64,
    #[prost(message, optional, tag = "34")]
    write_limits: Option<WriteLimits>,
    #[prost(uint64, tag = "91")]
    newer_history_after: u64,
    #[prost(uint64, tag = "92")]
    newer_history_bytes: u64,
    #[prost(uint64, tag = "50")]
    auth_version: u64,
    #[prost(enumeration = "Mode", tag = "51")]
    auth_mode: i32,
    #[prost(uint64, tag = "52")]
    auth_id: u64,
    #[prost(uint64, tag = "53")]
    users: u64,
    #[prost(uint64, tag = "54")]
    roles: u64,
    #[prost(uint64, tag = "55")]
    namespaces: u64,
    #[prost(uint64, tag = "56")]
    counting_namespaces: u64,
    #[prost(uint64, tag = "57")]
    namespace_requests: u64,
    #[prost(uint64, tag = "58")]
    request_windows: u64,
    #[prost(uint64, tag = "59")]
    request_tick: u64,
    #[prost(uint64, tag = "60")]
    last_expired_window: u64,
    #[prost(message, required, tag = "80")]
    counts: Counts,
    #[prost(message, optional, tag = "81")]
    decisions: Option<Decisions>,
    #[prost(uint32, tag = "82")]
    draft: u32,
    #[prost(message, optional, tag = "90")]
    holds: Option<RestoreHolds>,
}

/// The row's key.
pub(crate) fn key() -> Bytes {
    Key::of(Table::Head).bytes()
}

/// Reads the row. A store without it is the state before the first entry.
pub(crate) fn load(reader: &dyn Reader) -> Result<(Head, Counters), StoreError> {
    reader.get(&key())?.map_or_else(|| Ok(Default::default()), |row| decode(&row))
}

/// Decodes the row's value.
pub(crate) fn decode(row: &[u8]) -> Result<(Head, Counters), StoreError> {
    let row = HeadRow::decode(row)
        .map_err(|error| StoreError::Corrupt(format!("the head row is malformed: {error}")))?;
    check_format(&row)?;
    let counters = counters_of(&row);
    Ok((head_of(row), counters))
}

/// Refuses a state whose feature level or draft this program does not apply.
fn check_format(row: &HeadRow) -> Result<(), StoreError> {
    if row.format > FEATURE_LEVEL && row.format != TEST_LEVEL {
        return Err(StoreError::TooNew(too_old(row.format, FEATURE_LEVEL)));
    }
    if (1..FIRST_LEVEL).contains(&row.format) {
        let message = format!("the state is of release 0.1 or 0.2: {UPGRADE_STEPS}");
        return Err(StoreError::TooNew(message));
    }
    if row.draft != draft_of(row.format) {
        return Err(StoreError::TooNew(format!(
            "the state has draft {} of feature level {}, from another development version of \
             Quorate: use the program that wrote it",
            row.draft, row.format
        )));
    }
    Ok(())
}

fn head_of(row: HeadRow) -> Head {
    let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId::new).collect();
    Head {
        auth: AuthHead { version: row.auth_version, mode: row.auth_mode() },
        index: LogIndex::new(row.index),
        term: Term::new(row.term),
        time: LogTime::from_millis(row.time_ms),
        revision: Revision::new(row.revision),
        compact_revision: Revision::new(row.compact_revision),
        kv: KvHead {
            revision: Revision::new(row.kv_revision),
            compact_revision: Revision::new(row.kv_compact_revision),
            deleting_from: Revision::new(row.deleting_from),
        },
        position: Position::new(row.position),
        notices: row.notices,
        membership: Membership {
            voters: nodes(row.voters),
            outgoing: nodes(row.outgoing),
            learners: nodes(row.learners),
        },
        time_offset: Duration::from_millis(row.time_offset_ms),
    }
}

fn counters_of(row: &HeadRow) -> Counters {
    Counters {
        format: row.format,
        swept: Swept { revision: row.swept_revision, changes: row.swept_changes },
        kv_swept: Swept { revision: row.kv_swept_revision, changes: row.kv_swept_changes },
        left_revision: row.left_revision,
        left_changes: row.left_changes,
        retained: row.retained,
        newer_history: NewerHistory {
            after: row.newer_history_after,
            bytes: row.newer_history_bytes,
        },
        write_limits: row.write_limits,
        request_first: row.request_first,
        request_next: row.request_next,
        request_count: row.request_count,
        request_bytes: row.request_bytes,
        forgotten_ms: row.forgotten_ms,
        restored: row.restored,
        holds: row.holds.unwrap_or_default(),
        ended_sessions: row.ended_sessions,
        work_due_ms: row.work_due_ms,
        id_base: row.id_base,
        deletion_bytes: row.deletion_bytes,
        deleted_groups: row.deleted_groups,
        groups: row.groups,
        counted_position: row.counted_position,
        counting: row.counting,
        prefix_rules: row.prefix_rules,
        auth_id: row.auth_id,
        users: row.users,
        roles: row.roles,
        namespaces: row.namespaces,
        counting_namespaces: row.counting_namespaces,
        namespace_requests: row.namespace_requests,
        request_windows: row.request_windows,
        request_tick: row.request_tick,
        last_expired_window: row.last_expired_window,
        counts: row.counts,
        decisions: row.decisions.unwrap_or_default(),
    }
}

/// Encodes the row's value.
pub(crate) fn encode(head: &Head, counters: &Counters) -> Bytes {
    let nodes =
        |ids: &std::collections::BTreeSet<NodeId>| ids.iter().map(|id| id.value()).collect();
    let row = HeadRow {
        format: counters.format,
        draft: draft_of(counters.format),
        index: head.index.value(),
        term: head.term.value(),
        time_ms: head.time.as_millis(),
        revision: head.revision.value(),
        compact_revision: head.compact_revision.value(),
        position: head.position.value(),
        notices: head.notices,
        voters: nodes(&head.membership.voters),
        outgoing: nodes(&head.membership.outgoing),
        learners: nodes(&head.membership.learners),
        swept_revision: counters.swept.revision,
        swept_changes: counters.swept.changes,
        kv_revision: head.kv.revision.value(),
        kv_compact_revision: head.kv.compact_revision.value(),
        kv_swept_revision: counters.kv_swept.revision,
        kv_swept_changes: counters.kv_swept.changes,
        left_revision: counters.left_revision,
        left_changes: counters.left_changes,
        retained: counters.retained,
        newer_history_after: counters.newer_history.after,
        newer_history_bytes: counters.newer_history.bytes,
        deleting_from: head.kv.deleting_from.value(),
        write_limits: counters.write_limits,
        request_first: counters.request_first,
        request_next: counters.request_next,
        request_count: counters.request_count,
        request_bytes: counters.request_bytes,
        forgotten_ms: counters.forgotten_ms,
        restored: counters.restored,
        holds: Some(counters.holds).filter(|holds| *holds != RestoreHolds::default()),
        ended_sessions: counters.ended_sessions,
        work_due_ms: counters.work_due_ms,
        id_base: counters.id_base,
        deletion_bytes: counters.deletion_bytes,
        deleted_groups: counters.deleted_groups,
        groups: counters.groups,
        counted_position: counters.counted_position,
        counting: counters.counting,
        prefix_rules: counters.prefix_rules,
        auth_version: head.auth.version,
        auth_mode: head.auth.mode.into(),
        auth_id: counters.auth_id,
        users: counters.users,
        roles: counters.roles,
        namespaces: counters.namespaces,
        counting_namespaces: counters.counting_namespaces,
        namespace_requests: counters.namespace_requests,
        request_windows: counters.request_windows,
        request_tick: counters.request_tick,
        last_expired_window: counters.last_expired_window,
        counts: counters.counts,
        decisions: Some(counters.decisions).filter(|decisions| *decisions != Decisions::default()),
        time_offset_ms: duration::millis(head.time_offset),
    };
    row.encode_to_vec().into()
}

#[cfg(test)]
mod tests;
