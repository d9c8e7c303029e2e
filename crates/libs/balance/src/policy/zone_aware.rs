//! Prefers endpoints in the local zone, and uses others if the local ones lack capacity.
//!
//! The proportions follow Envoy's priorities ("Priority levels", "Overprovisioning factor"): a
//! zone gets all calls until the share of its available endpoints, times the factor, is below 1;
//! the rest goes to other zones. Another policy chooses the endpoint within a zone.

use std::sync::Arc;

use super::{Backend, Candidates, Connects, PickInfo, Picker, Policy};
use crate::{Endpoint, policy::mix};

/// Envoy's default: up to 28 % of a zone can be unavailable before calls go to other zones.
const OVERPROVISIONING_DEFAULT: f64 = 1.4;

/// Prefers the endpoints of one zone ([`Endpoint::zone`]), and uses another policy to choose among
/// them.
///
/// If a share `h` of the weights of the zone's endpoints is available, the zone gets `min(1,
/// 1.4 h)` of the calls and the other zones the rest. If the others lack capacity too, both get
/// calls in proportion to their capacity. A zone without endpoints gets none.
///
/// This assumes that each zone has capacity for its own clients. If not, set the share of all
/// clients in this zone with [`ZoneAware::with_client_share`].
#[derive(Debug)]
pub struct ZoneAware<P> {
    zone: Arc<str>,
    inner: P,
    overprovisioning: f64,
    client_share: Option<f64>,
}

impl<P: Policy> ZoneAware<P> {
    /// Prefers `zone`, and uses `inner` to choose within a zone.
    #[must_use]
    pub fn new(zone: impl AsRef<str>, inner: P) -> Self {
        let zone = zone.as_ref().into();
        Self { zone, inner, overprovisioning: OVERPROVISIONING_DEFAULT, client_share: None }
    }

    /// Sets another factor than 1.4; NaN and less than 1 count as 1: then the whole unavailable share goes to
    /// other zones.
    #[must_use]
    pub const fn with_overprovisioning(mut self, factor: f64) -> Self {
        self.overprovisioning = if factor >= 1.0 { factor } else { 1.0 };
        self
    }

    /// Sets the share of all calls that come from this zone, above 0 and at most 1. If the zone
    /// has less than that share of the available weights, it only gets its endpoints' share, so
    /// that all endpoints have the same load. (Envoy's zone-aware routing.)
    /// 0, less and NaN unset it; more than 1 counts as 1.
    #[must_use]
    pub const fn with_client_share(mut self, share: f64) -> Self {
        self.client_share = if share > 0.0 { Some(share.min(1.0)) } else { None };
        self
    }

    /// The share of the calls that stay in the zone.
    fn local_share(&self, candidates: &Candidates<'_>) -> f64 {
        let ready = self.weights(candidates.ready.iter().map(|backend| backend.endpoint()));
        let all = self.weights(candidates.all.iter());
        let own = self.health(ready.local, all.local);
        let others = self.health(ready.others, all.others);
        let kept = if own + others < 1.0 { own / (own + others) } else { own };
        let Some(clients) = self.client_share else { return kept };
        let endpoints = ready.local / (ready.local + ready.others);
        kept * (endpoints / clients).min(1.0)
    }

    fn weights<'a>(&self, endpoints: impl Iterator<Item = &'a Endpoint>) -> Weights {
        let mut weights = Weights { local: 0.0, others: 0.0 };
        for endpoint in endpoints {
            let weight = f64::from(endpoint.weight());
            if *endpoint.zone() == *self.zone {
                weights.local += weight;
            } else {
                weights.others += weight;
            }
        }
        weights
    }

    /// The available share of a weight, times the overprovisioning factor; at most 1.
    fn health(&self, ready: f64, all: f64) -> f64 {
        if all > 0.0 { (ready / all * self.overprovisioning).min(1.0) } else { 0.0 }
    }
}

/// The sums of the weights in the local zone and in all others.
struct Weights {
    local: f64,
    others: f64,
}

impl<P: Policy> Policy for ZoneAware<P> {
    fn name(&self) -> &'static str {
        "zone_aware"
    }

    fn connects(&self) -> Connects {
        self.inner.connects()
    }

    fn warms_up(&self) -> bool {
        self.inner.warms_up()
    }

    fn picker(&self, candidates: &Candidates<'_>) -> Box<dyn Picker> {
        let is_local = |endpoint: &Endpoint| *endpoint.zone() == *self.zone;
        let local = Part::new(&self.inner, candidates, is_local);
        let others = Part::new(&self.inner, candidates, |endpoint| !is_local(endpoint));
        match (local, others) {
            (Some(local), Some(others)) => {
                let share = self.local_share(candidates);
                Box::new(Zones {
                    local,
                    others,
                    below: (share * (1_u64 << 32) as f64) as u64,
                    by_key: !self.inner.warms_up(),
                })
            }
            _ => self.inner.picker(candidates),
        }
    }
}

#[derive(Debug)]
struct Zones {
    local: Part,
    others: Part,
    /// How many of 2^32 calls stay in the zone.
    below: u64,
    /// Whether the decision depends on the key, so that the inner policy sends all calls with the
    /// same key to one endpoint.
    by_key: bool,
}

impl Picker for Zones {
    fn pick(&self, _: &[Arc<Backend>], call: &PickInfo) -> usize {
        // Uses separate random bits, because the inner policy uses the call's.
        let drawn = match call.key {
            Some(key) if self.by_key => mix(mix(key)),
            _ => mix(call.random),
        };
        let part = if drawn >> 32 < self.below { &self.local } else { &self.others };
        part.pick(call)
    }
}

/// The endpoints of one side: the local zone or all others.
#[derive(Debug)]
struct Part {
    ready: Box<[Arc<Backend>]>,
    /// Their indexes among all available endpoints.
    places: Box<[usize]>,
    picker: Box<dyn Picker>,
}

impl Part {
    /// `None` if none of them is available.
    fn new(
        policy: &impl Policy,
        candidates: &Candidates<'_>,
        belongs: impl Fn(&Endpoint) -> bool,
    ) -> Option<Self> {
        let own = candidates.ready.iter().enumerate().filter(|(_, b)| belongs(b.endpoint()));
        let (places, ready): (Vec<_>, Vec<_>) = own.map(|(at, b)| (at, Arc::clone(b))).unzip();
        if ready.is_empty() {
            return None;
        }
        let all: Vec<Endpoint> =
            candidates.all.iter().filter(|endpoint| belongs(endpoint)).cloned().collect();
        let picker = policy.picker(&Candidates { ready: &ready, all: &all });
        Some(Self { ready: ready.into(), places: places.into(), picker })
    }

    fn pick(&self, call: &PickInfo) -> usize {
        self.places[self.picker.pick(&self.ready, call)]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::policy::{
        Maglev, Random, RoundRobin,
        testing::{asked, backends_at, keyed},
    };

    /// Endpoints in zone `a` and in others, of which the given numbers are available; returns how
    /// many of 10,000 calls stay in `a`.
    fn stay(policy: &impl Policy, local: (usize, usize), others: (usize, usize)) -> usize {
        let (ready, all) = fleet(local, others);
        let picker = policy.picker(&Candidates { ready: &ready, all: &all });
        let places = asked(1).take(10_000).map(|call| picker.pick(&ready, &call));
        places.filter(|place| ready[*place].endpoint().zone() == "a").count()
    }

    fn fleet(local: (usize, usize), others: (usize, usize)) -> (Vec<Arc<Backend>>, Vec<Endpoint>) {
        let mut reported = Vec::new();
        for (name, (ready, all)) in [("a", local), ("b", others)] {
            for at in 0..all {
                // Some of the others are in a zone and some in none.
                let zone = if name == "b" && at % 2 == 1 { "" } else { name };
                let endpoint = Endpoint::new(format!("{name}{at}:1")).expect("well formed");
                reported.push((endpoint.in_zone(zone), at < ready));
            }
        }
        let ready =
            reported.iter().filter(|(_, ready)| *ready).map(|(endpoint, _)| endpoint.clone());
        (backends_at(ready), reported.into_iter().map(|(endpoint, _)| endpoint).collect())
    }

    #[test]
    fn all_stays_in_the_zone_while_that_has_capacity() {
        let policy = ZoneAware::new("a", RoundRobin::new());
        assert_eq!(stay(&policy, (10, 10), (10, 10)), 10_000);
        assert_eq!(stay(&policy, (8, 10), (1, 10)), 10_000, "a fifth of it may be away");
    }

    #[test]
    fn what_the_zone_lacks_spills_over_in_proportion() {
        let policy = ZoneAware::new("a", Random);
        for (ready, expected) in [(7, 9_800), (5, 7_000), (1, 1_400)] {
            let stayed = stay(&policy, (ready, 10), (10, 10));
            assert!(stayed.abs_diff(expected) < 200, "{stayed} with {ready} of 10");
        }
        assert_eq!(stay(&policy, (0, 10), (10, 10)), 0);
        assert_eq!(stay(&policy, (0, 0), (10, 10)), 0, "a zone without endpoints");
        assert_eq!(stay(&policy, (1, 10), (0, 10)), 10_000, "nowhere to spill to");
    }

    #[test]
    fn on_each_side_the_policy_within_is_as_even_as_alone() {
        let (ready, all) = fleet((5, 10), (5, 5));
        let picker = ZoneAware::new("a", Random).picker(&Candidates { ready: &ready, all: &all });
        let mut counts = [0_u32; 10];
        asked(1).take(100_000).for_each(|call| counts[picker.pick(&ready, &call)] += 1);
        let (own, others) = counts.split_at(5);
        assert!(own.iter().all(|count| count.abs_diff(14_000) < 600), "{counts:?}");
        assert!(others.iter().all(|count| count.abs_diff(6_000) < 400), "{counts:?}");
    }

    #[test]
    fn where_all_zones_lack_capacity_each_gets_its_part() {
        let policy = ZoneAware::new("a", Random);
        let stayed = stay(&policy, (2, 10), (4, 10));
        assert!(stayed.abs_diff(3_333) < 200, "{stayed}");
    }

    #[test]
    fn the_factor_can_be_set() {
        let policy = ZoneAware::new("a", Random).with_overprovisioning(0.0);
        let stayed = stay(&policy, (8, 10), (10, 10));
        assert!(stayed.abs_diff(8_000) < 200, "{stayed}: a factor of at least one");
    }

    #[test]
    fn a_zone_with_few_endpoints_for_its_clients_is_spared() {
        let policy = ZoneAware::new("a", Random).with_client_share(0.5);
        assert_eq!(stay(&policy, (10, 10), (10, 10)), 10_000);
        // A tenth of the endpoints for half of the calls: a fifth of these calls stays.
        let stayed = stay(&policy, (2, 2), (18, 18));
        assert!(stayed.abs_diff(2_000) < 200, "{stayed}");
    }

    #[test]
    fn calls_with_one_key_spill_together() {
        let policy = ZoneAware::new("a", Maglev::new());
        let (ready, all) = fleet((5, 10), (10, 10));
        let picker = policy.picker(&Candidates { ready: &ready, all: &all });
        for key in 0..100 {
            let places = (0..20)
                .map(|random| picker.pick(&ready, &PickInfo { random: mix(random), ..keyed(key) }));
            let places: std::collections::BTreeSet<_> = places.collect();
            assert_eq!(places.len(), 1, "key {key}: {places:?}");
        }
    }

    proptest! {
        /// Envoy's rule, for any state of both sides; within a side, every endpoint gets calls.
        #[test]
        fn proportions_are_those_of_the_rule(
            local in (0_usize..12, 0_usize..12),
            others in (0_usize..12, 0_usize..12),
            factor in 1.0_f64..3.0,
        ) {
            let [local, others] = [local, others].map(|(one, two)| (one.min(two), one.max(two)));
            prop_assume!(local.0 + others.0 > 0);
            let health = |(ready, all): (usize, usize)| {
                if all == 0 { 0.0 } else { (ready as f64 / all as f64 * factor).min(1.0) }
            };
            let (own, other) = (health(local), health(others));
            let expected = own / (own + other.min(1.0 - own));
            let policy = ZoneAware::new("a", Random).with_overprovisioning(factor);
            let stayed = stay(&policy, local, others) as f64 / 10_000.0;
            prop_assert!((stayed - expected).abs() < 0.025, "{stayed}, not {expected}");
        }
    }
}
