//! The interface of a replica: its settings, the events that it handles, and the jobs that it
//! returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    Support,
    calls::{Call, Cancellation, Reply, stamps::Sent},
    limits::{disk_space::Shortage, event_space::EventLimit},
    repair::{RepairEvent, RepairJobs, RepairLimits},
};
use quorate_proto::{
    command::v1::{Refusal, command},
    raft::v1::{ForwardRequest, ForwardResponse},
};
use quorate_raft::{
    Append, Campaigned, Config, Diverged, Entry, HardMark, LogMark, LogStart, Membership, Message,
    ReadLog, Restored, SendSnapshot,
};
use quorate_state_machine::{Roster, SessionEffect, SessionInfo};
use quorate_types::{Duration, LogIndex, LogTime, NodeId, SessionId, Term};

/// Settings of a replica, in addition to those of the consensus core.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The settings of the consensus core.
    pub raft: Config,
    /// Identifies this start of the process, so that outcomes never reach a later one.
    pub boot: u64,
    /// The feature levels with which the replica starts.
    pub support: Support,
    /// How long a call waits for a leader before it is rejected.
    pub leader_timeout: Duration,
    /// How long log time waits before it follows a jump of the clocks.
    pub clock_jump_delay: Duration,
    /// How many bytes of log are kept in memory behind the durable state, for followers that lag.
    pub retained_log_bytes: u64,
    /// After how many bytes of log the state is made durable.
    pub persist_bytes: u64,
    /// How many more bytes of log are kept on disk for an absent member. `None` keeps nothing there
    /// even during a snapshot, for a driver that does not execute [`Jobs::log_reads`].
    pub stored_log_bytes: Option<u64>,
    /// The sizes of repairs.
    pub repair: RepairLimits,
    /// The cluster's id if this node founds it.
    pub new_cluster_id: String,
    /// This node's registration.
    pub member: quorate_proto::command::v1::RegisterMember,
}

/// All inputs of a replica.
#[derive(Debug)]
pub enum Event {
    /// A message from another member.
    Message {
        /// The member.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A call from this node's services.
    Call(Call),
    /// No caller waits for a call any more.
    Abandoned {
        /// The call's number.
        sequence: u64,
        /// The command that revokes what the call may be granted.
        cancellation: Cancellation,
    },
    /// A call with a request id was granted something, but its caller got an unknown outcome. The
    /// grant is reserved for a retry.
    Unconfirmed {
        /// The call's number.
        sequence: u64,
        /// The command that revokes the grant.
        cancellation: Cancellation,
    },
    /// A follower forwarded requests.
    Forwarded {
        /// The follower.
        from: NodeId,
        /// The requests.
        request: ForwardRequest,
    },
    /// The leader answered forwarded requests.
    Answered {
        /// The leader.
        from: NodeId,
        /// Its responses.
        response: ForwardResponse,
    },
    /// Requests that were certainly not forwarded.
    NotForwarded {
        /// The requests.
        request: ForwardRequest,
    },
    /// The stream for forwarded requests broke.
    ForwardBroken {
        /// The leader to which they were sent.
        leader: NodeId,
    },
    /// A member, which may be this node, has announced its feature levels.
    Announced {
        /// The member.
        node: NodeId,
        /// Its levels.
        support: Support,
    },
    /// The connection to a member is established.
    Connected {
        /// The member.
        peer: NodeId,
    },
    /// The connection to a member broke.
    Disconnected {
        /// The member.
        peer: NodeId,
    },
    /// Whether requests can be sent to a member. Without this event, they can.
    Reachable {
        /// The member.
        peer: NodeId,
        /// Whether they can.
        is_reachable: bool,
    },
    /// The transfer of a snapshot has ended.
    SnapshotSent {
        /// The receiver.
        peer: NodeId,
        /// The last index that it covers; `None` if the transfer failed.
        installed: Option<LogIndex>,
    },
    /// A received snapshot replaced the state.
    Installed(Installed),
    /// The disk is durable up to these marks.
    Persisted {
        /// The mark of terms and votes.
        hard: HardMark,
        /// The mark of the log.
        log: LogMark,
    },
    /// Entries were applied.
    Applied(AppliedReport),
    /// The entry with this index cannot be applied. Nothing more is applied, unless a snapshot is
    /// installed.
    ApplyFailed(LogIndex),
    /// An input of repairs.
    Repair(RepairEvent),
    /// A repair has made the rows readable that a start, a snapshot or an entry could not read.
    Loaded(Loaded),
    /// The state is durable up to this index.
    StatePersisted {
        /// The last durable entry.
        index: LogIndex,
    },
    /// The store is removing the rows of a large deletion, and needs further persists for that.
    Reclaiming,
    /// The store's write buffer is half full.
    PersistNeeded,
    /// The number of the purge that the state now asks of this member, if any; after a start, and when
    /// it changes.
    PurgeDue(Option<u64>),
    /// The archives in the state; after a start, and when they change.
    Archives(Vec<quorate_state_machine::ArchiveRecord>),
    /// A read has found damage in the log on disk.
    LogDamaged,
    /// A [`WalJob::Wipe`] has ended.
    LogWiped {
        /// The last entry in the segments that are still to be deleted; `None` if there are none.
        through: Option<LogIndex>,
    },
    /// A step of the store's purge has ended.
    StatePurged {
        /// Whether the part of the purge that the [`PurgeJob`] names is complete.
        is_done: bool,
    },
    /// A read from the log on disk has ended, with no entries if it failed.
    LogRead(ReadLog, Vec<Entry>),
    /// By how many bytes the log on disk may grow, or must shrink if negative; sent every second.
    LogHeadroom(i64),
    /// Whether the disk makes no progress.
    DiskStalled(bool),
    /// Whether this node's data has failed a checksum or differs from that of the others.
    Damaged(bool),
    /// The bytes that deletions of keys may take on this node's disk; `None` is no limit. The next
    /// [`Event::Space`] reports it to the leader.
    DeletionLimit(Option<u64>),
    /// The space that events may take on this node's disk; `None` is no limit.
    EventLimit(Option<EventLimit>),
    /// Whether this node's disk has too little free space; repeated every second while it has, or
    /// while deletions or events are limited.
    Space(Option<Shortage>),
    /// This node will stop soon: its waiting calls continue on another node.
    Leaving,
    /// An operator accepts the jump of the clocks.
    AcceptClockJump,
    /// The machine was suspended for this long, while the monotonic clock was paused.
    Suspended(Duration),
}

/// A snapshot that replaced the state.
#[derive(Debug)]
pub struct Installed {
    /// The leader that sent it; zero for the snapshot of a repair.
    pub from: NodeId,
    /// Its term.
    pub term: Term,
    /// The last index that it covers.
    pub index: LogIndex,
    /// That entry's term.
    pub last_term: Term,
    /// That entry's log time.
    pub time: LogTime,
    /// The membership in it.
    pub membership: Membership,
    /// The roster in it.
    pub roster: Arc<Roster>,
    /// The sessions in it.
    pub sessions: Vec<SessionInfo>,
    /// The calls of this process that wait in a lock's queue in the new state.
    pub waiting: Vec<(u64, SessionId)>,
    /// Whether the cluster is founded.
    pub founded: bool,
    /// Whether this node's disk is registered.
    pub registered: bool,
    /// When the next timer of the state machine is due.
    pub next_timer: Option<LogTime>,
    /// The feature level of the state.
    pub feature_level: u32,
    /// How far log time is ahead of the clocks since a repair.
    pub time_offset: Duration,
}

/// What the replica needs of the state beside its head.
#[derive(Debug)]
pub struct Loaded {
    /// The roster.
    pub roster: Arc<Roster>,
    /// The sessions.
    pub sessions: Vec<SessionInfo>,
    /// Whether the cluster is founded.
    pub founded: bool,
    /// Whether this node's disk is registered.
    pub registered: bool,
    /// When the next timer of the state machine is due.
    pub next_timer: Option<LogTime>,
}

impl Loaded {
    /// Stands in for rows that are damaged. No timer runs and nothing is applied until
    /// [`Event::Loaded`].
    #[must_use]
    pub fn unknown(directory: &crate::Directory) -> Self {
        let roster = directory.roster();
        let founded = directory.cluster_id().is_some();
        Self { roster, sessions: Vec::new(), founded, registered: false, next_timer: None }
    }
}

/// The applier's report of a run of entries.
#[derive(Debug, Default)]
pub struct AppliedReport {
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    /// The calls of this process that have an outcome, whether or not a caller received it.
    pub(crate) completed: Vec<u64>,
    /// Calls that were granted something that no caller received, with the command that revokes the
    /// grant.
    pub(crate) undelivered: Vec<(u64, command::Op)>,
    /// Calls of this process that are parked now.
    pub(crate) parked: Vec<(u64, SessionId)>,
    pub(crate) sessions: Vec<SessionEffect>,
    pub(crate) next_timer: Option<LogTime>,
    pub(crate) feature_level: u32,
    /// Whether more timers were due at the last entry's time than one entry handles.
    pub(crate) timers_left: bool,
    /// How far log time is ahead of the clocks since a repair.
    pub(crate) time_offset: Duration,
    /// The roster, if it may have changed.
    pub roster: Option<Arc<Roster>>,
    /// Whether the cluster is founded.
    pub founded: bool,
    /// Whether this node's disk is registered.
    pub registered: bool,
}

/// Jobs for the driver, in the order of the fields.
#[derive(Debug, Default)]
pub struct Jobs {
    /// Writes for the disk's single FIFO queue; completed with [`Event::Persisted`].
    pub wal: Vec<WalJob>,
    /// Messages to send now.
    pub messages: Vec<(NodeId, Message)>,
    /// Requests to forward to the leader.
    pub forwards: Vec<(NodeId, ForwardRequest)>,
    /// Responses to followers that forwarded requests.
    pub answers: BTreeMap<NodeId, ForwardResponse>,
    /// Snapshots to send.
    pub snapshots: Vec<SendSnapshot>,
    /// The members whose snapshots the quorum waits for, if they have changed.
    pub awaited_snapshots: Option<BTreeSet<NodeId>>,
    /// Reads from the log on disk; completed with [`Event::LogRead`].
    pub log_reads: Vec<ReadLog>,
    /// Entries to apply, in order; completed with [`Event::Applied`].
    pub apply: Vec<Entry>,
    /// The jobs of repairs.
    pub repair: RepairJobs,
    /// Responses to calls.
    pub replies: Vec<(u64, Reply)>,
    /// Waiting calls to reject that may have been granted what they wait for, each with its
    /// cancellation. If the caller receives the refusal, report the call with [`Event::Abandoned`],
    /// which revokes the grant. If it received the grant before, it keeps it.
    pub refused_waiters: Vec<(u64, Refusal, Box<command::Op>)>,
    /// Whether to make the state durable; completed with [`Event::StatePersisted`].
    pub persist_state: bool,
    /// A step of the store's purge; completed with [`Event::StatePurged`].
    pub purge_state: Option<PurgeJob>,
    /// Whether the segments with the damage of an [`Event::LogDamaged`] are gone now.
    pub log_repaired: bool,
    /// Whether role, term or leader changed.
    pub(crate) role_changed: bool,
    /// The calls that were proposed or forwarded.
    pub(crate) sent: Vec<Sent>,
    /// The campaigns that were started.
    pub(crate) campaigns: Vec<Campaigned>,
    /// This node's committed log contradicts the leader's: the node must stop.
    pub diverged: Option<Diverged>,
}

/// A step of the store's purge with this number.
#[derive(Clone, Copy, Debug)]
pub enum PurgeJob {
    /// Merges the runs.
    Merge(u64),
    /// Does the rest. It is complete only when no file of a received snapshot is left either.
    Wipe(u64),
}

/// A write to the log on disk.
#[derive(Debug)]
pub enum WalJob {
    /// Appends entries, with the term and vote that must be durable too.
    Append(Append),
    /// Removes the log up to and including this entry.
    Purge(LogStart),
    /// A step of deleting the log's old files for the purge with this number; completed with
    /// [`Event::LogWiped`].
    Wipe(u64),
}

/// The state that a replica starts from.
#[derive(Debug)]
pub struct Recovered {
    /// The log, and what is durable beside it.
    pub raft: Restored,
    /// The roster in the state.
    pub roster: Arc<Roster>,
    /// The sessions in the state.
    pub sessions: Vec<SessionInfo>,
    /// Whether the cluster is founded.
    pub founded: bool,
    /// Whether this node's disk is registered.
    pub registered: bool,
    /// When the next timer of the state machine is due.
    pub next_timer: Option<LogTime>,
    /// The feature level of the state.
    pub feature_level: u32,
    /// How far log time is ahead of the clocks since a repair.
    pub time_offset: Duration,
}
