//! The durable state that a member starts from.

use crate::{Entry, HardState, Membership};
use quorate_types::{LogIndex, LogTime, Term};

/// What the disk returned at the start. All of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Term, vote and the commit index known at the last write.
    pub hard: HardState,
    /// The last index that the log no longer holds; zero for a complete log. If the state was
    /// installed from a snapshot and the log has no record of it, the driver sets the snapshot's
    /// index and term here, and entries that do not connect to them are dropped.
    pub purged_index: LogIndex,
    /// That entry's term.
    pub purged_term: Term,
    /// That entry's log time.
    pub last_time: LogTime,
    /// The entries between `purged_index` and `entries`, which were not loaded. All are applied.
    pub stored: Stored,
    /// The entries, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// How far the state machine had applied; at least `purged_index`.
    pub applied: LogIndex,
    /// The membership in force at `applied`.
    pub membership: Membership,
    /// Whether the member has run before, so that its disk may have lost entries that it
    /// acknowledged. Elections then wait for all voters until a leader has verified it (rule 34).
    pub restarted: bool,
}

/// A summary of entries that are only on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The first index of each term, ascending.
    pub terms: Vec<(LogIndex, Term)>,
    /// Consecutive runs of the entries: the last index of each, and its bytes on disk.
    pub sizes: Vec<(LogIndex, u64)>,
}
