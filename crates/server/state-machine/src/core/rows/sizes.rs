//! How many bytes a row counts against a quota (decision 56).
//!
//! *Data* is what a client has written. All else counts as *overhead*. Each counted table declares
//! a [`Size`] in `tables.rs`, and `auth/overhead.rs` measures its rows by that formula. The changes of
//! a unit of work add up to a [`Growth`], which `tenant/usage.rs` checks against the quotas.

use quorate_proto::auth::v1::Kind;

/// The overhead of any row beside its key and value, in bytes.
pub(crate) const ROW_BYTES: u64 = 16;

/// The overhead of a row of the keyspace beside the copies of its key: its pointer and its change.
const INDEXED_BYTES: u64 = 88;

/// The overhead of a replaced version in the history, in bytes.
pub(crate) const REPLACED_BYTES: u64 = 48;

/// The size of a stream's row without its name, in bytes.
pub(crate) const STREAM_BYTES: u64 = 96;

/// Users and roles count only above this many bytes, so that a few can be managed at any usage.
const FREE_PERMISSION_BYTES: u64 = 16 << 10;

/// Removed events count until they are swept, but only above this many bytes.
const FREE_UNSWEPT_BYTES: u64 = 1 << 20;

/// The formula for the bytes that a row of a table counts.
///
/// Some commands are exempt from quotas. They must not increase a row's size, or only a few times, so
/// some formulas reserve space in advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// `value + n * (key + ROW_BYTES)`, where `n` is the number of rows and timers that have the key.
    Rows(u8),
    /// `max(key + value, n)`. The minimum is a reserve for the row's growth.
    AtLeast(u16),
    /// The value counts as data, and `key + ROW_BYTES` as overhead.
    Value,
    /// The value is a number: the size of a version of a document, which counts as data. The keys of
    /// that version's rows count as overhead.
    DocumentVersion,
    /// The row points to the newest version of a key in the keyspace. That version's key and value
    /// count as data, and the rows that index it as overhead.
    Indexed,
    /// A stream counts its name and its events. The name of a deleted stream counts until it is erased.
    Stream,
    /// A consumer group counts its settings and a reserve.
    Group,
    /// An event or consumer of a group counts its own row, and its rows in the group's lists.
    GroupDetail,
    /// A shard set counts a reserve for each shard.
    Shards,
    /// `2 * (key + value + ROW_BYTES)`, for a user and the rows that lead to it. The key is an id, so
    /// the namespace follows from the name in the value.
    User,
}

/// Bytes of overhead, divided by how they count against the quota.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Overhead {
    /// The bytes of ordinary rows, which count in full.
    #[prost(uint64, tag = "1")]
    pub(crate) rows: u64,
    /// The bytes of users and roles, which count above [`FREE_PERMISSION_BYTES`].
    #[prost(uint64, tag = "2")]
    pub(crate) permissions: u64,
    /// The bytes of events that are removed but not swept, which count above [`FREE_UNSWEPT_BYTES`].
    #[prost(uint64, tag = "3")]
    pub(crate) unswept: u64,
    /// The bytes of the retained events. They already count as data, so they add nothing here.
    #[prost(uint64, tag = "4")]
    pub(crate) events: u64,
}

impl Overhead {
    pub(crate) const NONE: Self = Self::of_rows(0);

    pub(crate) const fn of_rows(rows: u64) -> Self {
        Self { rows, permissions: 0, unswept: 0, events: 0 }
    }

    /// The overhead of a row of the keyspace. If it is bound to a session, one more row has its key.
    pub(crate) const fn of_indexed(key: &[u8], is_bound: bool) -> Self {
        let key = key.len() as u64;
        Self::of_rows(INDEXED_BYTES + key + if is_bound { ROW_BYTES + key } else { 0 })
    }

    /// The part that counts against the quota.
    pub(crate) const fn counted(self) -> u64 {
        self.rows
            + self.permissions.saturating_sub(FREE_PERMISSION_BYTES)
            + self.unswept.saturating_sub(FREE_UNSWEPT_BYTES)
    }

    /// The bytes of events that count against the quota, also of removed ones.
    pub(crate) const fn counted_events(self) -> u64 {
        self.events + self.unswept.saturating_sub(FREE_UNSWEPT_BYTES)
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            rows: self.rows + other.rows,
            permissions: self.permissions + other.permissions,
            unswept: self.unswept + other.unswept,
            events: self.events + other.events,
        }
    }

    /// Subtracts field by field. Each stops at zero, because a wrong usage is no reason to stop a cluster.
    pub(crate) const fn minus(self, other: Self) -> Self {
        Self {
            rows: self.rows.saturating_sub(other.rows),
            permissions: self.permissions.saturating_sub(other.permissions),
            unswept: self.unswept.saturating_sub(other.unswept),
            events: self.events.saturating_sub(other.events),
        }
    }
}

/// How the usage of a namespace has changed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    /// The bytes of data.
    pub(crate) bytes: i64,
    pub(crate) keys: i64,
    pub(crate) sessions: i64,
    /// The history of locks, instances, documents and shards.
    pub(crate) coordination_history: HistoryGrowth,
    /// The history of keys.
    pub(crate) kv_history: HistoryGrowth,
    pub(crate) added: Overhead,
    pub(crate) removed: Overhead,
}

impl Growth {
    /// The growth of the history that keeps the versions of this kind of object.
    pub(crate) fn history(&mut self, kind: Kind) -> &mut HistoryGrowth {
        if kind == Kind::Key { &mut self.kv_history } else { &mut self.coordination_history }
    }
}

/// How a namespace's part of one history has changed (`tenant/history.rs`).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HistoryGrowth {
    /// The bytes of the versions that were overwritten or deleted.
    pub(crate) replaced_bytes: u64,
    /// Whether a version was written, or will be for a waiter. A full history refuses only such work.
    pub(crate) has_new_version: bool,
}
