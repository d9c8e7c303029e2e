//! The wall clocks of all members, as far as this member knows them.
//!
//! Members report their clocks with the responses to votes and heartbeats. This member advances
//! each report by its own monotonic clock, so a member that stopped responding still counts. Log
//! time follows the time that the clocks of a quorum have reached, so a minority of wrong clocks
//! moves it in neither direction.

use std::collections::BTreeMap;

use quorate_types::{Instant, LogTime, NodeId};

/// The latest reading of each clock, and the local time at which it was taken or received.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Clocks(BTreeMap<NodeId, (LogTime, Instant)>);

impl Clocks {
    /// Records a reading. Zero means that the member does not know its time.
    pub(crate) fn report(&mut self, member: NodeId, shown: LogTime, now: Instant) {
        if shown != LogTime::ZERO {
            self.0.insert(member, (shown, now));
        }
    }

    /// Forgets the readings of all other members: their clocks may have been set since.
    pub(crate) fn forget_others(&mut self, own: NodeId) {
        self.0.retain(|&member, _| member == own);
    }

    /// The estimated reading of a member's clock; zero if it never reported. The true reading is a
    /// little later, by the time that the report spent in transit.
    pub(crate) fn of(&self, member: NodeId, now: Instant) -> LogTime {
        self.0.get(&member).map_or(LogTime::ZERO, |&(shown, at)| shown.after(now.since(at)))
    }
}
