//! Each planted bug of the consensus core, and what the exploration does with it.
//!
//! A test compares this list with the core's source, so a new bug must be classified.

use Detection::{Hidden, Liveness, Misses, Violates};
use quorate_types::Planted;

/// What the exploration does with a planted bug.
#[derive(Clone, Copy, Debug)]
pub enum Detection {
    /// The named configuration finds a violation of the named property.
    Violates(&'static str, &'static str),
    /// The bug breaks only liveness, but the named configuration no longer reaches the named goal.
    Misses(&'static str, &'static str),
    /// The bug only delays or disturbs elections, which the exploration does not judge.
    Liveness,
    /// This bound hides it.
    Hidden(&'static str),
}

/// All planted bugs of the core.
pub const BUGS: &[(Planted, Detection)] = &[
    (Planted::AppendAcknowledgedEarly, Violates("replication", "committed-is-durable")),
    (Planted::AppendTruncatesAlways, Violates("reordering", "no-panic")),
    (Planted::CandidateDeadlineKept, Liveness),
    (Planted::DamagedLeaderStays, Liveness),
    (Planted::EqualTimeouts, Liveness),
    (Planted::HeartbeatCommitsBlindly, Violates("snapshot", "state-machine-safety")),
    (Planted::LearnerVotes, Violates("learner", "committed-is-durable")),
    (Planted::LogTimeOfOneClock, Hidden("members have no wall clocks")),
    (Planted::MatchedNeverLowered, Misses("lost-end", "matched index lowered")),
    (Planted::NoCheckQuorum, Liveness),
    (Planted::NoPreVote, Liveness),
    (Planted::OldTermCommittedByCount, Violates("figure-8", "leader-completeness")),
    (Planted::OneStepChange, Violates("change", "leader-completeness")),
    (Planted::OwnAppendCountedEarly, Violates("replication", "committed-is-durable")),
    (Planted::ProposalDroppedInTransfer, Violates("transfer", "one-outcome")),
    (Planted::ReadBeforeFirstCommit, Violates("forwarded-read", "no-stale-read")),
    (Planted::ReadJoinsEarlierRound, Violates("reads", "no-stale-read")),
    (Planted::ReadWithoutQuorum, Violates("reads", "no-stale-read")),
    (Planted::SlowLeaderStays, Liveness),
    (Planted::StalledLeaderStays, Liveness),
    (Planted::StalledLeaderStepsDown, Liveness),
    (Planted::SnapshotKeepsMembers, Violates("snapshot", "membership-as-applied")),
    (Planted::SnapshotKeepsSuffix, Violates("snapshot", "no-panic")),
    (Planted::UnverifiedVoteTrusted, Violates("lost-end", "leader-completeness")),
    (Planted::VoteForgottenInTerm, Violates("election", "no-panic")),
    (Planted::VoteSentBeforeDurable, Violates("election", "election-safety")),
];
