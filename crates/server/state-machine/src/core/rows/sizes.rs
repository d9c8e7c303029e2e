//! How many bytes a row counts against a quota (decision 56).
//!
//! *Data* is what a client has written. All else counts as *overhead*.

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

/// How many bytes a row counts. A size must not grow by what no quota may refuse, or only a few times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Those of its key and its value. The key counts this often, for the rows and timers that repeat it.
    Rows(u8),
    /// Those of its key and its value, but at least this many, as a reserve for its growth.
    AtLeast(u16),
    /// Those of its value as data, and its key.
    Value,
    /// The number that its value is as data, and the keys of a document's rows.
    Stated,
    /// Those of the newest version of a key in the keyspace.
    Indexed,
    /// Those of a stream's name and events. The name of a deleted stream counts until it is erased.
    Stream,
    /// Those of a consumer group's settings, and a reserve.
    Group,
    /// Those of a group's event or consumer, with the lists that it is in.
    GroupDetail,
    /// A reserve for each shard of a set.
    Shards,
    /// Those of a user and the rows that lead to it. Its value has the name.
    User,
}

/// Bytes of overhead.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Overhead {
    /// Those that count in full.
    #[prost(uint64, tag = "1")]
    pub(crate) rows: u64,
    /// Those of users and roles.
    #[prost(uint64, tag = "2")]
    pub(crate) permissions: u64,
    /// Those of events that are removed, but not swept.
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

    /// That of a row of the keyspace, whose key is repeated once more if it is bound to a session.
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

    /// It stops at zero, because a wrong usage is no reason to stop a cluster.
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
    /// The bytes of replaced versions: of locks, instances and documents, and of keys.
    pub(crate) replaced: [u64; 2],
    /// Whether each of these histories has got a new version, or will.
    pub(crate) has_version: [bool; 2],
    pub(crate) added: Overhead,
    pub(crate) removed: Overhead,
}
