//! The state machine of a lease that must be renewed: when the next renewal is due, how long the
//! lease is held, and when it is lost.
//!
//! Deterministic: `now` is an argument, and nothing is sent from here. A confirmation counts from
//! when its request was sent, while the cluster counts from the arrival. So the cluster never
//! grants the lease to another client before this side stops claiming it. A lost lease stays lost.

use crate::Error;
use quorate_types::{Duration, Instant, Rng};

/// This fraction of a TTL, a twentieth, is subtracted as a safety margin: the clocks of client and
/// node may differ in speed by that much.
const DRIFT_DIVISOR: u32 = 20;

/// A renewal is due after this fraction of the confirmed time, a third, or slightly earlier, so
/// that clients that started together do not renew together; an attempt may take as long.
const RENEWAL_DIVISOR: u32 = 3;
const EARLIEST_RENEWAL_DIVISOR: u32 = 4;

/// The minimum time limit of a renewal, if that much time is left.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// The delay after a failed renewal is a tenth of the TTL, within these bounds.
const RETRY_DELAY_DIVISOR: u32 = 10;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// Why a lease was lost.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LostReason {
    /// A renewal was refused: the lease was released or expired, its session has ended, or its
    /// user may no longer renew it.
    #[error("{0}")]
    Refused(Error),
    /// No renewal was confirmed in time. The cluster may hold the lease for a moment longer.
    #[error("it was not renewed in time{}", because(last.as_ref()))]
    Lapsed {
        /// The error of the last renewal; `None` if there was no response.
        last: Option<Error>,
    },
    /// Nothing renews the lease any more: its background task panicked, or that task's runtime was
    /// shut down.
    #[error("{0}")]
    Stopped(Error),
    /// The handle was released or dropped.
    #[error("it was released by this process")]
    Released,
}

fn because(last: Option<&Error>) -> String {
    last.map(|last| format!(": {last}")).unwrap_or_default()
}

/// What to do next.
#[derive(Clone, Debug)]
pub(crate) enum LeaseAction {
    /// Wait until this time.
    Wait(Instant),
    /// Send a renewal, with this time limit.
    Renew { within: Duration },
    /// Stop, because the lease has ended.
    Over,
}

/// A lease that must be renewed.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    state: LeaseState,
    /// Whether renewals continue if no confirmation arrives in time.
    persistent: bool,
    renew_at: Instant,
    /// The last confirmed TTL.
    ttl: Duration,
    last: Option<Error>,
    rng: Rng,
}

#[derive(Clone, Debug)]
enum LeaseState {
    /// Granted at an unknown time: the first renewal determines how long it is held.
    Unconfirmed {
        give_up_at: Instant,
    },
    Held {
        valid_until: Instant,
    },
    Over(LostReason),
}

impl Lease {
    /// A lease that is held for `ttl` from `sent` on, according to a response; without a TTL,
    /// indefinitely.
    pub(crate) fn confirmed_since(rng: Rng, sent: Instant, ttl: Option<Duration>) -> Self {
        let mut lease = Self::unconfirmed(rng, sent, ttl.unwrap_or(RETRY_DELAY_MAX), Instant::FAR);
        lease.confirmed(sent, sent, ttl);
        lease
    }

    /// A lease that was granted at an unknown time. It is not claimed before a renewal is
    /// confirmed, and lost if none is by `give_up_at`. `ttl` is an initial estimate.
    pub(crate) const fn unconfirmed(
        rng: Rng,
        now: Instant,
        ttl: Duration,
        give_up_at: Instant,
    ) -> Self {
        let state = LeaseState::Unconfirmed { give_up_at };
        Self { state, persistent: false, renew_at: now, ttl, last: None, rng }
    }

    /// Makes the lease persistent: it is renewed until a renewal is refused.
    pub(crate) const fn persistent(mut self) -> Self {
        self.persistent = true;
        self
    }

    /// The time from which on the lease is not claimed; `now` if it is not claimed at all.
    pub(crate) fn valid_until(&self, now: Instant) -> Instant {
        match self.state {
            LeaseState::Held { valid_until } => valid_until,
            LeaseState::Unconfirmed { .. } | LeaseState::Over(_) => now,
        }
    }

    /// Whether the lease can be claimed.
    pub(crate) fn is_valid(&self, now: Instant) -> bool {
        matches!(self.state, LeaseState::Held { valid_until } if now < valid_until)
    }

    /// Whether the first renewal is still pending.
    pub(crate) const fn is_unconfirmed(&self) -> bool {
        matches!(self.state, LeaseState::Unconfirmed { .. })
    }

    /// Why the lease is lost, if it is.
    pub(crate) fn loss(&self, now: Instant) -> Option<LostReason> {
        match &self.state {
            LeaseState::Over(loss) => Some(loss.clone()),
            _ if now >= self.ends_at() => Some(LostReason::Lapsed { last: self.last.clone() }),
            _ => None,
        }
    }

    /// The error of the last renewal, unless that was confirmed.
    pub(crate) fn renewal_error(&self) -> Option<Error> {
        self.last.clone()
    }

    /// When the lease is lost if nothing is confirmed until then.
    pub(crate) const fn ends_at(&self) -> Instant {
        match self.state {
            _ if self.persistent => Instant::FAR,
            LeaseState::Unconfirmed { give_up_at } => give_up_at,
            LeaseState::Held { valid_until } => valid_until,
            LeaseState::Over(_) => Instant::ZERO,
        }
    }

    /// The next action.
    pub(crate) fn next(&self, now: Instant) -> LeaseAction {
        if self.loss(now).is_some() {
            return LeaseAction::Over;
        }
        if now < self.renew_at {
            return LeaseAction::Wait(self.renew_at.min(self.ends_at()));
        }
        let attempt = (self.ttl / RENEWAL_DIVISOR).max(ATTEMPT_TIMEOUT_MIN);
        LeaseAction::Renew { within: attempt.min(self.ends_at().since(now)) }
    }

    /// Records that a renewal sent at `sent` is confirmed for `ttl`; without a TTL, indefinitely.
    /// A late confirmation changes nothing, because callers may have seen the loss.
    pub(crate) fn confirmed(&mut self, now: Instant, sent: Instant, ttl: Option<Duration>) {
        if let Some(loss) = self.loss(now) {
            self.state = LeaseState::Over(loss);
            return;
        }
        // Only a part of a long TTL may be confirmed; what was confirmed before remains valid.
        let mut valid_until = ttl.map_or(Instant::FAR, |ttl| sent.after(ttl - ttl / DRIFT_DIVISOR));
        if let LeaseState::Held { valid_until: before } = self.state {
            valid_until = valid_until.max(before);
        }
        self.ttl = ttl.unwrap_or(self.ttl);
        let first = self.ttl / EARLIEST_RENEWAL_DIVISOR;
        let last = self.ttl / RENEWAL_DIVISOR;
        self.renew_at = sent.after(self.rng.between(first, last).max(RETRY_DELAY_MIN));
        self.state = LeaseState::Held { valid_until };
        self.last = None;
    }

    /// Records that a renewal sent at `sent` failed, and that it is unknown whether the lease is
    /// held.
    pub(crate) fn failed(&mut self, now: Instant, sent: Instant, error: Error) {
        let pause = (self.ttl / RETRY_DELAY_DIVISOR).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        self.renew_at = sent.after(self.rng.between(pause / 2, pause)).max(now);
        self.last = Some(error);
    }

    /// Records that the lease certainly no longer exists.
    pub(crate) fn refused(&mut self, error: Error) {
        self.end(LostReason::Refused(error));
    }

    /// Records a loss by expiry.
    pub(crate) fn settle(&mut self, now: Instant) {
        if let Some(loss) = self.loss(now) {
            self.end(loss);
        }
    }

    /// Stops claiming the lease. The first reason is kept.
    pub(crate) fn end(&mut self, loss: LostReason) {
        if !matches!(self.state, LeaseState::Over(_)) {
            self.state = LeaseState::Over(loss);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    // Explicitly, because proptest has an `Rng` too.
    use quorate_types::Rng;

    const TTL: Duration = Duration::from_secs(10);

    fn at(millis: u64) -> Instant {
        Instant::ZERO.after(Duration::from_millis(millis))
    }

    fn held() -> Lease {
        Lease::confirmed_since(Rng::new(7), at(0), Some(TTL))
    }

    fn fault() -> Error {
        Error::broken("no answer")
    }

    #[test]
    fn it_is_renewed_after_a_third_and_claimed_for_the_ttl_less_the_drift() {
        let lease = held();
        let LeaseAction::Wait(until) = lease.next(at(0)) else { panic!("nothing is due") };
        assert!(until >= at(0).after(TTL / 4) && until <= at(0).after(TTL / 3), "{until:?}");
        assert!(matches!(lease.next(at(3_334)), LeaseAction::Renew { within } if within > TTL / 4));
        assert_eq!(lease.valid_until(at(0)), at(9_500));
        assert!(lease.is_valid(at(9_499)) && !lease.is_valid(at(9_500)));
        assert!(lease.loss(at(9_499)).is_none());
        assert!(matches!(lease.loss(at(9_500)), Some(LostReason::Lapsed { last: None })));
        assert!(matches!(lease.next(at(9_500)), LeaseAction::Over));
    }

    #[test]
    fn a_confirmation_counts_from_when_its_request_was_sent() {
        let mut lease = held();
        lease.confirmed(at(9_000), at(4_000), Some(TTL));
        assert_eq!(lease.valid_until(at(9_000)), at(13_500));
        assert!(matches!(lease.next(at(9_000)), LeaseAction::Renew { .. }), "a third has passed");
    }

    #[test]
    fn a_confirmation_that_comes_too_late_does_not_bring_it_back() {
        let mut lease = held();
        lease.confirmed(at(9_500), at(4_000), Some(TTL));
        assert!(!lease.is_valid(at(9_500)));
        assert!(matches!(lease.loss(at(0)), Some(LostReason::Lapsed { .. })), "it stays lost");
    }

    #[test]
    fn a_refusal_ends_it_at_once_and_the_first_reason_stays() {
        let mut lease = held();
        lease.refused(fault());
        assert!(!lease.is_valid(at(1)) && matches!(lease.next(at(1)), LeaseAction::Over));
        lease.end(LostReason::Released);
        assert!(matches!(lease.loss(at(1)), Some(LostReason::Refused(_))));
    }

    #[test]
    fn what_failed_is_tried_again_soon_and_not_at_once() {
        let mut lease = held();
        lease.failed(at(3_400), at(3_334), fault());
        assert!(
            matches!(lease.next(at(3_400)), LeaseAction::Wait(until) if until >= at(3_834) && until <= at(4_334))
        );
        lease.failed(at(6_000), at(4_334), fault());
        assert!(matches!(lease.next(at(6_000)), LeaseAction::Renew { .. }), "it took long enough");
        let lost = lease.loss(at(9_500)).expect("nothing was confirmed");
        assert_eq!(lost.to_string(), "it was not renewed in time: no answer");
    }

    #[test]
    fn what_is_not_confirmed_is_not_claimed() {
        let mut lease = Lease::unconfirmed(Rng::new(7), at(100), TTL, at(5_100));
        assert!(!lease.is_valid(at(100)) && lease.is_unconfirmed());
        assert!(matches!(lease.next(at(100)), LeaseAction::Renew { .. }));
        assert!(lease.clone().loss(at(5_100)).is_some());
        lease.confirmed(at(110), at(100), Some(TTL));
        assert!(lease.is_valid(at(110)) && !lease.is_unconfirmed());
    }

    #[test]
    fn what_persists_is_not_claimed_when_its_time_is_up_but_still_renewed() {
        let mut lease = held().persistent();
        assert!(!lease.is_valid(at(60_000)) && lease.loss(at(60_000)).is_none());
        assert!(
            matches!(lease.next(at(60_000)), LeaseAction::Renew { within } if within == TTL / 3)
        );
        lease.confirmed(at(60_010), at(60_000), Some(TTL));
        assert!(lease.is_valid(at(60_010)));
    }

    #[test]
    fn a_part_of_a_long_ttl_takes_nothing_away() {
        let mut lease = held();
        lease.confirmed(at(3_400), at(3_334), Some(Duration::from_secs(1)));
        assert_eq!(lease.valid_until(at(3_400)), at(9_500));
        assert!(matches!(lease.next(at(3_700)), LeaseAction::Renew { .. }), "the whole comes soon");
    }

    #[derive(Clone, Copy, Debug)]
    enum Answer {
        Confirmed { ttl_ms: u64 },
        Failed,
        Refused,
    }

    fn answer() -> impl Strategy<Value = Answer> {
        prop_oneof![
            4 => (100_u64..20_000).prop_map(|ttl_ms| Answer::Confirmed { ttl_ms }),
            3 => Just(Answer::Failed),
            1 => Just(Answer::Refused),
        ]
    }

    proptest! {
        /// In any sequence of events, the lease is never claimed longer than the cluster holds it
        /// on a clock that is slower by the drift, renewals are sent in time, and a lost lease
        /// stays lost.
        #[test]
        fn it_is_never_claimed_for_longer_than_the_cluster_holds_it(
            seed in any::<u64>(),
            steps in proptest::collection::vec((0_u64..4_000, 0_u64..4_000, answer()), 1..60),
        ) {
            let mut lease = Lease::confirmed_since(Rng::new(seed), at(0), Some(TTL));
            // How long the cluster holds it, seen on a clock that is slower by a twentieth.
            let min = |ttl: Duration| ttl * (DRIFT_DIVISOR - 1) / DRIFT_DIVISOR;
            let promise = |sent: Instant, ttl: Duration| sent.after(min(ttl));
            let mut promised = promise(at(0), TTL);
            let (mut now, mut lost) = (at(0), false);
            for (idle, flight, answer) in steps {
                now = now.after(Duration::from_millis(idle));
                prop_assert!(!lease.is_valid(now) || now < promised);
                prop_assert_eq!(lease.is_valid(now), lease.loss(now).is_none());
                prop_assert!(!lost || lease.loss(now).is_some());
                lost = lease.loss(now).is_some();
                match lease.next(now) {
                    LeaseAction::Over => prop_assert!(lost),
                    LeaseAction::Wait(until) => {
                        prop_assert!(until > now && until <= lease.ends_at());
                        now = until;
                        continue;
                    }
                    LeaseAction::Renew { within } => prop_assert!(now.after(within) <= lease.ends_at()),
                }
                let sent = now;
                now = now.after(Duration::from_millis(flight));
                match answer {
                    Answer::Confirmed { ttl_ms } => {
                        let ttl = Duration::from_millis(ttl_ms);
                        lease.confirmed(now, sent, Some(ttl));
                        promised = promised.max(promise(sent, ttl));
                    }
                    Answer::Failed => lease.failed(now, sent, fault()),
                    Answer::Refused => lease.refused(fault()),
                }
            }
        }
    }
}
