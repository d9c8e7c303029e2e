//! State that the threads of a node and its handles share.

use core::fmt;
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    mpsc::Sender,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::sync::{OwnedMutexGuard, oneshot, watch};

use crate::{
    Directory, Feed, NodeFaults, Support, Tuning,
    calls::{Call, capacity::Capacity, confirm::Confirmations, pending::Pending, stamps::Stamps},
    limits::{disk_space::SpaceStatus, full_namespaces::FullNamespaces},
    outages::OutageNotice,
    repair::{HoldJob, RepairStatus},
    replica::{Event, Outage},
    threads::{inputs::Inputs, scrub_state::ScrubState},
};
use quorate_metrics::Metrics;
use quorate_proto::cluster::v1::{Alarm, NodeStatus, Problem, Role};
use quorate_raft::{Entry, HardMark, LogMark, RoleKind, SendSnapshot, Status};
use quorate_runtime::Clock;
use quorate_state_machine::{ApplyFailure, HeadCache, View};
use quorate_storage::{DataDir, LoadedState, LogReader};
use quorate_store::Store;
use quorate_types::{Instant, LogIndex, LogTime, NodeId, Term, lock};

/// The length of the driver's queue from which calls are refused.
pub(crate) const DRIVER_QUEUE_MAX: usize = 4_096;
/// The length from which forwarded requests and their responses are dropped.
const FORWARDS_QUEUE_MAX: usize = DRIVER_QUEUE_MAX + 16_384;
/// The length from which Raft messages are dropped. It is the longest, so that calls never displace
/// a heartbeat.
const MESSAGES_QUEUE_MAX: usize = FORWARDS_QUEUE_MAX + 4_096;

/// Inputs of the driver.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all inputs are events")]
pub(crate) enum DriverInput {
    /// An event for the replica.
    Event(Event),
    /// The disk has synced `batches` more batches.
    Synced { hard: HardMark, log: LogMark, batches: u64 },
    /// Requests the last entries of the log, newest first.
    Tail(oneshot::Sender<Vec<Entry>>),
    /// Requests the committed entries from an index on, up to the one that reaches a size in bytes.
    Committed(LogIndex, usize, oneshot::Sender<Committed>),
    /// Only causes a turn.
    Wake,
    /// Ends the task.
    Stop,
}

/// Where committed entries are.
#[derive(Debug)]
pub(crate) enum Committed {
    /// Here; empty if the first is not committed yet.
    InMemory(Vec<Entry>),
    /// Only on disk. Up to this index they have this term; `None` if they were removed.
    Evicted(LogIndex, Option<Term>),
}

/// Work for the applier, in order.
#[derive(Debug)]
pub(crate) enum ApplierJob {
    /// Applies entries; the time is when they were committed.
    Apply(Vec<Entry>, Instant),
    /// Replaces the state with a received snapshot.
    Install(Box<Prepared>, oneshot::Sender<Result<(), String>>),
    /// Sends a snapshot of the state.
    Send(SendSnapshot),
    /// Sends one that a member has asked for.
    SendForRepair(SendSnapshot),
    /// Stops or continues for a repair.
    Hold(HoldJob),
    /// Ends the thread.
    Stop,
}

/// A snapshot that is verified.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) from: NodeId,
    pub(crate) term: Term,
    pub(crate) state: LoadedState,
    /// The lock on [`NodeShared::installing`]. It is the last field, so it outlives an unused file.
    pub(crate) turn: OwnedMutexGuard<()>,
}

/// The memory of the index and its limit, in bytes.
#[derive(Debug, Default)]
pub(crate) struct IndexLimit {
    /// The size as of the last persist or check.
    pub(crate) bytes: AtomicU64,
    /// The limit; 0 is no limit.
    pub(crate) max: AtomicU64,
}

impl IndexLimit {
    pub(crate) fn is_reached(&self) -> bool {
        let max = self.max.load(Ordering::Relaxed);
        max > 0 && self.bytes.load(Ordering::Relaxed) > max
    }
}

/// What a node has concluded from its metrics, for its status.
#[derive(Debug, Default)]
pub struct MonitorReport {
    /// The problems that it has found.
    pub problems: Vec<Problem>,
    /// When a member last sent a complete backup, if this node knows of one.
    pub backup_time: Option<LogTime>,
}

/// Shared by the threads of a node, its handles and its mailbox.
pub(crate) struct NodeShared {
    pub(crate) directory: Arc<Directory>,
    pub(crate) data: Arc<DataDir>,
    pub(crate) log: LogReader,
    pub(crate) tuning: Tuning,
    pub(crate) metrics: Metrics,
    pub(crate) feed: Arc<Feed>,
    pub(crate) pending: Pending,
    pub(crate) streamed: Capacity,
    pub(crate) stamps: Stamps,
    pub(crate) scrub: ScrubState,
    pub(crate) clock: Clock,
    pub(crate) boot: u64,
    pub(crate) faults: Arc<NodeFaults>,
    /// When the running sync of the log began; 0 if there is none.
    pub(crate) sync_began_ns: AtomicU64,
    /// The duration of the last sync of the log.
    pub(crate) last_sync_ns: AtomicU64,
    /// The state's store.
    pub(crate) store: ArcSwap<Arc<dyn Store>>,
    pub(crate) heads: HeadCache,
    /// Whether this follower redirects writers to other nodes until it has caught up.
    pub(crate) is_far_behind: AtomicBool,
    /// The entry at which the applier has stopped.
    pub(crate) apply_failure: ArcSwapOption<ApplyFailure>,
    /// Whether entries are kept on disk for a member that lags.
    pub(crate) holds_log: AtomicBool,
    /// The first entry that a purge has left in memory for archives; `u64::MAX` if there is none.
    pub(crate) first_purged: AtomicU64,
    /// Changes with each step of a purge that may wait for old views of the state.
    pub(crate) wipe_steps: watch::Sender<()>,
    /// When the last snapshot was refused for lack of space.
    pub(crate) snapshot_refused_at: Mutex<Instant>,
    /// Set when the node must be stopped, so that its state is deleted.
    pub(crate) gives_up_state: watch::Sender<bool>,
    pub(crate) driver: Inputs<DriverInput>,
    pub(crate) applier: Sender<ApplierJob>,
    pub(crate) sequence: AtomicU64,
    pub(crate) open_calls: AtomicUsize,
    pub(crate) waiters: AtomicUsize,
    pub(crate) draining: AtomicBool,
    /// The level of the state.
    pub(crate) feature_level: AtomicU32,
    /// What a restore holds back in the state.
    pub(crate) restore_holds: std::sync::Mutex<quorate_state_machine::RestoreHolds>,
    /// The cluster's feature level is not raised above this. A reload can change it.
    pub(crate) feature_level_max: AtomicU32,
    pub(crate) space: SpaceStatus,
    pub(crate) full_namespaces: FullNamespaces,
    pub(crate) index: IndexLimit,
    /// The required free disk space in bytes. A reload can change it.
    pub(crate) min_free_disk: AtomicU64,
    /// Whether log time is ahead of the clocks, as this node sees it while it leads.
    pub(crate) log_time_ahead: AtomicBool,
    /// The cluster's time of day when this node's monotonic clock was zero; 0 if it is unknown.
    pub(crate) time_at_start_ms: AtomicU64,
    /// The jump of the clocks that log time has not followed; 0 if there is none.
    pub(crate) clock_jump_ms: AtomicU64,
    /// Why this node's next write or start would fail.
    pub(crate) storage_problem: ArcSwapOption<String>,
    pub(crate) settings_problem: ArcSwapOption<String>,
    pub(crate) monitor_report: ArcSwap<MonitorReport>,
    pub(crate) confirmations: Confirmations,
    /// Held while a snapshot is loaded and becomes the state.
    pub(crate) installing: Arc<tokio::sync::Mutex<()>>,
    pub(crate) status: Mutex<Status>,
    pub(crate) status_changes: watch::Sender<NodeStatus>,
    pub(crate) outage: watch::Sender<OutageNotice>,
    pub(crate) repair: watch::Sender<RepairStatus>,
    pub(crate) fatal: watch::Sender<Option<String>>,
}

impl fmt::Debug for NodeShared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("node", &self.directory.node_id).finish_non_exhaustive()
    }
}

impl NodeShared {
    /// Passes an event to the driver; `false` if its queue is full or it has stopped.
    pub(crate) fn try_send(&self, event: Event) -> bool {
        self.driver.offer(DriverInput::Event(event), MESSAGES_QUEUE_MAX)
    }

    /// Passes a call to the driver; `false` if its queue is full or it has stopped.
    pub(crate) fn try_call(&self, call: Call) -> bool {
        self.driver.offer_relayed(DriverInput::Event(Event::Call(call)), DRIVER_QUEUE_MAX)
    }

    /// Passes an event on that must not be lost. The events of this node's own calls, threads and
    /// connections are limited by their number. Requests from peers are dropped beyond
    /// [`FORWARDS_QUEUE_MAX`], and their callers' deadlines handle that.
    pub(crate) fn send(&self, event: Event) {
        let peers = matches!(event, Event::Forwarded { .. } | Event::Answered { .. });
        let max = if peers { FORWARDS_QUEUE_MAX } else { usize::MAX };
        self.driver.offer(DriverInput::Event(event), max);
    }

    /// Publishes the feature level of the state.
    pub(crate) fn reached_level(&self, level: u32) {
        if self.feature_level.swap(level, Ordering::Relaxed) != level {
            tracing::info!(feature_level = level, "feature level raised");
            self.record_draft(level);
        }
    }

    /// Publishes what a restore holds back.
    pub(crate) fn set_restore_holds(&self, holds: quorate_state_machine::RestoreHolds) {
        *lock(&self.restore_holds) = holds;
    }

    /// Records in the data directory that the state has reached this feature level. A failure is
    /// only logged, because a full disk must not stop the node; the next start tries again.
    pub(crate) fn record_draft(&self, level: u32) {
        if let Err(error) = quorate_storage::record_draft(self.data.path(), level) {
            tracing::warn!(%error, "could not record the draft of the feature level");
        }
    }

    /// Records this start in the data directory. A failure is only logged, as for the draft.
    pub(crate) fn record_start(&self) {
        if let Err(error) = quorate_storage::record_start(self.data.path(), self.time_of_day()) {
            tracing::warn!(%error, "could not record the start");
        }
    }

    /// Resets the number of restarts, unless the node stops because of a fault. A failure is only logged.
    pub(crate) fn record_stop(&self) {
        let is_graceful = self.fatal.borrow().is_none() && !*self.gives_up_state.borrow();
        if is_graceful && let Err(error) = quorate_storage::forget_starts(self.data.path()) {
            tracing::warn!(%error, "could not record the stop");
        }
    }

    /// Records a fatal error, which stops the node.
    pub(crate) fn fail(&self, message: String) {
        tracing::error!(
            node = self.directory.node_id.value(),
            error = message,
            "fatal error, stopping"
        );
        self.fatal.send_if_modified(|fatal| {
            let first = fatal.is_none();
            fatal.get_or_insert(message);
            first
        });
    }

    /// The current state of this node.
    pub(crate) fn view(&self) -> View {
        View::sharing(self.store.load().snapshot(), self.heads.clone())
    }

    /// The leader that this node knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        lock(&self.status).leader
    }

    /// How many committed entries this node has yet to apply.
    pub(crate) fn apply_lag(&self) -> u64 {
        let commit = lock(&self.status).commit;
        commit.since(self.feed.head().index)
    }

    /// The jump of the clocks that log time has not followed.
    pub(crate) fn clock_jump(&self) -> Option<core::time::Duration> {
        let millis = self.clock_jump_ms.load(Ordering::Relaxed);
        (millis > 0).then(|| core::time::Duration::from_millis(millis))
    }

    /// The jump of the clocks for the status. Only the leader reports one.
    fn own_clock_jump(&self) -> Option<core::time::Duration> {
        let jump = self.clock_jump()?;
        if lock(&self.status).role == RoleKind::Leader { Some(jump) } else { None }
    }

    /// Conditions that an operator should handle.
    fn alarms(&self) -> impl Iterator<Item = Alarm> {
        let events = self.space.rejects_events.load(Ordering::Relaxed);
        let events = events.then_some(Alarm::NoSpaceForEvents);
        let short = self.space.shortage().map(|_| Alarm::NoSpace).or(events);
        let ahead = self.log_time_ahead.load(Ordering::Relaxed).then_some(Alarm::LogTimeAhead);
        let differs = self.scrub.difference.load().is_some().then_some(Alarm::StateDiffers);
        let saved = self.scrub.has_saved_rows.load(Ordering::Relaxed).then_some(Alarm::RowsSaved);
        let full = self.index.is_reached().then_some(Alarm::IndexFull);
        let invalid = self.settings_problem.load().is_some().then_some(Alarm::SettingsInvalid);
        let jump = self.own_clock_jump().map(|_| Alarm::ClockJump);
        let broken = self.storage_problem.load().is_some().then_some(Alarm::CannotStore);
        let lost = (!self.repair.borrow().lost.is_empty()).then_some(Alarm::DataLost);
        [lost, short, broken, jump, full, ahead, differs, saved, invalid].into_iter().flatten()
    }

    /// Why this node cannot serve or vote; the text follows the node's name.
    fn problem(&self) -> Option<String> {
        if let Some(failure) = &*self.apply_failure.load() {
            return Some(failure.to_string());
        }
        if !self.directory.may_vote() {
            return Some("may not vote before its first contact with the other members".to_owned());
        }
        if let Some((outage, _)) = &*self.outage.borrow() {
            return Some(outage.to_string());
        }
        self.is_far_behind.load(Ordering::Relaxed).then(|| "is far behind the leader".to_owned())
    }

    /// The status of this node.
    pub(crate) fn node_status(&self) -> NodeStatus {
        let status = lock(&self.status).clone();
        let head = self.feed.head();
        let support = Support::capped_at(self.feature_level_max.load(Ordering::Relaxed));
        let role = match status.role {
            RoleKind::Follower => Role::Follower,
            RoleKind::PreCandidate => Role::PreCandidate,
            RoleKind::Candidate => Role::Candidate,
            RoleKind::Leader => Role::Leader,
        };
        let certificates = self.directory.certificates.get().into_iter().flatten();
        let expiry = certificates.map(|tls| tls.first_expiry()).min();
        let cannot_commit = matches!(*self.outage.borrow(), Some((Outage::CannotCommit, _)));
        let cannot_apply = self.apply_failure.load().is_some()
            || matches!(*self.outage.borrow(), Some((Outage::ApplyFailed(_), _)));
        let holds = *lock(&self.restore_holds);
        let report = self.monitor_report.load();
        NodeStatus {
            cannot_commit,
            cannot_apply,
            own_problems: report.problems.clone(),
            backup_time: report.backup_time.map(LogTime::to_timestamp),
            unplanned_elections: self.metrics.unplanned_elections(),
            restore_lock_wait: holds.lock_wait().and_then(|wait| wait.try_into().ok()),
            restore_holds_retention: holds.holds_retention(),
            certificate_expiry: expiry.map(|(seconds, _)| {
                let seconds = u64::try_from(seconds).unwrap_or(0);
                LogTime::from_millis(seconds.saturating_mul(1_000)).to_timestamp()
            }),
            certificate_file: expiry
                .map(|(_, file)| file.display().to_string())
                .unwrap_or_default(),
            settings_problem: self.settings_problem.load().as_deref().cloned().unwrap_or_default(),
            disk_events_min_free_bytes: self.space.events_need.load(Ordering::Relaxed),
            node_id: self.directory.node_id.value(),
            client_address: self.directory.client_address.clone(),
            peer_address: self.directory.peer_address.clone(),
            reachable: true,
            role: role.into(),
            term: status.term.value(),
            leader_id: status.leader.map_or(0, NodeId::value),
            first_index: status.first.value().min(self.first_purged.load(Ordering::Relaxed)),
            last_index: status.last.value(),
            commit_index: status.commit.value(),
            applied_index: head.index.value(),
            revision: head.kv_revision.value(),
            coordination_revision: head.revision.value(),
            position: head.position.value(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: self.feature_level.load(Ordering::Relaxed),
            supported_feature_level: support.supported,
            allowed_feature_level: support.allowed,
            error: String::new(),
            draining: self.draining.load(Ordering::Relaxed),
            disk_free_bytes: self.space.free(),
            state_bytes: self.store.load().state_bytes(),
            replaceable_state_bytes: 0,
            disk_min_free_bytes: self.min_free_disk.load(Ordering::Relaxed),
            catch_up_needs_bytes: self.space.catch_up_needs(),
            state_difference: self.scrub.difference.load().as_deref().cloned().unwrap_or_default(),
            alarms: self.alarms().map(i32::from).collect(),
            leader_unreachable: status.leader_unreachable,
            failing_links: self.directory.failing_links(),
            listeners: self.directory.listeners.get().cloned().unwrap_or_default(),
            repair: self.repair.borrow().text.clone(),
            problem: self.problem().unwrap_or_default(),
            clock: Some(self.faults.wall().to_timestamp()),
            clock_jump: self.own_clock_jump().and_then(|jump| jump.try_into().ok()),
            storage_problem: self.storage_problem.load().as_deref().cloned().unwrap_or_default(),
        }
    }
}
