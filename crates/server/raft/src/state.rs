//! The state of one member of a cluster. The other files contain the functions that change it, one
//! file for each part of the algorithm.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{
    Config, Entry, HardMark, HardState, LogMark, LogStart, Membership, Needed, Ticket,
    log::{Log, backlog::Backlog},
    progress::Progress,
    timing::{clocks::Clocks, sync_times::SyncTimes},
};
use quorate_types::{Instant, LogIndex, NodeId, Rng, Term};

/// One member of a cluster. The exhaustive exploration distinguishes states by their hashes, so `Hash`
/// must cover every field (decision 79).
#[derive(Clone, Debug, Hash)]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    /// The time of the current step.
    pub(crate) now: Instant,
    /// Term, vote and the current commit index.
    pub(crate) hard: HardState,
    pub(crate) log: Log,
    pub(crate) applied: LogIndex,
    pub(crate) membership: Membership,
    pub(crate) role: Role,
    /// Up to where this log equals the log of the latest leader that it accepted.
    pub(crate) accepted: LogMark,
    /// The entries up to this index are durable as the log holds them now.
    pub(crate) durable: LogIndex,
    /// The durable term and vote.
    pub(crate) durable_hard: HardMark,
    /// When a follower or candidate starts its next campaign.
    pub(crate) deadline: Instant,
    /// Members whose connection broke, and when.
    pub(crate) lost: BTreeMap<NodeId, Instant>,
    /// Members to which this one cannot send requests.
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// Whether a write has waited for the local disk for long.
    pub(crate) stalled: bool,
    /// Whether this member's data has failed a checksum or differs from that of the others.
    pub(crate) damaged: bool,
    /// Whether this member lacks disk space, or its state machine has stalled.
    pub(crate) unfit: bool,
    /// Whether its state machine has stopped at an entry that it cannot apply.
    pub(crate) apply_failed: bool,
    /// An unfit leader does not retry a transfer before this time.
    pub(crate) transfer_retry_at: Instant,
    pub(crate) verification: Verification,
    /// Whether the commit index in the last append was beyond its entries.
    pub(crate) is_lagging: bool,
    /// Whether the last heartbeat reported that this member's responses do not arrive.
    pub(crate) unheard: bool,
    /// How often this member has stepped down because its entries reached no quorum.
    pub(crate) replication_step_downs: u32,
    /// The highest commit index in a message of a leader.
    pub(crate) known_commit: LogIndex,
    /// The term of each member's last pre-vote that this one has answered with an unverified log.
    pub(crate) pre_votes: BTreeMap<NodeId, Term>,
    /// What the members need according to the leader; on a leader, according to the one before it.
    pub(crate) needed: Needed,
    /// When `needed` was last confirmed.
    pub(crate) needed_at: Instant,
    /// How long syncs of the disk take.
    pub(crate) syncs: SyncTimes,
    /// The members' wall clocks.
    pub(crate) clocks: Clocks,
    /// No campaign before this index is applied (rule 2).
    pub(crate) campaign_floor: LogIndex,
    /// The last round of heartbeats that was started; a number is never used twice by one process.
    pub(crate) round: u64,
    /// The requests that wait for the outcome of a transfer which began while this member led.
    pub(crate) handover: Option<Handover>,
    pub(crate) applying: Applying,
    pub(crate) backlog: Backlog,
    pub(crate) write: PendingWrite,
}

/// Whether the log is known to have all committed entries that this member ever acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Verification {
    /// No message from a leader has arrived since the restart.
    AwaitsLeader,
    /// The first leader after the restart had committed this index.
    AwaitsCommit(LogIndex),
    Done,
}

/// Committed entries that were handed out to be applied.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Applying {
    /// The last index handed out.
    pub(crate) through: LogIndex,
    /// The last index of each batch that is not yet reported as applied.
    pub(crate) batch_ends: VecDeque<LogIndex>,
    /// The snapshot that is being installed.
    pub(crate) installing: Option<LogIndex>,
}

/// What this step has to write.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct PendingWrite {
    pub(crate) reset_to: Option<LogStart>,
    pub(crate) truncate_from: Option<LogIndex>,
    pub(crate) entries: Vec<Entry>,
    /// Whether a log mark must pass through the disk's queue even if nothing is appended.
    pub(crate) mark: bool,
    /// The last term and vote that were handed out.
    pub(crate) hard: HardMark,
}

/// A member's role, with the data that only this role has.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Role {
    Follower(FollowerState),
    PreCandidate(Campaign),
    Candidate(Campaign),
    Leader(Box<LeaderState>),
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct FollowerState {
    /// The leader, if known.
    pub(crate) leader: Option<NodeId>,
    /// When the last message from the leader arrived.
    pub(crate) contact: Instant,
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Campaign {
    /// The votes so far; this member's own vote is added once it is durable.
    pub(crate) votes: BTreeMap<NodeId, bool>,
    /// Whether the campaign began because the connection to the leader broke.
    pub(crate) leader_lost: bool,
    /// Whether the leader requested the campaign with TimeoutNow.
    pub(crate) transfer: bool,
    /// How many pre-votes came before.
    pub(crate) attempts: u32,
    /// The other voters that answered with an unverified log.
    pub(crate) unverified: BTreeSet<NodeId>,
    /// The voters whose logs were verified at the pre-vote that has led to this campaign.
    pub(crate) trusted: BTreeSet<NodeId>,
    /// Whether a voter that could lead has a more up-to-date log.
    pub(crate) outranked: bool,
    /// Since when the candidate has a quorum and waits for the other voters.
    pub(crate) waits_since: Option<Instant>,
    /// `waits_since` of the previous pre-vote.
    pub(crate) waited_since: Option<Instant>,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct LeaderState {
    /// What is known of each other member.
    pub(crate) progress: BTreeMap<NodeId, Progress>,
    /// The index of this term's first entry.
    pub(crate) term_start: LogIndex,
    /// When the next heartbeat is due.
    pub(crate) heartbeat_due: Instant,
    /// The waiting reads and the rounds that confirm them.
    pub(crate) reads: PendingReads,
    /// The current leadership transfer.
    pub(crate) transfer: Option<Transfer>,
    /// The cost of the entries after the commit index.
    pub(crate) uncommitted_bytes: usize,
    /// Since when no quorum has acknowledged anything new, although entries wait.
    pub(crate) unreplicated_since: Option<Instant>,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct PendingReads {
    /// Reads that no round covers yet.
    pub(crate) waiting: Vec<Ticket>,
    /// Reads that a round covers, by round.
    pub(crate) joined: VecDeque<ReadRound>,
    /// The last round that a quorum confirmed.
    pub(crate) confirmed: u64,
}

/// Reads that a round covers.
#[derive(Clone, Debug, Hash)]
pub(crate) struct ReadRound {
    pub(crate) round: u64,
    pub(crate) index: LogIndex,
    pub(crate) tickets: Vec<Ticket>,
}

impl PendingReads {
    /// No reads are waiting, and no round is in flight.
    pub(crate) const fn new(round: u64) -> Self {
        Self { waiting: Vec::new(), joined: VecDeque::new(), confirmed: round }
    }

    /// All waiting reads.
    pub(crate) fn into_tickets(self) -> impl Iterator<Item = Ticket> {
        self.joined.into_iter().flat_map(|joined| joined.tickets).chain(self.waiting)
    }
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Transfer {
    /// The member that is to lead.
    pub(crate) target: NodeId,
    /// The requests that wait for the outcome.
    pub(crate) tickets: Vec<Ticket>,
    /// When the transfer is abandoned.
    pub(crate) until: Instant,
    /// Whether this member steps down even if the transfer fails.
    pub(crate) step_down: bool,
    /// Whether TimeoutNow was sent.
    pub(crate) timeout_now_sent: bool,
}

/// The requests of a leader that has stepped down; the outcome of the transfer is not known yet.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Handover {
    pub(crate) tickets: Vec<Ticket>,
    pub(crate) until: Instant,
}
