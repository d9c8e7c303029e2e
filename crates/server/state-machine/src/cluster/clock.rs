//! Log time and the time of day, which differ after a repair.
//!
//! Log time never goes back; expiry and age depend on it. If wrong clocks once moved it ahead, an
//! operator can repair it. The repair does not set it back. Instead the state stores how far it is
//! ahead: times shown to people are corrected by this offset, and leaders add it to the clocks of a
//! quorum. So timers, ages and windows stay as they are.

use crate::{
    core::{
        Command, Error, Policy, Record, Require, Requirement, WriteBuffer, done, duration,
        rows::head::Head,
    },
    dedup::windows::lower_forgotten,
};
use quorate_proto::{
    command::v1::{
        AdvanceTime, Done, Origin, Outcome, Reason, Refusal, SetTimeOffset,
        outcome::Result as Answer,
    },
    refusal,
};
use quorate_raft::quorum::{self, VoteResult};
use quorate_types::{Duration, LogTime, NodeId};

/// How far the clocks of a majority may differ for a repair to trust them.
pub const CLOCKS_DIFFER_MAX: Duration = Duration::from_secs(10);
/// The minimum skew between log time and the clocks that is repaired. Asking the nodes for their
/// clocks takes up to a second.
const LEAD_MIN: Duration = Duration::from_secs(2);

impl Head {
    /// The time of day at the last applied entry.
    #[must_use]
    pub fn time_of_day(&self) -> LogTime {
        self.time.before(self.time_offset)
    }

    /// The time on which the clocks of a majority agree. `clock` returns a node's wall clock, zero if
    /// unknown.
    fn agreed_time(&self, clock: impl Fn(NodeId) -> LogTime) -> Option<LogTime> {
        let time = quorum::reached(&self.membership, &clock).unwrap_or_default();
        let agrees = |node| {
            let shown = clock(node);
            shown != LogTime::ZERO && shown.since(time).max(time.since(shown)) <= CLOCKS_DIFFER_MAX
        };
        let vote = quorum::vote_result(&self.membership, |node| Some(agrees(node)));
        (vote == VoteResult::Won).then_some(time)
    }
}

impl WriteBuffer<'_> {
    /// The time of day of the entry, for times that people read or give. No timer may depend on it.
    pub(crate) fn time_of_day(&self) -> LogTime {
        self.now.before(self.head.time_offset)
    }
}

/// Returns the command that repairs log time, or `None` if it is not ahead of the nodes' clocks.
/// `clock` returns a node's wall clock, zero if unknown.
///
/// # Errors
/// If no majority has clocks that agree.
pub fn repair(
    head: &Head,
    clock: impl Fn(NodeId) -> LogTime,
) -> Result<Option<SetTimeOffset>, Refusal> {
    let Some(clocks) = head.agreed_time(clock) else {
        let message = "the clocks of no majority of the nodes agree within 10 s: set them right \
                        first, `quorate status -o json` shows them";
        return Err(refusal(Reason::ClocksDiffer, message));
    };
    let lead = head.time_of_day().since(clocks);
    Ok((lead >= LEAD_MIN).then(|| SetTimeOffset {
        expected_ms: duration::millis(head.time_offset),
        offset_ms: duration::millis(head.time_offset + lead),
    }))
}

/// Sets the offset, unless another repair was applied first.
impl Command for SetTimeOffset {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("RepairTime", "", format_args!("offset {} ms", self.offset_ms))]
    }

    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let offset = Duration::from_millis(self.offset_ms);
        let expected = duration::millis(buffer.head.time_offset) == self.expected_ms;
        if expected && buffer.now.before(offset) != LogTime::ZERO {
            buffer.head.time_offset = offset;
            // Clients may have generated request ids with the wrong clocks. Ids generated from now
            // on cannot belong to forgotten requests.
            let now = buffer.time_of_day().as_millis();
            lower_forgotten(buffer, now)?;
            // Rights include the offset.
            if buffer.head.auth.version != 0 {
                buffer.head.auth.version = buffer.entry_number();
            }
        }
        done(Done {})
    }
}

/// Does nothing itself. Its entry carries the time at which timers are due.
impl Command for AdvanceTime {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn apply(&self, _: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        done(Done {})
    }
}

#[cfg(test)]
mod tests;
