//! Members with damaged data: a log that may have lost its end, a failed checksum, and an entry that
//! cannot be applied.
//!
//! An older copy of a log is a valid log, so a restarted member cannot know whether it still has what
//! it acknowledged. Its log is *unverified* until a leader has brought it up to date (rule 34). The
//! rules here only delay an election; they never permit what Raft forbids.

use crate::{
    Raft, VoteRequest,
    quorum::{self, VoteResult},
    state::{Role, Verification},
};
use quorate_types::{Duration, NodeId, plant};

/// How long a pre-vote that depends on an unverified log waits for the voters that do not respond.
/// Members that are started together come up within this time.
const ABSENT_VOTER_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Raft {
    /// Whether this member may lack entries that it acknowledged before its restart.
    pub(crate) fn is_unverified(&self) -> bool {
        self.verification != Verification::Done
    }

    /// Call after each message from the leader. The log is verified once it has all that was
    /// committed at the first contact, and a committed entry of this term, which covers all earlier
    /// terms.
    pub(crate) fn verify_log(&mut self) {
        let needed = match self.verification {
            Verification::Done => return,
            Verification::AwaitsLeader => self.known_commit,
            Verification::AwaitsCommit(index) => index,
        };
        let commit = self.hard.commit;
        self.verification = if commit >= needed && self.log.term(commit) == Some(self.hard.term) {
            Verification::Done
        } else {
            Verification::AwaitsCommit(needed)
        };
    }

    /// Whether this is a vote in a new term whose pre-vote has not reached this member since its
    /// restart (rule 34). The candidate may then trust a log that has lost its end meanwhile.
    pub(crate) fn has_missed_pre_vote(&self, from: NodeId, request: &VoteRequest) -> bool {
        plant!(UnverifiedVoteTrusted => return false);
        // This rule would hide that bug from most runs.
        plant!(VoteSentBeforeDurable => return false);
        self.is_unverified()
            && !(request.pre_vote || request.transfer)
            && request.term > self.hard.term
            && self.pre_votes.get(&from) != Some(&request.term)
    }

    /// Whether a pre-vote that has a quorum must wait (rule 34). If the quorum depends on an
    /// unverified log, any other voter may be the only one with a committed entry.
    pub(crate) fn awaits_other_voters(&mut self) -> bool {
        let own_id = self.config.id;
        let is_unverified = self.is_unverified();
        let Role::PreCandidate(campaign) = &mut self.role else { return false };
        let verified = |id| {
            let is_unverified =
                if id == own_id { is_unverified } else { campaign.unverified.contains(&id) };
            campaign.votes.get(&id).map(|&granted| granted && !is_unverified)
        };
        plant!(UnverifiedVoteTrusted => return false);
        if quorum::vote_result(&self.membership, verified) == VoteResult::Won {
            return false;
        }
        if campaign.outranked {
            campaign.waits_since = None;
            return true;
        }
        let mut voters = self.membership.voters.union(&self.membership.outgoing);
        let since = campaign.waits_since.get_or_insert(campaign.waited_since.unwrap_or(self.now));
        voters.any(|voter| !campaign.votes.contains_key(voter))
            && self.now.since(*since) < ABSENT_VOTER_TIMEOUT
    }

    /// Whether another member should lead, because this one's state is damaged or has stopped. The
    /// others need not distinguish the two (rules 35 and 36).
    pub(crate) const fn is_damaged(&self) -> bool {
        self.damaged || self.apply_failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Input, Membership, Message, Ready, Restored};
    use quorate_types::{Instant, LogIndex, Term};

    #[test]
    fn a_restarted_member_votes_only_after_it_has_answered_the_pre_vote() {
        let [own, candidate, other] = [1, 2, 3].map(NodeId::new);
        let membership = Membership::of([own, candidate, other]);
        let restored = Restored { membership, restarted: true, ..Restored::default() };
        let mut raft = Raft::new(Config::new(own), restored, Instant::ZERO);
        let mut vote_after = |from, pre_vote| {
            let message = Message::VoteRequest(VoteRequest {
                term: Term::new(1),
                last_index: LogIndex::ZERO,
                last_term: Term::ZERO,
                pre_vote,
                leader_lost: false,
                transfer: false,
                call: 0,
                committed: (LogIndex::ZERO, Term::ZERO),
            });
            raft.step(Instant::ZERO, Input::Message { from, message }, &mut Ready::default());
            raft.hard_state().vote
        };
        assert_eq!(vote_after(candidate, false), None);
        vote_after(other, true);
        assert_eq!(vote_after(candidate, false), None, "that was another member's pre-vote");
        vote_after(candidate, true);
        assert_eq!(vote_after(candidate, false), Some(candidate));
    }
}
