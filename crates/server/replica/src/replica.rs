//! The replica: consensus, session timers and open calls, without any I/O.
//!
//! It takes time as an argument, emits [`Jobs`], and receives their completions as [`Event`]s. The
//! driver executes the jobs on threads; the simulator uses actors that delay, fail and crash. Both
//! run this code. It never waits, so a stalled store or disk never delays a tick.

mod apply_failure;
mod archives;
mod batch;
mod clocks;
mod disk_space;
mod interface;
mod leaving;
mod levels;
mod log_compactor;
mod members;
mod outage;
mod periodic;
mod purge;
mod repairs;
mod routing;
mod state;
mod stored_log;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use crate::{
    calls::{CallTimeouts, Calls},
    limits::{disk_space::Shortages, lag::Lag},
    members::levels::Levels,
    repair::Repair,
    time::{cluster_clock::ClusterClock, lessor::Lessor, log_clock::LogClock},
};
use quorate_raft::{HardMark, Held, Input, LogMark, Message, Raft, Ready, RoleKind, Status};
use quorate_types::{Instant, LogIndex, LogTime, NodeId};

use self::{
    archives::Archives,
    log_compactor::LogCompactor,
    state::{Batch, Members, OutageState, Purge, WaiterReservations},
    stored_log::StoredLog,
};
pub use self::{
    interface::{
        AppliedReport, Event, Installed, Jobs, Loaded, PurgeJob, Recovered, ReplicaConfig, WalJob,
    },
    state::{Outage, Replica},
};

/// The most events in one turn.
pub const EVENTS_PER_TURN_MAX: usize = 1_024;

impl Replica {
    /// Starts a replica with the state that the disk returned.
    #[must_use]
    pub fn new(config: ReplicaConfig, recovered: Recovered, now: Instant) -> Self {
        let applied = recovered.raft.applied;
        let compactor =
            LogCompactor::new(config.retained_log_bytes, config.persist_bytes, &recovered.raft);
        let stored = config.stored_log_bytes.map(|bytes| StoredLog::new(bytes, &recovered.raft));
        let persisted_hard =
            HardMark { term: recovered.raft.hard.term, vote: recovered.raft.hard.vote };
        let raft = Raft::new(config.raft.clone(), recovered.raft, now);
        // Queued calls are checked at least once per heartbeat interval.
        let deadline_margin = config.raft.heartbeat_interval * 2;
        let timeouts = CallTimeouts { leader: config.leader_timeout, deadline_margin };
        let mut lessor = Lessor::default();
        lessor.restore(recovered.sessions);
        let mut log_clock = LogClock::default();
        log_clock.set_offset(recovered.time_offset);
        Self {
            status: raft.status(),
            raft,
            held: VecDeque::new(),
            persisted_hard,
            persisted_log: LogMark::default(),
            calls: Calls::of(config.boot, timeouts),
            routes: BTreeMap::new(),
            next_ticket: 0,
            batch: Batch::default(),
            confirmed_renewals: VecDeque::new(),
            lessor,
            lead_from: None,
            applied,
            compactor,
            stored,
            archives: Archives::default(),
            log_clock,
            cluster_clock: ClusterClock::new(config.clock_jump_delay),
            levels: Levels::new(config.raft.id, config.support, recovered.feature_level),
            raise_at: Instant::ZERO,
            next_timer: recovered.next_timer,
            advanced_at: Instant::ZERO,
            founded: recovered.founded,
            registered: recovered.registered,
            registration_proposed_at: Instant::ZERO,
            retry_at: Instant::FAR,
            shortages: Shortages::new(config.raft.id),
            leaving: WaiterReservations::default(),
            service: OutageState::default(),
            lag: Lag::default(),
            is_far_behind: false,
            members: Members { roster: recovered.roster, ..Members::default() },
            purge: Purge::default(),
            repair: Repair::new(config.repair, applied),
            applier_progress_at: now,
            woken_at: now,
            config,
        }
    }

    /// The status of the cluster.
    pub const fn status(&self) -> &Status {
        &self.status
    }

    /// The consensus core, for checks.
    pub const fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The approximate size of the entries that are only on disk, in bytes.
    pub(crate) fn stored_log_bytes(&self) -> u64 {
        self.stored.as_ref().map_or(0, StoredLog::bytes)
    }

    /// The entries before the log that a purge has left in memory for archives.
    pub(crate) fn purged_entries(&self) -> impl Iterator<Item = &quorate_raft::Entry> {
        self.archives.purged()
    }

    /// Whether this follower redirects writers to other nodes until it has caught up.
    pub(crate) const fn is_far_behind(&self) -> bool {
        self.is_far_behind
    }

    /// The number of this node's open calls.
    pub(crate) fn open_calls(&self) -> usize {
        self.calls.len()
    }

    /// Handles a batch of events and returns the jobs. `wall` is this node's wall clock; entries
    /// are proposed with the time of a quorum's clocks.
    pub fn handle(
        &mut self,
        now: Instant,
        wall: LogTime,
        events: impl IntoIterator<Item = Event>,
        jobs: &mut Jobs,
    ) {
        self.detect_pause(now);
        self.raft.set_clock(now, wall);
        for event in events {
            self.on_event(now, event, jobs);
        }
        self.step(now, Input::Tick, jobs);
        let time = self.advance_log_clock(now);
        self.run_periodic_tasks(now, time, jobs);
        self.refuse_late(now, jobs);
        self.route_calls(now, time, jobs);
        self.propose_batch(now, time, jobs);
        // Sessions expire after the calls are handled, so that a renewal that arrived in this turn
        // counts.
        self.expire_sessions(now, time, jobs);
        self.refuse_expired(now, jobs);
        let uncertain = self.calls.take_uncertain(now);
        let message = "the connection to the leader broke before it answered: retry with the same \
                     request id, or read the state";
        self.end_as_unknown(now, uncertain, message, jobs);
        assert!(self.batch.commands.is_empty(), "no proposal waits beyond its turn");
        self.archives.release(now, self.raft.stored().origin);
        self.status = self.raft.status();
        self.woken_at = now;
    }

    /// The latest time for the next turn, even without an event.
    pub fn next_deadline(&self, now: Instant) -> Instant {
        let mut next = self.raft.next_deadline().min(self.lessor.next_deadline());
        next = next.min(self.calls.next_renewal()).min(self.retry_at);
        next = next.min(self.purge.next_step.unwrap_or(Instant::FAR));
        next = next.min(self.repair.next_deadline());
        if self.calls.any_queued() {
            next = next.min(now.after(self.config.raft.heartbeat_interval));
        }
        if self.lessor.leading()
            && let Some(timer) = self.next_timer
        {
            let due = now.after(timer.since(self.log_time(now)));
            next = next.min(due.max(self.advanced_at.after(periodic::ADVANCE_RETRY_INTERVAL)));
        }
        next
    }

    fn on_event(&mut self, now: Instant, event: Event, jobs: &mut Jobs) {
        match event {
            Event::Message { from, message } => self.on_message(now, from, message, jobs),
            Event::Call(call) => self.on_call(now, call, jobs),
            Event::Abandoned { sequence, cancellation } => {
                self.on_abandoned(now, sequence, cancellation);
            }
            Event::Unconfirmed { sequence, cancellation } => {
                self.reserve_for_retry(now, sequence);
                self.on_abandoned(now, sequence, cancellation);
            }
            Event::Forwarded { from, request } => {
                let time = self.advance_log_clock(now);
                self.on_forwarded(now, time, from, request, jobs);
            }
            Event::Answered { from, response } => {
                self.on_forward_response(now, from, response, jobs)
            }
            Event::NotForwarded { request } => self.on_not_forwarded(now, &request),
            Event::ForwardBroken { leader } => {
                self.calls.mark_uncertain(now, leader);
                self.calls.leader_lost(now, |to, _| to == leader);
            }
            Event::Announced { node, support } => drop(self.levels.announced.insert(node, support)),
            Event::Connected { peer } => {
                self.levels.connected.insert(peer);
                self.step(now, Input::Connected { peer }, jobs);
            }
            Event::Disconnected { peer } => {
                self.levels.connected.remove(&peer);
                self.step(now, Input::Disconnected { peer }, jobs);
            }
            Event::Reachable { peer, is_reachable } => {
                self.raft.set_reachable(peer, is_reachable);
                jobs.role_changed |= self.status.leader == Some(peer);
            }
            Event::SnapshotSent { peer, installed } => {
                self.repair.on_snapshot_sent(peer, installed.is_some(), &mut jobs.repair);
                self.step(now, Input::SnapshotSent { peer, installed }, jobs);
            }
            Event::Installed(installed) => self.on_installed(now, installed, jobs),
            Event::Persisted { hard, log } => self.on_persisted(now, hard, log, jobs),
            Event::Applied(report) => self.on_applied(now, report, jobs),
            Event::ApplyFailed(index) => self.on_apply_failed(now, index, jobs),
            Event::StatePersisted { index } => self.on_state_persisted(now, index, jobs),
            Event::Reclaiming => self.compactor.reclaiming(now),
            Event::PersistNeeded => self.compactor.persist_needed(),
            Event::Repair(event) => self.on_repair(now, event, jobs),
            Event::Loaded(loaded) => self.on_loaded(loaded),
            Event::PurgeDue(due) => self.purge.due = due,
            Event::Archives(records) => self.archives.set(&records),
            Event::LogDamaged => self.purge.repairs_log = true,
            Event::LogWiped { through } => self.on_log_wiped(now, through, jobs),
            Event::StatePurged { is_done } => self.on_state_purged(now, is_done),
            Event::LogRead(read, entries) => self.step(now, Input::LogRead { read, entries }, jobs),
            Event::LogHeadroom(bytes) => {
                self.repair.set_disk_short(bytes < 0);
                self.trim_stored(now, Some(bytes), jobs);
            }
            Event::DiskStalled(stalled) => self.step(now, Input::DiskStalled(stalled), jobs),
            Event::Damaged(damaged) => self.on_alarm(now, damaged, jobs),
            Event::DeletionLimit(limit) => self.shortages.own.deletion_limit = limit,
            Event::EventLimit(limit) => self.on_event_limit(now, limit),
            Event::Space(own) => self.on_disk_space(own, jobs),
            Event::AcceptClockJump => self.accept_clock_jump(now, jobs),
            Event::Suspended(span) => self.cluster_clock.add_suspension(span),
            Event::Leaving => self.on_leaving(now, jobs),
        }
    }

    fn on_message(&mut self, now: Instant, from: NodeId, mut message: Message, jobs: &mut Jobs) {
        self.hear_time(now, &message);
        if let Message::Heartbeat(heartbeat) = &message {
            self.service.first_commit.get_or_insert(heartbeat.known_commit);
            self.check_learner(now, jobs);
        }
        if self.has_space_for(&mut message) {
            self.step(now, Input::Message { from, message }, jobs);
        }
    }

    /// Runs one step of the core and turns its outputs into jobs.
    fn step(&mut self, now: Instant, input: Input, jobs: &mut Jobs) {
        let mut ready = Ready::default();
        self.raft.step(now, input, &mut ready);
        self.report_time(now, &mut ready);
        for append in ready.appends {
            self.compactor.appended(&append);
            if let Some(stored) = &mut self.stored {
                stored.appended(&append);
            }
            jobs.wal.push(WalJob::Append(append));
        }
        jobs.wal.extend(ready.purged.map(WalJob::Purge));
        jobs.messages.extend(ready.messages);
        for held in ready.held {
            self.send_or_hold(held, jobs);
        }
        jobs.snapshots.extend(ready.snapshots);
        jobs.log_reads.extend(ready.log_reads);
        if let Some(apply) = ready.apply {
            jobs.apply.extend(apply.entries);
        }
        for (ticket, outcome) in ready.proposals {
            self.on_proposed(now, ticket, outcome, jobs);
        }
        for (ticket, outcome) in ready.reads {
            self.on_read(now, ticket, outcome, jobs);
        }
        for (ticket, outcome) in ready.transfers {
            self.on_transferred(now, ticket, outcome, jobs);
        }
        jobs.campaigns.append(&mut ready.campaigns);
        jobs.diverged = jobs.diverged.or(ready.diverged);
        if ready.role_changed {
            self.on_role_changed(now, jobs);
        }
    }

    fn on_role_changed(&mut self, now: Instant, jobs: &mut Jobs) {
        let before = core::mem::replace(&mut self.status, self.raft.status());
        jobs.role_changed = true;
        let leads = self.status.role == RoleKind::Leader;
        if !self.shortages.is_empty() {
            // A new leader would otherwise count on this disk until the next check.
            self.report_space(jobs);
        }
        if !leads || before.term != self.status.term {
            self.lessor.follow();
            self.lead_from = None;
            for (_, route, _) in core::mem::take(&mut self.confirmed_renewals) {
                self.reroute_after_leader_loss(now, route, jobs);
            }
        }
        if leads && self.lead_from.is_none() {
            self.lead_from = Some(self.status.last);
        }
        let leader = self.status.leader;
        let term = self.status.term;
        self.calls
            .leader_lost(now, |to, sent_in| sent_in < term || leader.is_some_and(|l| l != to));
        self.complete_transfers(jobs);
    }

    /// Sends a message if the disk has reached its marks, and otherwise keeps it for a later sync.
    fn send_or_hold(&mut self, held: Held, jobs: &mut Jobs) {
        if held.hard <= self.persisted_hard && held.log <= self.persisted_log {
            jobs.messages.push((held.to, held.message));
        } else {
            self.held.push_back(held);
        }
    }

    fn on_persisted(&mut self, now: Instant, hard: HardMark, log: LogMark, jobs: &mut Jobs) {
        self.persisted_hard = self.persisted_hard.max(hard);
        self.persisted_log = self.persisted_log.max(log);
        self.step(now, Input::Persisted { hard, log }, jobs);
        for held in core::mem::take(&mut self.held) {
            self.send_or_hold(held, jobs);
        }
    }

    fn on_applied(&mut self, now: Instant, report: AppliedReport, jobs: &mut Jobs) {
        self.applied = self.applied.max(report.index);
        self.applier_progress_at = now;
        self.compactor.applied(report.index);
        self.levels.applied = report.feature_level;
        for effect in &report.sessions {
            self.lessor.apply(now, effect);
        }
        for sequence in report.completed {
            self.calls.finish(sequence);
        }
        for (sequence, session) in report.parked {
            self.calls.park(sequence, session, now.after(periodic::PARKED_RENEWAL_INTERVAL));
        }
        for (sequence, cancellation) in report.undelivered {
            if !self.leaving.is_reserved_for_retry(sequence) {
                self.call_own(now, cancellation);
            }
        }
        self.redirect_waiters(now, jobs);
        self.calls.requeue_older_terms(now, report.term);
        if self.next_timer != report.next_timer || report.timers_left {
            self.next_timer = report.next_timer;
            // The due timers were handled, so an entry for the remaining ones can be proposed at
            // once.
            self.advanced_at = Instant::ZERO;
        }
        self.log_clock.set_offset(report.time_offset);
        self.founded |= report.founded;
        self.registered |= report.registered;
        if let Some(roster) = report.roster {
            self.on_roster(roster);
        }
        self.step(now, Input::Applied { index: report.index }, jobs);
        self.begin_leading(now);
        self.renew_confirmed(now, jobs);
    }

    fn on_installed(&mut self, now: Instant, installed: Installed, jobs: &mut Jobs) {
        let renew_at = now.after(periodic::PARKED_RENEWAL_INTERVAL);
        let overtaken = self.calls.overtaken(&installed.waiting, renew_at);
        let message = "a snapshot replaced this node's state before the answer: retry with the same \
                     request id, or read the state";
        self.end_as_unknown(now, overtaken, message, jobs);
        let Installed { roster, sessions, founded, registered, next_timer, .. } = installed;
        self.on_loaded(Loaded { roster, sessions, founded, registered, next_timer });
        self.levels.applied = installed.feature_level;
        self.log_clock.set_offset(installed.time_offset);
        self.repair.on_persisted(installed.index);
        self.applied = self.applied.max(installed.index);
        self.compactor.reset(installed.index);
        let received = Input::SnapshotReceived {
            from: installed.from,
            term: installed.term,
            index: installed.index,
            last_term: installed.last_term,
            time: installed.time,
            membership: installed.membership,
        };
        self.step(now, received, jobs);
        self.step(now, Input::Applied { index: installed.index }, jobs);
        self.end_apply_failure(now, jobs);
    }

    fn on_state_persisted(&mut self, now: Instant, index: LogIndex, jobs: &mut Jobs) {
        self.cut_damaged_log(now, index);
        self.repair.on_persisted(index);
        if let Some(through) = self.compactor.state_persisted(index, self.raft.retain_after()) {
            let input = if self.stored.is_some() {
                Input::Evict { through }
            } else {
                Input::Purge { through }
            };
            self.step(now, input, jobs);
            self.trim_stored(now, None, jobs);
        }
    }

    fn trim_stored(&mut self, now: Instant, headroom: Option<i64>, jobs: &mut Jobs) {
        if let Some(stored) = &mut self.stored {
            let base = self.repair.log_needed_after(self.raft.stored().origin);
            let mut needs = self.raft.needs();
            needs.extend(self.archives.needs(self.raft.stored().origin));
            let through = stored.cut(self.raft.stored(), &needs, base, headroom);
            self.step(now, Input::Purge { through }, jobs);
        }
    }

    /// A process that was paused (SIGSTOP, a suspended machine) could not receive renewals, so all
    /// timers are extended by the pause. This can only delay an expiry.
    fn detect_pause(&mut self, now: Instant) {
        let silence = now.since(self.woken_at);
        if silence > periodic::PAUSE_MIN {
            self.applier_progress_at = now;
            self.service.unrenewed_since = None;
            if self.service.outage.is_none() {
                self.service.behind = None;
            }
        }
        if silence > periodic::PAUSE_MIN && self.lessor.leading() {
            tracing::warn!(pause_ms = silence.as_millis(), "the process was paused");
            self.lessor.extend_deadlines(silence);
        }
    }
}
