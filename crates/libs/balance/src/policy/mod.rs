//! Policies, which choose one of the available endpoints.
//!
//! A policy creates a picker each time the candidates change. The picker is immutable except for
//! atomic counters, and all callers use it concurrently. Policies do not connect, wait or take
//! locks.

mod bounded;
mod least_requests;
mod peak_ewma;
mod pick_first;
mod random;
mod ring_hash;
mod round_robin;
#[cfg(test)]
mod tests;
mod weighted;

use std::{fmt, sync::Arc};

pub use least_requests::LeastRequests;
pub use peak_ewma::PeakEwma;
pub use pick_first::PickFirst;
pub use random::Random;
pub use ring_hash::RingHash;
pub use round_robin::RoundRobin;
pub use weighted::Weighted;

use crate::{Endpoint, Load};
use quorate_types::{Duration, Instant, Rng};

/// A load balancing policy. Implement it for your own policy.
pub trait Policy: fmt::Debug + Send + Sync + 'static {
    /// Its name, for people.
    fn name(&self) -> &'static str;

    /// Which endpoints need connections.
    fn connects(&self) -> Connects {
        Connects::All
    }

    /// Whether endpoints that have just connected can get fewer calls while they warm up
    /// ([`crate::SlowStart`]). `false` for policies that must send a call to a specific
    /// endpoint.
    fn warms_up(&self) -> bool {
        true
    }

    /// Creates the picker for these candidates, of which there is at least one. Called each time
    /// they change, never by a caller.
    fn picker(&self, candidates: &Candidates<'_>) -> Box<dyn Picker>;
}

/// The endpoints to which a policy needs connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connects {
    /// All that are serving.
    All,
    /// The first one in order that accepts a connection.
    One,
}

/// Chooses endpoints.
pub trait Picker: fmt::Debug + Send + Sync + 'static {
    /// Returns the index of the endpoint for a call, in the list `ready` for which the picker was
    /// created. Takes well below a microsecond; without a lock or an allocation.
    fn pick(&self, ready: &[Arc<Backend>], call: &PickInfo) -> usize;
}

/// The information about a call that a picker can use.
#[derive(Clone, Copy, Debug)]
pub struct PickInfo {
    /// The call's key, if it has one ([`crate::HashKey`]).
    pub key: Option<u64>,
    /// 64 random bits, new for each pick.
    pub random: u64,
    /// The time since the balancer was created.
    pub now: Instant,
}

impl PickInfo {
    /// A random number below `bound`, from the upper half of `random`.
    #[must_use]
    pub const fn below(&self, bound: usize) -> usize {
        (((self.random >> 32) * bound as u64) >> 32) as usize
    }

    /// Of two random indexes in `ready`, the one with the lower cost.
    #[must_use]
    pub fn lesser_of_two(
        &self,
        ready: &[Arc<Backend>],
        cost: impl Fn(&Backend, Instant) -> f64,
    ) -> usize {
        if ready.len() < 2 {
            return 0;
        }
        let (one, other) = self.two_below(ready.len());
        let less = cost(&ready[other], self.now) < cost(&ready[one], self.now);
        if less { other } else { one }
    }

    /// Two different random indexes below `bound`, which is at least 2.
    #[must_use]
    pub const fn two_below(&self, bound: usize) -> (usize, usize) {
        let first = self.below(bound);
        let second = (((self.random & 0xffff_ffff) * (bound as u64 - 1)) >> 32) as usize;
        (first, if second >= first { second + 1 } else { second })
    }
}

/// The input for creating a picker.
#[derive(Clone, Copy, Debug)]
pub struct Candidates<'a> {
    /// The available endpoints, in the resolver's order.
    pub ready: &'a [Arc<Backend>],
    /// All endpoints, connected or not, except draining ones.
    pub all: &'a [Endpoint],
}

/// An available endpoint.
#[derive(Debug)]
pub struct Backend {
    endpoint: Endpoint,
    load: Arc<Load>,
    ready_since: Instant,
}

impl Backend {
    /// An endpoint with its statistics, connected since this time of the balancer's clock.
    #[must_use]
    pub(crate) const fn new(endpoint: Endpoint, load: Arc<Load>, ready_since: Instant) -> Self {
        Self { endpoint, load, ready_since }
    }

    /// An endpoint without a connection and with this many calls in flight, for testing your own
    /// policy.
    pub fn unconnected(endpoint: Endpoint, in_flight: u32) -> Self {
        Self::new(endpoint, Arc::new(Load::detached(in_flight)), Instant::ZERO)
    }

    /// The endpoint's data.
    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The statistics of its calls.
    #[must_use]
    pub fn load(&self) -> &Load {
        &self.load
    }

    pub(crate) const fn shared_load(&self) -> &Arc<Load> {
        &self.load
    }

    /// How long it has been connected.
    #[must_use]
    pub const fn ready_for(&self, now: Instant) -> Duration {
        now.since(self.ready_since)
    }
}

/// Uniformly distributed bits from a counter.
pub(crate) const fn mix(number: u64) -> u64 {
    Rng::new(number).next_u64()
}

#[cfg(test)]
pub(crate) mod testing {
    //! Backends without connections, for tests of policies.

    use super::*;
    use quorate_types::Rng;

    /// Backends at `n0:1`, `n1:1` and so on.
    pub(crate) fn backends(count: usize) -> Vec<Arc<Backend>> {
        let endpoints =
            (0..count).map(|at| Endpoint::new(format!("n{at}:1")).expect("well formed"));
        backends_at(endpoints)
    }

    pub(crate) fn backends_at(endpoints: impl IntoIterator<Item = Endpoint>) -> Vec<Arc<Backend>> {
        endpoints.into_iter().map(|one| Arc::new(Backend::unconnected(one, 0))).collect()
    }

    /// Backends with these weights.
    pub(crate) fn weighing(weights: &[u32]) -> Vec<Arc<Backend>> {
        let endpoint = |(at, weight): (usize, &u32)| {
            Endpoint::new(format!("n{at}:1")).expect("well formed").with_weight(*weight)
        };
        backends_at(weights.iter().enumerate().map(endpoint))
    }

    pub(crate) fn endpoints_of(ready: &[Arc<Backend>]) -> Vec<Endpoint> {
        ready.iter().map(|backend| backend.endpoint().clone()).collect()
    }

    /// Calls with random keys and bits, from a seed.
    pub(crate) fn asked(seed: u64) -> impl Iterator<Item = PickInfo> {
        let mut rng = Rng::new(seed);
        std::iter::repeat_with(move || PickInfo {
            key: Some(rng.next_u64()),
            random: rng.next_u64(),
            now: Instant::ZERO,
        })
    }

    /// A call with this key.
    pub(crate) const fn keyed(key: u64) -> PickInfo {
        PickInfo { key: Some(key), random: 1, now: Instant::ZERO }
    }

    /// The number of picks of each backend, one pick after the other.
    pub(crate) fn picked(
        policy: &dyn Policy,
        ready: &[Arc<Backend>],
        picks: u32,
        seed: u64,
    ) -> Vec<u32> {
        let picker = policy.picker(&Candidates { ready, all: &endpoints_of(ready) });
        let mut counts = vec![0; ready.len()];
        for call in asked(seed).take(picks as usize) {
            counts[picker.pick(ready, &call)] += 1;
        }
        counts
    }
}
