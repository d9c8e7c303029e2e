//! Periodic tasks of a replica: expiring sessions, advancing log time, founding the cluster,
//! registering disks, and renewing parked sessions.

use prost::Message as _;

use crate::{
    calls::{Call, CallKind, stamps::SlotId},
    replica::{Jobs, Replica, state::Route},
};
use quorate_proto::command::v1::{
    AdvanceTime, CheckpointSessions, Command, ExpireSessions, ExpiredSession, FoundCluster,
    SessionCheckpoint, command,
};
use quorate_raft::{Input, RoleKind, TRANSFER_RETRY_INTERVAL};
use quorate_state_machine::{required_level, with_level};
use quorate_types::{Duration, Instant, LogTime};

/// The interval for renewing a parked waiter's session; well below the session's TTL.
pub(super) const PARKED_RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// An entry that advances log time is proposed again after this time, in case it was lost.
pub(super) const ADVANCE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A gap from this length on counts as a pause of the process. The driver wakes at least twice as
/// often.
pub(super) const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A leader hands over if its state machine has made no progress for this long. Longer than for the
/// log's disk, because an entry may take equally long on every node.
const APPLIER_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A stalled leader hands over after this time if renewals wait, and another voter is ahead.
/// Holders would otherwise give up their locks.
const RENEWAL_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The founding and registrations are proposed again after this time.
const REGISTRATION_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The most sessions that one entry expires or checkpoints.
const SESSIONS_PER_ENTRY_MAX: usize = 256;

impl Replica {
    pub(super) fn run_periodic_tasks(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        self.update_outage(now, jobs);
        self.end_reservations(now);
        self.renew_parked_sessions(now, jobs);
        self.propose_registration(now, time, jobs);
        self.check_fitness(now, jobs);
        self.check_learner(now, jobs);
        self.update_lag(now);
        self.follow_roster(now, time, jobs);
        self.expire_space_reports(now);
        if self.lessor.leading() {
            self.raise_level(now, time, jobs);
            self.advance_time(now, time, jobs);
        }
        self.purge_files(now, jobs);
        self.repair_state(now, jobs);
        if self.compactor.wants_persist(now) {
            jobs.persist_state = true;
        }
    }

    /// Renews the sessions of parked calls, or redirects the calls if no renewal was answered.
    fn renew_parked_sessions(&mut self, now: Instant, jobs: &mut Jobs) {
        let is_overdue = |since: &mut Instant| now.since(*since) >= PARKED_RENEWAL_INTERVAL;
        if self.service.unrenewed_since.take_if(is_overdue).is_some() {
            self.redirect_unrenewed_waiters(now, jobs);
        }
        for session in self.calls.renewals(now, PARKED_RENEWAL_INTERVAL) {
            self.service.unrenewed_since.get_or_insert(now);
            let sequence = self.calls.internal_sequence();
            let deadline = now.after(PARKED_RENEWAL_INTERVAL);
            let kind = CallKind::Renew { session };
            let slot = SlotId::NONE;
            self.calls.insert(now, Call { sequence, deadline, slot, kind });
        }
    }

    /// Decides whether this follower is too far behind to accept commands.
    fn update_lag(&mut self, now: Instant) {
        let Some(leader) = self.status.leader else { return };
        let is_far = self.lag.observe(now, self.applied, self.raft.known_commit());
        let since = self.service.far_behind_since.unwrap_or(now);
        self.service.far_behind_since = (is_far && leader != self.config.raft.id).then_some(since);
        let is_stalled = self.service.outage.is_some() && !self.has_failed();
        self.is_far_behind =
            (is_far || is_stalled || self.waits_for_space()) && leader != self.config.raft.id;
    }

    /// Reports a lack of space and a stalled state machine to the core, which then hands over to a
    /// fit voter and keeps others from handing over to this one (rule 21).
    fn check_fitness(&mut self, now: Instant, jobs: &mut Jobs) {
        let is_stopped = self.has_failed() || self.repair.held_since().is_some();
        if !self.raft.is_applying() || is_stopped {
            self.applier_progress_at = now;
        }
        let stalled = now.since(self.applier_progress_at);
        let leads = self.status.role == RoleKind::Leader;
        // Followers report a stall earlier, so that one on all nodes moves no leadership.
        let timeout = if leads { APPLIER_STALL_TIMEOUT } else { RENEWAL_STALL_TIMEOUT };
        let is_unfit = stalled >= timeout || self.shortages.own.shortage.is_some();
        if core::mem::replace(&mut self.service.is_unfit, is_unfit) != is_unfit {
            self.step(now, Input::Unfit(is_unfit), jobs);
        }
        if leads && stalled >= RENEWAL_STALL_TIMEOUT && !self.confirmed_renewals.is_empty() {
            self.transfer_for_renewals(now, jobs);
        }
    }

    fn transfer_for_renewals(&mut self, now: Instant, jobs: &mut Jobs) {
        if self.service.transfer_at <= now
            && let Some(target) = self.find_voter_ahead(now, jobs)
            && self.raft.is_peer_fit(target)
        {
            self.service.transfer_at = now.after(TRANSFER_RETRY_INTERVAL);
            tracing::warn!("the state machine stalled: transferring leadership");
            let ticket = self.ticket(Route::Own);
            self.step(now, Input::Transfer { ticket, target: Some(target) }, jobs);
        }
    }

    /// The first leader founds the cluster; every node registers its disk (rule 20).
    fn propose_registration(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        let due = self.registration_proposed_at == Instant::ZERO
            || self.registration_proposed_at.after(REGISTRATION_RETRY_INTERVAL) <= now;
        if (self.founded && self.registered)
            || self.status.leader.is_none()
            || !due
            || self.repair.is_stuck()
            || self.has_failed()
        {
            return;
        }
        if !self.founded {
            if self.status.role == RoleKind::Leader && self.status.leader_ready {
                self.registration_proposed_at = now;
                let cluster_id = self.config.new_cluster_id.clone();
                let members = vec![self.config.member.clone()];
                let state_format = self.levels.of_founders();
                let op =
                    command::Op::FoundCluster(FoundCluster { cluster_id, members, state_format });
                self.propose_own(now, time, op, jobs);
            }
        } else {
            self.registration_proposed_at = now;
            self.call_own(now, command::Op::RegisterMember(self.config.member.clone()));
        }
    }

    pub(super) fn expire_sessions(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        if !self.lessor.leading() {
            return;
        }
        assert_eq!(self.status.role, RoleKind::Leader, "only the leader expires sessions");
        for session in self.calls.queued_renewals() {
            self.lessor.extend_until(session, now.after(self.config.raft.heartbeat_interval));
        }
        self.propose_expiries(now, time, jobs);
        self.propose_checkpoints(now, time, jobs);
    }

    fn propose_expiries(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        let expired = self.lessor.expire(now, SESSIONS_PER_ENTRY_MAX);
        if !expired.is_empty() {
            let sessions = expired.iter().map(|(session, epoch)| ExpiredSession {
                session_id: session.value(),
                epoch: *epoch,
            });
            let op = command::Op::ExpireSessions(ExpireSessions {
                term: self.status.term.value(),
                sessions: sessions.collect(),
            });
            let before = self.raft.status().last;
            self.propose_own(now, time, op, jobs);
            if self.raft.status().last > before {
                expired.iter().for_each(|(session, _)| self.lessor.expiry_proposed(*session));
            }
        }
    }

    /// Records the rest of long TTLs in the log, so that an election does not restart them in full.
    fn propose_checkpoints(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        let left = self.lessor.checkpoint(now, SESSIONS_PER_ENTRY_MAX);
        if !left.is_empty() {
            let sessions = left.into_iter().map(|(session, left)| SessionCheckpoint {
                session_id: session.value(),
                remaining_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
            });
            let sessions = sessions.collect();
            let op = command::Op::CheckpointSessions(CheckpointSessions { sessions });
            self.propose_own(now, time, op, jobs);
        }
    }

    /// Proposes an entry if a timer is due: timers in log time fire only when an entry is applied.
    fn advance_time(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        let due = self.next_timer.is_some_and(|timer| timer <= time);
        if due && self.advanced_at.after(ADVANCE_RETRY_INTERVAL) <= now {
            self.advanced_at = now;
            let op = command::Op::AdvanceTime(AdvanceTime {});
            self.propose_own(now, time, op, jobs);
        }
    }

    /// Proposes a command as the leader; if it is lost, the task is repeated.
    pub(super) fn propose_own(
        &mut self,
        now: Instant,
        time: LogTime,
        op: command::Op,
        jobs: &mut Jobs,
    ) {
        let command = Command { version: 1, op: Some(op), ..Default::default() }.encode_to_vec();
        let need = required_level(&command).expect("a node knows its own commands");
        if need.level > self.levels.current() {
            // Its entry would stop every member.
            return;
        }
        let ticket = self.ticket(Route::Own);
        let commands = vec![(ticket, with_level(command.into(), need.level))];
        let expected_term = Some(self.status.term);
        self.step(now, Input::Propose { time, expected_term, commands }, jobs);
    }
}
