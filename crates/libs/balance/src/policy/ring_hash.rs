//! Sends calls with the same key to the same endpoint, with a hash ring.
//!
//! Each endpoint has points on a ring, and a key belongs to the next point after its own position
//! (Karger et al., 1997; ketama; gRFC A42). If an endpoint leaves, its keys are distributed over
//! many others and no other key moves. The points depend only on the endpoints' ids, so that all
//! clients agree.

use std::sync::Arc;

use super::{
    Backend, Candidates, PickInfo, Picker, Policy,
    bounded::{self, Bound},
};

/// The number of points of an endpoint with average weight, as in ketama.
const POINTS_DEFAULT: u32 = 160;

/// The maximum number of points on a ring; with more endpoints, each has fewer.
const RING_POINTS_MAX: usize = 1 << 20;

/// Sends calls with the same key ([`HashKey`]) to the same endpoint as long as it is available and
/// its load is within the bound. A call without a key goes to a random endpoint.
///
/// The number of an endpoint's points is proportional to its weight, and so is its share of the
/// keys, to within about 10 % with the default number. If weights differ, adding or removing an
/// endpoint changes the average weight, which moves some more keys.
///
/// [`HashKey`]: crate::HashKey
#[derive(Clone, Copy, Debug)]
pub struct RingHash {
    points: u32,
    load_factor: Option<f64>,
}

impl Default for RingHash {
    fn default() -> Self {
        Self { points: POINTS_DEFAULT, load_factor: Some(bounded::FACTOR_DEFAULT) }
    }
}

impl RingHash {
    /// 160 points per endpoint, and a load factor of 1.25.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of points of an endpoint with average weight, at least 1; about a million
    /// in total at most.
    #[must_use]
    pub const fn with_points(self, points: u32) -> Self {
        Self { points: if points == 0 { 1 } else { points }, ..self }
    }

    /// An endpoint gets no call while it has more in flight than `factor` times its share by
    /// weight, rounded up; the key's next endpoint gets the call. A factor below 1.01 counts as
    /// 1.01.
    #[must_use]
    pub const fn with_load_factor(self, factor: f64) -> Self {
        Self { load_factor: Some(bounded::factor_of(factor)), ..self }
    }

    /// Always sends a key's calls to its endpoint, whatever its load.
    #[must_use]
    pub const fn without_load_factor(self) -> Self {
        Self { load_factor: None, ..self }
    }
}

impl Policy for RingHash {
    fn name(&self) -> &'static str {
        "ring_hash"
    }

    fn warms_up(&self) -> bool {
        false
    }

    fn picker(&self, candidates: &Candidates<'_>) -> Box<dyn Picker> {
        Box::new(Ring::new(self.points, self.load_factor, candidates.ready))
    }
}

#[derive(Debug)]
struct Ring {
    /// The points in ascending order.
    points: Box<[u64]>,
    /// The endpoint of each point.
    places: Box<[u32]>,
    bound: Option<Bound>,
}

impl Ring {
    fn new(points: u32, load_factor: Option<f64>, ready: &[Arc<Backend>]) -> Self {
        let most = (RING_POINTS_MAX / ready.len().max(1)).max(1) as f64;
        let mean = f64::from(points).min(most);
        let weight = |backend: &Arc<Backend>| f64::from(backend.endpoint().weight());
        let weight_mean = ready.iter().map(weight).sum::<f64>() / ready.len() as f64;
        let mut ring = Vec::new();
        for (place, backend) in (0_u32..).zip(ready) {
            let own = (mean * weight(backend) / weight_mean).round().max(1.0) as u64;
            let id = backend.endpoint().id();
            ring.extend((0..own).map(|number| (bounded::point(id, number), place)));
        }
        ring.sort_unstable();
        let (points, places): (Vec<_>, Vec<_>) = ring.into_iter().unzip();
        let bound = Bound::new(load_factor, ready);
        Self { points: points.into(), places: places.into(), bound }
    }
}

impl Picker for Ring {
    fn pick(&self, ready: &[Arc<Backend>], call: &PickInfo) -> usize {
        let key = bounded::position(call);
        let at = self.points.partition_point(|point| *point < key);
        let at = if at == self.points.len() { 0 } else { at };
        let home = self.places[at] as usize;
        let Some(bound) = &self.bound else { return home };
        let (before, from) = self.places.split_at(at);
        let order = from.iter().chain(before).map(|place| *place as usize);
        // All can be full only because of concurrent picks.
        bound.first_with_capacity(ready, home, call.now, order).unwrap_or(home)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::testing::{backends, keyed, picked, weighing};
    use quorate_types::Instant;

    fn ring(ready: &[Arc<Backend>]) -> Box<dyn Picker> {
        RingHash::new().picker(&Candidates { ready, all: &[] })
    }

    #[test]
    fn keys_are_spread_by_weight() {
        let counts = picked(&RingHash::new(), &backends(20), 100_000, 1);
        for (place, count) in counts.iter().enumerate() {
            assert!(count.abs_diff(5_000) < 1_500, "{place}: {count}");
        }
        let counts = picked(&RingHash::new(), &weighing(&[1, 2, 1]), 100_000, 1);
        assert!(counts[1].abs_diff(50_000) < 7_500, "{counts:?}");
        let many = RingHash::new().with_points(4_000);
        let counts = picked(&many, &weighing(&[1, 2, 1]), 100_000, 1);
        assert!(counts[1].abs_diff(50_000) < 2_000, "{counts:?}");
    }

    #[test]
    fn small_numbers_are_keys_as_good_as_any() {
        let ready = backends(10);
        let picker = ring(&ready);
        let mut counts = [0_u32; 10];
        (0..10_000).for_each(|key| counts[picker.pick(&ready, &keyed(key))] += 1);
        assert!(counts.iter().all(|count| count.abs_diff(1_000) < 350), "{counts:?}");
    }

    #[test]
    fn one_that_leaves_moves_only_its_own_keys_and_to_many() {
        let all = backends(20);
        let left: Vec<_> = all.iter().filter(|b| b.endpoint().id() != "n7:1").cloned().collect();
        let (before, after) = (ring(&all), ring(&left));
        let mut heirs = std::collections::BTreeSet::new();
        for key in 0..10_000 {
            let old = all[before.pick(&all, &keyed(key))].endpoint();
            let new = left[after.pick(&left, &keyed(key))].endpoint();
            if old.id() == "n7:1" {
                heirs.insert(new.id().to_owned());
            } else {
                assert_eq!(old, new, "key {key}");
            }
        }
        assert!(heirs.len() > 15, "{heirs:?}");
    }

    #[test]
    fn clients_agree_in_whatever_order_they_receive_the_list() {
        let one = backends(9);
        let other: Vec<_> = one.iter().rev().cloned().collect();
        let (first, second) = (ring(&one), ring(&other));
        for key in 0..1_000 {
            let place = other[second.pick(&other, &keyed(key))].endpoint();
            assert_eq!(one[first.pick(&one, &keyed(key))].endpoint(), place);
        }
    }

    #[test]
    fn behind_the_last_point_comes_the_first() {
        let ready = backends(9);
        let ring = Ring::new(160, None, &ready);
        let (first, last) = (ring.places[0], ring.places[ring.places.len() - 1]);
        assert_ne!(first, last, "or nothing would be shown");
        let end = PickInfo { key: None, random: u64::MAX, now: Instant::ZERO };
        assert_eq!(ring.pick(&ready, &end), first as usize);
    }

    #[test]
    fn a_lone_endpoint_gets_all_and_points_are_never_none() {
        let lone = RingHash::new().with_points(0);
        assert_eq!(picked(&lone, &backends(1), 100, 1), [100]);
        let counts = picked(&RingHash::new(), &weighing(&[1, u32::MAX]), 1_000, 1);
        assert!(counts[1] > 950, "{counts:?}");
    }
}
