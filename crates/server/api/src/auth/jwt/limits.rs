//! Limits the signature checks that strangers cause.
//!
//! Only a check that identifies no user counts. Callers have separate limits by their record, so a
//! flood uses up only that of callers like itself: a connection that has failed, another connection
//! from an address that has failed, or any other.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex},
};

use crate::auth::jwt::recent::Recent;
use quorate_resilience::rate_limit::{Config, RateLimiter};
use quorate_types::{Duration, Instant, lock};

/// Failures per second, and in a burst: of all addresses without a record, of each kind of connection
/// from the other addresses, and of each kind from one of them.
const UNKNOWN: (u32, u32) = (500, 500);
const SUSPECTS: (u32, u32) = (200, 400);
const ONE_SUSPECT: (u32, u32) = (20, 100);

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

impl Sender {
    /// One host can have a whole IPv6 network.
    fn network(self) -> Option<IpAddr> {
        Some(match self.address?.to_canonical() {
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
            ip => ip,
        })
    }
}

/// The limits of connections that have not failed, and of those that have.
type Pair = [RateLimiter; 2];

#[derive(Debug)]
pub(super) struct Limits {
    unknown: RateLimiter,
    suspects: Pair,
    /// For each address, its limits and the time of its last failure.
    records: Mutex<Recent<Option<IpAddr>, (Arc<Pair>, Instant)>>,
}

pub(super) fn limiter((rate, burst): (u32, u32), period: Duration) -> RateLimiter {
    RateLimiter::new(Config { rate, period, burst }.validate().expect("the constants are valid"))
}

fn pair(limit: (u32, u32)) -> Pair {
    [limit; 2].map(|limit| limiter(limit, Duration::from_secs(1)))
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            unknown: limiter(UNKNOWN, Duration::from_secs(1)),
            suspects: pair(SUSPECTS),
            records: Mutex::new(Recent::new(RECORDS_MAX)),
        }
    }
}

impl Limits {
    /// Whether a signature of this sender may be checked.
    pub(super) fn allows(&self, sender: Sender, now: Instant) -> bool {
        let kind = usize::from(sender.has_failed);
        match self.record(sender, now) {
            Some(own) => own[kind].available(now) > 0 && self.suspects[kind].available(now) > 0,
            None => self.unknown.available(now) > 0,
        }
    }

    /// Counts checks that have identified no user.
    pub(super) fn count(&self, sender: Sender, checks: u32, now: Instant) {
        // A token without a key id may take several checks, which later ones then wait for.
        let take = |limiter: &RateLimiter| {
            (0..checks).for_each(|_| drop(limiter.reserve(1, now, RECORD_TTL)));
        };
        let (kind, record) = (usize::from(sender.has_failed), self.record(sender, now));
        take(if record.is_some() { &self.suspects[kind] } else { &self.unknown });
        let own = record.unwrap_or_else(|| Arc::new(pair(ONE_SUSPECT)));
        take(&own[kind]);
        lock(&self.records).insert(sender.network(), (own, now), 1);
    }

    fn record(&self, sender: Sender, now: Instant) -> Option<Arc<Pair>> {
        let records = lock(&self.records);
        let ((own, failed), _) = records.get(&sender.network())?;
        (now.since(*failed) < RECORD_TTL).then(|| Arc::clone(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of a sender's failing checks are made, all at one instant.
    fn flood(limits: &Limits, address: &str, has_failed: bool) -> u32 {
        let sender = Sender { address: address.parse().ok(), has_failed };
        let mut checks = 0;
        while limits.allows(sender, Instant::ZERO) {
            limits.count(sender, 1, Instant::ZERO);
            checks += 1;
        }
        checks
    }

    #[test]
    fn a_flood_of_signatures_is_limited_and_leaves_other_connections_and_addresses_their_checks() {
        let limits = Limits::default();
        assert_eq!(flood(&limits, "2001:db8::1", true), ONE_SUSPECT.1);
        assert_eq!(flood(&limits, "2001:db8::2", true), 0);
        assert_eq!(flood(&limits, "2001:db8::1", false), ONE_SUSPECT.1);
        let from = |host| format!("10.0.0.{host}");
        let both = |host| flood(&limits, &from(host), true) + flood(&limits, &from(host), false);
        assert!((0..=255).map(both).sum::<u32>() <= 256 + 2 * SUSPECTS.1);
        let user = Sender { address: "10.0.1.1".parse().ok(), has_failed: false };
        assert!(limits.allows(user, Instant::ZERO));
        let others = (0..1_000).map(|net| flood(&limits, &format!("2001:db9:{net}::1"), false));
        assert!(others.sum::<u32>() <= UNKNOWN.1);
    }
}
