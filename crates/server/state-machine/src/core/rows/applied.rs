//! The result of a run of entries: the new head, and the effects that the node forwards.

use crate::core::rows::{
    block::Block,
    effect::{Change, SessionEffect},
    head::Head,
};
use quorate_proto::command::v1::{Origin, Outcome};
use quorate_types::{KeyRange, LogTime, Position, Revision, SessionId};

/// The result of applying a run of entries.
#[derive(Debug, Default)]
pub struct Applied {
    /// The position of the state after the run.
    pub head: Head,
    /// The feature level after the run.
    pub feature_level: u32,
    /// The outcomes of calls: those of the entries, and parked ones that completed. Origins with
    /// sequence 0 are omitted.
    pub outcomes: Vec<(Origin, Outcome)>,
    /// Calls that are parked now. The node that received them renews their sessions until the
    /// outcome.
    pub parked: Vec<(Origin, SessionId)>,
    /// The changes; those of one part of the keyspace are in revision order.
    pub changes: Vec<Change>,
    /// The revisions and ranges of large deletions of keys. Their changes are not in `changes`: later
    /// entries add them to the history.
    pub deletions: Vec<(Revision, KeyRange)>,
    /// The blocks of appended events, in position order.
    pub events: Vec<Block>,
    /// The streams that were deleted or had an event redacted. The list only wakes readers, and may
    /// name streams of a command that was refused afterwards.
    pub noticed: Vec<String>,
    /// Events up to this position may have been redacted or erased, so copies of them are outdated.
    /// It may be too high, if a command was refused afterwards.
    pub erased_through: Position,
    /// The changes of sessions, in order.
    pub sessions: Vec<SessionEffect>,
    /// The earliest log time at which something is due: the end of a wait, or pending work. The end
    /// of a request id's window is *not* included; it waits for the next entry.
    pub next_timer: Option<LogTime>,
    /// Whether the revision jumped: revisions were skipped or restored, and history that a reader
    /// may wait for will not come.
    pub leapt: bool,
    /// Whether the roster or a member's registration was written.
    pub members_changed: bool,
    /// Whether the record of an archive was written or deleted.
    pub archives_changed: bool,
}
