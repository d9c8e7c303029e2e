//! The hash of a call's key, and the bound on an endpoint's load.
//!
//! The bound follows Mirrokni, Thorup and Zadimoghaddam, "Consistent hashing with bounded loads"
//! (2016): no endpoint has more calls in flight than a factor times its share of all. If the
//! endpoint of a key is full, the call goes to the next one in the key's own order, but never to
//! one that fails, which only has capacity because it fails.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Backend, PickInfo};
use crate::policy::mix;
use quorate_types::Instant;

/// Google's default: 25 % above the share.
pub(super) const FACTOR_DEFAULT: f64 = 1.25;

/// With a factor below this, keys would move too often.
const FACTOR_MIN: f64 = 1.01;

/// An endpoint with a lower success rate only gets its own keys.
const SUCCESS_RATE_MIN: f64 = 0.9;

/// The position of a call's key, evenly distributed even if keys are small numbers. A call without
/// a key gets a random position.
pub(super) fn position(call: &PickInfo) -> u64 {
    call.key.map_or(call.random, mix)
}

/// The position of an endpoint's point with this number.
pub(super) fn point(id: &str, number: u64) -> u64 {
    xxh3_64_with_seed(id.as_bytes(), number)
}

/// The bound on the calls in flight of each endpoint.
#[derive(Clone, Debug)]
pub(super) struct Bound {
    /// Per endpoint: the factor times its weight, divided by the sum of all weights.
    shares: Box<[f64]>,
}

impl Bound {
    /// `None` without a factor.
    pub(super) fn new(factor: Option<f64>, ready: &[Arc<Backend>]) -> Option<Self> {
        let factor = factor?;
        let weight = |backend: &Arc<Backend>| f64::from(backend.endpoint().weight());
        let total: f64 = ready.iter().map(weight).sum();
        let shares = ready.iter().map(|backend| factor * weight(backend) / total).collect();
        Some(Self { shares })
    }

    /// The first endpoint in `order` with capacity for another call that is `home`, the key's own
    /// endpoint, or does not fail. `None` if there is none.
    ///
    /// The loads are read one after the other, so concurrent picks may exceed the bound by their
    /// number.
    pub(super) fn first_with_capacity(
        &self,
        ready: &[Arc<Backend>],
        home: usize,
        now: Instant,
        order: impl Iterator<Item = usize>,
    ) -> Option<usize> {
        let takes_others = |index: usize| ready[index].load().success_rate(now) >= SUCCESS_RATE_MIN;
        let in_flight = |index: usize| ready[index].load().in_flight();
        let mut all = None;
        for index in order {
            let own = in_flight(index);
            // An idle endpoint always has capacity.
            let has_capacity = own == 0 || {
                let all = *all.get_or_insert_with(|| {
                    (0..ready.len()).map(|index| u64::from(in_flight(index))).sum::<u64>()
                });
                f64::from(own) + 1.0 <= self.capacity(index, all)
            };
            if has_capacity && (index == home || takes_others(index)) {
                return Some(index);
            }
        }
        None
    }

    /// How many calls an endpoint may have when there are `all` plus one in flight.
    pub(super) fn capacity(&self, index: usize, all: u64) -> f64 {
        (self.shares[index] * (all + 1) as f64).ceil()
    }
}

/// The effective factor for a requested one.
pub(super) const fn factor_of(asked: f64) -> f64 {
    // NaN cannot be meant as a bound.
    if asked >= FACTOR_MIN { asked } else { FACTOR_MIN }
}
