//! Election timeouts that allow for slow disks.
//!
//! A vote is sent only after it is durable, so an election takes a sync of the candidate and then
//! one or two syncs of each voter. With shorter timeouts every campaign would end before its votes
//! arrive. This file sends nothing.

use crate::{Raft, timing::sync_times::SYNCS_PER_VOTE};
use quorate_types::{Duration, plant};

/// The most syncs in an election: those of the candidate and of a voter.
const SYNCS_PER_ELECTION: u32 = 2 * SYNCS_PER_VOTE;
/// After this many election timeouts, a member stops waiting for its own vote to become durable,
/// unless it knows that its disk is the cause.
const OWN_VOTE_TIMEOUTS: u32 = 10;

impl Raft {
    /// How long a follower waits for a heartbeat.
    pub(crate) fn draw_election_timeout(&mut self) -> Duration {
        plant!(EqualTimeouts => return self.config.election_timeout_min);
        self.rng.between(self.config.election_timeout_min, self.config.election_timeout_max)
    }

    /// How long a member without a leader waits before it campaigns. The range is wide enough for a
    /// complete election between the attempts of two members. Otherwise they would keep raising
    /// each other's terms.
    pub(crate) fn draw_campaign_timeout(&mut self) -> Duration {
        plant!(EqualTimeouts => return self.config.election_timeout_min);
        let min = self.config.election_timeout_min;
        let election = self.syncs.recent_sync_time().saturating_mul(SYNCS_PER_ELECTION);
        self.rng.between(min, self.config.election_timeout_max.max(min + election))
    }

    /// This member voted, for itself or for another. The vote is sent only when it is durable, so
    /// the time for the election starts later, in [`Raft::on_vote_durable`].
    pub(crate) fn await_own_vote(&mut self) {
        plant!(CandidateDeadlineKept => self.deadline = self.now.after(self.draw_election_timeout()));
        plant!(CandidateDeadlineKept => return);
        self.deadline = if self.durable_hard >= self.hard_mark() {
            self.now.after(self.draw_campaign_timeout())
        } else {
            self.now.after(self.config.election_timeout_max.saturating_mul(OWN_VOTE_TIMEOUTS))
        };
    }

    /// Whether this member has voted in an open election, and the vote is not durable yet.
    pub(crate) fn is_own_vote_pending(&self) -> bool {
        self.hard.vote.is_some() && self.leader().is_none() && self.durable_hard < self.hard_mark()
    }

    /// This member's vote is durable and is sent now: the election must end before this deadline.
    pub(crate) fn on_vote_durable(&mut self) {
        plant!(CandidateDeadlineKept => return);
        self.syncs.voted = Some(self.now);
        let votes = self.syncs.recent_sync_time().saturating_mul(SYNCS_PER_VOTE);
        self.deadline = self.now.after(votes + self.draw_campaign_timeout());
    }
}
