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

/// The lengths of the lists in [`Applied`] to which a rollback returns.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EffectCounts {
    outcomes: usize,
    parked: usize,
    pub(super) changes: usize,
    events: usize,
    sessions: usize,
    deletions: usize,
}

impl Applied {
    pub(super) fn effect_counts(&self) -> EffectCounts {
        EffectCounts {
            outcomes: self.outcomes.len(),
            parked: self.parked.len(),
            changes: self.changes.len(),
            events: self.events.len(),
            sessions: self.sessions.len(),
            deletions: self.deletions.len(),
        }
    }

    /// Removes the effects that were added since `counts` was taken.
    pub(super) fn truncate_effects(&mut self, counts: EffectCounts) {
        truncate(&mut self.outcomes, counts.outcomes);
        truncate(&mut self.parked, counts.parked);
        truncate(&mut self.changes, counts.changes);
        truncate(&mut self.events, counts.events);
        truncate(&mut self.sessions, counts.sessions);
        truncate(&mut self.deletions, counts.deletions);
    }
}

fn truncate<T>(effects: &mut Vec<T>, count: usize) {
    assert!(count <= effects.len(), "earlier effects are never removed");
    effects.truncate(count);
}
