//! Runs the repairs (`repair/`), and decides what they mean for calls and for the leadership.
//!
//! A short hold of the applier only delays calls. A leader keeps leading through a quick repair, and
//! otherwise hands over to a member that is better off. A long hold is an outage, as in decision 49.

use crate::{
    repair::{Context, RepairEvent, anchor_request},
    replica::{Jobs, Loaded, Replica, state::Route},
};
use quorate_raft::{Input, RoleKind, TRANSFER_RETRY_INTERVAL};
use quorate_types::{Duration, Instant, NodeId};

/// How long a leader repairs its state before it hands over.
const HAND_OVER_AFTER: Duration = Duration::from_secs(1);
/// A hold from this length on is an outage. It is longer than a round that fails.
const OUTAGE_AFTER: Duration = Duration::from_secs(4);

/// Borrows what repairs need to know, so that the rest of the replica can still be changed.
macro_rules! context {
    ($replica:ident, $now:ident) => {
        &Context {
            now: $now,
            own_id: $replica.config.raft.id,
            term: $replica.status.term,
            applied: $replica.applied,
            origin: $replica.raft.stored().origin,
            membership: &$replica.status.membership,
            levels: &$replica.levels,
        }
    };
}

impl Replica {
    /// Whether the applier is held for a full snapshot, which then need not be ahead of the state.
    pub const fn wants_snapshot(&self) -> bool {
        self.repair.status().wants_snapshot
    }

    /// Whether no snapshot can be made of the state.
    pub const fn is_state_damaged(&self) -> bool {
        self.repair.status().is_damaged
    }

    pub(super) fn on_repair(&mut self, now: Instant, event: RepairEvent, jobs: &mut Jobs) {
        // No other member has a base at the snapshot's index.
        if matches!(event, RepairEvent::Installed) && !self.has_failed() {
            self.call_own(now, anchor_request(self.config.raft.id));
        }
        self.repair.handle(context!(self, now), event, &mut jobs.repair);
    }

    pub(super) fn on_loaded(&mut self, loaded: Loaded) {
        self.lessor.restore(loaded.sessions);
        self.next_timer = loaded.next_timer;
        self.founded |= loaded.founded;
        self.registered |= loaded.registered;
        self.on_roster(loaded.roster);
    }

    /// Another member should lead for a reason that no repair knows of, or no longer.
    pub(super) fn on_alarm(&mut self, now: Instant, has_alarm: bool, jobs: &mut Jobs) {
        self.service.has_alarm = has_alarm;
        self.report_damage(now, jobs);
    }

    /// When everything before its term is applied, the leader starts the session timers.
    pub(super) fn begin_leading(&mut self, now: Instant) {
        let ready = self.lead_from.is_some_and(|from| self.applied >= from);
        if ready && !self.lessor.leading() && !self.has_failed() && !self.repair.is_stuck() {
            self.lessor.lead(now);
        }
    }

    /// A voter that has applied more than this node. Only a repeated call finds it, because the
    /// first one asks the others.
    pub(super) fn find_voter_ahead(&mut self, now: Instant, jobs: &mut Jobs) -> Option<NodeId> {
        self.repair.poll(context!(self, now), &mut jobs.repair);
        self.repair.better_voter(context!(self, now))
    }

    /// Must run in each turn.
    pub(super) fn repair_state(&mut self, now: Instant, jobs: &mut Jobs) {
        if self.compactor.wants_anchor(now) && !self.has_failed() {
            self.call_own(now, anchor_request(self.config.raft.id));
        }
        jobs.persist_state |= self.repair.take_persist(self.applied);
        self.repair.step(context!(self, now), &mut jobs.repair);
        let held_for = self.repair.held_since().map_or(Duration::ZERO, |since| now.since(since));
        let is_held = held_for >= OUTAGE_AFTER;
        if core::mem::replace(&mut self.service.is_held, is_held) != is_held {
            self.on_failure_changed(now, jobs);
        }
        if jobs.repair.status.is_some() {
            // No entry may follow in an idle cluster.
            self.begin_leading(now);
            self.renew_confirmed(now, jobs);
        }
        self.report_damage(now, jobs);
        // The core hands over only to an intact member, but a damaged one may still apply entries.
        if self.status.role == RoleKind::Leader
            && self.repair.is_stuck()
            && held_for >= 2 * HAND_OVER_AFTER
            && self.service.transfer_at <= now
            && let Some(target) = self.repair.better_voter(context!(self, now))
        {
            self.service.transfer_at = now.after(TRANSFER_RETRY_INTERVAL);
            tracing::warn!(to = target.value(), "waiting for a repair: transferring leadership");
            let ticket = self.ticket(Route::Own);
            self.step(now, Input::Transfer { ticket, target: Some(target) }, jobs);
        }
    }

    /// A follower is not chosen as the next leader until its repair has ended, because the verification
    /// may find more damage at any moment.
    fn report_damage(&mut self, now: Instant, jobs: &mut Jobs) {
        let is_repairing = if self.status.role == RoleKind::Leader {
            self.repair.damaged_since().is_some_and(|since| now.since(since) >= HAND_OVER_AFTER)
        } else {
            self.repair.status().is_active
        };
        let is_damaged = self.service.has_alarm || is_repairing;
        if core::mem::replace(&mut self.service.is_damaged, is_damaged) != is_damaged {
            self.step(now, Input::Damaged(is_damaged), jobs);
        }
    }
}
