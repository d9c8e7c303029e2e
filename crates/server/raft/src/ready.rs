//! The interface of the core: inputs, and the outputs that they produce.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{Entry, HardMark, HardState, LogMark, LogStart, Membership, Message};
use quorate_types::{LogIndex, LogTime, NodeId, Term};

/// The driver's number for one of its own requests. Each gets exactly one outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// All inputs of a cluster.
#[derive(Clone, Debug)]
pub enum Input {
    /// A message from another member arrived.
    Message {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// Append these commands, in this order, all or none. Each ticket of the batch gets the same
    /// outcome.
    Propose {
        /// The current log time, see [`Raft::quorum_clock`](crate::Raft::quorum_clock). The core
        /// raises it if needed, so that it never goes back along the log.
        time: LogTime,
        /// Reject the batch unless this node leads in this term.
        expected_term: Option<Term>,
        /// The commands, each with the ticket that waits for it.
        commands: Vec<(Ticket, Bytes)>,
    },
    /// A linearizable read needs an index to wait for (thesis §6.4).
    Read {
        /// The ticket that waits.
        ticket: Ticket,
    },
    /// A read forwarded by another member, which was in `term` after the read had arrived. That
    /// counts as the member's response to a round.
    ForwardedRead {
        /// The ticket that waits.
        ticket: Ticket,
        /// The member.
        from: NodeId,
        /// Its term; zero if it is unknown.
        term: Term,
    },
    /// Transfer leadership to another member.
    Transfer {
        /// The ticket that waits.
        ticket: Ticket,
        /// The new leader; `None` lets this leader choose.
        target: Option<NodeId>,
    },
    /// Change to these members; through a joint membership if the voters differ (Raft §6). Ignored
    /// during another change, or unless [`Raft::may_change_members`](crate::Raft::may_change_members).
    /// [`Status::membership`] shows the result.
    ChangeMembers {
        /// The voters; at least one.
        voters: BTreeSet<NodeId>,
        /// The members without a vote.
        learners: BTreeSet<NodeId>,
    },
    /// The disk is durable up to these marks.
    Persisted {
        /// The mark of terms and votes.
        hard: HardMark,
        /// The mark of the log.
        log: LogMark,
    },
    /// The state machine has applied entries.
    Applied {
        /// The last applied index.
        index: LogIndex,
    },
    /// Remove old entries from the log: the state beyond them is durable.
    Purge {
        /// The last index to remove.
        through: LogIndex,
    },
    /// Remove applied entries from memory only. A leader reads them with [`Ready::log_reads`].
    Evict {
        /// The last index to remove.
        through: LogIndex,
    },
    /// A read from the log on disk has ended. It may be reported at any later time.
    LogRead {
        /// The request.
        read: ReadLog,
        /// The first of its entries; none if it failed.
        entries: Vec<Entry>,
    },
    /// The connection to a member broke.
    Disconnected {
        /// The member.
        peer: NodeId,
    },
    /// The connection to a member is established.
    Connected {
        /// The member.
        peer: NodeId,
    },
    /// The transfer of a snapshot has ended.
    SnapshotSent {
        /// The receiver.
        peer: NodeId,
        /// The index that it covers if the member installed it or did not need it; `None` if it
        /// failed.
        installed: Option<LogIndex>,
    },
    /// A leader offers a snapshot whose bytes are received and verified. The core ignores it if it
    /// covers only entries committed here. Otherwise it resets the log ([`Append::reset_to`]), and
    /// the snapshot supersedes everything handed out to be applied before. Report
    /// [`Input::Applied`] when it is installed; nothing more is handed out until then. A driver may
    /// install it first; it then skips entries covered by the snapshot if they are still handed out.
    SnapshotReceived {
        /// The leader.
        from: NodeId,
        /// Its term.
        term: Term,
        /// The last index that the snapshot covers.
        index: LogIndex,
        /// That entry's term.
        last_term: Term,
        /// The log time of that entry.
        time: LogTime,
        /// The membership in it.
        membership: Membership,
    },
    /// Whether a write has waited for the local disk for long (rule 21).
    DiskStalled(bool),
    /// Whether this member lacks disk space, or its state machine has stalled (rule 21).
    Unfit(bool),
    /// Whether this member's data has failed a checksum or differs from that of the others.
    Damaged(bool),
    /// Whether the state machine has stopped at an entry that it cannot apply (rule 36).
    ApplyFailed(bool),
    /// Only time has passed.
    Tick,
}

/// What the driver must do, in the order of the fields. Nothing is listed twice.
#[derive(Debug, Default)]
pub struct Ready {
    /// First: pass these writes to the disk, in this order. The core already counts on them; report
    /// their completion with [`Input::Persisted`].
    pub appends: Vec<Append>,
    /// Messages that may be sent at once, before any of the writes is durable.
    pub messages: Vec<(NodeId, Message)>,
    /// Messages that may be sent only after the disk has reached both marks. An append listed above
    /// or handed out earlier reaches each of them.
    pub held: Vec<Held>,
    /// Snapshots of the durable state to send.
    pub snapshots: Vec<SendSnapshot>,
    /// Entries to read from the log on disk; report each read with [`Input::LogRead`].
    pub log_reads: Vec<ReadLog>,
    /// Committed entries to apply, in order; then report [`Input::Applied`]. More entries may be
    /// handed out before that report.
    pub apply: Option<Apply>,
    /// The log was cut and now starts after this entry. The disk may delete older entries after the
    /// appends above.
    pub purged: Option<LogStart>,
    /// An entry committed here contradicts the leader's log: the node must stop.
    pub diverged: Option<Diverged>,
    /// The outcomes of proposals.
    pub proposals: Vec<(Ticket, ProposeOutcome)>,
    /// The outcomes of reads.
    pub reads: Vec<(Ticket, ReadOutcome)>,
    /// The outcomes of transfers.
    pub transfers: Vec<(Ticket, TransferOutcome)>,
    /// Whether role, term or leader changed; see [`Status`].
    pub role_changed: bool,
    /// The campaigns that were started, for metrics.
    pub campaigns: Vec<Campaigned>,
}

/// A campaign that this member started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Campaigned {
    /// Whether it is a pre-vote, which does not change the term (thesis §9.6).
    pub pre_vote: bool,
    /// The reason.
    pub reason: CampaignReason,
}

/// Why a member campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CampaignReason {
    /// The member received no heartbeat for an election timeout.
    Timeout,
    /// Its connection to the leader broke.
    ConnectionLost,
    /// The leader asked the member to campaign (thesis §3.10).
    Transfer,
}

/// A write for the disk's single FIFO queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Append {
    /// The hard state as of this write, commit index included.
    pub hard: HardState,
    /// Executed first: a snapshot replaced the log up to this entry. Older entries are void, and so
    /// are later ones unless they connect to it; in that case `truncate_from` is `None`. The
    /// snapshot's bytes must be durable before this write, so that a restart can finish the
    /// installation.
    pub reset_to: Option<LogStart>,
    /// Entries from this index on are void; `None` if the new entries just follow.
    pub truncate_from: Option<LogIndex>,
    /// The entries to append.
    pub entries: Vec<Entry>,
    /// The mark of terms and votes to report when this write is durable.
    pub hard_mark: HardMark,
    /// The mark of the log to report when this write is durable.
    pub log_mark: LogMark,
}

/// A message that waits for the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Held {
    /// Terms and votes must be durable up to this mark.
    pub hard: HardMark,
    /// The log must be durable up to this mark.
    pub log: LogMark,
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: Message,
}

/// An entry that is committed here and contradicts a leader's log. Raft rules this out, so one of
/// the two logs was written with other voters or was reset to an earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diverged {
    /// The entry.
    pub index: LogIndex,
    /// Its term here.
    pub term: Term,
    /// The leader.
    pub leader: NodeId,
    /// The entry's term in the leader's log; if both terms are equal, the contents differ.
    pub leader_has: Term,
}

/// A snapshot that a member needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendSnapshot {
    /// The member.
    pub to: NodeId,
    /// The sender's term.
    pub term: Term,
}

/// Committed entries that a member needs and that are only on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLog {
    /// The member.
    pub peer: NodeId,
    /// The first index.
    pub from: LogIndex,
    /// The last index that may be returned.
    pub through: LogIndex,
    /// The read ends with the entry that reaches this many bytes.
    pub bytes_max: usize,
}

/// Committed entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Apply {
    /// The entries, consecutive.
    pub entries: Vec<Entry>,
}

/// The outcome of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeOutcome {
    /// The proposal is in this node's log. If an entry of another term is applied at this index,
    /// the proposal is lost.
    Accepted {
        /// Its index.
        index: LogIndex,
        /// Its term.
        term: Term,
    },
    /// This node does not lead, or leads in another term than expected. The proposal was not
    /// appended.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Leadership is being transferred. The proposal was not appended.
    Transferring {
        /// The new leader.
        target: NodeId,
    },
    /// Too many bytes are uncommitted. The proposal was not appended.
    Overloaded,
}

/// The outcome of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The read is linearizable once the state machine has applied this index.
    Ready {
        /// The index to wait for.
        index: LogIndex,
    },
    /// This node does not lead.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
}

/// The outcome of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    /// Another node leads now.
    Done {
        /// The new leader.
        leader: NodeId,
    },
    /// This node does not lead.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target has no vote, or there is no other voter.
    NotAVoter,
    /// The target did not take over within an election timeout; this node still leads.
    TimedOut,
}

/// A role without its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RoleKind {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Asks whether it could win an election.
    PreCandidate,
    /// Campaigns.
    Candidate,
    /// Leads.
    Leader,
}

/// The status of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The role.
    pub role: RoleKind,
    /// The term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// Whether this leader has committed an entry of its own term.
    pub leader_ready: bool,
    /// Whether this member has no connection to its leader.
    pub leader_unreachable: bool,
    /// The first index that the log still holds, in memory or on disk.
    pub first: LogIndex,
    /// The last index.
    pub last: LogIndex,
    /// The commit index.
    pub commit: LogIndex,
    /// The applied index.
    pub applied: LogIndex,
    /// The membership in force.
    pub membership: Membership,
}

impl Status {
    /// The name of the role in recordings. `own_id` is the member that has this status.
    #[must_use]
    pub fn role_name(&self, own_id: NodeId) -> &'static str {
        match self.role {
            RoleKind::Leader => "leader",
            RoleKind::Candidate => "candidate",
            RoleKind::PreCandidate => "pre-candidate",
            RoleKind::Follower if self.membership.is_voter(own_id) => "follower",
            RoleKind::Follower => "learner",
        }
    }
}
