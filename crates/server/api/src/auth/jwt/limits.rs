//! Limits the processor time of the signature checks that strangers cause.
//!
//! Only a check that identifies no user counts. All callers use one budget, but each kind leaves a part of
//! it to those that come before it: first addresses without a failure, then those within their share,
//! and last those that borrow. So a flood refuses only callers like itself, and only beyond the budget.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use crate::auth::recent::Recent;
use quorate_net::network_of;
use quorate_resilience::rate_limit::{Config, Gcra};
use quorate_types::{Duration, Instant, lock};

/// Microseconds per second, and in a burst: of all callers, of each kind of connection from an address
/// that has failed, and what its connections that have failed may borrow. The others may borrow all.
const BUDGET: (u32, u32) = (50_000, 200_000);
const SHARE: (u32, u32) = (2_000, 8_000);
const LOAN: (u32, u32) = (8_000, 8_000);

/// What an address that has failed leaves of the budget: within its share, and when it borrows.
const SHARE_RESERVE: u32 = BUDGET.1 / 4;
const LOAN_RESERVE: u32 = BUDGET.1 / 2;

/// How long after its last failure an address keeps its record, and how many have one.
const RECORD_TTL: Duration = Duration::from_secs(60);
const RECORDS_MAX: usize = 8_192;

/// The sender of a token.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) address: Option<IpAddr>,
    /// Whether a check has failed on its connection before.
    pub(super) has_failed: bool,
}

/// The limits of an address that has failed.
#[derive(Debug)]
struct Record {
    /// The shares of its connections that have not failed, and of those that have.
    shares: [Gcra; 2],
    loan: Gcra,
}

/// For each address, its limits and the time of its last failure.
type Records = Recent<Option<IpAddr>, (Arc<Record>, Instant)>;

#[derive(Debug)]
pub(super) struct Limits {
    budget: Gcra,
    records: Mutex<Records>,
}

pub(super) fn limiter(config: Config) -> Gcra {
    Gcra::new(config).expect("the constants are valid")
}

fn per_second(limit: (u32, u32)) -> Gcra {
    let (rate, burst) = limit;
    limiter(Config { rate, period: Duration::from_secs(1), burst })
}

impl Default for Limits {
    fn default() -> Self {
        Self { budget: per_second(BUDGET), records: Mutex::new(Recent::new(RECORDS_MAX)) }
    }
}

impl Limits {
    /// Whether a signature of this sender may be checked.
    pub(super) fn allows(&self, sender: Sender, now: Instant) -> bool {
        let reserve = match self.record(sender, now) {
            None => 0,
            Some(own) if own.shares[usize::from(sender.has_failed)].available(now) > 0 => {
                SHARE_RESERVE
            }
            Some(own) if !sender.has_failed || own.loan.available(now) > 0 => LOAN_RESERVE,
            Some(_) => return false,
        };
        self.budget.available(now) > reserve
    }

    /// Counts the processor time of checks that have identified no user.
    pub(super) fn count(&self, sender: Sender, micros: u32, now: Instant) {
        // A token may take more than is left, which later ones then wait for.
        let take = |limiter: &Gcra, (_, burst): (u32, u32)| {
            let _beyond_any_wait = limiter.reserve(micros.min(burst), now, RECORD_TTL);
        };
        take(&self.budget, BUDGET);
        let own = self.record(sender, now).unwrap_or_else(|| {
            Arc::new(Record { shares: [SHARE; 2].map(per_second), loan: per_second(LOAN) })
        });
        let share = &own.shares[usize::from(sender.has_failed)];
        if share.available(now) > 0 {
            take(share, SHARE);
        } else if sender.has_failed {
            take(&own.loan, LOAN);
        }
        lock(&self.records).insert(sender.address.map(network_of), (own, now), 1);
    }

    fn record(&self, sender: Sender, now: Instant) -> Option<Arc<Record>> {
        let records = lock(&self.records);
        let ((own, failed), _) = records.get(&sender.address.map(network_of))?;
        (now.since(*failed) < RECORD_TTL).then(|| Arc::clone(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One check of ES256.
    const MICROS: u32 = 80;

    fn sender(address: &str, has_failed: bool) -> Sender {
        Sender { address: address.parse().ok(), has_failed }
    }

    /// The time of a sender's failing checks that are made, all at one instant.
    fn flood(limits: &Limits, sender: Sender) -> u32 {
        let mut micros = 0;
        while limits.allows(sender, Instant::ZERO) {
            limits.count(sender, MICROS, Instant::ZERO);
            micros += MICROS;
        }
        micros
    }

    #[test]
    fn a_flood_of_signatures_is_limited_and_leaves_other_connections_and_addresses_their_checks() {
        let limits = Limits::default();
        let allows = |address| limits.allows(sender(address, false), Instant::ZERO);
        limits.count(sender("10.0.2.1", false), MICROS, Instant::ZERO);
        let mut total = flood(&limits, sender("2001:db8::1", true));
        assert_eq!(total, SHARE.1 + LOAN.1);
        assert_eq!(flood(&limits, sender("2001:db8::2", true)), 0);
        assert!(allows("2001:db8::1"), "another connection");
        total += flood(&limits, sender("2001:db8::1", false));
        assert!(allows("10.0.2.1"), "an address within its share");
        let from = |network: &str, host| sender(&format!("{network}.{host}"), false);
        total += (0..=255).map(|host| flood(&limits, from("10.0.0", host))).sum::<u32>();
        assert!(allows("10.0.1.1"), "an address without a failure");
        let networks = (0..1_000).map(|net| sender(&format!("2001:db9:{net}::1"), false));
        total += networks.map(|sender| flood(&limits, sender)).sum::<u32>();
        assert!(total <= BUDGET.1);
    }

    #[test]
    fn a_flood_within_the_budget_refuses_no_new_connection_of_its_own_address() {
        let (limits, sender) = (Limits::default(), sender("10.0.0.1", false));
        for step in 0..30_000 {
            let now = Instant::ZERO.after(Duration::from_millis(2 * step));
            limits.count(sender, MICROS, now);
            assert!(limits.allows(sender, now), "{step}");
        }
    }
}
