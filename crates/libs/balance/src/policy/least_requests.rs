//! Chooses the less busy of two random endpoints.

use std::sync::Arc;

use super::{Backend, Candidates, PickInfo, Picker, Policy};
use quorate_types::Instant;

/// Compares two random endpoints and chooses the one with fewer calls in flight. (Mitzenmacher:
/// "The Power of Two Choices in Randomized Load Balancing", 2001; gRFC A48.)
///
/// An endpoint that fails fast never has many calls in flight and would attract more. Therefore
/// the number is divided by the square of the endpoint's success rate: an endpoint that fails half
/// of its calls looks four times as busy, one that fails all of them a thousand times.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeastRequests;

impl Policy for LeastRequests {
    fn name(&self) -> &'static str {
        "least_requests"
    }

    fn picker(&self, _: &Candidates<'_>) -> Box<dyn Picker> {
        Box::new(Two)
    }
}

/// From this success rate on, an endpoint counts as one without failures.
const RATE_FINE: f64 = 0.9;

fn busyness(backend: &Backend, now: Instant) -> f64 {
    let load = backend.load();
    let rate = load.success_rate(now);
    // Occasional failures must not matter between two idle endpoints.
    let rate = if rate >= RATE_FINE { 1.0 } else { rate };
    // One more, because failures are faster than responses.
    f64::from(load.in_flight() + 1) / rate.powi(2)
}

#[derive(Debug)]
struct Two;

impl Picker for Two {
    fn pick(&self, ready: &[Arc<Backend>], call: &PickInfo) -> usize {
        call.lesser_of_two(ready, busyness)
    }
}
