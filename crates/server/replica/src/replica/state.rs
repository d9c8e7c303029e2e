//! The state of a replica. The other files contain the functions that change it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use super::{
    archives::Archives, interface::ReplicaConfig, log_compactor::LogCompactor,
    stored_log::StoredLog,
};
use crate::{
    calls::{Calls, is_internal},
    limits::{disk_space::Shortages, lag::Lag},
    members::{levels::Levels, reconcile::Reconciler},
    repair::Repair,
    time::{cluster_clock::ClusterClock, lessor::Lessor, log_clock::LogClock},
};
use quorate_proto::command::v1::command;
use quorate_raft::{HardMark, Held, LogMark, Raft, Status, Ticket};
use quorate_state_machine::Roster;
use quorate_types::{Instant, LogIndex, LogTime, NodeId, SessionId, Term};

/// The replica on one node.
#[derive(Debug)]
pub struct Replica {
    pub(super) config: ReplicaConfig,
    pub(super) raft: Raft,
    pub(super) status: Status,
    pub(super) held: VecDeque<Held>,
    pub(super) persisted_hard: HardMark,
    pub(super) persisted_log: LogMark,
    pub(super) calls: Calls,
    pub(super) routes: BTreeMap<Ticket, Route>,
    pub(super) next_ticket: u64,
    pub(super) batch: Batch,
    /// Renewals that a quorum confirmed and that wait until the state has reached their index.
    pub(super) confirmed_renewals: VecDeque<(LogIndex, Route, SessionId)>,
    pub(super) lessor: Lessor,
    /// The first index of this node's own term while it leads.
    pub(super) lead_from: Option<LogIndex>,
    pub(super) applied: LogIndex,
    pub(super) compactor: LogCompactor,
    pub(super) stored: Option<StoredLog>,
    pub(super) archives: Archives,
    pub(super) log_clock: LogClock,
    pub(super) cluster_clock: ClusterClock,
    pub(super) levels: Levels,
    /// From when on a higher feature level may be proposed again.
    pub(super) raise_at: Instant,
    pub(super) next_timer: Option<LogTime>,
    /// When an entry that advances log time was last proposed.
    pub(super) advanced_at: Instant,
    pub(super) founded: bool,
    pub(super) registered: bool,
    /// When the founding or a registration was last proposed.
    pub(super) registration_proposed_at: Instant,
    /// From when on calls that could not be forwarded are tried again.
    pub(super) retry_at: Instant,
    pub(super) shortages: Shortages,
    pub(super) leaving: WaiterReservations,
    pub(super) service: OutageState,
    pub(super) lag: Lag,
    pub(super) is_far_behind: bool,
    pub(super) members: Members,
    pub(super) purge: Purge,
    pub(super) repair: Repair,
    /// When the applier last reported progress or had nothing to do.
    pub(super) applier_progress_at: Instant,
    pub(super) woken_at: Instant,
}

/// The origin of a request to the core, which its ticket refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// A call of this node.
    Local { sequence: u64 },
    /// A call that a follower forwarded; for a proposal, with the expected term.
    Remote { from: NodeId, sequence: u64, term: Term },
    /// A renewal, with its origin.
    Renewal { session: SessionId, origin_route: Box<Self> },
    /// A request for the remaining time of a session, with its origin.
    TimeLeft { session: SessionId, origin_route: Box<Self> },
    /// One of the leader's own commands; no caller waits for it.
    Own,
}

impl Route {
    /// Whether the request is a renewal that this node sends itself every few seconds.
    pub(super) fn is_internal(&self) -> bool {
        match self {
            Self::Renewal { origin_route, .. } | Self::TimeLeft { origin_route, .. } => {
                origin_route.is_internal()
            }
            Self::Local { sequence } | Self::Remote { sequence, .. } => is_internal(*sequence),
            Self::Own => false,
        }
    }
}

/// The roster, and what this replica has done about it.
#[derive(Debug, Default)]
pub(super) struct Members {
    pub(super) roster: Arc<Roster>,
    pub(super) reconciler: Reconciler,
    /// When the roster is next compared with the membership.
    pub(super) due: Instant,
    /// The last entry with which this node retired members.
    pub(super) proposed: (Term, LogIndex),
    /// Since when in this term the node leads, or is preferred and fit to lead.
    pub(super) steady: (Term, Instant),
    /// A commit index that is not known to be applied yet, and when it was seen.
    pub(super) to_apply: (Instant, LogIndex),
    /// How often the node has asked to lead without leading for long.
    pub(super) attempts: u32,
}

/// The purge of this member's files (`purge.rs`).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Purge {
    /// The number that the state asks for.
    pub(super) due: Option<u64>,
    /// The number of the last purge that this process has begun.
    pub(super) number: u64,
    /// The number of the log's last wipe.
    pub(super) wipe: u64,
    /// Whether that wipe is for an erasure, and not only for damage.
    pub(super) is_erasure: bool,
    /// Whether the log has damage, which the running or the next wipe deletes.
    pub(super) repairs_log: bool,
    pub(super) stage: PurgeStage,
    /// `None` while a job runs, and if nothing is to be done.
    pub(super) next_step: Option<Instant>,
}

/// The progress of a purge. `through` is the last entry in the log's old segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum PurgeStage {
    /// No purge runs. The last one is reported until the state no longer asks for it.
    #[default]
    Idle,
    /// The log begins a new segment.
    Rolling,
    /// The entries of the old segments are being applied.
    Applying { through: LogIndex },
    /// The store's runs are being merged.
    Merging { through: LogIndex },
    /// The base of repairs moves past `merged`, where the merges had ended. The member may next ask for
    /// an anchor at `ask_at`.
    Rebasing { through: LogIndex, merged: LogIndex, ask_at: Instant },
    /// The store's free pages are being zeroed.
    Wiping { through: LogIndex },
    /// The store is being made durable, because no erasure purges it.
    Persisting { through: LogIndex },
    /// The log is cut once the responsive members have those entries, or at the `latest`.
    Cutting { through: LogIndex, latest: Instant },
}

/// Why a node cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The node has known no leader for several election timeouts.
    NoLeader,
    /// The node lacks committed entries, and has applied none for several seconds or waits for space.
    Stalled,
    /// The node has been far behind the leader for several seconds (`lag.rs`).
    FarBehind,
    /// The node receives the leader's messages, but for several election timeouts its responses have
    /// been lost, or it has had no connection for requests.
    Unheard,
    /// The node leads, but has committed nothing for several seconds although entries wait, or its
    /// quorum waits for a snapshot.
    CannotCommit,
    /// The node cannot apply the entry with this index.
    ApplyFailed(LogIndex),
    /// A repair has held the applier for several seconds.
    Repairing,
}

impl Outage {
    /// Whether only the node's state lags, so that the leader still answers its reads and renewals.
    pub(crate) const fn is_of_state(self) -> bool {
        matches!(self, Self::Stalled | Self::FarBehind)
    }
}

/// Whether this node can serve (`outage.rs`).
#[derive(Debug, Default)]
pub(super) struct OutageState {
    pub(super) outage: Option<Outage>,
    /// The entry that this node cannot apply (`apply_failure.rs`).
    pub(super) failed_at: Option<LogIndex>,
    /// Whether a repair has held the applier so long that the node behaves as after such an entry.
    pub(super) is_held: bool,
    /// The last [`Event::Damaged`](super::Event::Damaged).
    pub(super) has_alarm: bool,
    /// The value of the last `Input::Damaged`.
    pub(super) is_damaged: bool,
    /// The value of the last `Input::Unfit`.
    pub(super) is_unfit: bool,
    /// From when on a leader whose applier is stuck may try to hand over again.
    pub(super) transfer_at: Instant,
    /// The leader's commit index in the first heartbeat that this process has received.
    pub(super) first_commit: Option<LogIndex>,
    /// Whether this node is a learner that has not applied that index yet.
    pub(super) is_unproven: bool,
    pub(super) leaderless_since: Option<Instant>,
    pub(super) unheard_since: Option<Instant>,
    pub(super) far_behind_since: Option<Instant>,
    /// Since when this node has lacked committed entries at this applied index.
    pub(super) behind: Option<(Instant, LogIndex)>,
    /// Since when this leader has had uncommitted entries at this commit index.
    pub(super) uncommitted: Option<(Instant, LogIndex)>,
    /// Since when this leader has had no quorum without a member that needs a snapshot.
    pub(super) needs_snapshot_since: Option<Instant>,
    /// The members whose snapshots the quorum waits for.
    pub(super) awaited: BTreeSet<NodeId>,
    /// Since when the leader has answered no renewal of a parked call.
    pub(super) unrenewed_since: Option<Instant>,
}

impl OutageState {
    /// Why this node has stopped applying entries.
    pub(super) fn failure(&self) -> Option<Outage> {
        self.failed_at.map(Outage::ApplyFailed).or(self.is_held.then_some(Outage::Repairing))
    }
}

/// The waiters that this node has redirected to other nodes (`leaving.rs`).
#[derive(Debug, Default)]
pub(super) struct WaiterReservations {
    /// Whether the node is stopping.
    pub(super) is_stopping: bool,
    /// Calls whose position, or grant, is reserved for a retry.
    pub(super) left: BTreeMap<u64, Reservation>,
    /// When the reservations are next checked for expiry.
    pub(super) next_check: Instant,
}

/// The position or grant that is reserved for the retry of a call.
#[derive(Debug)]
pub(super) struct Reservation {
    pub(super) since: Instant,
    /// Set once it is certain that the caller has not received a grant.
    pub(super) cancellation: Option<Box<command::Op>>,
}

impl WaiterReservations {
    /// Whether a grant for a call that no longer waits belongs to its retry.
    pub(super) fn is_reserved_for_retry(&self, sequence: u64) -> bool {
        self.left.contains_key(&sequence)
    }
}

/// The commands that are not passed to the core yet (`batch.rs`).
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The term in which this node is expected to lead.
    pub(super) term: Term,
    pub(super) commands: Vec<(Ticket, bytes::Bytes)>,
    pub(super) bytes: usize,
}

/// A command for the next batch.
#[derive(Debug)]
pub(super) struct RoutedCommand {
    pub(super) route: Route,
    /// The term in which this node is expected to lead.
    pub(super) term: Term,
    pub(super) command: bytes::Bytes,
    /// The feature level that the command needs.
    pub(super) level: u32,
}
