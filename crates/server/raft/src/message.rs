//! The messages between members of a cluster, one struct for each.

use crate::Entry;
use quorate_types::{Duration, LogIndex, LogTime, Term};

/// A message within one cluster. Sender and receiver are next to it, in the input or in
/// [`Ready`](crate::Ready).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Asks for a vote or a pre-vote.
    VoteRequest(VoteRequest),
    /// The response to a vote request.
    VoteResponse(VoteResponse),
    /// Replicates entries.
    AppendRequest(AppendRequest),
    /// The response to an append.
    AppendResponse(AppendResponse),
    /// Keeps followers from campaigning and confirms leadership.
    Heartbeat(Heartbeat),
    /// The response to a heartbeat.
    HeartbeatResponse(HeartbeatResponse),
    /// Makes the target of a transfer campaign at once.
    TimeoutNow(TimeoutNow),
}

impl Message {
    /// The name of its kind in recordings.
    #[must_use]
    pub const fn kind_name(&self) -> &'static str {
        match self {
            Self::VoteRequest(_) => "vote",
            Self::VoteResponse(_) => "vote_answer",
            Self::AppendRequest(_) => "append",
            Self::AppendResponse(_) => "append_answer",
            Self::Heartbeat(_) => "heartbeat",
            Self::HeartbeatResponse(_) => "heartbeat_answer",
            Self::TimeoutNow(_) => "transfer",
        }
    }
}

/// Raft figure 2, RequestVote; thesis §9.6 for the pre-vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VoteRequest {
    /// The candidate's term; for a pre-vote the term that it would campaign in.
    pub term: Term,
    /// The index of its last entry.
    pub last_index: LogIndex,
    /// The term of its last entry.
    pub last_term: Term,
    /// Whether it is a pre-vote.
    pub pre_vote: bool,
    /// Whether the candidate lost its connection to the leader.
    pub leader_lost: bool,
    /// Whether the leader asked for the campaign.
    pub transfer: bool,
    /// The transport's number for this call; the response repeats it.
    pub call: u64,
    /// The index and term of the sender's last committed entry (rule 31); zero if unknown.
    pub committed: (LogIndex, Term),
}

/// The response to a [`VoteRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VoteResponse {
    /// The voter's term; a granted pre-vote echoes the requested term.
    pub term: Term,
    /// Whether the vote is granted.
    pub granted: bool,
    /// Whether this answers a pre-vote.
    pub pre_vote: bool,
    /// The reason for a rejection; empty for a grant.
    pub reason: &'static str,
    /// Whether the voter has restarted, and no leader has verified its log since (rule 34).
    pub unverified: bool,
    /// Whether the voter leads, or could lead with a log that is more up to date than the candidate's.
    pub outranks: bool,
    /// The number of the answered call.
    pub call: u64,
    /// The voter's wall clock; zero if unknown.
    pub clock: LogTime,
    /// The cluster's time, as the voter knows it.
    pub time: TimeReport,
    /// The index and term of the sender's last committed entry (rule 31); zero if unknown.
    pub committed: (LogIndex, Term),
}

/// Raft figure 2, AppendEntries; without entries it is a probe.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AppendRequest {
    /// The leader's term.
    pub term: Term,
    /// The index before the first entry.
    pub prev_index: LogIndex,
    /// The term at that index.
    pub prev_term: Term,
    /// The entries, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// The leader's commit index.
    pub commit: LogIndex,
    /// The round of heartbeats that the response confirms.
    pub round: u64,
}

/// The response to an [`AppendRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AppendResponse {
    /// The follower's term.
    pub term: Term,
    /// The round that is confirmed.
    pub round: u64,
    /// The result.
    pub result: AppendResult,
}

/// The result of an [`AppendRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AppendResult {
    /// The log matches the leader's and is durable up to `match_index`.
    Matched {
        /// The highest such index.
        match_index: LogIndex,
    },
    /// The entry at `prev_index` does not match (Raft §5.3, back-tracking by term).
    Conflict {
        /// The `prev_index` that was rejected.
        rejected: LogIndex,
        /// The first index of the conflicting term, or one past the follower's log.
        index: LogIndex,
        /// The conflicting term; zero if the follower's log is too short.
        term: Term,
    },
    /// The request's term is old.
    Stale,
}

/// A heartbeat. It needs no log check, so it never waits for the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// The leader's term.
    pub term: Term,
    /// The commit index, limited to what the follower is known to match.
    pub commit: LogIndex,
    /// The round that the response confirms.
    pub round: u64,
    /// The commit index without that limit. It only shows how far the follower is behind.
    pub known_commit: LogIndex,
    /// The entries that the follower should keep, because it may lead next.
    pub needed: Needed,
    /// Whether the leader has had no response from this follower for an election timeout.
    pub unheard: bool,
    /// The cluster's time.
    pub time: TimeReport,
}

/// The cluster's time of day. The core only carries it: its driver fills it in and reads it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TimeReport {
    /// The time; zero if unknown.
    pub time: LogTime,
    /// How far the clocks of a quorum have jumped ahead of it; zero if they have not.
    pub jump: Duration,
    /// How long ago they jumped.
    pub jump_age: Duration,
}

/// The first entry that any member needs, for each [`Need`](crate::Need); zero if there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Needed {
    /// The first entry needed by members that make no progress.
    pub by_absent: LogIndex,
    /// The first entry needed by members that acknowledge entries.
    pub by_catching_up: LogIndex,
    /// The first entry needed by members that receive a snapshot.
    pub after_snapshot: LogIndex,
}

/// The response to a [`Heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeartbeatResponse {
    /// The follower's term.
    pub term: Term,
    /// The round that is confirmed.
    pub round: u64,
    /// The follower's wall clock; zero if unknown.
    pub clock: LogTime,
    /// Whether the follower's data is damaged or its state machine has stopped, so that it should not
    /// lead (rules 35 and 36).
    pub damaged: bool,
    /// Whether the follower should not lead for another reason: it lacks disk space, or its state
    /// machine has stalled (rule 21).
    pub unfit: bool,
    /// Whether a write has waited long for the follower's disk. It then takes over only from a leader
    /// whose disk is much slower still (rule 21).
    pub disk_stalled: bool,
    /// Which quorum the follower could lead.
    pub reach: Reach,
}

/// The quorum to which a follower has connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Reach {
    /// None, so it could not be elected.
    NoQuorum,
    /// Only one that includes the present leader.
    WithLeader,
    /// One that outlasts the present leader.
    #[default]
    WithoutLeader,
}

/// Asks the receiver to campaign at once (thesis §3.10).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TimeoutNow {
    /// The leader's term.
    pub term: Term,
}
