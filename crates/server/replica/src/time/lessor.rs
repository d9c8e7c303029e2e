//! The leader's timers of sessions: when each was last renewed, and which have expired.
//!
//! Every replica tracks the sessions, but only the leader's timers run. Renewals are not written to
//! the log. An expiry is a command with term and epoch, which are checked again when it is applied
//! (rule 24).

use core::ops::Bound;
use std::collections::{BTreeMap, BTreeSet};

use quorate_state_machine::{SessionEffect, SessionInfo};
use quorate_types::{Duration, Instant, SessionId, plant};

/// An expiry that is not applied within this time is proposed again.
const EXPIRY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// TTLs from this length on are checkpointed, so that an election does not restart them in full.
const CHECKPOINT_TTL_MIN: Duration = Duration::from_secs(120);
/// The shortest interval between two checkpoints of a long TTL.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
struct Lease {
    full_ttl: Duration,
    /// The remaining TTL in the log, which a new leader would start from.
    recorded: Duration,
    epoch: u64,
    /// When the session expires; only meaningful while this node leads.
    deadline: Instant,
    /// Whether this leader's log contains its expiry, so that renewals are too late.
    expiring: bool,
}

/// Sessions and their deadlines.
#[derive(Debug, Default)]
pub(crate) struct Lessor {
    leases: BTreeMap<SessionId, Lease>,
    deadlines: BTreeSet<(Instant, SessionId)>,
    leading: bool,
    checkpointed_at: Instant,
    /// The last session that the current checkpoint has visited.
    checkpoint_cursor: SessionId,
    /// Sessions renewed to more than the log has recorded; they are recorded at the next
    /// checkpoint.
    renewed: BTreeSet<SessionId>,
    /// The number of renewals of each session that wait for their response. Until then the session
    /// does not expire and is not in `deadlines`.
    waiting: BTreeMap<SessionId, usize>,
}

impl Lessor {
    /// Starts with the sessions in the state, as a follower.
    pub(crate) fn restore(&mut self, sessions: Vec<SessionInfo>) {
        let lease = |info: SessionInfo| {
            let lease = Lease {
                full_ttl: info.ttl,
                recorded: info.remaining,
                epoch: info.epoch,
                deadline: Instant::ZERO,
                expiring: false,
            };
            (info.session, lease)
        };
        *self = Self { leases: sessions.into_iter().map(lease).collect(), ..Self::default() };
    }

    /// Applies the effect of an entry on a session.
    pub(crate) fn apply(&mut self, now: Instant, effect: &SessionEffect) {
        match *effect {
            SessionEffect::Started { session, ttl, full_ttl, epoch } => {
                let mut deadline = now.after(ttl);
                if let Some(lease) = self.leases.get(&session)
                    && ttl < full_ttl
                {
                    // A checkpoint was computed earlier, and a renewal may have arrived since.
                    deadline = deadline.max(lease.deadline);
                }
                self.unschedule_expiry(session);
                let lease = Lease { full_ttl, recorded: ttl, epoch, deadline, expiring: false };
                self.leases.insert(session, lease);
                self.schedule_expiry(session);
            }
            SessionEffect::Closed { session } => {
                self.unschedule_expiry(session);
                self.leases.remove(&session);
            }
        }
    }

    /// This node leads and has applied everything before its term: the recorded TTL of every
    /// session starts now.
    pub(crate) fn lead(&mut self, now: Instant) {
        self.leading = true;
        self.checkpointed_at = now;
        for lease in self.leases.values_mut() {
            lease.deadline = now.after(lease.recorded);
            lease.expiring = false;
        }
        self.schedule_all_expiries();
    }

    /// This node no longer leads: its timers stop.
    pub(crate) fn follow(&mut self) {
        self.leading = false;
        self.deadlines.clear();
        self.renewed.clear();
        self.waiting.clear();
    }

    /// Whether the timers run.
    pub(crate) const fn leading(&self) -> bool {
        self.leading
    }

    /// A renewal has arrived. The session does not expire until [`Lessor::renewal_completed`], because the
    /// renewal was in time, however long the quorum or the state machine takes.
    pub(crate) fn renewal_arrived(&mut self, session: SessionId) {
        plant!(ExpiryOvertakesRenewal => return);
        self.unschedule_expiry(session);
        *self.waiting.entry(session).or_default() += 1;
    }

    /// Records that a renewal has received its response.
    pub(crate) fn renewal_completed(&mut self, session: SessionId) {
        let Some(count) = self.waiting.get_mut(&session) else { return };
        *count -= 1;
        if *count == 0 {
            self.waiting.remove(&session);
            self.schedule_expiry(session);
        }
    }

    /// A quorum has confirmed a renewal (rule 29). The session's whole TTL starts now, although the
    /// state may be too far behind to tell whether the session exists.
    pub(crate) fn confirmed(&mut self, now: Instant, session: SessionId) {
        plant!(ExpiryOvertakesRenewal => return);
        if let Some(lease) = self.leases.get(&session).filter(|lease| !lease.expiring) {
            self.set_deadline(session, now.after(lease.full_ttl));
        }
    }

    /// Extends a session's deadline to `until`, while its renewal waits for the quorum.
    pub(crate) fn extend_until(&mut self, session: SessionId, until: Instant) {
        if let Some(lease) = self.leases.get(&session) {
            self.set_deadline(session, until.max(lease.deadline));
        }
    }

    /// Renews a session from now on. The caller must have heard from a quorum since the renewal
    /// arrived (rule 29). Returns the TTL that is guaranteed even if another node leads the next
    /// moment: if a checkpoint has recorded less than the whole TTL, that, and the next checkpoint
    /// records the whole. `None` if the session has ended or is about to.
    pub(crate) fn renew(&mut self, now: Instant, session: SessionId) -> Option<Duration> {
        assert!(self.leading, "only the leader renews");
        let lease = self.leases.get(&session)?;
        let expiring = lease.expiring;
        plant!(ExpiryWithoutEpoch => let expiring = false);
        if expiring {
            return None;
        }
        let full_ttl = lease.full_ttl;
        let recorded = lease.recorded;
        self.set_deadline(session, now.after(full_ttl));
        if recorded < full_ttl {
            self.renewed.insert(session);
        }
        Some(recorded)
    }

    /// The time until a session expires; `None` once its end is applied.
    pub(crate) fn time_left(&self, now: Instant, session: SessionId) -> Option<Duration> {
        let lease = self.leases.get(&session)?;
        let left = if lease.expiring { Duration::ZERO } else { lease.deadline.since(now) };
        Some(left.min(lease.full_ttl))
    }

    /// The expired sessions with their epochs, at most `max`. Each is returned again only if its
    /// expiry was not applied within a second. Until [`Lessor::expiry_proposed`], a renewal still
    /// keeps them alive.
    pub(crate) fn expire(&mut self, now: Instant, max: usize) -> Vec<(SessionId, u64)> {
        assert!(self.deadlines.len() <= self.leases.len(), "a lease has at most one deadline");
        let mut expired = Vec::new();
        while expired.len() < max {
            let Some(&(deadline, session)) = self.deadlines.first() else { break };
            if deadline > now {
                break;
            }
            self.deadlines.remove(&(deadline, session));
            let lease = self.leases.get_mut(&session).expect("a deadline belongs to a lease");
            assert_eq!(lease.deadline, deadline, "only the current deadline of a lease counts");
            assert!(!self.waiting.contains_key(&session), "no expiry overtakes a renewal");
            lease.deadline = now.after(EXPIRY_RETRY_INTERVAL);
            self.deadlines.insert((lease.deadline, session));
            expired.push((session, lease.epoch));
        }
        expired
    }

    /// The log contains the expiry of a session.
    pub(crate) fn expiry_proposed(&mut self, session: SessionId) {
        if let Some(lease) = self.leases.get_mut(&session) {
            lease.expiring = true;
        }
    }

    /// The remaining part of long TTLs that are due to be recorded.
    pub(crate) fn checkpoint(&mut self, now: Instant, max: usize) -> Vec<(SessionId, Duration)> {
        if !self.leading {
            return Vec::new();
        }
        let mut due = Vec::new();
        while due.len() < max
            && let Some(session) = self.renewed.pop_first()
        {
            let lease = self.leases.get(&session).filter(|lease| !lease.expiring);
            due.extend(lease.map(|lease| (session, lease.deadline.since(now))));
        }
        if now < self.checkpointed_at.after(CHECKPOINT_INTERVAL) {
            return due;
        }
        let rest = (Bound::Excluded(self.checkpoint_cursor), Bound::Unbounded);
        for (&session, lease) in self.leases.range(rest) {
            if due.len() == max {
                return due;
            }
            self.checkpoint_cursor = session;
            let left = lease.deadline.since(now);
            // The deadline will change if a renewal is waiting.
            let settled = !lease.expiring && !self.waiting.contains_key(&session);
            let long = lease.full_ttl >= CHECKPOINT_TTL_MIN && settled;
            if long && left + CHECKPOINT_INTERVAL <= lease.recorded {
                due.push((session, left));
            }
        }
        self.checkpoint_cursor = SessionId::ZERO;
        self.checkpointed_at = now;
        due
    }

    /// The process was paused for `span` (or the machine was suspended) and could not receive
    /// renewals: all deadlines are extended by that time.
    pub(crate) fn extend_deadlines(&mut self, span: Duration) {
        for lease in self.leases.values_mut() {
            lease.deadline = lease.deadline.after(span);
        }
        self.schedule_all_expiries();
    }

    /// When the next action is due.
    pub(crate) fn next_deadline(&self) -> Instant {
        let is_idle = self.deadlines.is_empty() && self.renewed.is_empty();
        assert!(self.leading || is_idle, "only the leader's timers run");
        let expiry = self.deadlines.first().map_or(Instant::FAR, |&(deadline, _)| deadline);
        if !self.renewed.is_empty() {
            Instant::ZERO
        } else if self.leading {
            expiry.min(self.checkpointed_at.after(CHECKPOINT_INTERVAL))
        } else {
            Instant::FAR
        }
    }

    fn set_deadline(&mut self, session: SessionId, deadline: Instant) {
        self.unschedule_expiry(session);
        if let Some(lease) = self.leases.get_mut(&session) {
            lease.deadline = deadline;
        }
        self.schedule_expiry(session);
    }

    /// Schedules the session's expiry at its deadline, unless a renewal is pending.
    fn schedule_expiry(&mut self, session: SessionId) {
        if let Some(lease) = self.leases.get(&session)
            && self.leading
            && !self.waiting.contains_key(&session)
        {
            self.deadlines.insert((lease.deadline, session));
        }
    }

    fn schedule_all_expiries(&mut self) {
        let leases = self.leases.iter().filter(|(session, _)| !self.waiting.contains_key(session));
        self.deadlines = leases.map(|(&session, lease)| (lease.deadline, session)).collect();
    }

    fn unschedule_expiry(&mut self, session: SessionId) {
        if let Some(lease) = self.leases.get(&session) {
            self.deadlines.remove(&(lease.deadline, session));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: SessionId = SessionId::new(5);

    fn at(millis: u64) -> Instant {
        Instant::ZERO.after(Duration::from_millis(millis))
    }

    fn started(ttl_ms: u64, epoch: u64) -> SessionEffect {
        let ttl = Duration::from_millis(ttl_ms);
        SessionEffect::Started { session: S, ttl, full_ttl: ttl, epoch }
    }

    fn leading() -> Lessor {
        let mut lessor = Lessor::default();
        lessor.lead(at(1));
        lessor.apply(at(1), &started(1_000, 0));
        lessor
    }

    #[test]
    fn a_session_expires_once_its_ttl_went_by_without_a_renewal() {
        let mut lessor = leading();
        assert_eq!(lessor.expire(at(1_000), 9), []);
        assert_eq!(lessor.renew(at(900), S), Some(Duration::from_secs(1)));
        assert_eq!(lessor.expire(at(1_899), 9), []);
        assert_eq!(lessor.expire(at(1_900), 9), [(S, 0)]);
        lessor.expiry_proposed(S);
        assert_eq!(lessor.renew(at(1_900), S), None, "an expiry in flight is not overtaken");
        assert_eq!(lessor.time_left(at(1_900), S), Some(Duration::ZERO), "its keys still exist");
        assert_eq!(lessor.expire(at(1_901), 9), [], "named once");
        assert_eq!(lessor.expire(at(2_900), 9), [(S, 0)], "and again if it was not applied");
        lessor.apply(at(2_901), &SessionEffect::Closed { session: S });
        assert_eq!(lessor.next_deadline(), at(1).after(CHECKPOINT_INTERVAL));
    }

    #[test]
    fn a_session_does_not_expire_while_a_renewal_waits_for_its_answer() {
        let mut lessor = leading();
        lessor.renewal_arrived(S);
        lessor.renewal_arrived(S);
        assert_eq!(lessor.expire(at(5_000), 9), []);
        assert!(lessor.next_deadline() > at(5_000), "the driver may sleep");
        lessor.renewal_completed(S);
        lessor.extend_deadlines(Duration::from_millis(1));
        assert_eq!(lessor.expire(at(6_000), 9), [], "another renewal waits");
        assert_eq!(lessor.renew(at(6_000), S), Some(Duration::from_secs(1)));
        lessor.renewal_completed(S);
        assert_eq!(lessor.expire(at(6_999), 9), []);
        assert_eq!(lessor.expire(at(7_000), 9), [(S, 0)]);
    }

    #[test]
    fn a_confirmed_renewal_counts_though_it_is_never_answered() {
        let mut lessor = leading();
        lessor.renewal_arrived(S);
        lessor.confirmed(at(900), S);
        lessor.renewal_completed(S);
        assert_eq!(lessor.expire(at(1_899), 9), []);
        assert_eq!(lessor.expire(at(1_900), 9), [(S, 0)]);
        lessor.expiry_proposed(S);
        lessor.confirmed(at(1_901), S);
        lessor.apply(at(1_902), &SessionEffect::Closed { session: S });
        assert_eq!(lessor.expire(at(9_000), 9), [], "an expiry in flight is not taken back");
    }

    #[test]
    fn a_renewal_keeps_a_session_whose_expiry_the_log_refused() {
        let mut lessor = leading();
        assert_eq!(lessor.expire(at(1_001), 9), [(S, 0)]);
        assert_eq!(lessor.renew(at(1_500), S), Some(Duration::from_secs(1)));
        assert_eq!(lessor.expire(at(2_499), 9), []);
        assert_eq!(lessor.expire(at(2_500), 9), [(S, 0)]);
    }

    #[test]
    fn rule_24_an_expiry_names_the_epoch_that_it_saw() {
        let mut lessor = leading();
        lessor.apply(at(500), &started(1_000, 3));
        assert_eq!(lessor.expire(at(1_400), 9), []);
        assert_eq!(lessor.expire(at(1_500), 9), [(S, 3)]);
    }

    #[test]
    fn a_new_leader_counts_from_its_start_and_a_follower_not_at_all() {
        let mut lessor = leading();
        lessor.follow();
        assert_eq!(lessor.expire(at(9_000), 9), []);
        lessor.lead(at(9_000));
        assert_eq!(lessor.expire(at(9_999), 9), []);
        assert_eq!(lessor.expire(at(10_000), 9), [(S, 0)]);
    }

    #[test]
    fn a_pause_of_the_process_extends_the_deadlines() {
        let mut lessor = leading();
        lessor.extend_deadlines(Duration::from_secs(5));
        assert_eq!(lessor.expire(at(6_000), 9), []);
        assert_eq!(lessor.expire(at(6_001), 9), [(S, 0)]);
    }

    #[test]
    fn long_ttls_are_checkpointed_and_outlive_an_election() {
        let mut lessor = Lessor::default();
        lessor.lead(at(1));
        lessor.apply(at(1), &started(600_000, 0));
        assert_eq!(lessor.checkpoint(at(30_000), 9), []);
        let left = lessor.checkpoint(at(60_001), 9);
        assert_eq!(left, [(S, Duration::from_secs(540))]);
        let effect = SessionEffect::Started {
            session: S,
            ttl: left[0].1,
            full_ttl: Duration::from_secs(600),
            epoch: 1,
        };
        lessor.apply(at(60_002), &effect);
        lessor.follow();
        lessor.lead(at(100_000));
        assert_eq!(lessor.expire(at(639_999), 9), []);
        assert_eq!(lessor.expire(at(640_000), 9), [(S, 1)]);
    }

    #[test]
    fn a_checkpoint_undoes_no_renewal() {
        let whole = Duration::from_secs(600);
        let checkpoint =
            |ttl, epoch| SessionEffect::Started { session: S, ttl, full_ttl: whole, epoch };
        let mut lessor = Lessor::default();
        lessor.lead(at(1));
        lessor.apply(at(1), &started(600_000, 0));
        let left = lessor.checkpoint(at(500_001), 9)[0].1;
        assert_eq!(left, Duration::from_secs(100));
        // A renewal arrives before the checkpoint is applied: the whole TTL counts.
        assert_eq!(lessor.renew(at(500_002), S), Some(whole));
        lessor.apply(at(500_003), &checkpoint(left, 1));
        assert_eq!(lessor.expire(at(700_000), 9), []);
        // The log has recorded less now, so no more is guaranteed until it has recorded the whole
        // TTL.
        assert_eq!(lessor.renew(at(700_000), S), Some(left));
        assert_eq!(lessor.checkpoint(at(700_001), 9).len(), 1);
        lessor.apply(at(700_002), &checkpoint(whole, 2));
        assert_eq!(lessor.renew(at(700_003), S), Some(whole));
        assert_eq!(lessor.checkpoint(at(700_004), 9), []);
    }
}
